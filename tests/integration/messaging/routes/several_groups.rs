//! Name servers with several broker groups.

use std::net::SocketAddr;

use quorumlog_protocol::codes::request;

use super::{PATIENCE, TOPIC, route_at};
use crate::common::prelude::*;
use crate::security::fixture::{http, prepare, web};

pub(super) fn single(cluster: &str, name: &str) -> String {
    format!(
        "brokerClusterName={cluster}\nbrokerName={name}\nbrokerIP1=127.0.0.1\nlistenPort=LISTEN\n\
         vipChannelEnabled=false\nmetricsExporterType=DISABLE\nstorePathRootDir=STORE"
    )
}

pub(super) async fn create_topic(brokers: &Pair, at: usize) {
    let topic = Topic::new(TOPIC, 4);
    until_ok("the topic is created", async || {
        brokers.connect(at).await.create_topic(&topic).await
    })
    .await;
}

async fn names(server: SocketAddr) -> Option<Vec<String>> {
    let brokers = route_at(server, TOPIC).await.ok()?.broker_datas;
    Some(brokers.into_iter().map(|data| data.broker_name).collect())
}

pub(super) async fn until_routed(server: SocketAddr, wanted: &[&str]) {
    until(&format!("the route has {wanted:?}"), async || {
        names(server).await.is_some_and(|names| names == wanted)
    })
    .await;
}

#[apply(simulated)]
async fn a_built_in_name_server_routes_another_group_and_then_has_no_fronts() {
    let mut cluster = Cluster::prepare(Setup::default()).await;
    let server = cluster.name_server(0);
    (0..3).for_each(|at| cluster.configure(at, &format!("namesrvAddr={server}")));
    cluster.restart_dead().await;
    cluster.create_topic(TOPIC, 4).await;
    let mut other = Pair::of_files(Vec::new()).await;
    other.name_server = server;
    other.add(&single("DefaultCluster", "other")).await;
    create_topic(&other, 0).await;
    until_routed(server, &[BROKER, "other"]).await;

    other.kill(0);
    let fronts = [0, 1, 2].map(|at| format!("{BROKER}-front-n{at}"));
    until_routed(server, &[BROKER, &fronts[0], &fronts[1], &fronts[2]]).await;
    let naming = cluster.connect_name_server(0).await;
    let table = call_ok(&naming, Frame::request(code::CLUSTER_INFO)).await;
    assert_eq!(table.ext["lostBrokers"], "DefaultCluster/other");
}

#[apply(simulated)]
async fn a_new_name_server_denies_no_topic_of_a_group_that_has_not_registered() {
    let mut old = Setup::single()
        .with("brokerName", "old")
        .start(TOPIC, 4)
        .await;
    let mut new = Cluster::prepare(Setup::single()).await;
    let server = new.name_server(0);
    let both = format!("namesrvAddr={};{server}", old.name_server(0));
    new.configure(0, &both);
    new.spawn(0);
    for _ in 0..30 {
        sleep(Duration::from_secs(1)).await;
        let error = route_at(server, TOPIC).await.unwrap_err().to_string();
        assert!(!error.contains("No topic route"), "{error}");
    }
    old.kill(&[0]);
    old.configure(0, &both);
    old.restart_dead().await;
    until_routed(server, &["old"]).await;
}

/// The HTTP port is not simulated.
#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_group_with_messages_is_ready_although_another_group_does_not_register() {
    let other = Setup::single().with("brokerName", "other");
    let other = other.start(TOPIC, 1).await;
    let mut own = prepare(Setup::single()).await;
    let both = format!(
        "namesrvAddr={};{}",
        other.name_server(0),
        own.name_server(0)
    );
    own.configure(0, &both);
    own.spawn(0);
    let probe = async || http(web(&own, 0), "/readyz?for=response", None).await.0;
    sleep(Duration::from_secs(5)).await;
    crate::common::pair::create_topic(&own.connect(0).await, TOPIC).await;
    assert_eq!(probe().await, 503);
    let message = Message::new(TOPIC, 0, "key", "body".to_owned());
    assert!(
        send_once(&own.connect(0).await, &message)
            .await
            .stored()
            .is_some()
    );
    assert_eq!(probe().await, 200);
}

#[apply(simulated)]
async fn a_built_in_name_server_rejects_another_group_with_its_own_broker_name() {
    let cluster = Setup::default().start(TOPIC, 4).await;
    let naming = cluster.connect_name_server(0).await;
    let registration = |address: &str| {
        Frame::request(request::REGISTER_BROKER)
            .with("clusterName", "DefaultCluster")
            .with("brokerName", BROKER)
            .with("brokerId", 0)
            .with("brokerAddr", address)
    };
    until("the registration is rejected", async || {
        let reply = naming.call(registration("203.0.113.9:10911")).await;
        reply.is_err_and(|error| error.to_string().contains("another brokerName"))
    })
    .await;
    let member = cluster.address(1).to_string();
    naming.call(registration(&member)).await.unwrap();
}

pub(super) async fn two_clusters() -> Pair {
    let brokers = Pair::of_files(vec![single("A", "a"), single("B", "b")]).await;
    for at in 0..2 {
        create_topic(&brokers, at).await;
    }
    until_routed(brokers.name_server, &["a", "b"]).await;
    brokers
}

#[apply(simulated)]
async fn deleting_a_topic_in_one_cluster_keeps_the_route_of_another() {
    let brokers = two_clusters().await;
    let naming = Connection::open(brokers.name_server, PATIENCE)
        .await
        .unwrap();
    let delete = Frame::request(request::DELETE_TOPIC_IN_NAMESRV)
        .with("topic", TOPIC)
        .with("clusterName", "A");
    naming.call(delete).await.unwrap();
    assert_eq!(names(brokers.name_server).await.unwrap(), ["b"]);
}

#[apply(simulated)]
async fn a_restarted_name_server_returns_no_route_before_brokers_can_have_registered() {
    let mut brokers = two_clusters().await;
    (0..2).for_each(|at| brokers.pause(at));
    brokers.kill_name_server();
    brokers.start_name_server("").unwrap();
    let server = brokers.name_server;
    until_ok("the name server listens", async || {
        Connection::open(server, PATIENCE).await
    })
    .await;
    let naming = Connection::open(server, PATIENCE).await.unwrap();
    let route = naming.route(TOPIC).await;
    assert!(route.is_err() && naming.closed().is_some(), "{route:?}");
    (0..2).for_each(|at| brokers.resume(at));
    until_routed(server, &["a", "b"]).await;
}
