//! Mistakes in a cluster of several broker groups.

use std::net::SocketAddr;

use super::several_groups::{single, two_clusters, until_routed};
use super::{PATIENCE, TOPIC};
use crate::common::prelude::*;

async fn until_health(node: SocketAddr, states: &[&str], text: &str) {
    let to = until_ok("the node listens", async || {
        Connection::open(node, PATIENCE).await
    })
    .await;
    until_ok(&format!("the group is {states:?}: {text}"), async || {
        let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
        let health = json_of(&to, request).await["health"].take();
        let matches = states.iter().any(|state| health["state"] == *state)
            && health["summary"].to_string().contains(text);
        matches.then_some(()).ok_or(health)
    })
    .await;
}

#[apply(simulated)]
async fn groups_with_one_group_address_are_degraded_until_it_is_changed() {
    let file = |name| single("c", name) + "\nbrokerGroupAddress=balancer.example:1";
    let mut brokers = Pair::of_files(vec![file("a"), file("b")]).await;
    for (at, other) in ["b", "a"].into_iter().enumerate() {
        let text = format!("group {other} also has brokerGroupAddress=balancer.example:1");
        until_health(brokers.address(at), &["degraded"], &text).await;
        brokers.until_said(at, &text).await;
    }
    brokers.restart_with(1, "brokerGroupAddress=balancer.example:2");
    sleep(Duration::from_secs(5)).await;
    for at in 0..2 {
        until_health(brokers.address(at), &["healthy"], "").await;
    }
}

#[apply(simulated)]
async fn groups_with_one_broker_name_are_degraded_until_one_stops() {
    let apart = Pair::of_files(Vec::new()).await;
    let setup = || Setup::default().with("namesrvAddr", &apart.name_server.to_string());
    let first = Cluster::start_with(setup()).await;
    let mut second = Cluster::start_with(setup()).await;
    for group in [&first, &second] {
        until_health(group.address(0), &["degraded"], "another brokerName").await;
    }
    second.kill(&[0, 1, 2]);
    until_health(first.address(0), &["healthy"], "").await;
}

/// The name server lists only the master with the later term, and the other one steps down.
#[apply(simulated)]
async fn masters_with_one_broker_name_both_report_it() {
    let brokers = Pair::start(0, "brokerRole=ASYNC_MASTER").await;
    let mut other = Pair::start(0, "brokerRole=ASYNC_MASTER").await;
    for group in [&brokers, &other] {
        until_health(group.address(0), &["healthy"], "").await;
    }
    other.name_server = brokers.name_server;
    other.restart_with(0, "");
    for group in [&brokers, &other] {
        until_health(
            group.address(0),
            &["degraded", "unavailable"],
            "another brokerName",
        )
        .await;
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
        Frame::request(216)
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
