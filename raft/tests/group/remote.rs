//! Tests of three voters and a remote replica behind a slow link.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use quorumlog_raft::group::StartRole;
use quorumlog_raft::log::AddressList;
use quorumlog_raft::offline::{OfflineError, Recovery, Sources, TailChoice};
use quorumlog_raft::{NodeId, REMOTE_IDS};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::{Instant, sleep, timeout};

use crate::support::net::{Cuts, REMOTE_DELAY, Uplink};
use crate::support::{Cluster, PATIENCE, config, eventually};

const REMOTE: NodeId = REMOTE_IDS.start;
const ADDRESS: &str = "127.0.0.1:9";
const SEGMENT_BYTES: u64 = 16 << 10;
/// Time that suffices for a purge which waits for no replica.
const WATCHED: Duration = Duration::from_secs(3);

async fn start_remote(cluster: &mut Cluster) {
    let own = BTreeMap::from([(REMOTE, ADDRESS.to_string())]);
    let mut config = config(cluster.dir.path(), "g", REMOTE, &own);
    let leaders = cluster.peers.clone();
    (config.role, config.segment_bytes) = (StartRole::Learner { leaders }, SEGMENT_BYTES);
    cluster.start_node_with(REMOTE, config).await;
}

/// Returns a group in which all nodes have applied one payload, and its leader.
async fn start() -> (Cluster, NodeId) {
    start_with_witness(None).await
}

async fn start_with_witness(witness: Option<NodeId>) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(3);
    let mut all = cluster.peers.clone();
    all.insert(REMOTE, ADDRESS.to_string());
    cluster.cuts = Arc::new(Cuts::new(&all));
    for node in 1..=3 {
        let mut config = cluster.config(node);
        config.segment_bytes = SEGMENT_BYTES;
        config.is_witness = witness == Some(node);
        cluster.start_node_with(node, config).await;
    }
    cluster.acknowledge(b"first").await;
    let leader = cluster.leader().await;
    start_remote(&mut cluster).await;
    let added = cluster.group(leader).add_learner(REMOTE, ADDRESS);
    added.await.unwrap();
    for (_, node) in cluster.nodes.iter().filter(|(id, _)| witness != Some(**id)) {
        eventually("the first payload", || !node.machine.entries().is_empty()).await;
    }
    (cluster, leader)
}

/// Plans the recovery of the stopped replica as a group without the old voters.
async fn plan_failover(cluster: &Cluster, from: Sources<'_>) -> Result<Recovery, OfflineError> {
    let own = BTreeMap::from([(REMOTE, ADDRESS.to_string())]);
    let mut config = config(cluster.dir.path(), "g", REMOTE, &own);
    config.node = 1;
    config.peers = BTreeMap::from([(1, ADDRESS.to_string())]);
    let env = cluster.env(REMOTE);
    let voters = cluster.peers.values().cloned().collect();
    AddressList::Voters
        .write(&*env.files, &config.dir, &voters)
        .unwrap();
    Recovery::plan(config, &env, from, &mut |_| Ok(()), &mut |_| {}).await
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_failover_is_refused_beside_a_leader_and_needs_a_choice_about_a_longer_tail() {
    let (mut cluster, leader) = start_with_witness(Some(3)).await;
    sleep(WATCHED).await;
    cluster.stop_node(REMOTE).await;
    cluster.write(leader, b"tail").await.unwrap();
    let mut from = Sources::backup(None);
    let error = plan_failover(&cluster, from).await.err().unwrap();
    assert!(matches!(error, OfflineError::PeerHasData { .. }), "{error}");

    cluster.stop_node(3 - leader).await;
    cluster.stop_node(leader).await;
    sleep(WATCHED).await;
    from.tail = TailChoice::Undecided;
    let planned = plan_failover(&cluster, from).await;
    let error = planned.err().expect("the tail is reported");
    assert!(matches!(error, OfflineError::LongerTail { .. }), "{error}");
    for choice in [TailChoice::Ignore, TailChoice::Use] {
        from.tail = choice;
        let planned = plan_failover(&cluster, from).await.unwrap();
        assert_eq!(planned.changes().added > 0, choice == TailChoice::Use);
        assert_eq!(planned.unchecked().silent.len(), 2);
    }
}

/// Seals a segment and requests its purge. Returns whether the leader deletes it soon.
async fn purges(cluster: &Cluster, leader: NodeId) -> bool {
    for _ in 0..2 {
        cluster.acknowledge(&[7; SEGMENT_BYTES as usize / 2]).await;
    }
    cluster.purge_sealed_segments(leader);
    sleep(WATCHED).await;
    cluster.group(leader).reader().segments().len() == 1
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn no_acknowledgement_waits_for_a_distant_or_unreachable_remote_replica() {
    let (cluster, leader) = start().await;
    let write_to_all = async || {
        let begun = Instant::now();
        cluster.write(leader, b"next").await.unwrap();
        let (id, _) = cluster.nodes[&leader].machine.entries().pop().unwrap();
        let copies = cluster.group(leader).copies(id).count();
        assert_eq!(timeout(PATIENCE, copies).await, Ok(3));
        assert!(begun.elapsed() < REMOTE_DELAY, "{:?}", begun.elapsed());
    };
    for count in 2..5 {
        let begun = Instant::now();
        write_to_all().await;
        cluster.all_applied(count).await;
        assert!(begun.elapsed() >= REMOTE_DELAY, "the link has no delay");
    }
    cluster.cuts.isolate(REMOTE);
    // The writes continue until after the leader has closed the unresponsive connection.
    for _ in 0..8 {
        write_to_all().await;
        sleep(Duration::from_millis(500)).await;
    }
    cluster.cuts.heal();
    cluster.all_applied(12).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_purge_waits_for_a_remote_replica_only_if_it_refills_and_the_disk_has_space() {
    let (mut cluster, leader) = start().await;
    cluster.stop_node(REMOTE).await;
    let is_down = || cluster.group(leader).disconnected_peers().contains(&REMOTE);
    eventually("the connection ends", is_down).await;
    assert!(purges(&cluster, leader).await);

    start_remote(&mut cluster).await;
    let has_snapshot = cluster.group(REMOTE).must_restart();
    timeout(PATIENCE, has_snapshot).await.unwrap();
    sleep(2 * REMOTE_DELAY).await;
    assert!(!purges(&cluster, leader).await);

    cluster.set_free(leader, 2 * SEGMENT_BYTES);
    sleep(WATCHED).await;
    assert_eq!(cluster.group(leader).reader().segments().len(), 1);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_remote_replica_that_fills_its_link_has_a_recent_response() {
    let (mut cluster, leader) = start().await;
    cluster.stop_node(REMOTE).await;
    let uplink = Uplink {
        delay: REMOTE_DELAY,
        bytes_per_ms: Some(16),
    };
    cluster.cuts.set_uplink(REMOTE, uplink);
    start_remote(&mut cluster).await;
    sleep(WATCHED).await;
    // The link needs ten seconds for these entries.
    for _ in 0..20 {
        cluster.write(leader, &[7; 8000]).await.unwrap();
    }
    sleep(Duration::from_secs(8)).await;
    let status = cluster.group(leader).status().await;
    let remote = status.replicas.iter().find(|other| other.node == REMOTE);
    let remote = remote.unwrap();
    assert!(remote.matched < status.appended, "{status:?}");
    assert!(remote.last_answer.unwrap().as_secs() < 5, "{remote:?}");
}
