//! The C++ client across a leader kill: sends, push consumption by tag, and orderly consumption.
//!
//! No acknowledged message is missing, each queue is delivered in order, and a message is stored
//! twice only if the result of its send was unknown.

use std::collections::{BTreeMap, BTreeSet};

use super::script::Script;
use crate::common::prelude::*;

const PATIENCE: Duration = Duration::from_secs(90);
/// Number of acknowledged sends in each phase of a test.
const PROGRESS: usize = 400;

fn text<'a>(row: &'a Value, field: &str) -> &'a str {
    row[field]
        .as_str()
        .unwrap_or_else(|| panic!("{field} in {row}"))
}

fn acknowledged(rows: &[Value]) -> Vec<&Value> {
    rows.iter().filter(|row| row["ok"] == true).collect()
}

/// Longest time between the ends of two acknowledged sends.
fn longest_gap(rows: &[Value]) -> Duration {
    let ends: Vec<f64> = acknowledged(rows)
        .iter()
        .filter_map(|row| row["ended"].as_f64())
        .collect();
    let longest = ends
        .windows(2)
        .map(|pair| pair[1] - pair[0])
        .fold(0.0, f64::max);
    Duration::from_secs_f64(longest)
}

/// Returns the current time in seconds on the monotonic clock, which the scripts also use.
fn now() -> f64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    now.tv_sec as f64 + now.tv_nsec as f64 / 1e9
}

/// Kills the leader with SIGKILL between `PROGRESS` acknowledged sends and `PROGRESS` more,
/// restarts it, and waits for `PROGRESS` more. Returns when it was killed.
async fn kill_leader_under(cluster: &mut Cluster, producer: &mut Script) -> f64 {
    producer.wait(PATIENCE, |rows| acknowledged(rows).len() >= PROGRESS);
    let leader = cluster.leader().await;
    let killed = now();
    cluster.kill(&[leader]);
    producer.wait(PATIENCE, |rows| acknowledged(rows).len() >= 2 * PROGRESS);
    cluster.restart_dead().await;
    producer.wait(PATIENCE, |rows| acknowledged(rows).len() >= 3 * PROGRESS);
    killed
}

/// Returns the keys of sends that had an attempt with an unknown result: failed sends, and the send
/// in flight at the kill, which the client retries automatically.
fn unknown(sent: &[Value], killed: f64) -> BTreeSet<&str> {
    let under_way = |row: &Value| {
        let (began, ended) = (row["began"].as_f64(), row["ended"].as_f64());
        began.is_some_and(|began| began <= killed) && ended.is_some_and(|ended| ended >= killed)
    };
    sent.iter()
        .filter(|row| row["ok"] != true || under_way(row))
        .map(|row| text(row, "key"))
        .collect()
}

