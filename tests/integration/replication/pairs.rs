//! Send results in master/slave mode with RocketMQ's example configurations, while slaves are up,
//! dead or paused.

use crate::common::pair::{conf, send};
use crate::common::prelude::*;

const TOPIC: &str = "pairs";
/// Time until the loss of a slave has taken effect. A slave leaves the in-sync set 2.5 s after its
/// last response, and the master waits another second before it rejects sends.
const SETTLED: Duration = Duration::from_secs(4);

const STORED: Option<i32> = Some(0);
const NO_SLAVE: Option<i32> = Some(code::SLAVE_NOT_AVAILABLE);
const REFUSED: Option<i32> = None;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slaves {
    Dead(usize),
    Paused(usize),
}

/// A configuration file, the number of slaves, and the faults with their expected results. A send
/// right after the fault has the same result as a later send, because a paused slave leaves the
/// in-sync set before the send's deadline. `truth_table` covers a shorter `slaveTimeout`.
type Row = (&'static str, usize, &'static [(Slaves, Option<i32>)]);

const ROWS: [Row; 6] = [
    (
        "11-master.conf",
        1,
        &[(Slaves::Dead(1), NO_SLAVE), (Slaves::Paused(1), NO_SLAVE)],
    ),
    (
        "02-quorum-write.conf",
        2,
        &[(Slaves::Paused(1), STORED), (Slaves::Dead(2), REFUSED)],
    ),
    (
        "03-adaptive.conf",
        2,
        &[(Slaves::Dead(1), STORED), (Slaves::Dead(2), STORED)],
    ),
    (
        "04-adaptive-pair.conf",
        1,
        &[(Slaves::Dead(1), STORED), (Slaves::Paused(1), STORED)],
    ),
    ("05-not-adaptive.conf", 2, &[(Slaves::Dead(1), REFUSED)]),
    (
        "06-four-replicas.conf",
        3,
        &[(Slaves::Dead(1), STORED), (Slaves::Dead(2), REFUSED)],
    ),
];

async fn check_results((file, slaves, rows): Row) {
    let lines = match file {
        "11-master.conf" => String::new(),
        file => conf(file),
    };
    let mut pair = Pair::start(slaves, &lines).await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, TOPIC).await;
    let mut sent = Vec::new();
    for (state, expected) in rows {
        // Wait for all slaves, even if no send has needed them so far.
        for at in 1..=slaves {
            pair.until_filled(at).await;
        }
        pair.until_in_sync(0, 1 + slaves).await;
        let gone = match *state {
            Slaves::Dead(count) | Slaves::Paused(count) => 1..=count,
        };
        for at in gone.clone() {
            match state {
                Slaves::Dead(_) => pair.kill(at),
                Slaves::Paused(_) => pair.pause(at),
            }
        }
        // A send that overtakes the end of a connection would be stored.
        sleep(Duration::from_millis(10)).await;
        let keys = ["first", "later"].map(|when| format!("{state:?}-{when}"));
        let first = send(&master, TOPIC, &keys[0]).await;
        sleep(SETTLED).await;
        let later = send(&master, TOPIC, &keys[1]).await;
        assert_eq!([first, later], [*expected; 2], "{file}, {state:?}");
        sent.extend(keys.into_iter().zip([first, later]));
        for at in gone {
            match state {
                Slaves::Dead(_) => pair.spawn(at),
                Slaves::Paused(_) => pair.resume(at),
            }
        }
        until_stored(&master, TOPIC).await;
    }
    // Messages reported as stored exist; rejected messages do not.
    for (key, told) in sent {
        let found = master.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(!found.is_empty(), told.is_some(), "{file}: {key}");
    }
}

/// RocketMQ's documentation recommends this role to get `SEND_OK` from the last broker of a pair.
#[apply(simulated)]
async fn a_slave_promoted_to_async_master_acknowledges_alone() {
    let mut pair = Pair::start(1, "totalReplicas=2\ninSyncReplicas=2").await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, TOPIC).await;
    pair.until_filled(1).await;
    pair.lose_master(0, 1).await;
    pair.restart_with(1, "brokerId=0\nbrokerRole=ASYNC_MASTER");
    until_stored(&pair.connect(1).await, TOPIC).await;
    assert!(pair.log(1).contains("inSyncReplicas=2 has no effect"));
}

#[apply(simulated)]
async fn a_master_is_degraded_until_its_slaves_have_joined() {
    let pair = Pair::start(0, "totalReplicas=3").await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    let health = group_report_of(&master).await.health.to_string();
    assert!(health.starts_with("degraded"), "{health}");
    assert!(health.contains("1 of 3 in sync"), "{health}");
}

#[apply(simulated)]
async fn a_sync_master_with_a_total_of_two_replicas_needs_its_slave() {
    let pair = Pair::start(0, "totalReplicas=2").await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    sleep(SETTLED).await;
    assert_eq!(send(&master, TOPIC, "alone").await, NO_SLAVE);
}

#[apply(simulated)]
async fn send_results_match_the_rocketmq_documentation() {
    for row in ROWS {
        check_results(row).await;
    }
}

/// The pauses stand for a disk that takes 400 ms for each write.
#[apply(simulated)]
async fn a_sync_master_waits_for_a_slow_slave_that_confirms_in_time() {
    let pair = Pair::start(1, "").await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, TOPIC).await;
    for number in 0..30 {
        pair.pause(1);
        let resume = async {
            sleep(Duration::from_millis(400)).await;
            pair.resume(1);
        };
        let key = number.to_string();
        let (result, ()) = tokio::join!(send(&master, TOPIC, &key), resume);
        assert_eq!(result, STORED, "send {number}");
    }
}
