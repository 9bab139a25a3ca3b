//! Tests of groups in which a node loses files, while it runs or while it is down.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumlog_raft::{InSync, NodeId, RaftConfig};
use quorumlog_runtime::env::seeded_tokio;
use tokio::time::sleep;

use crate::support::{Cluster, eventually};

const SEGMENT_BYTES: u64 = 4096;
/// Number of payloads in a new group's log. Three of them fill a segment.
const WRITTEN: u8 = 12;

/// The ways in which a file is lost.
const FAULTS: [fn(&Path); 4] = [
    |path| fs::remove_file(path).unwrap(),
    |path| fs::write(path, b"").unwrap(),
    |path| fs::write(path, &fs::read(path).unwrap()[..17_000]).unwrap(),
    |path| {
        fs::remove_file(path).unwrap();
        fs::create_dir(path).unwrap();
    },
];

async fn start_node(cluster: &mut Cluster, node: NodeId) {
    let config = RaftConfig {
        segment_bytes: SEGMENT_BYTES,
        cache_bytes: 0,
        ..cluster.config(node)
    };
    cluster.start_node_with(node, config).await;
}

/// Starts three nodes with four segments each, and returns the leader.
async fn start() -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(3);
    cluster.disk_reserve = 1 << 20;
    for node in 1..=3 {
        start_node(&mut cluster, node).await;
    }
    for number in 0..WRITTEN {
        cluster.acknowledge(&[number; 1200]).await;
    }
    cluster.all_have(WRITTEN).await;
    let leader = cluster.leader().await;
    (cluster, leader)
}

fn segment(cluster: &Cluster, node: NodeId, number: usize) -> PathBuf {
    let reader = cluster.group(node).reader();
    let (first, _) = reader.segments()[number];
    reader.dir().join(format!("{first:020}.seg"))
}

/// Waits until a node has made a repair, and checks that it can read all of its segments.
async fn is_repaired(cluster: &Cluster, node: NodeId) {
    let reader = cluster.group(node).reader();
    eventually("the segment is repaired", || {
        reader.repairs() > 0 && reader.damaged_segments() == 0
    })
    .await;
    assert_eq!(reader.damage(), None);
    for (first, end) in reader.segments() {
        reader.scan(first, end, &mut drop).unwrap();
    }
    assert_eq!(*cluster.nodes[&node].fatal.lock().unwrap(), None);
}

async fn reports(cluster: &Cluster, node: NodeId, text: &str) {
    let reader = cluster.group(node).reader();
    eventually(text, || {
        reader.damage().is_some_and(|why| why.contains(text))
    })
    .await;
    assert_eq!(reader.damaged_segments(), 1);
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_lost_segment_is_replaced_although_its_file_is_still_open() {
    for (number, fault) in FAULTS.iter().enumerate() {
        let (cluster, leader) = start().await;
        let node = [leader, leader % 3 + 1][number % 2];
        let reader = cluster.group(node).reader();
        let (path, (first, end)) = (segment(&cluster, node, 1), reader.segments()[1]);
        let entries = reader.read(first, (end - first) as usize).unwrap();
        fault(&path);
        is_repaired(&cluster, node).await;
        assert!(fs::read(&path).unwrap().ends_with(&entries), "{number}");
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_starting_node_recovers_its_first_middle_and_last_segments() {
    for lost in [&[0][..], &[1], &[3], &[0, 2, 3]] {
        let (mut cluster, leader) = start().await;
        let node = leader % 3 + 1;
        for fault in FAULTS {
            let paths: Vec<_> = lost.iter().map(|at| segment(&cluster, node, *at)).collect();
            // The durable mark must have reached the end of the log.
            sleep(Duration::from_secs(1)).await;
            cluster.stop_node(node).await;
            for path in paths {
                let _ = fs::remove_file(path.with_extension("seg.damaged"));
                fault(&path);
            }
            start_node(&mut cluster, node).await;
            cluster.all_have(WRITTEN).await;
            cluster.assert_all_the_same();
        }
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_segment_that_no_node_has_is_reported_until_it_is_restored() {
    let (cluster, leader) = start().await;
    let follower = leader % 3 + 1;
    let backup = fs::read(segment(&cluster, follower, 1)).unwrap();
    for node in 1..=3 {
        fs::remove_file(segment(&cluster, node, 1)).unwrap();
    }
    reports(&cluster, leader, "no other node can supply a copy").await;
    cluster.acknowledge(&[WRITTEN]).await;
    fs::write(segment(&cluster, follower, 1), backup).unwrap();
    is_repaired(&cluster, leader).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_leader_repairs_the_segment_that_an_empty_follower_needs() {
    let (mut cluster, leader) = start().await;
    let follower = leader % 3 + 1;
    cluster.stop_node(follower).await;
    fs::remove_dir_all(cluster.config(follower).dir).unwrap();
    FAULTS[1](&segment(&cluster, leader, 1));
    start_node(&mut cluster, follower).await;
    cluster.all_have(WRITTEN).await;
    is_repaired(&cluster, leader).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_repair_waits_for_disk_space() {
    let (cluster, leader) = start().await;
    let node = leader % 3 + 1;
    cluster.set_free(node, 0);
    fs::remove_file(segment(&cluster, node, 1)).unwrap();
    reports(&cluster, node, "free disk space").await;
    cluster.set_free(node, u64::MAX);
    is_repaired(&cluster, node).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_lost_segment_that_is_purged_is_no_longer_damage() {
    let (cluster, leader) = start().await;
    for node in 1..=3 {
        FAULTS[3](&segment(&cluster, node, 1));
    }
    reports(&cluster, leader, "no other node can supply a copy").await;
    cluster.purge_sealed_segments(leader);
    let reader = cluster.group(leader).reader();
    eventually("the report ends", || reader.damaged_segments() == 0).await;
    cluster.write(leader, &[WRITTEN]).await.unwrap();
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_idle_node_stops_when_its_directory_is_deleted_or_moved() {
    let faults: [fn(&Path); 2] = [
        |dir| fs::remove_dir_all(dir).unwrap(),
        |dir| fs::rename(dir, dir.with_extension("moved")).unwrap(),
    ];
    for fault in faults {
        let (cluster, leader) = start().await;
        let node = leader % 3 + 1;
        fault(&cluster.config(node).dir);
        let fatal = || cluster.nodes[&node].fatal.lock().unwrap().clone();
        eventually("the node stops", || fatal().is_some()).await;
        assert!(fatal().unwrap().contains("was lost while in use"));
        assert!(!cluster.config(node).dir.exists());
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_replica_that_rejects_entries_is_out_of_sync_until_it_has_stored_them() {
    let (cluster, leader) = start().await;
    let full = leader % 3 + 1;
    let rule = InSync {
        behind_max: 8 << 20,
        unreachable_after: Duration::from_secs(2),
    };
    let is_in_sync = || cluster.group(leader).in_sync(&rule).contains(&full);
    cluster.set_free(full, 0);
    sleep(Duration::from_secs(1)).await;
    cluster.write(leader, &[WRITTEN]).await.unwrap();
    for _ in 0..100 {
        sleep(Duration::from_millis(20)).await;
        assert!(!is_in_sync(), "a full replica is in sync");
    }
    cluster.set_free(full, u64::MAX);
    eventually("the replica is in sync again", is_in_sync).await;
}
