//! Manual promotion of a slave under load, following RocketMQ's procedure.

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorumlog_protocol::codes::request;

use crate::common::prelude::*;

const TOPIC: &str = "switched";
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Connects to the broker that the name server lists as master.
async fn master(name_server: SocketAddr) -> Result<Connection, WireError> {
    let naming = Connection::open(name_server, ANSWER_WITHIN).await?;
    let cluster = naming.cluster().await?;
    let broker = cluster.broker_addr_table.get(BROKER);
    let master = broker.and_then(|broker| broker.broker_addrs.get(&0));
    let none = || WireError::Closed("there is no master".to_owned());
    let address = master
        .and_then(|master| master.parse().ok())
        .ok_or_else(none)?;
    Connection::open(address, ANSWER_WITHIN).await
}

/// Sends until `stopped` is set, and returns the keys that got SEND_OK.
async fn produce(name_server: SocketAddr, stopped: Arc<AtomicBool>) -> Vec<String> {
    let mut stored = Vec::new();
    let mut number = 0;
    while !stopped.load(Ordering::Relaxed) {
        let Ok(master) = master(name_server).await else {
            sleep(Duration::from_millis(20)).await;
            continue;
        };
        loop {
            number += 1;
            let key = format!("m{number}");
            let message = Message::new(TOPIC, 0, &key, key.clone());
            match send_once(&master, &message).await {
                SendOutcome::Ok(sent) if sent.code == 0 => stored.push(key),
                SendOutcome::Ok(_) => {}
                _ => break,
            }
            if stopped.load(Ordering::Relaxed) {
                break;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
    stored
}

/// Waits until the producer has stored more than 50 further messages on broker `at`.
async fn until_more_is_stored(pair: &Pair, at: usize) {
    let broker = pair.connect(at).await;
    let mut ends = std::collections::BTreeSet::new();
    until("more is stored", async || {
        ends.extend(broker.max_offset(TOPIC, 0).await);
        // Skip the first increase, which may be the offset gap of a promotion.
        ends.iter()
            .nth(1)
            .zip(ends.last())
            .is_some_and(|(first, last)| last - first > 50)
    })
    .await;
}

/// Asserts that broker 1, the master, has all `stored` keys.
async fn assert_all_there(pair: &Pair, stored: &[String]) {
    // The pull skips the offset gaps.
    let master = pair.connect(1).await;
    let end = master.max_offset(TOPIC, 0).await.expect("an offset");
    let all = master.pull_up_to(Pull::new("g", TOPIC, 0, 0), end).await;
    let all = all.expect("all messages");
    let there: std::collections::BTreeSet<_> =
        all.iter().filter_map(|record| record.key()).collect();
    let missing: Vec<_> = stored
        .iter()
        .filter(|key| !there.contains(key.as_str()))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// Wipes the slave's disk, then the master's. The slave resyncs the whole log, including earlier
/// promotions. The master must not bootstrap a new log while its slave has the old one.
async fn lose_both_disks(pair: &mut Pair) {
    pair.empty(0);
    pair.until_in_sync(1, 1).await;
    pair.spawn(0);
    pair.until_in_sync(1, 2).await;
    pair.until_filled(0).await;
    // The slave registers with the name server even if it restarts without a master.
    pair.kill(0);
    pair.empty(1);
    until("no broker is listed", async || pair.ids().await.is_empty()).await;
    pair.spawn(0);
    until("the slave registers", async || !pair.ids().await.is_empty()).await;
    pair.spawn(1);
    pair.until_said(1, "would create a second log").await;
}

#[apply(simulated)]
async fn promoting_a_slave_loses_no_acknowledged_message() {
    let mut pair = Pair::start(1, "").await;
    let first = pair.connect(0).await;
    create_topic(&first, TOPIC).await;
    let stopped = Arc::new(AtomicBool::new(false));
    let producer = tokio::spawn(produce(pair.name_server, stopped.clone()));
    let mut end = 0;
    for (round, stands_still) in [false, true, false].into_iter().enumerate() {
        let (old, new) = (round % 2, (round + 1) % 2);
        pair.until_filled(new).await;
        until_more_is_stored(&pair, old).await;
        // A paused master still believes that it is the master when it resumes.
        if stands_still {
            pair.pause(old)
        } else {
            pair.lose_master(old, new).await
        }
        pair.promote(new).await;
        if stands_still {
            pair.resume(old)
        } else {
            // An old master that returns during the takeover hands over, which leaves no gap.
            pair.until_in_sync(new, 1).await;
            pair.spawn(old)
        }
        // The old master becomes a slave although its configuration still specifies a master.
        until("the old master follows", async || {
            pair.log(old).matches("regardless of brokerRole").count() > round / 2
        })
        .await;
        pair.set_master(old, false);
        pair.kill(old);
        pair.spawn(old);
        let before = end;
        let master = pair.connect(new).await;
        end = master.max_offset(TOPIC, 0).await.expect("an offset");
        // A takeover without the old master leaves a gap in the offsets.
        let gap = if stands_still { 0 } else { 1 << 32 };
        assert!(end > before + gap, "round {round}: from {before} to {end}");
    }
    pair.until_filled(0).await;
    until_more_is_stored(&pair, 1).await;
    stopped.store(true, Ordering::Relaxed);
    let stored = producer.await.expect("the producer finishes");
    assert!(stored.len() > 100, "{}", stored.len());
    assert_all_there(&pair, &stored).await;
    for copy in [pair.cut(0), pair.cut(1)].concat() {
        quorumlog(&[&"log", &"verify", &copy]).unwrap();
    }
    lose_both_disks(&mut pair).await;
}

/// With asynchronous replication, messages acknowledged during the promotion exist only on the old
/// master.
#[apply(simulated)]
async fn a_handover_from_a_running_master_loses_no_acknowledged_message() {
    let mut pair = Pair::start(2, "inSyncReplicas=1").await;
    let first = pair.connect(0).await;
    create_topic(&first, TOPIC).await;
    let stopped = Arc::new(AtomicBool::new(false));
    let producer = tokio::spawn(produce(pair.name_server, stopped.clone()));
    pair.until_filled(1).await;
    pair.until_filled(2).await;
    until_more_is_stored(&pair, 0).await;
    pair.promote(1).await;
    pair.until_said(0, "handing over").await;
    until_more_is_stored(&pair, 1).await;
    stopped.store(true, Ordering::Relaxed);
    assert_all_there(&pair, &producer.await.expect("the producer finishes")).await;
    pair.until_in_sync(1, 3).await;
    assert!(pair.cut(0).is_empty() && pair.cut(2).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_promotion_that_times_out_is_rolled_back() {
    let mut pair = Pair::start(2, "").await;
    let master = pair.connect(0).await;
    pair.until_filled(2).await;
    pair.master_of(3).await;
    until("slave 1 has announced its address", async || {
        let table = master.runtime_info().await.expect("runtime info");
        table["raftAddresses"].contains(&pair.address(1).to_string())
    })
    .await;
    pair.kill(1);
    let before = pair.file_text(2);
    let output = pair.run_promote(2, &["--timeout", "4s"]);
    let said = output.into_result().unwrap_err().stderr;
    assert!(said.contains("restarts in its previous role"), "{said}");
    assert_eq!(pair.file_text(2), before);
    pair.until_in_sync(0, 2).await;
    // The promotion was waiting for slave 1. Remove that slave.
    let forget =
        Frame::request(request::CONTROLLER_CLEAN_BROKER_DATA).with("brokerControllerIdsToClean", 1);
    master.call(forget).await.expect("slave 1 is removed");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn promote_accepts_any_syntax_of_flags_and_file_and_keeps_the_process_name() {
    let mut pair = Pair::start(1, "").await;
    pair.until_filled(1).await;
    pair.kill(1);
    let file = pair.file(1).to_owned();
    let text = pair.file_text(1) + "\nbrokerRole\t=\tSLAVE\n";
    std::fs::write(&file, text).expect("a writable file");
    let slave = tokio::process::Command::new(PROGRAM)
        .args(["serve", "-n", &pair.name_server.to_string()])
        .arg(format!("--config={}", file.display()))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .expect("the program starts");
    pair.until_filled(1).await;
    pair.lose_master(0, 1).await;

    pair.run_promote(1, &[]).into_result().unwrap();

    let name = std::fs::read_to_string(format!("/proc/{}/comm", slave.id().expect("a process")));
    assert_eq!(name.expect("a running process"), "quorumlog\n");
}
