//! Tests of a group with the data nodes 1 and 2, and a witness.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::group::TransferError;
use quorumlog_raft::log::OpenError;
use quorumlog_raft::offline::{DamagedLog, OfflineError, Recovery, Sources};
use quorumlog_raft::{Group, NodeId, RaftConfig, Refusal, Role, StartError, WriteKind};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Cluster, Echo, PATIENCE, eventually};

const WITNESS: NodeId = 3;
const SEGMENT_BYTES: usize = 16 << 10;
const RESERVE: u64 = 64 << 20;
/// Observation period, long enough for elections, purges and offers of a snapshot.
const WATCHED: Duration = Duration::from_secs(2);

async fn start_as(cluster: &mut Cluster, node: NodeId, is_witness: bool) {
    let config = RaftConfig {
        is_witness,
        segment_bytes: SEGMENT_BYTES as u64,
        disk_reserve: RESERVE,
        ..cluster.config(node)
    };
    cluster.start_node_with(node, config).await;
}

async fn recorded(cluster: &Cluster, witnesses: &[NodeId]) {
    for node in cluster.nodes.values() {
        let view = node.group.view();
        eventually("the roles", || view.borrow().witnesses == witnesses).await;
    }
}

/// Returns a group with the numbers below 3, its leader, and the other data node. The witness has
/// deleted its sealed segments.
async fn start() -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        start_as(&mut cluster, node, node == WITNESS).await;
    }
    recorded(&cluster, &[WITNESS]).await;
    write(&cluster, 0..3).await;
    released(&cluster).await;
    let leader = cluster.leader().await;
    (cluster, leader, 3 - leader)
}

/// Writes one segment for each number.
async fn write(cluster: &Cluster, numbers: std::ops::Range<u8>) {
    for number in numbers {
        cluster.acknowledge(&[number; SEGMENT_BYTES / 2]).await;
    }
}

fn tail_segments(cluster: &Cluster) -> usize {
    cluster.group(WITNESS).reader().segments().len()
}

/// Waits until the witness has only the leader's active segment.
async fn released(cluster: &Cluster) {
    let leader = cluster.leader().await;
    let segments = |node| cluster.group(node).reader().segments();
    let is_released = || segments(WITNESS).first() == segments(leader).last();
    eventually("the tail is released", is_released).await;
}

async fn has(cluster: &Cluster, node: NodeId, end: u8) {
    let has_all = || cluster.numbers(node).into_iter().eq(0..end);
    eventually("the data node has all numbers", has_all).await;
}

