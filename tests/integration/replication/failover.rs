//! Failover under load. The leader is killed, paused or shut down; no acknowledged message is lost,
//! and writes resume.

use std::time::{Duration, Instant};

use quorumlog_chaos::checker::Options;
use quorumlog_chaos::measure::{recovery_after, sends};
use quorumlog_chaos::retry::retry;
use quorumlog_chaos::wire::{Connection, Message, Pull, SendOptions, WireError};

use crate::common::{Cluster, Setup};

const TOPIC: &str = "failover";
const QUEUES: i32 = 4;

/// Number of acknowledged messages that counts as progress. The exact value does not matter.
const PROGRESS: u64 = 200;
const PATIENCE: Duration = Duration::from_secs(20);

#[tokio::test(flavor = "multi_thread")]
async fn writes_resume_and_no_message_is_lost_after_a_leader_kill() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    let load = cluster.producers(TOPIC, QUEUES).start(&recorder);
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load before the kill"
    );
    let leader = cluster.leader().await;
    let killed = recorder.now();
    recorder.fault_start("kill-leader", &[]);
    cluster.kill(&[leader]);
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load after the kill"
    );
    cluster.restart_dead().await;
    recorder.fault_end("kill-leader");
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load after the restart"
    );
    let acknowledged = load.stop().await;
    assert!(reading.stop().await > PROGRESS);

    let events = recorder.events().expect("the history");
    let recovery = recovery_after(&events, killed).expect("an acknowledgement");
    println!("kill of the leader to the first acknowledged write: {recovery:?}");
    assert!(recovery < Duration::from_secs(5), "{recovery:?}");
    let report = cluster
        .drain_and_check(&recorder, TOPIC, QUEUES, &Options::default())
        .await;
    assert!(report.coverage.acknowledged as u64 >= acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_message_is_lost_when_the_leader_is_paused() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    let mut load = cluster.producers(TOPIC, QUEUES);
    load.timeout = Duration::from_secs(1);
    let load = load.start(&recorder);
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load before the pause"
    );
    let leader = cluster.leader().await;
    recorder.fault_start("pause-leader", &[]);
    cluster.pause(leader);
    let went_on = load.progress(PROGRESS, PATIENCE).await;
    cluster.resume(leader);
    recorder.fault_end("pause-leader");
    assert!(went_on, "no progress while the old leader was paused");
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load after the pause"
    );
    load.stop().await;
    assert!(reading.stop().await > PROGRESS);
    cluster
        .drain_and_check(&recorder, TOPIC, QUEUES, &Options::default())
        .await;
}

/// A powered-off machine does not close its connections. The follower retries its forwarded send on
/// the next leader, and the message is stored once although the old leader also received it.
#[tokio::test(flavor = "multi_thread")]
async fn a_send_forwarded_to_an_unresponsive_leader_is_stored_once_by_the_next() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    // Wait until each node has opened its session.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let leader = cluster.leader().await;
    let follower = cluster.connect((leader + 1) % 3).await;
    let message = Message::new(TOPIC, 0, "forwarded", b"m".to_vec());
    cluster.pause(leader);
    let outcome = follower.send(&message, &SendOptions::default()).await;
    cluster.resume(leader);
    let stored = outcome.stored().unwrap_or_else(|| panic!("{outcome:?}"));
    assert_eq!(stored.offset, 0);
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(follower.max_offset(TOPIC, 0).await, Ok(1));
}

/// The leader's death is invisible to clients that are connected to other nodes.
#[tokio::test(flavor = "multi_thread")]
async fn no_send_through_another_node_fails_when_the_leader_dies() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let recorder = cluster.recorder();
    let leader = cluster.leader().await;
    let mut load = cluster.producers(TOPIC, QUEUES);
    load.nodes.remove(leader);
    load.connections = 16;
    load.attempts = 1;
    let load = load.start(&recorder);
    assert!(load.progress(PROGRESS, PATIENCE).await, "no load before");
    cluster.kill(&[leader]);
    assert!(load.progress(PROGRESS, PATIENCE).await, "no load after");
    let acknowledged = load.stop().await;
    let events = recorder.events().expect("the history");
    let mut failed = sends(&events, 0, u64::MAX);
    failed.retain(|sent| !sent.is_acknowledged());
    assert!(failed.is_empty(), "{failed:?}");
    let mut stored = 0;
    let node = cluster.connect((leader + 1) % 3).await;
    for queue in 0..QUEUES {
        stored += node.max_offset(TOPIC, queue).await.expect("an end");
    }
    assert_eq!(stored as u64, acknowledged);
}

