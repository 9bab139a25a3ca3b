//! Tests of reads that miss the cache: their number, and how many are in flight together.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::TIMER_TOPIC;

use super::world::{HOST, Message, Node, limits, stored};
use crate::{Command, ReadOutcome, ReadRequest, StoreError, TimerKind, Wait};

const COUNT: usize = 8;

/// Returns a node whose queue 0 has bodies of `body_bytes`, which are about `gap_bytes` apart.
fn node(body_bytes: usize, gap_bytes: usize) -> Node {
    let mut node = Node::with_topics(1 << 30, &["orders"], 2);
    for _ in 0..COUNT {
        stored(node.send(&Message::new("orders", 0, &"m".repeat(body_bytes))));
        stored(node.send(&Message::new("orders", 1, &"x".repeat(gap_bytes))));
    }
    node
}

fn at_offsets(node: &Node, offsets: &[i64], bytes_max: usize) -> Result<Vec<Bytes>, StoreError> {
    node.store
        .messages_at_offsets("orders", 0, offsets, bytes_max, HOST)
}

fn read(node: &Node, from: i64, wait: Wait) -> Option<ReadOutcome> {
    let request = ReadRequest {
        topic: "orders",
        queue: 0,
        from,
        limits: limits(32, 1 << 20),
        filter: &Filter::All,
        store_host: HOST,
        wait,
        allowance: usize::MAX,
    };
    node.store.read_queue(&request).unwrap().ok()
}

#[test]
fn cold_reads_are_merged_and_run_in_parallel_within_the_budget() {
    for (body_bytes, gap_bytes, reads, in_flight) in [
        (10, 10_000, 1, 1),
        (10, 40_000, COUNT, 4),
        (90_000, 40_000, COUNT, 2),
    ] {
        let node = node(body_bytes, gap_bytes);
        let cached = node.read_all("orders", 0);
        let take_in_flight = || node.log.in_flight_max.swap(0, Relaxed);
        assert_eq!(take_in_flight(), 0, "a cached read prefetches nothing");

        node.log.cold.store(true, Relaxed);
        node.log.reads.store(0, Relaxed);
        assert_eq!(node.read_all("orders", 0), cached);
        assert_eq!(node.log.reads.swap(0, Relaxed), reads);
        assert_eq!(take_in_flight(), in_flight);

        // Timers become due in any order.
        let offsets: [i64; COUNT] = [5, 0, 7, 2, 1, 6, 3, 4];
        let expected = offsets.map(|offset| cached[offset as usize].clone());
        assert_eq!(at_offsets(&node, &offsets, usize::MAX).unwrap(), expected);
        assert_eq!(node.log.reads.load(Relaxed), reads);
        assert_eq!(take_in_flight(), in_flight);
    }
}

#[test]
fn few_reads_of_a_cached_backlog_wait_for_its_index() {
    const MESSAGES: i64 = 3200;
    let mut node = Node::with_topics(1 << 20, &["orders"], 1);
    for _ in 0..MESSAGES {
        stored(node.send(&Message::new("orders", 0, &"m".repeat(1000))));
    }
    let node = node.restart();
    let mut waits = 0;
    for from in (0..MESSAGES).step_by(32) {
        if read(&node, from, Wait::No).is_none() {
            waits += 1;
            read(&node, from, Wait::Yes);
        }
    }
    assert!(waits <= 5, "{waits} of 100 reads have waited");
}

#[test]
fn a_read_by_offsets_returns_a_prefix_in_the_requested_order() {
    let node = node(10, 10);
    let size = node.read_all("orders", 0)[0].len();
    node.log.cold.store(true, Relaxed);
    for (offsets, bytes_max, count) in [
        ([3, 1, 3], usize::MAX, 3),
        ([3, 99, 1], usize::MAX, 1),
        ([99, 3, 1], usize::MAX, 0),
        ([3, 2, 1], 2 * size, 2),
        ([3, 2, 1], 0, 1),
    ] {
        let found = at_offsets(&node, &offsets, bytes_max).unwrap();
        let offset_of = |record: &Bytes| Record::stored(record).queue_offset();
        let found: Vec<i64> = found.iter().map(offset_of).collect();
        assert_eq!(found, offsets[..count]);
    }
}

#[test]
fn a_damaged_record_fails_a_cold_read_and_frees_its_turns() {
    let node = node(10, 40_000);
    let position = node.store.position_at("orders", 0, 1).unwrap().unwrap();
    node.log.cold.store(true, Relaxed);
    node.log.flip(position + 20);
    let failed = at_offsets(&node, &[0, 1, 2, 3, 4, 5], usize::MAX);
    assert!(matches!(failed, Err(StoreError::Damaged { .. })));

    node.log.in_flight.lock().clear();
    node.log.in_flight_max.store(0, Relaxed);
    at_offsets(&node, &[2, 3, 4, 5], usize::MAX).unwrap();
    assert_eq!(node.log.in_flight_max.load(Relaxed), 4);
}

/// Returns a restarted node with one timer in each of `count` sealed segments. The timer at offset
/// `n` is due at `count - n`.
fn node_with_timers(count: i64) -> Node {
    let mut node = Node::with_topics(1_000, &["orders", TIMER_TOPIC], 1);
    let body = "m".repeat(1_100);
    for offset in 0..count {
        let timer = Message::new(TIMER_TOPIC, 0, &body);
        stored(node.send(&timer.property("TIMER_OUT_MS", count - offset)));
    }
    stored(node.send(&Message::new("orders", 0, &body)));
    node.restart()
}

#[test]
fn the_searches_for_scattered_timers_read_each_row_once() {
    let node = node_with_timers(64);
    let offsets: Vec<i64> = (0..64).map(|number| number * 27 % 64).collect();
    let before = node.files.read_calls();
    let found = node
        .store
        .messages_at_offsets(TIMER_TOPIC, 0, &offsets, usize::MAX, HOST);
    let offset_of = |record: &Bytes| Record::stored(record).queue_offset();
    let found: Vec<i64> = found.unwrap().iter().map(offset_of).collect();
    assert_eq!(found, offsets);
    // A row and an entry take two reads each: the header and a block.
    let reads = node.files.read_calls() - before;
    assert!(reads <= 4 * 65, "{reads} reads");
}

#[test]
fn the_first_search_for_due_timers_skips_segments_without_pending_timers() {
    // The segments form four ranges. The first boundary is among these timers.
    for pending in 15..=18 {
        let mut node = node_with_timers(64);
        for offset in (0..64).filter(|offset| *offset != pending) {
            node.command(Command::Recall { offset, bytes: 0 });
        }
        let before = node.files.read_calls();
        let due = TimerKind::ALL.map(|kind| node.store.due_timers(kind, 99, 9).unwrap());
        assert_eq!(due.concat(), [pending], "a timer is hidden");
        let reads = node.files.read_calls() - before;
        assert!(reads < 4 * 64, "{reads} reads");
    }
}

#[test]
fn a_backlog_of_timers_is_read_only_from_the_segments_with_the_earliest() {
    let node = node_with_timers(20);
    let due = || node.store.due_timers(TimerKind::Message, 99, 2).unwrap();
    assert_eq!(due(), [19, 18]);
    let before = node.files.read_calls();
    assert_eq!(due(), [19, 18]);
    let reads = node.files.read_calls() - before;
    assert!(reads <= 6, "{reads} reads");
}
