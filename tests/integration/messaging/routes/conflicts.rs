//! Mistakes in a cluster of several broker groups.

use std::net::SocketAddr;

use quorumlog_protocol::codes::request;

use super::several_groups::{single, two_clusters, until_routed};
use super::{PATIENCE, TOPIC, route_at};
use crate::common::prelude::*;

async fn until_health(node: SocketAddr, state: &str, text: &str) {
    let to = until_ok("the node listens", async || {
        Connection::open(node, PATIENCE).await
    })
    .await;
    until_ok(&format!("the group is {state}: {text}"), async || {
        let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
        let health = json_of(&to, request).await["health"].take();
        let matches = health["state"] == state && health["summary"].to_string().contains(text);
        matches.ok_or(health)
    })
    .await;
}

#[apply(simulated)]
async fn groups_with_one_group_address_are_degraded_until_it_is_changed() {
    let file = |name| {
        single("c", name) + "\nclientWhitelist=127.0.0.1\nbrokerGroupAddress=balancer.example:1"
    };
    let mut brokers = Pair::of_files(vec![file("a"), file("b")]).await;
    for (at, other) in ["b", "a"].into_iter().enumerate() {
        let text = format!("group {other} also has brokerGroupAddress=balancer.example:1");
        until_health(brokers.address(at), "degraded", &text).await;
        brokers.until_said(at, &text).await;
    }
    brokers.restart_with(1, "brokerGroupAddress=balancer.example:2");
    sleep(Duration::from_secs(5)).await;
    for at in 0..2 {
        until_health(brokers.address(at), "healthy", "").await;
    }
}

#[apply(simulated)]
async fn groups_with_one_broker_name_are_degraded_until_one_stops() {
    let apart = Pair::of_files(Vec::new()).await;
    let setup = || Setup::default().with("namesrvAddr", &apart.name_server.to_string());
    let first = Cluster::start_with(setup()).await;
    let mut second = Cluster::start_with(setup()).await;
    for group in [&first, &second] {
        until_health(group.address(0), "degraded", "another brokerName").await;
    }
    second.kill(&[0, 1, 2]);
    until_health(first.address(0), "healthy", "").await;
}

/// The master that was running first keeps the name, whichever master has the later term.
#[apply(simulated)]
async fn masters_with_one_broker_name_both_report_it() {
    for restarted in 0..2 {
        let start = || Pair::start(0, "brokerRole=ASYNC_MASTER");
        let mut groups = [start().await, start().await];
        until_health(groups[restarted].address(0), "healthy", "").await;
        groups[restarted].restart_with(0, "");
        for group in &groups {
            create_topic(&group.connect(0).await, TOPIC).await;
        }
        let [working, mistaken] = &mut groups;
        until_routed(working.name_server, &[BROKER]).await;
        let route = route_at(working.name_server, TOPIC).await.unwrap();

        let own_server = std::mem::replace(&mut mistaken.name_server, working.name_server);
        mistaken.restart_with(0, "");
        sleep(Duration::from_secs(40)).await;
        working.kill_name_server();
        sleep(Duration::from_secs(5)).await;
        working.start_name_server("").unwrap();
        sleep(Duration::from_secs(10)).await;
        until_health(working.address(0), "degraded", "another brokerName").await;
        until_health(mistaken.address(0), "unavailable", "another brokerName").await;
        until_stored(&working.connect(0).await, TOPIC).await;
        assert_eq!(route_at(working.name_server, TOPIC).await.unwrap(), route);

        mistaken.name_server = own_server;
        mistaken.restart_with(0, "");
        for group in &groups {
            until_health(group.address(0), "healthy", "").await;
            until_stored(&group.connect(0).await, TOPIC).await;
        }
    }
}

/// This request is the last step of `mqadmin deleteTopic`.
#[apply(simulated)]
async fn deleting_a_route_fails_while_a_group_of_the_cluster_is_down() {
    let mut brokers = two_clusters().await;
    brokers.kill(1);
    until_routed(brokers.name_server, &["a"]).await;
    let naming = Connection::open(brokers.name_server, PATIENCE)
        .await
        .unwrap();
    let delete = |cluster: &str| {
        Frame::request(request::DELETE_TOPIC_IN_NAMESRV)
            .with("topic", TOPIC)
            .with("clusterName", cluster)
    };
    let error = naming.call(delete("B")).await.unwrap_err().to_string();
    assert!(
        error.contains("can return") && error.contains("B/b"),
        "{error}"
    );
    brokers.spawn(1);
    until_routed(brokers.name_server, &["a", "b"]).await;
    brokers.kill(0);
    until_routed(brokers.name_server, &["b"]).await;
    naming.call(delete("B")).await.unwrap();
}
