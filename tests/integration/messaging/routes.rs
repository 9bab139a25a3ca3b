//! Where the name servers send clients: as soon as there is something new, and when a machine is gone without a word,
//! as one that lost its power: nothing answers there, not even a refusal.

use std::time::Duration;

use quorumlog_chaos::wire::{Connection, Frame, Route, Topic, WireError, code};
use tokio::time::sleep;

use crate::common::pair::{Pair, until};
use crate::common::{BROKER, Cluster, Setup};

const TOPIC: &str = "routes";

/// Where the write front of a node is to be found.
fn front(route: &Route, node: usize) -> Option<&String> {
    let name = format!("{BROKER}-front-n{node}");
    let mut brokers = route.broker_datas.iter();
    let broker = brokers.find(|broker| broker.broker_name == name)?;
    broker.broker_addrs.get(&0)
}

/// A client that connects there waits for as long as a whole send may take.
#[tokio::test(flavor = "multi_thread")]
async fn producers_are_sent_to_a_living_node_while_one_is_silent() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 4).await;
    let leader = cluster.leader().await;
    let silent = (leader + 1) % 3;
    let own = cluster.wait_route_where(leader, TOPIC, |route| {
        (0..3).all(|at| front(route, at).is_some())
    });
    let own = own.await;
    cluster.pause(silent);
    let moved = |route: &Route| front(route, silent) != front(&own, silent);
    let route = cluster.wait_route_where(leader, TOPIC, moved).await;
    let living = [front(&own, leader), front(&own, (leader + 2) % 3)];
    assert!(living.contains(&front(&route, silent)), "{route:?}");
    assert_eq!(front(&route, leader), living[0]);
    cluster.resume(silent);
    let back = |route: &Route| front(route, silent) == front(&own, silent);
    cluster.wait_route_where(leader, TOPIC, back).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_server_apart_keeps_all_fronts_and_sends_nobody_to_a_silent_node() {
    let apart = Pair::of_files(Vec::new()).await;
    let setup = Setup::default().with("namesrvAddr", &apart.name_server.to_string());
    let mut cluster = Cluster::start_with(setup).await;
    cluster.create_topic(TOPIC, 4).await;
    let naming = Connection::open(apart.name_server, Duration::from_secs(20));
    let naming = naming.await.expect("a name server");
    let own =
        Vec::from_iter((0..3).map(|at| format!("127.0.0.1:{}", cluster.address(at).port() + 1)));
    let served_by = async |nodes: [usize; 3]| {
        until(&format!("the fronts are at {nodes:?}"), async || {
            let route = naming.route(TOPIC).await;
            route.is_ok_and(|route| (0..3).all(|at| front(&route, at) == Some(&own[nodes[at]])))
        })
        .await;
    };
    served_by([0, 1, 2]).await;
    cluster.pause(2);
    served_by([0, 1, 0]).await;
    cluster.resume(2);
    cluster.kill(&[0]);
    served_by([1, 1, 2]).await;
}

/// Whoever is told that a topic does not exist asks again half a minute later.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_server_that_lags_knows_the_topics_all_the_same() {
    let mut cluster = Cluster::start().await;
    let behind = cluster.followers().await[0];
    // More than there is: it takes no entries.
    let reserve = format!("diskReserveBytes={}", 1u64 << 60);
    cluster.restart_with(behind, &reserve).await;

    let leader = cluster.connect_leader().await;
    let made = leader.create_topic(&Topic::new("new", 1)).await;
    made.expect("a topic");
    let server = cluster.connect_name_server(behind).await;
    // On a busy machine the leader may answer too late for one reply.
    cluster.wait_route(behind, "new").await;
    let missing = server.route("never-made").await;
    assert!(
        matches!(missing, Err(WireError::Code { code: 17, .. })),
        "{missing:?}"
    );
}

/// As RocketMQ's name server does: older clients of some languages read ids without quotes only.
#[tokio::test(flavor = "multi_thread")]
async fn ids_of_brokers_are_quoted_for_clients_that_read_them_so() {
    let cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, 1).await;
    let server = cluster.connect_name_server(0).await;
    // Go's client, the last Java client before 4.9.4, the first from then on, and an old one that asks for it.
    for (version, asks, quoted) in [
        (317, false, false),
        (400, false, false),
        (401, false, true),
        (317, true, true),
    ] {
        for (request, quoted) in [(code::ROUTE, quoted), (code::CLUSTER_INFO, false)] {
            let mut frame = Frame::request(request).with("topic", TOPIC);
            if asks {
                frame = frame.with("acceptStandardJsonOnly", true);
            }
            let reply = server
                .call(Frame { version, ..frame })
                .await
                .expect("an answer");
            let body = String::from_utf8_lossy(&reply.body);
            let first = body.split("\"brokerAddrs\":{").nth(1).expect("a broker");
            assert_eq!(
                first.starts_with("\"0\":"),
                quoted,
                "{version} {asks} {request}: {body}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_lease_comes_back_says_that_a_topic_is_not_there() {
    let mut cluster = Cluster::start().await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let naming = cluster.connect_name_server(leader).await;
    // Two voters are left, and the one that stands still cannot be elected without the other.
    cluster.kill(&followers[..1]);
    cluster.pause(followers[1]);
    sleep(Duration::from_millis(450)).await;
    let (route, ()) = tokio::join!(naming.route("absent"), async {
        sleep(Duration::from_millis(50)).await;
        cluster.resume(followers[1]);
    });
    assert!(
        matches!(route, Err(WireError::Code { code: 17, .. })),
        "{route:?}"
    );
}
