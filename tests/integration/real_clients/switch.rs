//! Manual promotions under load from the Java client. No acknowledged message may be missing.

use std::collections::BTreeMap;

use super::script::Script;
use crate::common::prelude::*;

const TOPIC: &str = "switched";
const QUEUES: i32 = 4;
/// Number of promotions. The environment variable `SWITCHES` overrides it.
const ROUNDS: usize = 2;
const PATIENCE: Duration = Duration::from_secs(90);
/// Acknowledged requests between two switches.
const PROGRESS: usize = 300;

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn nothing_acknowledged_is_missing_after_switches() {
    let rounds = std::env::var("SWITCHES").ok();
    let rounds = rounds.map_or(ROUNDS, |rounds| rounds.parse().expect("a number"));
    let mut pair = Pair::start(1, "").await;
    let master = pair.connect(0).await;
    let topic = Topic::new(TOPIC, QUEUES);
    master.create_topic(&topic).await.expect("a topic");
    let home = tempfile::tempdir().expect("a directory");
    let name_server = pair.name_server.to_string();
    let mut client = Script::java("JavaSends.java", &[&name_server, TOPIC], home.path());
    for round in 0..rounds {
        client.wait_acknowledged(PATIENCE, PROGRESS + 1);
        let (old, new) = (round % 2, (round + 1) % 2);
        pair.until_filled(new).await;
        // Every third master is paused instead of killed, and resumes believing that it is the
        // master.
        match round % 3 {
            2 => pair.pause(old),
            _ => pair.kill(old),
        }
        let took = pair.promote(new).await;
        println!("switch {round}: the new master serves after {took:?}");
        pair.set_master(old, false);
        match round % 3 {
            2 => pair.resume_as_slave(old).await,
            _ => pair.spawn(old),
        }
    }
    let rows = client.finish();
    let master = pair.connect(rounds % 2).await;
    let stored = count_bodies(&master).await;
    let mut told: BTreeMap<&str, usize> = BTreeMap::new();
    let mut counts: BTreeMap<i64, usize> = BTreeMap::new();
    for row in &rows {
        let code = row["reply"]["code"].as_i64();
        *counts.entry(code.unwrap_or(-1)).or_default() += 1;
        if code == Some(0) {
            *told
                .entry(row["body"].as_str().unwrap_or_default())
                .or_default() += 1;
        }
    }
    println!("{rounds} switches; requests by code (-1: no answer): {counts:?}");
    let missing = told
        .iter()
        .filter(|(body, told)| stored.get(**body).unwrap_or(&0) < told);
    let missing: Vec<_> = missing.collect();
    assert!(missing.is_empty(), "{missing:?}");
    println!(
        "truncated entries are saved in {} copies",
        pair.cut(0).len() + pair.cut(1).len()
    );
}

/// Returns the number of stored messages with each body.
async fn count_bodies(master: &Connection) -> BTreeMap<String, usize> {
    let mut stored: BTreeMap<String, usize> = BTreeMap::new();
    for queue in 0..QUEUES {
        let end = master.max_offset(TOPIC, queue).await.expect("an offset");
        let pull = Pull::new("g", TOPIC, queue, 0);
        for record in master.pull_up_to(pull, end).await.expect("all messages") {
            let body = String::from_utf8_lossy(&record.body).into_owned();
            *stored.entry(body).or_default() += 1;
        }
    }
    stored
}
