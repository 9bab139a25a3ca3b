//! On how many replicas a message is when its sender hears of it, with RocketMQ's keys for that, and with a follower that is
//! there, dead, or stands still.

use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Frame, Message, SendOptions, SendOutcome, code};
use serde_json::Value;

use crate::common::{BROKER, Cluster, Setup, free_port};

const TOPIC: &str = "acks";
/// A node is given up 2.5 s after its last word, and a shortage is waited out for a second.
const SETTLED: Duration = Duration::from_secs(6);
const CLIENT_LIMIT: Duration = Duration::from_secs(3);

/// What becomes of one of the two followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Follower {
    Up,
    Dead,
    Paused,
}

/// What a sender is told: one of these at first, and this once everybody knows of the follower.
type Told = (&'static [Option<i32>], Option<i32>);

/// Stored with this code; `None`: refused for want of replicas.
async fn send(leader: &Connection, key: &str, waits: &str) -> Option<i32> {
    let message = Message::new(TOPIC, 0, key, key.to_owned()).with_property("WAIT", waits);
    let begun = Instant::now();
    let outcome = leader.send(&message, &SendOptions::default()).await;
    assert!(begun.elapsed() < CLIENT_LIMIT, "{key}: {outcome:?}");
    match outcome {
        SendOutcome::Ok(stored) => Some(stored.code),
        SendOutcome::Fail { code: 1, remark } => {
            assert!(
                remark.starts_with("[REFUSED] in-sync replicas not enough: 2 of 3"),
                "{remark}"
            );
            None
        }
        other => panic!("{key}: {other:?}"),
    }
}

async fn try_out(keys: &[(&str, &str)], rows: &[(Follower, Told)]) {
    let setup = keys.iter().fold(Setup::default(), |setup, (key, value)| {
        setup.with(key, value)
    });
    let mut cluster = Cluster::start_with(setup).await;
    cluster.create_topic(TOPIC, 1).await;
    let at = cluster.leader().await;
    let follower = (at + 1) % cluster.len();
    let leader = cluster.connect(at).await;
    let other = cluster.connect((at + 2) % cluster.len()).await;
    let mut stored = Vec::new();
    for (number, (state, told)) in rows.iter().enumerate() {
        match state {
            Follower::Up => {}
            Follower::Dead => cluster.kill(&[follower]),
            Follower::Paused => cluster.pause(follower),
        }
        let keys = ["first", "later"].map(|when| format!("{number}-{when}"));
        let first = send(&leader, &keys[0], "true").await;
        // What waits for replicas holds up nothing else.
        let alone = ["alone", "alone-through-another"].map(|how| format!("{number}-{how}"));
        let does_not_wait = tokio::join!(
            send(&leader, &alone[0], "false"),
            send(&other, &alone[1], "false"),
        );
        if *state != Follower::Up {
            tokio::time::sleep(SETTLED).await;
        }
        let later = send(&leader, &keys[1], "true").await;
        assert!(told.0.contains(&first), "{state:?}: {first:?} at first");
        assert_eq!(later, told.1, "{state:?}");
        assert_eq!(does_not_wait, (STORED, STORED), "{state:?}");
        for (key, told) in keys.into_iter().zip([first, later]) {
            stored.push((key, told.is_some()));
        }
        match state {
            Follower::Up => {}
            Follower::Dead => cluster.restart_dead().await,
            Follower::Paused => cluster.resume(follower),
        }
        // It is back: as before.
        let back = Instant::now();
        while send(&leader, "again", "true").await != Some(0) {
            assert!(back.elapsed() < Duration::from_secs(30), "{state:?}");
        }
    }
    // What a status calls stored is there, what was refused is not.
    for (key, is_stored) in stored {
        let found = leader.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(!found.is_empty(), is_stored, "{key}");
    }
}

const STORED: Option<i32> = Some(0);
const SLAVE_TIMEOUT: Option<i32> = Some(code::FLUSH_SLAVE_TIMEOUT);
const NO_SLAVE: Option<i32> = Some(code::SLAVE_NOT_AVAILABLE);

#[tokio::test(flavor = "multi_thread")]
async fn all_three_replicas_are_waited_for_and_without_one_nothing_is_written() {
    let keys = [("totalReplicas", "3"), ("inSyncReplicas", "3")];
    let rows: [(Follower, Told); 3] = [
        (Follower::Up, (&[STORED], STORED)),
        (Follower::Dead, (&[None], None)),
        // It is given up while the send waits, or just after.
        (Follower::Paused, (&[SLAVE_TIMEOUT, NO_SLAVE], None)),
    ];
    try_out(&keys, &rows).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_fewer_in_sync_fewer_are_enough_where_the_keys_say_so() {
    let keys = [
        ("inSyncReplicas", "3"),
        ("minInSyncReplicas", "1"),
        ("enableAutoInSyncReplicas", "true"),
    ];
    let rows: [(Follower, Told); 2] = [
        (Follower::Dead, (&[STORED], STORED)),
        (Follower::Paused, (&[SLAVE_TIMEOUT, STORED], STORED)),
    ];
    try_out(&keys, &rows).await;
}

/// All three have the same file but for ports and paths: each finds its own address, and keeps it.
#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_are_their_own_controllers_find_themselves() {
    let port = free_port();
    let addresses = format!("127.0.0.1:{port};127.0.0.2:{port};127.0.0.3:{port}");
    let mut setup = Setup::default()
        .with("enableControllerMode", "true")
        .with("controllerAddr", &addresses)
        .with("minInSyncReplicas", "3");
    for key in [
        "enableDLegerCommitLog",
        "dLegerGroup",
        "dLegerPeers",
        "dLegerSelfId",
    ] {
        setup = setup.with(key, "");
    }
    let mut cluster = Cluster::start_with(setup).await;
    cluster.create_topic(TOPIC, 1).await;
    // A node is named once it has told the group how clients reach it.
    let metadata = async |cluster: &Cluster| {
        let begun = Instant::now();
        loop {
            let leader = cluster.connect_leader().await;
            let reply = leader.call(Frame::request(1005)).await.expect("an answer");
            if reply.ext["peers"].split(';').count() == 3 {
                return reply.ext;
            }
            assert!(begun.elapsed() < Duration::from_secs(30), "{reply:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let before = metadata(&cluster).await;
    assert_eq!(before["isLeader"], "true");
    assert_eq!(
        send(&cluster.connect_leader().await, "all", "true").await,
        STORED
    );
    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    let next = cluster.connect_leader().await;
    assert_eq!(send(&next, "two", "true").await, None);
    cluster.restart_dead().await;
    assert_eq!(metadata(&cluster).await["peers"], before["peers"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn operators_see_who_is_in_sync() {
    let mut cluster = Cluster::start().await;
    let at = cluster.leader().await;
    let leader = cluster.connect(at).await;
    let begun = Instant::now();
    let mut wanted = 3;
    while wanted > 1 {
        let request = Frame::request(1006).with_body(format!("[\"{BROKER}\"]"));
        let body = leader.call(request).await.expect("an answer").body;
        let states: Value = serde_json::from_slice(&body).expect("JSON");
        let state = &states["replicasInfoTable"][BROKER];
        let in_sync = state["inSyncReplicas"].as_array().map_or(0, Vec::len);
        let others = state["notInSyncReplicas"].as_array().map_or(0, Vec::len);
        if (in_sync, others) == (wanted, 3 - wanted) {
            let status = leader.call(Frame::request(907)).await.expect("an answer");
            let status: Value = serde_json::from_slice(&status.body).expect("JSON");
            assert_eq!(status["inSyncSlaveNums"], wanted - 1);
            assert_eq!(status["master"], true);
            if wanted == 3 {
                cluster.kill(&[(at + 1) % cluster.len()]);
            }
            wanted -= 1;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "{states}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let gone = format!("n{} (not connected)", (at + 1) % cluster.len());
    crate::common::pair::until("the change is told with its reason", async || {
        leader.runtime_info().await.expect("an answer")["inSyncChanges"].contains(&gone)
    })
    .await;
}
