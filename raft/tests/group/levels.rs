//! Tests of the format level with nodes that read different levels.

use std::sync::Arc;

use bytes::Bytes;
use quorumlog_raft::log::{OpenError, identity_of};
use quorumlog_raft::offline::{Recovery, Sources};
use quorumlog_raft::{Group, Level, LevelError, NodeId, StartError};
use quorumlog_runtime::env::seeded_tokio;

use crate::support::{Cluster, Echo, Recorder, eventually};

fn recorded_level(cluster: &Cluster, node: NodeId) -> Level {
    identity_of(&cluster.config(node).dir).unwrap().level
}

/// Returns the leader, once it is connected to all members.
async fn connected_leader(cluster: &Cluster) -> &Group {
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    cluster.group(cluster.leader().await)
}

async fn raise(cluster: &Cluster) {
    let leader = connected_leader(cluster).await;
    assert!(leader.raise_level(Level::TEST).await.unwrap());
    assert!(!leader.raise_level(Level::TEST).await.unwrap());
    for (id, node) in &cluster.nodes {
        eventually("the level is applied", || node.group.level() == Level::TEST).await;
        assert_eq!(recorded_level(cluster, *id), Level::TEST);
        assert_eq!(node.group.level_required(), Level::TEST);
    }
}

async fn raised(count: u64) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.level_max = Level::TEST;
    let cluster = cluster.start_all().await;
    raise(&cluster).await;
    cluster
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn the_level_rises_only_when_every_member_responds_and_reads_it() {
    let mut cluster = Cluster::new(3);
    cluster.start_node(3).await;
    cluster.level_max = Level::TEST;
    cluster.start_node(1).await;
    cluster.start_node(2).await;
    let leader = connected_leader(&cluster).await;
    let refused = leader.raise_level(Level::TEST).await;
    assert!(matches!(refused, Err(LevelError::TooOld { node: 3, .. })));

    cluster.stop_node(3).await;
    let leader = connected_leader(&cluster).await;
    let refused = leader.raise_level(Level::TEST).await;
    assert!(matches!(refused, Err(LevelError::Unreachable(3))));
    assert_eq!(recorded_level(&cluster, 1), Level::FIRST);

    cluster.start_node(3).await;
    raise(&cluster).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_old_program_stores_neither_entries_nor_snapshots_of_a_later_level() {
    for is_purged in [false, true] {
        let mut cluster = raised(3).await;
        let leader = cluster.leader().await;
        if is_purged {
            cluster.seal_segment(leader).await;
            cluster.all_applied(2).await;
            cluster.purge_sealed_segments(leader);
            eventually("the log is purged", || cluster.has_purged(leader)).await;
        }
        let old = leader % 3 + 1;
        cluster.stop_node(old).await;
        cluster.level_max = Level::FIRST;
        let started = Group::start(
            cluster.config(old),
            cluster.env(old),
            |_| Ok(Box::new(Recorder::default())),
            Arc::new(Echo { node: old }),
            Box::new(|_| {}),
        );
        let error = started.await.err();
        assert!(matches!(
            error,
            Some(StartError::Log(OpenError::Level { .. }))
        ));

        let dir = cluster.config(old).dir;
        std::fs::remove_dir_all(&dir).unwrap();
        cluster.start_node(old).await;
        cluster.write(leader, b"new").await.unwrap();
        let reason = || cluster.nodes[&old].fatal.lock().unwrap().clone();
        eventually("the old program stops", || reason().is_some()).await;
        assert!(reason().unwrap().contains("needs format level 3"));
        assert_eq!(recorded_level(&cluster, old), Level::FIRST);
        assert!(!dir.join("snapshot.received").exists());
        assert!(cluster.nodes[&old].machine.payloads().is_empty());
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_recovery_keeps_the_level() {
    let mut cluster = raised(1).await;
    cluster.stop_node(1).await;
    let (config, env, sources) = (cluster.config(1), cluster.env(1), Sources::backup(None));
    let planned = Recovery::plan(config, &env, sources, &mut |_| Ok(()), &mut |_| {}).await;
    let (planned, epoch) = (planned.unwrap(), Bytes::from_static(b"epoch"));
    let executed = planned.execute(epoch, |_, _| Ok(()), &mut |_| {}).await;
    executed.unwrap();
    assert_eq!(recorded_level(&cluster, 1), Level::TEST);
    cluster.start_node(1).await;
    cluster.acknowledge(b"new").await;
    assert_eq!(cluster.group(1).level(), Level::TEST);
}
