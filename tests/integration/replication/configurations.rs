//! Example configurations from RocketMQ's documentation, unchanged except for ports and paths. The
//! master/slave examples that differ in their send results are tested in `pairs`. Nodes also report
//! settings that must be equal but differ.

use tokio::time::Instant;

use crate::common::pair::{conf, send};
use crate::common::prelude::*;

const TOPIC: &str = "configured";
/// Configuration lines that let several brokers run on one machine.
const PLACE: &str = "\nlistenPort=LISTEN\nstorePathRootDir=STORE\n";

/// Checks a group of three with elections: writes continue after one node dies, and are rejected
/// when only one node is left. A follower keeps its `brokerId` across the election.
async fn elects(files: Vec<String>) {
    let mut group = Pair::of_files(files).await;
    let first = group.master_of(3).await;
    let ids = group.ids().await;
    let leader = group.connect(first).await;
    create_topic(&leader, TOPIC).await;
    until_stored(&leader, TOPIC).await;
    group.kill(first);
    let second = group.master_of(2).await;
    assert_ne!(second, first);
    until_stored(&group.connect(second).await, TOPIC).await;
    group.spawn(first);
    assert_eq!(group.master_of(3).await, second);
    let now = group.ids().await;
    let others = |ids: &std::collections::BTreeMap<u64, u16>| {
        let mut others: Vec<_> = ids
            .iter()
            .filter(|(id, _)| **id != 0)
            .map(|(id, port)| (*port, *id))
            .collect();
        others.sort_unstable();
        others
    };
    let third = group.address(3 - first - second).port();
    let id_of_third = |ids| others(ids).into_iter().find(|(port, _)| *port == third);
    assert_eq!(id_of_third(&now), id_of_third(&ids), "{ids:?} {now:?}");
    let left = group.connect(second).await;
    group.kill(first);
    group.kill(3 - first - second);
    sleep(Duration::from_millis(400)).await;
    assert_eq!(send(&left, TOPIC, "refused").await, None);
}

#[apply(simulated)]
async fn a_dledger_group_elects_its_leader() {
    let port = free_port();
    let peers = ["40911", "40912", "40913"];
    let text = (0..)
        .zip(peers)
        .fold(conf("01-dledger.conf"), |text, (at, peer)| {
            text.replace(peer, &(port + at).to_string())
        });
    let file = |at: usize| {
        let own = text.replace("dLegerSelfId = n0", &format!("dLegerSelfId = n{at}"));
        format!("{own}{PLACE}")
    };
    elects((0..3).map(file).collect()).await;
}

/// Covers the files 07, 09, 10 and 14 of `tests/conf`.
#[apply(simulated)]
async fn a_group_in_controller_mode_elects_its_leader() {
    let more = [
        "09-controller-in-namesrv.conf",
        "10-no-unclean-leader.conf",
        "14-old-keys.conf",
    ];
    let file = controller_file() + &more.map(conf).concat();
    elects(vec![file; 3]).await;
}

#[apply(simulated)]
async fn controller_mode_can_wait_for_all_in_sync_replicas() {
    let file = controller_file() + &conf("08-all-in-sync.conf") + "inSyncReplicas=1\n";
    let group = Pair::of_files(vec![file; 3]).await;
    let at = group.master_with_in_sync(3).await;
    let leader = group.connect(at).await;
    create_topic(&leader, TOPIC).await;
    until_stored(&leader, TOPIC).await;
    // A paused follower stays in sync for 2.5 s, so the send waits although a majority has it.
    let paused = (at + 1) % 3;
    group.pause(paused);
    let begun = Instant::now();
    let told = send(&leader, TOPIC, "all").await;
    let waited = begun.elapsed();
    group.resume(paused);
    assert_eq!(told, Some(0));
    assert!((2400..=2600).contains(&waited.as_millis()), "{waited:?}");
}

/// Covers RocketMQ's quick start and file 13 of `tests/conf`: the slave serves consumers that are
/// far behind, and serves all reads when the master is down.
#[apply(simulated)]
async fn a_slave_serves_reads() {
    let lines = conf("13-reads-from-slaves.conf").replace("=40", "=0");
    let mut pair = Pair::start(1, &lines).await;
    assert_eq!(pair.master_of(2).await, 0);
    assert_eq!(pair.ids().await[&1], pair.address(1).port());
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, TOPIC).await;
    for key in ["a", "b", "c"] {
        assert_eq!(send(&master, TOPIC, key).await, Some(0));
    }
    // The brokers write entries of their own, such as the slave's address.
    let address = pair.address(1).to_string();
    until("the slave is announced and has no lag", async || {
        let table = master.runtime_info().await.expect("runtime info");
        table["raftAddresses"].contains(&address) && table["slaveFallBehind"] == "0"
    })
    .await;
    let mut pull = Pull::new("g", TOPIC, 0, 0);
    pull.max_messages = 1;
    let pulled = master.pull(&pull).await.expect("an answer");
    assert_eq!((pulled.code, pulled.suggested), (0, 1));
    pair.until_filled(1).await;
    let slave = pair.connect(1).await;
    // The slave learns from the next heartbeat that the last message is committed.
    sleep(Duration::from_millis(100)).await;
    pair.kill(0);
    let all = slave.pull_up_to(Pull::new("g", TOPIC, 0, 0), 4).await;
    let all = all.expect("all messages");
    assert_eq!(all.last().and_then(|last| last.key()), Some("c"));
}

/// The usual mistake is a copied file with one changed line. Clients would then see different
/// behaviour on each node.
#[apply(simulated)]
async fn a_configuration_mismatch_is_logged() {
    let mut cluster = Cluster::start().await;
    cluster.restart_with(2, "messageDelayLevel=1s 2s").await;
    let log = || cluster[2].log();
    let is_logged = async || log().contains("configuration mismatch with node n0");
    until("the mismatch is logged", is_logged).await;
    assert!(log().contains("messageDelayLevel"), "{}", log());
}
