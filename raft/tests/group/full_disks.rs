//! Tests of disks that fill up and are freed without a restart. A full follower stops replicating
//! and catches up later, and a full leader transfers leadership. If too many disks are full, writes
//! are refused and reads continue.

use std::time::Duration;

use quorumlog_raft::{ProposeError, Refusal, Role, WriteKind};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep, timeout};

use crate::support::{Cluster, eventually};

const RESERVE: u64 = 64 << 20;
/// A number of free disk bytes that is more than any test needs.
const PLENTY: u64 = 1 << 40;
/// Number of free disk bytes at which a node also rejects entries from the leader.
const ALMOST_NO_SPACE: u64 = RESERVE / 2 - 1;

async fn start() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.disk_reserve = RESERVE;
    cluster.start_all().await
}

fn assert_no_fatal_error(cluster: &Cluster) {
    for (node, running) in &cluster.nodes {
        assert_eq!(*running.fatal.lock().unwrap(), None, "node {node}");
    }
}

/// Time within which a node and its leader notice a change of free space. Each polls every 200 ms.
const DISK_CHECK_WAIT: Duration = Duration::from_millis(500);

fn is_full(refusal: &Refusal) -> bool {
    matches!(refusal, Refusal::DiskFull { .. } | Refusal::ReplicasFull)
}