async fn leads(node: &Connection) -> bool {
    let said = node.runtime_info().await;
    said.is_ok_and(|said| said.get("raftRole").is_some_and(|role| role == "leader"))
}

/// The pull carries an older offset than the commit, but reaches the next leader after the commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_pull_forwarded_to_an_unresponsive_leader_does_not_rewind_the_offset() {
    const GROUP: &str = "readers";
    let mut cluster = Cluster::start_with(Setup::default().with("slaveReadEnable", "false")).await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let leader = cluster.leader().await;
    let follower = cluster.connect((leader + 1) % 3).await;
    let other = cluster.connect((leader + 2) % 3).await;
    let mut pull = Pull::new(GROUP, TOPIC, 0, 0);
    let made = follower.pull(&pull).await;
    made.expect("a pull, which creates the group");
    pull.commit = Some(3);

    cluster.pause(leader);
    let (pulled, committed) = tokio::join!(follower.pull(&pull), async {
        // Commit before the follower times out on the old leader.
        let begun = Instant::now();
        let next = loop {
            assert!(begun.elapsed() < PATIENCE, "no leader was elected");
            if leads(&follower).await {
                break &follower;
            }
            if leads(&other).await {
                break &other;
            }
        };
        next.commit_offset(GROUP, TOPIC, 0, 7).await
    });
    cluster.resume(leader);
    // The pull is rejected if the election took long.
    assert!(
        matches!(pulled, Ok(_) | Err(WireError::Code { .. })),
        "{pulled:?}"
    );
    assert_eq!(committed, Ok(()));
    let offset = cluster.connect_leader().await;
    let offset = offset.consumer_offset(GROUP, TOPIC, 0).await;
    assert_eq!(offset, Ok(Some(7)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_restart_loses_no_message() {
    let mut cluster = Cluster::start().await;
    cluster.create_topic(TOPIC, QUEUES).await;
    let recorder = cluster.recorder();
    let reading = cluster.readers(TOPIC, QUEUES).start(&recorder);
    let load = cluster.producers(TOPIC, QUEUES).start(&recorder);
    for at in 0..cluster.len() {
        assert!(
            load.progress(PROGRESS, PATIENCE).await,
            "no load before node {at}"
        );
        let status = cluster.terminate(at).await;
        assert!(status.success(), "node {at} ended with {status}");
        cluster.restart_dead().await;
    }
    assert!(
        load.progress(PROGRESS, PATIENCE).await,
        "no load in the end"
    );
    load.stop().await;
    assert!(reading.stop().await > PROGRESS);
    cluster
        .drain_and_check(&recorder, TOPIC, QUEUES, &Options::default())
        .await;
}

/// A send without a sequence number cannot be retried, and ends as `[UNKNOWN]` if the leader dies.
#[tokio::test(flavor = "multi_thread")]
async fn the_first_send_through_a_restarted_node_has_a_sequence_number() {
    let mut cluster = Cluster::start_with(Setup::default().with("writeHoldTimeout", "2000")).await;
    cluster.create_topic("first", 1).await;
    let follower = cluster.followers().await[0];
    cluster.kill(&[follower]);
    cluster.spawn(follower);
    let limit = Duration::from_secs(30);
    let open = async || Connection::open(cluster.address(follower), limit).await;
    let to = retry(limit, Duration::from_millis(1), open).await.unwrap();
    let options = SendOptions {
        born_ms: Some(0),
        ..SendOptions::default()
    };
    let begun = Instant::now();
    let reply = to
        .request(options.request(&Message::new("first", 0, "", "body")))
        .await
        .unwrap();
    // The generated ID contains the born time if the send has a sequence number, and the leader's
    // time otherwise.
    let has_number = reply
        .ext
        .get("transactionId")
        .is_some_and(|id| &id[20..28] == "00000000");
    assert!(
        has_number || begun.elapsed() >= Duration::from_secs(1),
        "{reply:?}"
    );
}
