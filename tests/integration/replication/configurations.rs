//! Example configurations from RocketMQ's documentation, unchanged except for ports and paths. The
//! master/slave examples that differ in their send results are tested in `pairs`.

use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Pull};
use tokio::time::sleep;

use crate::common::free_port;
use crate::common::pair::{Pair, conf, create_topic, send, until};

const TOPIC: &str = "configured";
const PATIENCE: Duration = Duration::from_secs(60);
/// Configuration lines that let several brokers run on one machine.
const PLACE: &str = "\nlistenPort=LISTEN\nstorePathRootDir=STORE\n";

async fn until_stored(broker: &Connection) {
    let begun = Instant::now();
    while send(broker, TOPIC, "again").await != Some(0) {
        assert!(begun.elapsed() < PATIENCE);
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks a group of three with elections: writes continue after one node dies, and are rejected
/// when only one node is left. A follower keeps its `brokerId` across the election.
async fn elects(files: Vec<String>) {
    let mut group = Pair::of_files(files).await;
    let first = group.master_of(3).await;
    let ids = group.ids().await;
    let leader = group.connect(first).await;
    create_topic(&leader, TOPIC).await;
    until_stored(&leader).await;
    group.kill(first);
    let second = group.master_of(2).await;
    assert_ne!(second, first);
    until_stored(&group.connect(second).await).await;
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
    sleep(Duration::from_secs(2)).await;
    assert_eq!(send(&left, TOPIC, "refused").await, None);
}

#[tokio::test(flavor = "multi_thread")]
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
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn a_group_in_controller_mode_elects_its_leader() {
    let port = free_port().to_string();
    let more = [
        "09-controller-in-namesrv.conf",
        "10-no-unclean-leader.conf",
        "14-old-keys.conf",
    ];
    let file = [conf("07-controller.conf"), more.map(conf).concat()].concat();
    let file = format!("{}brokerName=broker-a{PLACE}", file.replace("9878", &port));
    elects(vec![file; 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_mode_can_wait_for_all_in_sync_replicas() {
    let port = free_port().to_string();
    let file = [
        conf("07-controller.conf").replace("9878", &port),
        conf("08-all-in-sync.conf"),
    ]
    .concat();
    let file = format!("{file}inSyncReplicas=1\nbrokerName=broker-a{PLACE}");
    let group = Pair::of_files(vec![file; 3]).await;
    let first = group.connect(group.master_of(3).await).await;
    create_topic(&first, TOPIC).await;
    until_stored(&first).await;
    let at = group.master_with_in_sync(3).await;
    let leader = group.connect(at).await;
    // A paused follower stays in sync for 2.5 s, so the send waits although a majority has it.
    let paused = (at + 1) % 3;
    group.pause(paused);
    let begun = Instant::now();
    let told = send(&leader, TOPIC, "all").await;
    let waited = begun.elapsed();
    group.resume(paused);
    assert!(waited > Duration::from_secs(1), "{told:?} after {waited:?}");
}

/// Covers RocketMQ's quick start and file 13 of `tests/conf`: the slave serves consumers that are
/// far behind, and serves all reads when the master is down.
#[tokio::test(flavor = "multi_thread")]
async fn a_slave_serves_reads() {
    let lines = conf("13-reads-from-slaves.conf").replace("=40", "=0");
    let mut pair = Pair::start(1, &lines).await;
    assert_eq!(pair.master_of(2).await, 0);
    assert_eq!(pair.ids().await[&1], pair.address(1).port());
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master).await;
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
    let applied = async |broker: &Connection| {
        let table = broker.runtime_info().await.expect("runtime info");
        table["raftApplied"].parse::<u64>().expect("an index")
    };
    // The slave learns from the next heartbeat that the last message is committed.
    let last = applied(&master).await;
    until("the slave has applied the messages", async || {
        applied(&slave).await >= last
    })
    .await;
    pair.kill(0);
    let all = slave.pull_up_to(Pull::new("g", TOPIC, 0, 0), 4).await;
    let all = all.expect("all messages");
    assert_eq!(all.last().and_then(|last| last.key()), Some("c"));
}
