//! A standalone name server returns the same routes as the built-in name server.

use super::{TOPIC, route_at};
use crate::common::prelude::*;

pub(super) async fn start(nodes: usize) -> (Pair, Cluster) {
    let apart = Pair::of_files(Vec::new()).await;
    let setup = Setup::of(nodes).with("namesrvAddr", &apart.name_server.to_string());
    let cluster = setup.start(TOPIC, 4).await;
    until_agreed(&apart, &cluster, nodes).await;
    (apart, cluster)
}

pub(super) async fn until_agreed(apart: &Pair, cluster: &Cluster, fronts: usize) {
    let built_in = cluster.name_server(cluster.leader().await);
    until_ok("the name servers agree", async || {
        let ours = route_at(built_in, TOPIC).await.unwrap_or_default();
        let theirs = route_at(apart.name_server, TOPIC).await.unwrap_or_default();
        let agree = ours == theirs && ours.broker_datas.len() == 1 + fronts;
        agree.ok_or((ours, theirs))
    })
    .await;
}

#[apply(simulated)]
async fn a_removed_voter_leaves_the_routes() {
    let (apart, mut cluster) = start(4).await;
    let (leader, removed) = (cluster.connect_leader().await, cluster.followers().await[0]);
    let request = Frame::request(quorumlog_protocol::codes::request::SET_VOTER)
        .with("node", format!("n{removed}"))
        .with("votes", false);
    until_ok("the voter is removed", async || {
        leader.call(request.clone()).await
    })
    .await;
    until_agreed(&apart, &cluster, 3).await;
    cluster.kill(&[removed]);
    sleep(Duration::from_secs(1)).await;
    until_agreed(&apart, &cluster, 3).await;
    let name = format!("{BROKER}-front-n{removed}");
    assert_code(route_at(apart.name_server, &name).await, 17);
}

#[apply(simulated)]
async fn a_restarted_name_server_has_the_front_of_a_node_that_is_down() {
    let (mut apart, mut cluster) = start(3).await;
    let follower = cluster.followers().await[0];
    cluster.kill(&[follower]);
    apart.kill_name_server();
    apart.start_name_server("").unwrap();
    until_agreed(&apart, &cluster, 3).await;
}

/// Consumers send their heartbeats to these addresses, so the next leader knows all consumers.
#[apply(simulated)]
async fn followers_without_reads_are_in_the_routes() {
    let (apart, _cluster) = start(3).await;
    until("the route has all nodes", async || {
        let route = route_at(apart.name_server, TOPIC).await.unwrap();
        route.broker(BROKER).unwrap().broker_addrs.len() == 3
    })
    .await;
}

#[apply(simulated)]
async fn a_node_in_maintenance_leaves_the_routes_of_both_name_servers() {
    let (apart, cluster) = start(3).await;
    let at = cluster.leader().await;
    for (begins, count) in [(true, 4), (false, 6)] {
        let request = Frame::request(quorumlog_protocol::codes::request::SET_MAINTENANCE)
            .with("node", format!("n{at}"))
            .with("begins", begins);
        call_ok(&cluster.connect(at).await, request).await;
        sleep(Duration::from_secs(4)).await;
        let brokers = route_at(apart.name_server, TOPIC)
            .await
            .unwrap()
            .broker_datas;
        let routed: std::collections::BTreeSet<_> = brokers
            .iter()
            .flat_map(|broker| broker.broker_addrs.values())
            .collect();
        assert_eq!(routed.len(), count, "{routed:?}");
        assert_eq!(routed.contains(&cluster.address(at).to_string()), !begins);
        until_agreed(&apart, &cluster, 3).await;
    }
}
