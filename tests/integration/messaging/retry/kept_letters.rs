//! Dead letters that retention copies to the end of the log.

use quorumlog_protocol::codes::request::{LIST_DEAD_LETTERS, RESEND_DEAD_LETTERS};

use super::dead_letters::{RETRIES, fail, join, request};
use crate::common::prelude::*;
use crate::messaging::retention::{KEYS, displace};

fn keeping(count: usize) -> Setup {
    let setup = Setup::default().with_all(&KEYS);
    setup.with("deadLetterReservedCount", &count.to_string())
}

/// Returns all waiting dead letters of the group `g`.
async fn letters(broker: &Connection) -> Vec<Value> {
    let mut all: Vec<Value> = Vec::new();
    loop {
        let first = all
            .last()
            .map_or(0, |last| last["offset"].as_i64().unwrap() + 1);
        let list = request(LIST_DEAD_LETTERS, "").with("firstOffset", first);
        match json_of(broker, list).await["letters"].as_array().unwrap() {
            page if page.is_empty() => return all,
            page => all.extend_from_slice(page),
        }
    }
}

/// Returns what a copy must keep of each letter, sorted.
fn contents(letters: &[Value]) -> Vec<String> {
    let kept =
        |letter: &Value| format!("{} {} {}", letter["keys"], letter["id"], letter["storedMs"]);
    let mut all: Vec<_> = letters.iter().map(kept).collect();
    all.sort();
    all
}

#[apply(simulated)]
async fn dead_letters_outlive_turnovers_and_a_failover_and_are_resent_once() {
    const LETTERS: usize = 40;
    let mut cluster = keeping(LETTERS).start("t", 1).await;
    let broker = cluster.connect_leader().await;
    for key in 0..LETTERS {
        fail(&broker, &key.to_string()).await;
    }
    let originals = letters(&broker).await;
    displace(&broker).await;
    cluster.kill(&[cluster.leader().await]);
    let broker = cluster.connect_leader().await;
    displace(&broker).await;
    sleep(Duration::from_secs(1)).await;

    let copies = letters(&broker).await;
    assert!(copies[0]["offset"].as_u64() >= Some(2 * LETTERS as u64));
    assert_eq!(contents(&copies), contents(&originals));
    subscribe(&broker, "d", "g", "t").await;
    join(&broker).await;
    for (letters, count) in [(&originals, 0), (&copies, LETTERS), (&copies, 0)] {
        let offsets: Vec<_> = letters.iter().map(|of| of["offset"].to_string()).collect();
        let resend = request(RESEND_DEAD_LETTERS, &offsets.join(","));
        assert_eq!(json_of(&broker, resend).await["count"], count);
    }
    assert_eq!(broker.max_offset(RETRIES, 0).await.unwrap(), LETTERS as i64);
}

#[apply(simulated)]
async fn letters_beyond_the_count_or_with_a_subscriber_are_deleted_and_reported() {
    let cluster = keeping(2).start("t", 1).await;
    let broker = cluster.connect_leader().await;
    for key in ["a", "b", "c"] {
        fail(&broker, key).await;
    }
    let originals = letters(&broker).await;
    displace(&broker).await;
    assert_eq!(contents(&letters(&broker).await), contents(&originals[1..]));
    let log = cluster[cluster.leader().await].log();
    assert!(log.contains("retention deleted unread messages"), "{log}");

    subscribe(&broker, "c", "archiver", "%DLQ%g").await;
    let committed = broker.commit_offset("archiver", "%DLQ%g", 0, 0).await;
    committed.unwrap();
    displace(&broker).await;
    assert_eq!(letters(&broker).await.len(), 0);
}