async fn wipe(cluster: &mut Cluster, node: NodeId) {
    cluster.stop_node(node).await;
    std::fs::remove_dir_all(cluster.config(node).dir).unwrap();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_witness_with_the_longest_log_passes_its_tail_and_the_leadership_on() {
    let (mut cluster, leader, other) = start().await;
    let transfer = cluster.group(leader).transfer_to(WITNESS).await;
    assert_eq!(transfer, Err(TransferError::Witness));
    cluster.stop_node(other).await;
    write(&cluster, 3..6).await;
    sleep(WATCHED).await;
    assert_eq!(tail_segments(&cluster), 4);

    cluster.stop_node(leader).await;
    let begun = Instant::now();
    start_as(&mut cluster, other, false).await;
    assert_eq!(cluster.leader().await, other);
    assert!(begun.elapsed() < Duration::from_millis(1500));
    write(&cluster, 6..7).await;
    has(&cluster, other, 7).await;

    cluster.stop_node(WITNESS).await;
    start_as(&mut cluster, WITNESS, true).await;
    start_as(&mut cluster, leader, false).await;
    released(&cluster).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn two_witnesses_with_the_longest_log_do_not_split_the_votes() {
    let mut cluster = Cluster::new(4);
    for node in 1..=4 {
        start_as(&mut cluster, node, node >= WITNESS).await;
    }
    recorded(&cluster, &[3, 4]).await;
    let leader = cluster.leader().await;
    cluster.stop_node(3 - leader).await;
    write(&cluster, 0..1).await;
    cluster.stop_node(leader).await;
    start_as(&mut cluster, 3 - leader, false).await;
    timeout(WATCHED, cluster.leader()).await.unwrap();
    has(&cluster, 3 - leader, 1).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_deletion_keeps_up_with_twenty_segments_a_second() {
    let (cluster, ..) = start().await;
    for _ in 0..24 {
        cluster.acknowledge(&[3; SEGMENT_BYTES / 5]).await;
        assert!(tail_segments(&cluster) <= 2);
        sleep(Duration::from_millis(12)).await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_witness_without_a_successor_is_hidden_and_resigns() {
    let (mut cluster, leader, other) = start().await;
    cluster.stop_node(other).await;
    write(&cluster, 3..5).await;
    cluster.stop_node(leader).await;
    cluster.set_free(other, 0);
    start_as(&mut cluster, other, false).await;
    let until = Instant::now() + PATIENCE;
    for leads in [true, false] {
        while (cluster.group(WITNESS).status().await.role == Role::Leader) != leads {
            assert!(Instant::now() < until, "expected to lead: {leads}");
            for node in cluster.nodes.values() {
                assert_ne!(node.group.view().borrow().leader, Some(WITNESS));
                let gate = node.group.gate(WriteKind::State);
                assert!(matches!(gate, Err(Refusal::NotLeader { .. })), "{gate:?}");
            }
            sleep(Duration::from_millis(20)).await;
        }
    }
    start_as(&mut cluster, leader, false).await;
    write(&cluster, 5..6).await;
    has(&cluster, leader, 6).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_wiped_data_node_refills_only_from_the_other_data_node() {
    let (mut cluster, leader, other) = start().await;
    cluster.stop_node(other).await;
    write(&cluster, 3..5).await;
    wipe(&mut cluster, leader).await;
    start_as(&mut cluster, leader, false).await;
    sleep(WATCHED).await;
    assert!(!cluster.group(leader).has_data());

    start_as(&mut cluster, other, false).await;
    has(&cluster, leader, 5).await;
    eventually("the resync", || !cluster.group(leader).needs_resync()).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_full_witness_keeps_its_tail_and_writes_are_refused_with_the_cause() {
    let (mut cluster, leader, other) = start().await;
    cluster.stop_node(other).await;
    write(&cluster, 3..6).await;
    cluster.set_free(WITNESS, 0);
    sleep(WATCHED).await;
    let gate = cluster.group(leader).gate(WriteKind::Messages);
    assert_eq!(gate, Err(Refusal::WitnessFull));
    assert_eq!(tail_segments(&cluster), 4);

    start_as(&mut cluster, other, false).await;
    released(&cluster).await;
    write(&cluster, 6..7).await;
    has(&cluster, other, 7).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_witness_skips_to_a_snapshot_that_was_committed_without_it() {
    let (mut cluster, leader, other) = start().await;
    cluster.stop_node(WITNESS).await;
    write(&cluster, 3..6).await;
    cluster.purge_sealed_segments(leader);
    eventually("the purge", || cluster.has_purged(leader)).await;
    start_as(&mut cluster, WITNESS, true).await;
    let restart = cluster.group(WITNESS).must_restart();
    timeout(PATIENCE, restart).await.unwrap();
    cluster.stop_node(WITNESS).await;
    start_as(&mut cluster, WITNESS, true).await;
    released(&cluster).await;
    cluster.stop_node(other).await;
    write(&cluster, 6..7).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_membership_follows_the_directories_which_never_change_their_role() {
    let (mut cluster, ..) = start().await;
    for is_witness in [false, true] {
        cluster.stop_node(WITNESS).await;
        let (mut config, env) = (cluster.config(WITNESS), cluster.env(WITNESS));
        config.is_witness = is_witness;
        let service = Arc::new(Echo { node: WITNESS });
        let started = Group::start_witness(config, env, service, Box::new(|_| {})).await;
        let error = started.err().unwrap();
        assert!(matches!(error, StartError::Log(OpenError::Role { .. })));

        wipe(&mut cluster, WITNESS).await;
        start_as(&mut cluster, WITNESS, is_witness).await;
        recorded(&cluster, is_witness.then_some(WITNESS).as_slice()).await;
        match is_witness {
            true => released(&cluster).await,
            false => has(&cluster, WITNESS, 3).await,
        }
    }
}

async fn plan_recovery(cluster: &Cluster, node: NodeId) -> Result<Recovery, OfflineError> {
    let (config, env) = (cluster.config(node), cluster.env(node));
    let from = Sources::backup(None);
    Recovery::plan(config, &env, from, &mut |_| Ok(()), &mut |_| {}).await
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_running_witness_supplies_its_tail_to_a_recovery_only_without_a_leader() {
    let (mut cluster, leader, other) = start().await;
    cluster.stop_node(other).await;
    write(&cluster, 3..5).await;
    cluster.cuts.cut_off(other, leader);
    let error = plan_recovery(&cluster, other).await.err().unwrap();
    assert!(matches!(error, OfflineError::PeerHasData { .. }), "{error}");

    cluster.stop_node(leader).await;
    sleep(WATCHED).await;
    let changes = plan_recovery(&cluster, other).await.unwrap().changes();
    assert!(changes.added >= 2 && changes.removed == 0, "{changes:?}");
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_gap_before_the_tail_is_refused_and_a_salvage_uses_both_logs() {
    let (mut cluster, leader, other) = start().await;
    let (env, dir) = (cluster.env(other), cluster.config(other).dir);
    let old = cluster.dir.path().join("old");
    eventually("the resync", || !cluster.group(other).needs_resync()).await;
    quorumlog_raft::offline::backup(&*env.files, &dir, &old, &mut |_| Ok(()), &mut |_| {}).unwrap();
    write(&cluster, 3..6).await;
    released(&cluster).await;
    wipe(&mut cluster, other).await;
    cluster.stop_node(leader).await;
    std::fs::rename(old, &dir).unwrap();
    sleep(WATCHED).await;
    let error = plan_recovery(&cluster, other).await.err().unwrap();
    assert!(matches!(error, OfflineError::TailGap(_)), "{error}");

    let tail = cluster.group(WITNESS).reader().first_position();
    cluster.stop_node(WITNESS).await;
    let dirs = [dir, cluster.config(WITNESS).dir];
    let log = DamagedLog::open(&env, &dirs, "g", &mut |_, _| {}).unwrap();
    assert_eq!((log.snapshot(), log.positions().start), (None, 0));
    assert!(log.positions().contains(&tail));
}