/// Asserts that a message is stored twice only after an unknown result, and never with the same ID.
/// This client uses a new ID for each attempt, so the broker cannot deduplicate its retries.
fn check_duplicates(sent: &[Value], killed: f64, delivered: &[Value]) {
    let unknown = unknown(sent, killed);
    let mut places: BTreeMap<&str, BTreeMap<(i64, i64), &str>> = BTreeMap::new();
    for row in delivered {
        let place = (
            row["queue"].as_i64().expect("a queue"),
            row["offset"].as_i64().expect("an offset"),
        );
        let of_key = places.entry(text(row, "key")).or_default();
        of_key.insert(place, text(row, "unique"));
    }
    for (key, places) in places.iter().filter(|(_, places)| places.len() > 1) {
        let ids: BTreeSet<_> = places.values().collect();
        assert_eq!(
            ids.len(),
            places.len(),
            "{key}: one id stored twice: {places:?}"
        );
        assert!(
            unknown.contains(key),
            "{key} stored twice though its result was known: {places:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_cpp_client_sends_and_consumes_by_tag_through_a_leader_kill() {
    let mut cluster = Setup::default().start("cpp_push", 4).await;
    let consumer = client(&cluster, "consume", "cpp_push", &["--expression", "TagA"]);
    let mut producer = client(&cluster, "produce", "cpp_push", &[]);
    let killed = kill_leader_under(&mut cluster, &mut producer).await;
    let sent = producer.finish();

    let wanted: BTreeSet<String> = acknowledged(&sent)
        .iter()
        .filter(|row| row["tag"] == "TagA")
        .map(|row| text(row, "key").to_owned())
        .collect();
    let delivered = receive_all(consumer, &wanted);
    assert!(
        delivered.iter().all(|row| row["tag"] == "TagA"),
        "a message of another tag was delivered"
    );
    check_duplicates(&sent, killed, &delivered);
    println!(
        "C++ client, push by tag: {} sent, {} acknowledged, {} of the tag delivered, longest gap \
         between two acknowledged sends {:?}",
        sent.len(),
        acknowledged(&sent).len(),
        wanted.len(),
        longest_gap(&sent)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_cpp_client_consumes_in_order_through_a_leader_kill() {
    let mut cluster = Setup::default().start("cpp_order", 4).await;
    let consumer = client(&cluster, "consume", "cpp_order", &["--orderly"]);
    let mut producer = client(&cluster, "produce", "cpp_order", &["--orderly-keys", "8"]);
    let killed = kill_leader_under(&mut cluster, &mut producer).await;
    let sent = producer.finish();

    let wanted: BTreeSet<String> = acknowledged(&sent)
        .iter()
        .map(|row| text(row, "key").to_owned())
        .collect();
    let delivered = receive_all(consumer, &wanted);
    check_duplicates(&sent, killed, &delivered);
    check_order(&delivered);
    println!(
        "C++ client, orderly: {} sent, {} acknowledged, {} delivered, longest gap between two \
         acknowledged sends {:?}",
        sent.len(),
        acknowledged(&sent).len(),
        delivered.len(),
        longest_gap(&sent)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_failed_delivery_to_the_cpp_client_is_retried() {
    let cluster = Setup::default().start("cpp_retry", 2).await;
    let failing = "cpp_retry_producers-0-3";
    let mut consumer = client(&cluster, "consume", "cpp_retry", &["--fail-first", failing]);
    let producer = client(&cluster, "produce", "cpp_retry", &["--count", "10"]);
    consumer.wait(PATIENCE, |rows| {
        let times: Vec<i64> = rows
            .iter()
            .filter(|row| row["key"] == failing)
            .filter_map(|row| row["times"].as_i64())
            .collect();
        times.contains(&0) && times.contains(&1)
    });
    drop(producer);
    consumer.finish();
}

/// Asserts that within a queue, offsets increase and the sequence numbers of each key never
/// decrease. The client may send a retry to another queue. [`check_duplicates`] checks duplicates.
fn check_order(delivered: &[Value]) {
    let mut newest: BTreeMap<i64, i64> = BTreeMap::new();
    let mut sequence: BTreeMap<(i64, i64), i64> = BTreeMap::new();
    for row in delivered {
        let queue = row["queue"].as_i64().expect("a queue");
        let offset = row["offset"].as_i64().expect("an offset");
        if let Some(before) = newest.insert(queue, offset) {
            assert!(
                offset > before,
                "queue {queue}: offset {offset} delivered after {before}"
            );
        }
        let body: Value = serde_json::from_str(text(row, "body")).expect("the body is JSON");
        let key = body["group_key"].as_i64().expect("a key");
        let seq = body["seq"].as_i64().expect("a number");
        if let Some(before) = sequence.insert((queue, key), seq) {
            assert!(
                seq >= before,
                "queue {queue}, key {key}: message {seq} delivered after {before}"
            );
        }
    }
}

/// Waits until the consumer has received the `wanted` keys, and returns all its deliveries.
fn receive_all(mut consumer: Script, wanted: &BTreeSet<String>) -> Vec<Value> {
    consumer.wait(PATIENCE, |rows| {
        let got: BTreeSet<&str> = rows.iter().map(|row| text(row, "key")).collect();
        wanted.iter().all(|key| got.contains(key.as_str()))
    });
    consumer.finish()
}

/// Starts the script for `action`, which is `produce` or `consume`. Its group is `TOPIC_producers`
/// or `TOPIC_consumers`.
fn client(cluster: &Cluster, action: &str, topic: &str, more: &[&str]) -> Script {
    let (servers, group) = (cluster.name_servers(), format!("{topic}_{action}rs"));
    let mut arguments = vec!["--namesrv", &servers, "--topic", topic, "--group", &group];
    arguments.extend_from_slice(more);
    Script::python(&format!("cpp_{action}.py"), &arguments, cluster.dir())
}
