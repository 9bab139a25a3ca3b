//! Tests of run files, and of the cost and the completeness of lookups by key.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::SCHEDULE_TOPIC;
use quorumlog_runtime::env::Files;

use super::key::{find, find_key, query};
use super::world::{HOST, Message, Node, stored};
use crate::*;

/// Returns a node whose message `n` has the key `{prefix}{n}`, and is alone in segment `n + 1`.
fn node_with(prefix: &str, messages: i64) -> Node {
    let mut node = Node::with_topics(1, &["orders"], 1);
    send(&mut node, prefix, 0..messages);
    node
}

fn send(node: &mut Node, prefix: &str, numbers: std::ops::Range<i64>) {
    for number in numbers {
        let key = format!("{prefix}{number}");
        stored(
            node.send(
                &Message::new("orders", 0, &key)
                    .keys(&key)
                    .at(number * 1_000),
            ),
        );
    }
}

fn build(node: &Node) {
    let mut builder = RunBuilder::default();
    while builder.step(&node.store, 0).unwrap() {}
}

fn run_files(node: &Node) -> Vec<PathBuf> {
    let dir = Path::new("/node/lookup");
    let names = node.files.list(dir).unwrap();
    names.iter().map(|name| dir.join(name)).collect()
}

fn reads(node: &Node) -> u64 {
    node.files.read_calls() + node.log.reads.load(Relaxed) as u64
}

fn assert_found(node: &Node, numbers: impl IntoIterator<Item = i64>) {
    for number in numbers {
        let key = format!("k{number}");
        assert_eq!(find_key(node, &key), [key.as_str()], "a message is hidden");
    }
}

/// Deletes the first `count` segments.
fn trim(node: &mut Node, count: usize) {
    let before = node.log.segments()[count].0;
    let command = node.store.trim_up_to(before).unwrap();
    node.command(command.unwrap());
    assert_eq!(node.log.first_position(), before);
}

/// Checks the cost of the first query after a restart, including its repetition after a barrier.
fn assert_cold_reads(mut node: Node, reads_max: u64) {
    for (topic, key, count) in [
        (Some("orders"), "k3", 1),
        (None, "k3", 1),
        (Some("orders"), "absent", 0),
    ] {
        node = node.restart();
        let before = reads(&node);
        let mut search = KeySearch::new(query(topic, key), HOST);
        for _ in 0..2 {
            while !search.is_done() {
                search.step(&node.store).unwrap();
            }
            assert_eq!(search.messages().unwrap().len(), count);
            search.resume();
        }
        let cost = reads(&node) - before;
        assert!(cost <= reads_max, "{key}: {cost} reads");
    }
}

#[test]
fn a_long_run_replaces_short_runs_and_a_query_reads_few_files() {
    let mut node = node_with("k", 40);
    assert_eq!(node.store.segments_without_run(), 40);
    build(&node);
    assert_eq!(node.store.segments_without_run(), 8);
    assert_eq!(run_files(&node).len(), 2);
    send(&mut node, "k", 40..274);
    build(&node);
    assert_eq!(run_files(&node).len(), 2);
    assert_found(&node, [0, 15, 254, 255, 270, 271, 273]);
    let mut timed = query(Some("orders"), "k9");
    timed.stored_ms = 9_000..=9_000;
    assert_eq!(find(&node, &timed), ["k9"]);
    timed.stored_ms = 900_000..=i64::MAX;
    let before = reads(&node);
    assert!(find(&node, &timed).is_empty());
    // Only the headers of the two segments without a run are read, once for each hash.
    assert_eq!(reads(&node) - before, 4);
    assert_cold_reads(node, 100);
}

#[test]
#[ignore = "writes 15,000 segments"]
fn a_cold_query_of_15_000_segments_takes_at_most_1_000_reads() {
    // This number leaves the most short runs, and the most segments without a run.
    let node = node_with("k", 59 * 256 - 1);
    build(&node);
    assert_eq!(run_files(&node).len(), 58 + 15);
    assert_cold_reads(node, 1_000);
}

#[test]
fn a_run_has_the_keys_of_a_segment_that_takes_several_reads() {
    let mut node = Node::with_topics(1, &["orders"], 1);
    node.commit(|builder| {
        for number in 0..300 {
            let keys: Vec<_> = (0..15).map(|key| format!("{number}-{key}")).collect();
            Message::new("orders", 0, "m")
                .keys(&keys.join(" "))
                .push(builder);
        }
    });
    send(&mut node, "k", 0..15);
    build(&node);
    assert_eq!(run_files(&node).len(), 1);
    for number in 0..100 {
        assert_eq!(find_key(&node, &format!("{number}-7")), ["m"]);
    }
}

