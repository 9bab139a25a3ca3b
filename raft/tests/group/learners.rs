//! Tests of master/slave mode: one voter with learners, and promotion.

use std::time::Duration;

use quorumlog_raft::group::{Blocker, MasterClaim, Roster, StartRole};
use quorumlog_raft::log::inspect::inspect;
use quorumlog_raft::{InSync, Level, Role};
use quorumlog_runtime::env::seeded_tokio;

use crate::support::{Cluster, eventually};

const ALL: InSync = InSync {
    behind_max: 8 << 20,
    unreachable_after: Duration::from_secs(2),
};

/// Starts node 1 as the sole voter.
async fn leader() -> Cluster {
    let mut cluster = Cluster::new(4);
    start_master(&mut cluster, 1).await;
    cluster.leader().await;
    cluster
}

/// Starts a node in master/slave mode, as if its name server listed no other broker.
async fn start_as(cluster: &mut Cluster, node: u64, role: StartRole) {
    let mut config = cluster.config(node);
    config.peers.retain(|peer, _| *peer == node);
    config.role = role;
    cluster.start_node_with(node, config).await;
    cluster.group(node).set_roster(Roster {
        is_complete: true,
        brokers: Vec::new(),
    });
}

async fn start_learner(cluster: &mut Cluster, node: u64) {
    start_as(cluster, node, StartRole::Slave).await;
    cluster.group(node).set_peer_address(1, &cluster.peers[&1]);
}

