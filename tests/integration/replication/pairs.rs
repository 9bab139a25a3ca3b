//! A master and its slaves, with RocketMQ's configuration files as they are: what a sender is told while slaves are there, dead, or
//! stand still.

use std::time::{Duration, Instant};

use quorumlog_chaos::wire::{Connection, Topic, code};
use tokio::time::sleep;

use crate::common::pair::{Pair, conf, send};

const TOPIC: &str = "pairs";
/// A slave is given up 2.5 s after its last word, and a shortage is waited out for a second.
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

/// What a sender is told: one of these at first, and this once everybody knows of the slaves.
type Told = (&'static [Option<i32>], Option<i32>);

/// A file, its slaves, and what happens to them.
type Row = (&'static str, usize, &'static [(Slaves, Told)]);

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

/// Until all slaves that are needed are there.
async fn until_stored(master: &Connection, file: &str) {
    let begun = Instant::now();
    while send(master, TOPIC, "again").await != STORED {
        assert!(begun.elapsed() < Duration::from_secs(60), "{file}");
        sleep(Duration::from_millis(50)).await;
    }
}

async fn try_out((file, slaves, rows): Row) {
    let lines = match file {
        "11-master.conf" => String::new(),
        file => conf(file),
    };
    let mut pair = Pair::start(slaves, &lines).await;
    let master = pair.connect(0).await;
    master
        .create_topic(&Topic::new(TOPIC, 1))
        .await
        .expect("a topic");
    until_stored(&master, file).await;
    let mut sent = Vec::new();
    for (state, (at_first, told_later)) in rows {
        // Also those that no send has needed so far.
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
        assert_eq!(later, *told_later, "{file}, {state:?}");
        sent.extend(keys.into_iter().zip([first, later]));
        for at in gone {
            match state {
                Slaves::Dead(_) => pair.spawn(at),
                Slaves::Paused(_) => pair.resume(at),
            }
        }
        until_stored(&master, file).await;
    }
    // What a status calls stored is there, what was refused is not.
    for (key, told) in sent {
        let found = master.query_messages(TOPIC, &key).await.expect("an answer");
        assert_eq!(!found.is_empty(), told.is_some(), "{file}: {key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn senders_are_told_what_the_documents_say() {
    // Two at a time: more would measure the machine.
    for two in ROWS.chunks(2) {
        futures_util::future::join_all(two.iter().copied().map(try_out)).await;
    }
}
