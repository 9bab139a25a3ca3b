//! Tests of a node whose data directory was wiped. It must not help to elect a node that lacks
//! acknowledged entries, and no group is bootstrapped while a member is unreachable.

use std::time::Duration;

use quorumlog_raft::Role;
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::sleep;

use crate::support::{Cluster, eventually};

/// Observation period, long enough for several elections.
const WATCHED: Duration = Duration::from_secs(10);

fn empty(cluster: &Cluster, node: u64) {
    std::fs::remove_dir_all(cluster.config(node).dir).unwrap();
}

fn marked(cluster: &Cluster, node: u64) -> bool {
    cluster.config(node).dir.join("unfilled").exists()
}

/// Asserts that no running node becomes leader during the observation period.
async fn assert_no_leader(cluster: &Cluster) {
    let until = tokio::time::Instant::now() + WATCHED;
    while tokio::time::Instant::now() < until {
        for node in cluster.nodes.keys() {
            assert_ne!(cluster.role(*node), Role::Leader, "node {node} leads");
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Stops all three nodes and returns their ids. The first has all 30 acknowledged entries, the
/// second lacks 20, and the third had all but was wiped.
async fn one_behind_and_one_wiped(cluster: &mut Cluster) -> (u64, u64, u64) {
    let (full, lacks, wiped) = (1, 2, 3);
    for number in 0..10u8 {
        cluster.acknowledge(&[number]).await;
    }
    cluster.stop_node(lacks).await;
    for number in 10..30u8 {
        cluster.acknowledge(&[number]).await;
    }
    cluster.all_have(30).await;
    cluster.stop_node(wiped).await;
    cluster.stop_node(full).await;
    empty(cluster, wiped);
    (full, lacks, wiped)
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_wiped_node_does_not_elect_a_node_that_may_lack_acknowledged_entries() {
    let mut cluster = Cluster::start(3).await;
    let (full, lacks, wiped) = one_behind_and_one_wiped(&mut cluster).await;
    cluster.start_node(lacks).await;
    cluster.start_node(wiped).await;
    assert_no_leader(&cluster).await;
    assert_eq!(
        cluster.group(wiped).election_obstacle().unwrap(),
        "does not vote for n1: it has not finished its resync, and node n0 has not responded"
    );

    // Once the complete node is back, the group accepts writes and the wiped node resyncs.
    cluster.start_node(full).await;
    cluster.acknowledge(&[30]).await;
    cluster.all_have(31).await;
    cluster.assert_all_the_same();
    eventually("the wiped node resyncs", || !marked(&cluster, wiped)).await;

    // After the resync, the node votes without restrictions.
    cluster.stop_node(full).await;
    cluster.acknowledge(&[31]).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_bootstrap_flag_does_not_lift_the_restrictions_of_a_wiped_node() {
    let mut cluster = Cluster::start(3).await;
    let (_, lacks, wiped) = one_behind_and_one_wiped(&mut cluster).await;
    cluster.start_node(lacks).await;
    let mut config = cluster.config(wiped);
    config.bootstraps = true;
    cluster.start_node_with(wiped, config).await;
    assert_no_leader(&cluster).await;
    assert!(marked(&cluster, wiped));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_group_bootstraps_when_all_nodes_report_that_they_are_empty() {
    let mut cluster = Cluster::new(3);
    cluster.start_node(1).await;
    cluster.start_node(2).await;
    assert_no_leader(&cluster).await;
    cluster.start_node(3).await;
    cluster.acknowledge(&[0]).await;
    cluster.all_have(1).await;
    for node in 1..=3 {
        eventually("the resync marker is removed", || !marked(&cluster, node)).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn two_wiped_nodes_of_three_do_not_bootstrap_a_new_group() {
    let mut cluster = Cluster::start(3).await;
    let (full, lacks, wiped) = one_behind_and_one_wiped(&mut cluster).await;
    empty(&cluster, full);
    for node in [full, lacks, wiped] {
        cluster.start_node(node).await;
    }
    assert_no_leader(&cluster).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_wiped_node_stays_restricted_across_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let (full, lacks, wiped) = one_behind_and_one_wiped(&mut cluster).await;
    // This start creates the node's identity file, but gives it no data.
    cluster.start_node(wiped).await;
    cluster.stop_node(wiped).await;
    assert!(marked(&cluster, wiped));
    cluster.start_node(lacks).await;
    cluster.start_node(wiped).await;
    assert_no_leader(&cluster).await;
    cluster.start_node(full).await;
    cluster.all_have(30).await;
}