async fn start_master(cluster: &mut Cluster, node: u64) {
    start_as(cluster, node, StartRole::Master(MasterClaim::default())).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn learners_replicate_the_log_without_delaying_writes() {
    let mut cluster = leader().await;
    cluster.write(1, b"before").await.unwrap();
    assert_eq!(cluster.group(1).new_id(0), 2);
    for node in [2, 3] {
        start_learner(&mut cluster, node).await;
        let address = cluster.peers[&node].clone();
        cluster.group(1).add_learner(node, &address).await.unwrap();
        // Adding a learner is idempotent.
        cluster.group(1).add_learner(node, &address).await.unwrap();
    }
    assert_eq!(cluster.group(1).new_id(0), 4);
    cluster.write(1, b"with learners").await.unwrap();
    cluster.all_applied(2).await;
    eventually("all are in sync", || {
        cluster.group(1).in_sync(&ALL).len() == 3
    })
    .await;
    assert_eq!(cluster.group(2).view().borrow().role, Role::Learner);

    cluster.stop_node(2).await;
    cluster.cuts.isolate(3);
    cluster.write(1, b"alone").await.unwrap();
    eventually("only the leader is in sync", || {
        cluster.group(1).in_sync(&ALL).len() == 1
    })
    .await;

    // Replication resumes after the leader and a learner restart.
    cluster.stop_node(1).await;
    cluster.cuts.heal();
    start_learner(&mut cluster, 2).await;
    start_master(&mut cluster, 1).await;
    cluster.leader().await;
    cluster.write(1, b"again").await.unwrap();
    cluster.all_applied(4).await;
}

/// Starts node 1 as the sole voter, with learners that have resynced.
async fn leader_with(learners: &[u64]) -> Cluster {
    with_learners(leader().await, learners).await
}

async fn with_learners(mut cluster: Cluster, learners: &[u64]) -> Cluster {
    for node in learners.iter().copied() {
        start_learner(&mut cluster, node).await;
        let address = cluster.peers[&node].clone();
        cluster.group(1).add_learner(node, &address).await.unwrap();
        let marker = cluster.config(node).dir.join("unfilled");
        eventually("the learner resyncs", || !marker.exists()).await;
    }
    cluster
}

/// Promotes a stopped learner to sole voter. With `accepts_loss`, unreachable replicas are removed.
async fn promote(cluster: &mut Cluster, node: u64, accepts_loss: bool) {
    let claim = MasterClaim {
        is_promotion: true,
        accepts_loss,
        patience: None,
    };
    start_as(cluster, node, StartRole::Master(claim)).await;
    assert_eq!(cluster.leader_among(&[node]).await, node);
}

/// Introduces `node` to `master`, as the broker does through the name server.
async fn join(cluster: &Cluster, node: u64, master: u64) {
    (cluster.group(node)).set_peer_address(master, &cluster.peers[&master]);
    let added = cluster
        .group(master)
        .add_learner(node, &cluster.peers[&node]);
    added.await.unwrap();
}

/// Waits until a node finds that its log has diverged, then restarts it as the broker would.
async fn restart_diverged(cluster: &mut Cluster, node: u64) {
    let diverged = cluster.group(node).must_restart();
    let diverged = tokio::time::timeout(crate::support::PATIENCE, diverged).await;
    diverged.expect("the node compares its log with the new master's");
    cluster.stop_node(node).await;
    start_learner(cluster, node).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_promoted_learner_leads_and_the_old_leader_rejoins_as_a_learner() {
    let mut cluster = leader_with(&[2, 3]).await;
    for payload in ["a", "b", "c"] {
        cluster.write(1, payload.as_bytes()).await.unwrap();
    }
    cluster.all_applied(3).await;
    // The learner to be promoted lacks an entry that the other learner has.
    cluster.cuts.cut_off(1, 2);
    cluster.write(1, b"d").await.unwrap();
    eventually("node 3 has it", || {
        cluster.nodes[&3].machine.payloads().len() == 4
    })
    .await;
    cluster.cuts.isolate(1);
    cluster.write(1, b"only here").await.unwrap();
    cluster.stop_node(2).await;
    promote(&mut cluster, 2, false).await;
    cluster.write(2, b"new").await.unwrap();
    eventually("node 3 follows", || {
        cluster.nodes[&3].machine.payloads().contains(&"new".into())
    })
    .await;

    // The isolated old leader kept accepting writes. It learns of its successor when the partition
    // heals.
    cluster.cuts.heal();
    restart_diverged(&mut cluster, 1).await;
    join(&cluster, 1, 2).await;
    cluster.write(2, b"newer").await.unwrap();
    // The record of the offset epoch is a payload too.
    cluster.all_applied(7).await;
    cluster.assert_all_the_same();
    let term = cluster.group(2).view().borrow().term;
    assert_eq!(quorumlog_raft::epoch_of(term), 1);
    assert!(truncated_payloads(&cluster, 1).contains(&"only here".into()));
}

/// Returns the payloads in the saved copy of a node's truncated tail.
fn truncated_payloads(cluster: &Cluster, node: u64) -> Vec<bytes::Bytes> {
    let cut = cluster.config(node).dir.join("cut");
    let copies: Vec<_> = std::fs::read_dir(cut).unwrap().flatten().collect();
    assert_eq!(copies.len(), 1);
    let mut payloads = Vec::new();
    let files = quorumlog_runtime::env::Env::real().files;
    let report = inspect(&copies[0].path(), &*files, &mut |entry| {
        payloads.push(entry.payload.clone());
    });
    assert!(report.unwrap().sound());
    // The copied segments do not include the preallocated space.
    for segment in std::fs::read_dir(copies[0].path().join("log")).unwrap() {
        assert!(segment.unwrap().metadata().unwrap().len() < 1 << 20);
    }
    payloads
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_learner_ahead_of_the_new_leader_restarts_and_saves_its_tail() {
    let mut cluster = leader_with(&[2, 3]).await;
    cluster.write(1, b"a").await.unwrap();
    cluster.all_applied(1).await;
    cluster.cuts.isolate(2);
    cluster.write(1, b"b").await.unwrap();
    eventually("node 3 has it", || {
        cluster.nodes[&3].machine.payloads().len() == 2
    })
    .await;
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    promote(&mut cluster, 2, true).await;
    cluster.write(2, b"new").await.unwrap();
    cluster.cuts.heal();
    join(&cluster, 3, 2).await;
    restart_diverged(&mut cluster, 3).await;
    join(&cluster, 3, 2).await;
    cluster.write(2, b"newer").await.unwrap();
    cluster.all_applied(4).await;
    cluster.assert_all_the_same();
    assert!(truncated_payloads(&cluster, 3).contains(&"b".into()));
}

/// The learner's log is longer than the new master's, but ends in an earlier term.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_resyncing_learner_that_missed_a_leader_compares_its_log_with_the_next_one() {
    let mut cluster = leader_with(&[2, 3, 4]).await;
    cluster.write(1, b"a").await.unwrap();
    cluster.all_applied(1).await;
    cluster.stop_node(2).await;
    cluster.stop_node(4).await;
    for _ in 0..10 {
        cluster.write(1, b"old").await.unwrap();
    }
    cluster.all_applied(11).await;
    cluster.stop_node(1).await;
    cluster.stop_node(3).await;
    std::fs::write(cluster.config(3).dir.join("unfilled"), "").unwrap();

    start_learner(&mut cluster, 4).await;
    promote(&mut cluster, 2, true).await;
    cluster.write(2, b"new").await.unwrap();
    cluster.all_applied(3).await;
    cluster.stop_node(2).await;
    cluster.stop_node(4).await;

    start_learner(&mut cluster, 3).await;
    promote(&mut cluster, 4, true).await;
    cluster.write(4, b"newer").await.unwrap();
    join(&cluster, 3, 4).await;
    restart_diverged(&mut cluster, 3).await;
    join(&cluster, 3, 4).await;
    cluster.all_applied(5).await;
    cluster.assert_all_the_same();
    assert!(truncated_payloads(&cluster, 3).contains(&"old".into()));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_running_leader_hands_over_its_whole_log_and_stops_leading() {
    let mut cluster = leader_with(&[2]).await;
    cluster.stop_node(2).await;
    // Larger than one fetch batch.
    cluster.write(1, &vec![7; 2 << 20]).await.unwrap();
    cluster.write(1, b"behind it").await.unwrap();
    promote(&mut cluster, 2, false).await;
    assert!(cluster.write(1, b"too late").await.is_err());
    cluster.all_applied(2).await;
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    // No other node is running, so only its own directory shows that node 1 was replaced.
    let patience = Some(Duration::ZERO);
    start_as(
        &mut cluster,
        1,
        StartRole::Master(MasterClaim {
            patience,
            ..MasterClaim::default()
        }),
    )
    .await;
    let mut standing = cluster.group(1).standing().unwrap();
    standing.wait_for(|now| !now.is_candidate).await.unwrap();
    assert!(cluster.write(1, b"after the restart").await.is_err());
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_slave_that_was_down_when_its_master_failed_is_not_promoted_silently() {
    let mut cluster = leader_with(&[2]).await;
    cluster.stop_node(2).await;
    cluster.write(1, b"only on the master").await.unwrap();
    cluster.stop_node(1).await;
    let claim = MasterClaim {
        is_promotion: true,
        ..MasterClaim::default()
    };
    start_as(&mut cluster, 2, StartRole::Master(claim)).await;
    tokio::time::sleep(Duration::from_secs(60)).await;
    let blocker = cluster
        .group(2)
        .standing()
        .unwrap()
        .borrow()
        .blocker
        .clone();
    assert!(
        matches!(blocker, Some(Blocker::NoLossRecord(_))),
        "{blocker:?}"
    );

    // The old master returns as a slave and hands over, so no offset epoch is recorded.
    start_learner(&mut cluster, 1).await;
    cluster.leader_among(&[2]).await;
    cluster.all_applied(1).await;
    assert_eq!(cluster.nodes[&2].machine.payloads(), ["only on the master"]);
}

/// Returns a cluster in which node 1 has stopped with an entry that no other node has. Node 2 now
/// leads node 3, and `node` has purged all entries from node 1's epoch.
async fn replaced_and_purged_at(node: u64) -> Cluster {
    let mut cluster = Cluster::new(3);
    start_master(&mut cluster, 1).await;
    cluster.leader().await;
    let mut cluster = with_learners(cluster, &[2, 3]).await;
    cluster.write(1, b"a").await.unwrap();
    cluster.all_applied(1).await;
    cluster.stop_node(2).await;
    cluster.stop_node(3).await;
    cluster.write(1, b"only here").await.unwrap();
    cluster.stop_node(1).await;
    promote(&mut cluster, 2, true).await;
    start_learner(&mut cluster, 3).await;
    join(&cluster, 3, 2).await;
    cluster.seal_segment(2).await;
    cluster.all_applied(4).await;
    cluster.purge_sealed_segments(node);
    eventually("the node purges", || cluster.has_purged(node)).await;
    cluster
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_log_that_a_slave_cannot_compare_waits_for_the_master() {
    let mut cluster = replaced_and_purged_at(3).await;
    let (cuts, marker) = (cluster.cuts.clone(), cluster.config(1).dir.join("unfilled"));
    cuts.cut_off(1, 2);
    start_master(&mut cluster, 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(cluster.write(1, b"too late").await.is_err());
    assert!(
        !marker.exists(),
        "the log was discarded without a comparison with the master"
    );
    cuts.heal();
    join(&cluster, 1, 2).await;
    restart_diverged(&mut cluster, 1).await;
    assert!(truncated_payloads(&cluster, 1).contains(&"only here".into()));
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_log_that_the_master_cannot_compare_is_replaced_by_its_snapshot() {
    let mut cluster = replaced_and_purged_at(2).await;
    start_master(&mut cluster, 1).await;
    join(&cluster, 1, 2).await;
    let dir = cluster.config(1).dir;
    eventually("the snapshot arrives", || {
        dir.join("snapshot.received").exists()
    })
    .await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_format_level_survives_the_replacement_of_every_member() {
    let mut cluster = Cluster::new(2);
    cluster.level_max = Level::TEST;
    start_master(&mut cluster, 1).await;
    cluster.leader().await;
    cluster.group(1).raise_level(Level::TEST).await.unwrap();
    let mut cluster = with_learners(cluster, &[2]).await;
    cluster.write(1, b"old").await.unwrap();
    cluster.all_applied(1).await;
    cluster.stop_node(1).await;
    cluster.stop_node(2).await;
    promote(&mut cluster, 2, true).await;
    cluster.write(2, b"new").await.unwrap();
    assert_eq!(cluster.group(2).level(), Level::TEST);
}
