//! Send results in master/slave mode with RocketMQ's example configurations, while slaves are up,
//! dead or paused.

use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, code};
use tokio::time::sleep;

use crate::common::pair::{Pair, conf, create_topic, send};

const TOPIC: &str = "pairs";
/// Time until the loss of a slave has taken effect. A slave leaves the in-sync set 2.5 s after its
/// last response, and the master waits another second before it rejects sends.
const SETTLED: Duration = Duration::from_secs(4);

const STORED: Option<i32> = Some(0);
const SLAVE_TIMEOUT: Option<i32> = Some(code::FLUSH_SLAVE_TIMEOUT);
const NO_SLAVE: Option<i32> = Some(code::SLAVE_NOT_AVAILABLE);
const REFUSED: Option<i32> = None;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slaves {
    Dead(usize),
    Paused(usize),
}

/// Expected send results: the results allowed right after the fault, and the result once the
/// in-sync set has changed.
type Outcome = (&'static [Option<i32>], Option<i32>);

/// A configuration file, the number of slaves, and the faults with their expected results.
type Row = (&'static str, usize, &'static [(Slaves, Outcome)]);

const ROWS: [Row; 6] = [
    (
        "11-master.conf",
        1,
        &[
            (Slaves::Dead(1), (&[NO_SLAVE], NO_SLAVE)),
            (Slaves::Paused(1), (&[SLAVE_TIMEOUT, NO_SLAVE], NO_SLAVE)),
        ],
    ),
    (
        "02-quorum-write.conf",
        2,
        &[
            (Slaves::Paused(1), (&[STORED], STORED)),
            (Slaves::Dead(2), (&[REFUSED, NO_SLAVE], REFUSED)),
        ],
    ),
    (
        "03-adaptive.conf",
        2,
        &[
            (Slaves::Dead(1), (&[STORED], STORED)),
            (Slaves::Dead(2), (&[STORED], STORED)),
        ],
    ),
    (
        "04-adaptive-pair.conf",
        1,
        &[
            (Slaves::Dead(1), (&[STORED], STORED)),
            (Slaves::Paused(1), (&[SLAVE_TIMEOUT, STORED], STORED)),
        ],
    ),
    (
        "05-not-adaptive.conf",
        2,
        &[(Slaves::Dead(1), (&[REFUSED, NO_SLAVE], REFUSED))],
    ),
    (
        "06-four-replicas.conf",
        3,
        &[
            (Slaves::Dead(1), (&[STORED], STORED)),
            (Slaves::Dead(2), (&[REFUSED, NO_SLAVE], REFUSED)),
        ],
    ),
];

/// Waits until enough slaves are in sync for a send to succeed.
async fn until_stored(master: &Connection, file: &str) {
    let begun = Instant::now();
    while send(master, TOPIC, "again").await != STORED {
        assert!(begun.elapsed() < Duration::from_secs(60), "{file}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn check_results((file, slaves, rows): Row) {
    let lines = match file {
        "11-master.conf" => String::new(),
        file => conf(file),
    };
    let mut pair = Pair::start(slaves, &lines).await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, file).await;
    let mut sent = Vec::new();
    for (state, (at_first, expected_later)) in rows {
        // Wait for all slaves, even if no send has needed them so far.
        for at in 1..=slaves {
            pair.until_filled(at).await;
        }
        let gone = match *state {
            Slaves::Dead(count) | Slaves::Paused(count) => 1..=count,
        };
        for at in gone.clone() {
            match state {
                Slaves::Dead(_) => pair.kill(at),
                Slaves::Paused(_) => pair.pause(at),
            }
        }
        let keys = ["first", "later"].map(|when| format!("{state:?}-{when}"));
        let first = send(&master, TOPIC, &keys[0]).await;
        sleep(SETTLED).await;
        let later = send(&master, TOPIC, &keys[1]).await;
        assert!(
            at_first.contains(&first),
            "{file}, {state:?}: {first:?} at first"
        );
        assert_eq!(later, *expected_later, "{file}, {state:?}");
        sent.extend(keys.into_iter().zip([first, later]));
        for at in gone {
            match state {
                Slaves::Dead(_) => pair.spawn(at),
                Slaves::Paused(_) => pair.resume(at),
            }
        }
        until_stored(&master, file).await;
    }
    // Messages reported as stored exist; rejected messages do not.
    for (key, told) in sent {
        let found = master.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(!found.is_empty(), told.is_some(), "{file}: {key}");
    }
}

/// RocketMQ's documentation recommends this role to get `SEND_OK` from the last broker of a pair.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn a_slave_promoted_to_async_master_acknowledges_alone() {
    let mut pair = Pair::start(1, "totalReplicas=2\ninSyncReplicas=2").await;
    let master = pair.connect(0).await;
    create_topic(&master, TOPIC).await;
    until_stored(&master, "two of two").await;
    pair.until_filled(1).await;
    pair.lose_master(0, 1).await;
    pair.restart_with(1, "brokerId=0\nbrokerRole=ASYNC_MASTER");
    until_stored(&pair.connect(1).await, "ASYNC_MASTER").await;
    assert!(pair.log(1).contains("inSyncReplicas=2 has no effect"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow; run by .ci/run"]
async fn send_results_match_the_rocketmq_documentation() {
    // Run two at a time. With more, timing depends on the machine's load.
    for two in ROWS.chunks(2) {
        futures_util::future::join_all(two.iter().copied().map(check_results)).await;
    }
}