#[test]
fn the_run_files_of_another_log_with_the_same_positions_are_replaced() {
    let other = node_with("x", 33);
    build(&other);
    // The first run has the same segment boundaries. The second run ends beyond this log.
    let node = node_with("k", 20);
    for path in run_files(&other) {
        node.files.put(&path, other.file_bytes(&path));
    }
    assert_found(&node, 0..20);
    build(&node);
    assert_eq!(run_files(&node), run_files(&other)[..1]);
    assert_found(&node.restart(), 0..20);
}

#[test]
fn a_damaged_run_file_hides_nothing_and_is_rebuilt() {
    let mut node = node_with("k", 17);
    build(&node);
    let path = run_files(&node).remove(0);
    let intact = node.file_bytes(&path);
    // The offsets are in the header, the rows, the fences and the summary.
    for at in [20, 50, 166, 300] {
        for damage in [Node::flip_bit, Node::truncate_file] {
            damage(&node, &path, at);
            node = node.restart();
            assert_found(&node, [0, 7, 14]);
            build(&node);
            assert_eq!(node.file_bytes(&path), intact, "{at}");
        }
    }
}

#[test]
fn a_build_survives_a_full_disk_and_retention() {
    let mut node = node_with("k", 257);
    let mut builder = RunBuilder::default();
    assert!(builder.step(&node.store, 100).unwrap());
    assert_eq!(run_files(&node).len(), 1);
    node.files.set_free(Some(99));
    assert!(builder.step(&node.store, 100).is_err());
    assert!(run_files(&node).is_empty());
    node.files.set_free(None);
    assert!(builder.step(&node.store, 100).unwrap());
    trim(&mut node, 10);
    while builder.step(&node.store, 100).unwrap() {}
    node = node.restart();
    build(&node);
    assert_eq!(run_files(&node).len(), 1);
    assert_found(&node, [9, 254, 256]);
    assert!(find_key(&node, "k8").is_empty());
    trim(&mut node, 246);
    build(&node);
    assert!(run_files(&node).is_empty());
}

#[test]
fn a_search_takes_short_steps_and_finds_a_message_that_is_delivered_meanwhile() {
    let mut node = Node::with_topics(1, &["orders", SCHEDULE_TOPIC], 1);
    let waiting = Message::new(SCHEDULE_TOPIC, 0, "waits").keys("wanted");
    stored(node.send(&waiting.real_topic("orders")));
    send(&mut node, "k", 0..40);
    let mut search = KeySearch::new(query(Some("orders"), "wanted"), HOST);
    let before = reads(&node);
    search.step(&node.store).unwrap();
    assert!(reads(&node) - before <= 16);
    assert!(search.messages().is_err());
    let delivered = Message::new("orders", 0, "delivered").keys("wanted");
    node.commit(|builder| delivered.push_delivery(builder, 1, 0));
    while !search.is_done() {
        search.step(&node.store).unwrap();
    }
    let found = search.messages().unwrap();
    assert_eq!(found.len(), 1);
    assert_eq!(Record::stored(&found[0]).body(), b"delivered");
}

#[test]
fn messages_with_many_keys_do_not_hide_older_segments() {
    let mut node = node_with("k", 1);
    let many = Message::new("orders", 0, "many").keys(&["x"; 20].join(" "));
    stored(node.send(&many.batch(1_100)));
    assert_found(&node, [0]);
    let absent = node
        .store
        .messages_by_key(&query(Some("orders"), "absent"), HOST, &|| false);
    assert!(matches!(absent, Err(StoreError::TooManyKeys)), "{absent:?}");
}

#[test]
fn a_record_with_a_damaged_length_is_not_reported_as_absent() {
    let mut node = node_with("k", 0);
    let (_, position, _) = stored(node.send(&Message::new("orders", 0, "m").keys("k")));
    node.log.flip(position);
    let found = node
        .store
        .messages_by_key(&query(None, "k"), HOST, &|| false);
    assert!(
        matches!(found, Err(StoreError::Damaged { .. })),
        "{found:?}"
    );
}

#[test]
fn a_cancelled_search_ends_after_its_current_step() {
    let node = node_with("k", 40);
    let before = reads(&node);
    let is_cancelled = || reads(&node) > before;
    let found = node
        .store
        .messages_by_key(&query(Some("orders"), "k0"), HOST, &is_cancelled);
    assert!(
        matches!(found, Err(StoreError::SearchCancelled)),
        "{found:?}"
    );
    assert!(reads(&node) - before <= 16);
}