/// Waits until the leader refuses writes because of full disks.
async fn full_refusal(cluster: &Cluster) {
    eventually("writes are refused", || {
        let mut nodes = cluster.nodes.values();
        nodes.any(|node| matches!(node.group.gate(WriteKind::Messages), Err(why) if is_full(&why)))
    })
    .await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_full_follower_rejects_entries_and_catches_up_when_space_is_freed() {
    let cluster = start().await;
    cluster.acknowledge(&[0]).await;
    cluster.all_have(1).await;
    let full = cluster.leader().await % 3 + 1;
    cluster.set_free(full, ALMOST_NO_SPACE);
    sleep(DISK_CHECK_WAIT).await;
    let before = cluster.numbers(full);
    for number in 1..50u8 {
        cluster.acknowledge(&[number]).await;
    }
    sleep(DISK_CHECK_WAIT).await;
    assert_eq!(cluster.numbers(full), before);
    cluster.set_free(full, PLENTY);
    cluster.all_have(50).await;
    cluster.assert_all_the_same();
    assert_no_fatal_error(&cluster);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_full_leader_transfers_leadership_to_a_node_with_space() {
    let cluster = start().await;
    cluster.acknowledge(&[0]).await;
    let full = cluster.leader().await;
    let before = Instant::now();
    cluster.set_free(full, ALMOST_NO_SPACE);
    let others: Vec<u64> = (1..=3).filter(|node| *node != full).collect();
    let next = cluster.leader_among(&others).await;
    // The leader change is reported although no node disconnected.
    assert!(cluster.group(next).changed_within(before.elapsed()));
    for number in 1..20u8 {
        cluster.acknowledge(&[number]).await;
    }
    cluster.set_free(full, PLENTY);
    cluster.all_have(20).await;
    cluster.assert_all_the_same();
    assert_no_fatal_error(&cluster);
}

/// The isolated leader stops accepting writes, but no other node receives its transfer request.
/// Writes must resume when the partition heals.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_lost_transfer_request_ends_in_a_normal_election() {
    let cluster = start().await;
    cluster.acknowledge(&[0]).await;
    cluster.all_have(1).await;
    let full = cluster.leader().await;
    cluster.cuts.isolate(full);
    cluster.set_free(full, ALMOST_NO_SPACE);
    // The leader still has its lease and the disk status of its peers.
    let given_away =
        || matches!(cluster.group(full).lease_read(), Err(refusal) if !is_full(&refusal));
    eventually("the leadership transfer starts", given_away).await;
    cluster.cuts.heal();
    cluster.set_free(full, PLENTY);
    cluster.acknowledge(&[1]).await;
    cluster.all_have(2).await;
    assert_no_fatal_error(&cluster);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn full_disks_refuse_writes_and_serve_reads_until_space_is_freed() {
    let cluster = start().await;
    cluster.acknowledge(&[0]).await;
    cluster.all_have(1).await;
    for node in 1..=3 {
        cluster.set_free(node, ALMOST_NO_SPACE);
    }
    full_refusal(&cluster).await;
    sleep(DISK_CHECK_WAIT).await;
    for _ in 0..200 {
        let mut reads = 0;
        for node in cluster.nodes.values() {
            assert!(
                node.group.gate(WriteKind::Messages).is_err(),
                "a write was admitted"
            );
            reads += usize::from(node.group.lease_read().is_ok());
        }
        assert_eq!(reads, 1, "the leader serves reads");
        sleep(Duration::from_millis(10)).await;
    }
    // Free space on any majority is enough.
    cluster.set_free(1, PLENTY);
    cluster.set_free(2, PLENTY);
    cluster.acknowledge(&[1]).await;
    cluster.set_free(3, PLENTY);
    cluster.all_have(2).await;
    assert_no_fatal_error(&cluster);
}

/// Consumers keep reading from full disks and must be able to commit their offsets.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn metadata_writes_are_accepted_for_longer_than_messages() {
    let cluster = start().await;
    cluster.acknowledge(&[0]).await;
    for node in 1..=3 {
        cluster.set_free(node, RESERVE / 10 * 9);
    }
    full_refusal(&cluster).await;
    sleep(DISK_CHECK_WAIT).await;
    for number in 1..10u8 {
        cluster.acknowledge_small(&[number]).await;
    }
    cluster.all_have(10).await;
    for node in 1..=3 {
        cluster.set_free(node, ALMOST_NO_SPACE);
    }
    sleep(DISK_CHECK_WAIT).await;
    let gates = cluster
        .nodes
        .values()
        .map(|node| node.group.gate(WriteKind::State));
    assert!(
        gates
            .filter_map(Result::err)
            .any(|refusal| is_full(&refusal))
    );
    assert_no_fatal_error(&cluster);
}

/// A new leader probes its followers with entries that they already have, which a full follower
/// must accept.
#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn reads_continue_after_a_leader_change_while_all_disks_are_full() {
    let mut cluster = start().await;
    for number in 0..20u8 {
        cluster.acknowledge(&[number]).await;
    }
    cluster.all_have(20).await;
    for node in 1..=3 {
        cluster.set_free(node, ALMOST_NO_SPACE);
    }
    full_refusal(&cluster).await;
    sleep(DISK_CHECK_WAIT).await;
    let role = |node: u64| cluster.group(node).view().borrow().role;
    let leader = (1..=3).find(|node| role(*node) == Role::Leader);
    cluster.stop_node(leader.expect("a leader")).await;
    eventually("another leader answers reads", || {
        let mut nodes = cluster.nodes.values();
        nodes.any(|node| node.group.lease_read().is_ok())
    })
    .await;
    assert_no_fatal_error(&cluster);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn entries_in_flight_are_committed_if_all_followers_are_suddenly_full() {
    // Below a quarter of the reserve, the followers reject even these entries.
    for (free, is_committed) in [(ALMOST_NO_SPACE, true), (RESERVE / 4, false)] {
        let cluster = start().await;
        cluster.acknowledge(&[0]).await;
        let leader = cluster.leader().await;
        for follower in (1..=3).filter(|node| *node != leader) {
            cluster.set_free(follower, free);
            // The leader must learn of the full disks later than the followers do.
            cluster.cuts.hold_answers(leader, follower);
        }
        sleep(Duration::from_millis(205)).await;
        let proposal = cluster.propose(leader, &[1]).await.unwrap();
        cluster.cuts.heal();
        let result = timeout(Duration::from_secs(2), proposal.result()).await;
        assert_eq!(
            matches!(result, Ok(Ok(_))),
            is_committed,
            "the commit of the entry"
        );
        full_refusal(&cluster).await;
        assert_no_fatal_error(&cluster);
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_whose_only_follower_is_full_refuses_writes_definitely() {
    let mut cluster = start().await;
    cluster.acknowledge(&[0]).await;
    let leader = cluster.leader().await;
    let (full, down) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop_node(down).await;
    cluster.set_free(full, ALMOST_NO_SPACE);
    full_refusal(&cluster).await;
    for node in [leader, full] {
        let refused = cluster.write(node, &[9]).await;
        assert!(
            matches!(refused, Err(ProposeError::Refused(_))),
            "{refused:?}"
        );
    }
    cluster.start_node(down).await;
    cluster.acknowledge(&[1]).await;
    cluster.set_free(full, PLENTY);
    cluster.all_have(2).await;
    assert_no_fatal_error(&cluster);
}
