//! Acknowledgement policy of a Raft group: the number of replicas that store a message before the
//! send is acknowledged, for RocketMQ's configuration keys and a follower that is up, dead or
//! paused.

use quorumlog_protocol::codes::request;
use tokio::time::Instant;

use crate::common::prelude::*;

const TOPIC: &str = "acks";
/// Time until the loss of a follower has taken effect. A node leaves the in-sync set 2.5 s after
/// its last response, and the leader waits another second before it rejects sends.
const SETTLED: Duration = Duration::from_secs(4);
const CLIENT_LIMIT: Duration = Duration::from_secs(3);

/// State of one of the two followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Follower {
    Up,
    Dead,
    Paused,
}

/// Expected send results: right after the fault, and once the in-sync set has changed.
type Outcome = (Option<i32>, Option<i32>);

/// Sends a message. Returns the response code if it was stored, or `None` if it was rejected for
/// lack of replicas.
async fn send(leader: &Connection, key: &str, waits: &str) -> Option<i32> {
    let message = Message::new(TOPIC, 0, key, key.to_owned()).with_property("WAIT", waits);
    let begun = Instant::now();
    let outcome = send_once(leader, &message).await;
    assert!(begun.elapsed() < CLIENT_LIMIT, "{key}: {outcome:?}");
    match outcome {
        SendOutcome::Ok(stored) => Some(stored.code),
        SendOutcome::Fail { code: 1, remark } => {
            assert!(
                remark.starts_with("[REFUSED] in-sync replicas not enough: 3 replicas must be"),
                "{remark}"
            );
            None
        }
        other => panic!("{key}: {other:?}"),
    }
}

async fn check_results(keys: &[(&str, &str)], rows: &[(Follower, Outcome)]) {
    let setup = Setup::default().with_all(keys);
    let mut cluster = setup.start(TOPIC, 1).await;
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
        // A send that overtakes the end of the connection is stored, not refused.
        sleep(Duration::from_millis(10)).await;
        let keys = ["first", "later"].map(|when| format!("{number}-{when}"));
        let first = send(&leader, &keys[0], "true").await;
        // Sends with WAIT=false are not blocked by a missing replica.
        let alone = ["alone", "alone-through-another"].map(|how| format!("{number}-{how}"));
        let does_not_wait = tokio::join!(
            send(&leader, &alone[0], "false"),
            send(&other, &alone[1], "false"),
        );
        if *state != Follower::Up {
            sleep(SETTLED).await;
        }
        let later = send(&leader, &keys[1], "true").await;
        assert_eq!((first, later), *told, "{state:?}");
        assert_eq!(does_not_wait, (STORED, STORED), "{state:?}");
        for (key, told) in keys.into_iter().zip([first, later]) {
            stored.push((key, told.is_some()));
        }
        match state {
            Follower::Up => {}
            Follower::Dead => cluster.restart_dead().await,
            Follower::Paused => cluster.resume(follower),
        }
        // Sends succeed again once the follower has recovered.
        until_stored(&leader, TOPIC).await;
    }
    // Messages reported as stored exist; rejected messages do not.
    for (key, is_stored) in stored {
        let found = leader.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(!found.is_empty(), is_stored, "{key}");
    }
}

const STORED: Option<i32> = Some(0);
const NO_SLAVE: Option<i32> = Some(code::SLAVE_NOT_AVAILABLE);

#[apply(simulated)]
async fn sends_that_require_three_replicas_are_rejected_when_one_is_down() {
    let keys = [("totalReplicas", "3"), ("inSyncReplicas", "3")];
    let rows: [(Follower, Outcome); 3] = [
        (Follower::Up, (STORED, STORED)),
        (Follower::Dead, (None, None)),
        // The follower leaves the in-sync set while the first send waits.
        (Follower::Paused, (NO_SLAVE, None)),
    ];
    check_results(&keys, &rows).await;
}

#[apply(simulated)]
async fn auto_in_sync_replicas_lowers_the_required_acks() {
    let keys = [
        ("inSyncReplicas", "3"),
        ("minInSyncReplicas", "1"),
        ("enableAutoInSyncReplicas", "true"),
    ];
    let rows: [(Follower, Outcome); 2] = [
        (Follower::Dead, (STORED, STORED)),
        (Follower::Paused, (STORED, STORED)),
    ];
    check_results(&keys, &rows).await;
}

/// The pauses drift against the seconds in which the leader measures, so that two of them touch
/// four consecutive seconds.
#[apply(simulated)]
async fn short_pauses_of_a_replica_cause_no_downgrade() {
    let setup = Setup::default()
        .with("inSyncReplicas", "3")
        .with("enableAutoInSyncReplicas", "true");
    let mut cluster = setup.start(TOPIC, 1).await;
    let at = cluster.leader().await;
    let follower = (at + 1) % cluster.len();
    let leader = cluster.connect(at).await;
    let changes = async || leader.runtime_info().await.unwrap()["inSyncChanges"].clone();
    sleep(SETTLED).await;
    let before = changes().await;
    for number in 0..12 {
        let next = Instant::now() + Duration::from_millis(2100);
        cluster.pause(follower);
        let resume = async {
            sleep(Duration::from_millis(700)).await;
            cluster.resume(follower);
        };
        let key = number.to_string();
        let (result, ()) = tokio::join!(send(&leader, &key, "true"), resume);
        assert_eq!(result, STORED);
        tokio::time::sleep_until(next).await;
    }
    assert_eq!(changes().await, before, "the set has changed");
}

/// The three configurations differ only in ports and paths. Each node finds its own address in
/// `controllerAddr` and keeps it across restarts.
#[apply(simulated)]
async fn brokers_find_their_own_address_in_controller_addr() {
    let port = free_port();
    let setup = Setup::default().in_controller_mode(port);
    let mut cluster = setup.with("minInSyncReplicas", "3").start(TOPIC, 1).await;
    // `mqadmin getSyncStateSet -a` takes an address from `controllerAddr`.
    let controller = Connection::open(([127, 0, 0, 2], port).into(), Duration::from_secs(10)).await;
    let reply = controller
        .unwrap()
        .call(Frame::request(request::CONTROLLER_GET_METADATA_INFO))
        .await
        .unwrap();
    assert!(reply.ext.contains_key("controllerLeaderAddress"));
    // A node is listed once it has announced its client address to the group.
    let metadata = async |cluster: &Cluster| {
        let attempt = async || {
            let reply = call_ok(
                &cluster.connect_leader().await,
                Frame::request(request::CONTROLLER_GET_METADATA_INFO),
            )
            .await;
            let is_complete = reply.ext["peers"].split(';').count() == 3;
            is_complete.then(|| reply.ext.clone()).ok_or(reply)
        };
        let listed = retry(Duration::from_secs(30), Duration::from_millis(20), attempt).await;
        listed.expect("all nodes are listed")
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

#[apply(simulated)]
async fn admin_requests_report_the_in_sync_set() {
    let mut cluster = Cluster::start().await;
    let at = cluster.leader().await;
    let leader = cluster.connect(at).await;
    let follower = (at + 1) % cluster.len();
    for wanted in [3, 2] {
        if wanted == 2 {
            cluster.kill(&[follower]);
        }
        sleep(Duration::from_millis(500)).await;
        let request = Frame::request(request::CONTROLLER_GET_SYNC_STATE_DATA)
            .with_body(format!("[\"{BROKER}\"]"));
        let states = json_of(&leader, request).await;
        let state = &states["replicasInfoTable"][BROKER];
        let counts = ["inSyncReplicas", "notInSyncReplicas"]
            .map(|list| state[list].as_array().map_or(0, Vec::len));
        assert_eq!(counts, [wanted, 3 - wanted], "{states}");
        let status = json_of(&leader, Frame::request(request::GET_BROKER_HA_STATUS)).await;
        assert_eq!(status["inSyncSlaveNums"], wanted - 1);
        assert_eq!(status["master"], true);
    }
    let changes = &leader.runtime_info().await.expect("an answer")["inSyncChanges"];
    let gone = format!("n{follower} (not connected)");
    assert!(changes.contains(&gone), "{changes}");
}

#[apply(simulated)]
async fn a_send_after_an_idle_period_is_not_delayed() {
    let cluster = Setup::default().start(TOPIC, 1).await;
    let leader = cluster.connect(cluster.leader().await).await;
    for idle_s in 1..8 {
        sleep(Duration::from_secs(idle_s)).await;
        let begun = Instant::now();
        put(&leader, &Message::new(TOPIC, 0, &idle_s.to_string(), "b")).await;
        let took = begun.elapsed();
        assert!(took.as_millis() < 25, "{took:?} after {idle_s} s");
    }
}
