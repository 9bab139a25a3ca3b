//! Tests of reads: limits, filters, coalescing, corruption, and lookups by position and time.

use std::sync::atomic::Ordering;

use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::{Record, tags_code};
use quorumlog_protocol::sql::Sql;

use super::world::{HOST, Message, Node, limits, stored, topic};
use crate::persist::log_bytes::LogBytes;
use crate::*;

const ALL: ReadLimits = limits(100_000, 1 << 30);

fn node(segment_bytes: u64) -> Node {
    Node::with_topics(segment_bytes, &["orders"], 4)
}

/// Reads a queue of `orders` from its start. Returns the number of matches and the next offset.
fn scan(node: &Node, queue: i32, limits: ReadLimits, filter: &Filter) -> (usize, i64) {
    found(node.read_limited("orders", queue, 0, limits, filter))
}

fn try_read(store: &Store, wait: Wait, allowance: usize) -> Attempt {
    try_filter(store, &Filter::All, wait, allowance)
}

fn try_filter(store: &Store, filter: &Filter, wait: Wait, allowance: usize) -> Attempt {
    let request = ReadRequest {
        topic: "orders",
        queue: 0,
        from: 0,
        limits: ALL,
        filter,
        store_host: HOST,
        wait,
        allowance,
    };
    store.read_queue(&request).unwrap()
}

fn only(tag: &str) -> Filter {
    Filter::tags(tag).unwrap()
}

fn found(outcome: ReadOutcome) -> (usize, i64) {
    match outcome {
        ReadOutcome::Found { count, next, .. } => (count, next),
        other => panic!("{other:?}"),
    }
}

#[test]
fn records_are_filled_in() {
    let mut node = node(1 << 20);
    stored(node.send(&Message::new("orders", 1, "first")));
    let (offset, position, _) = stored(node.send(&Message::new("orders", 1, "second")));
    let records = node.read_all("orders", 1);
    let record = Record::parse(&records[1]).unwrap();
    assert_eq!(record.body(), b"second");
    assert_eq!(record.queue_offset(), offset);
    assert_eq!(record.physical_offset(), position as i64);
    let other = std::net::SocketAddrV4::new([1, 2, 3, 4].into(), 5);
    let outcome = node.store.read("orders", 1, 1, ALL, &Filter::All, other);
    let ReadOutcome::Found { records, .. } = outcome.unwrap() else {
        panic!("not found");
    };
    assert_eq!(Record::parse(&records).unwrap().store_host(), other);
}

#[test]
fn an_out_of_range_read_returns_the_queue_bounds() {
    let mut node = node(1 << 20);
    assert!(matches!(node.read("orders", 0, 0), ReadOutcome::Empty));
    assert!(matches!(node.read("nothing", 0, 7), ReadOutcome::Empty));
    stored(node.send(&Message::new("orders", 0, "m").batch(2)));
    assert!(matches!(
        node.read("orders", 0, 2),
        ReadOutcome::AtEnd { min: 0, max: 2 }
    ));
    for from in [-1, 3, i64::MIN, i64::MAX] {
        assert!(matches!(
            node.read("orders", 0, from),
            ReadOutcome::OutOfRange { min: 0, max: 2 }
        ));
    }
}

#[test]
fn read_limits_apply_except_to_the_first_message() {
    let mut node = node(1 << 20);
    for _ in 0..10 {
        stored(node.send(&Message::new("orders", 0, "0123456789")));
    }
    let size = node.read_all("orders", 0)[0].len();
    let read = |messages_max, bytes_max| {
        let limits = limits(messages_max, bytes_max);
        scan(&node, 0, limits, &Filter::All)
    };
    assert_eq!(read(3, usize::MAX), (3, 3));
    assert_eq!(read(0, usize::MAX), (1, 1));
    assert_eq!(read(32, 4 * size), (4, 4));
    assert_eq!(read(32, 4 * size - 1), (3, 3));
    assert_eq!(read(32, 0), (1, 1));
    assert_eq!(read(usize::MAX, usize::MAX), (10, 10));
}

#[test]
fn messages_that_do_not_match_are_skipped() {
    let mut node = node(1 << 20);
    for number in 0..10 {
        let tag = ["A", "B"][number % 2];
        stored(node.send(&Message::new("orders", 0, "m").tag(tag)));
    }
    let only_b = only("B");
    assert_eq!(scan(&node, 0, ALL, &only_b), (5, 10));
    // The next offset also skips the examined messages after the last match.
    assert_eq!(scan(&node, 0, limits(2, 1 << 30), &only_b), (2, 5));
    assert!(matches!(
        node.read_limited("orders", 0, 3, ALL, &only("none")),
        ReadOutcome::NoneMatched {
            next: 10,
            min: 0,
            max: 10
        }
    ));
    let with_sign = tags_code(Some("negative-hash"));
    stored(node.send(&Message::new("orders", 1, "m").tag("negative-hash")));
    assert!(with_sign < 0);
    assert_eq!(scan(&node, 1, ALL, &only("negative-hash")), (1, 1));
}

#[test]
fn a_read_examines_a_bounded_number_of_messages() {
    let mut node = node(1 << 30);
    for _ in 0..5 {
        stored(node.send(&Message::new("orders", 0, "m").batch(1_000)));
    }
    let none = node.read_limited("orders", 0, 0, ALL, &only("none"));
    let ReadOutcome::NoneMatched { next, .. } = none else {
        panic!("{none:?}");
    };
    assert!((4_096..5_000).contains(&next), "{next}");
}

#[test]
fn a_read_by_properties_keeps_its_limits_and_skips_no_match() {
    let mut node = node(1 << 30);
    for number in 0..100 {
        let tag = ["A", "B"][number % 2];
        stored(node.send(&Message::new("orders", 0, "m").tag(tag)));
        stored(node.send(&Message::new("orders", 1, &"m".repeat(20_000))));
    }
    let size = node.read_all("orders", 0)[0].len();
    let only_b = Filter::Sql(Sql::parse("TAGS = 'B'").unwrap().into());
    let read = |queue, messages_max, bytes_max| {
        let limits = limits(messages_max, bytes_max);
        node.read_limited("orders", queue, 0, limits, &only_b)
    };
    assert_eq!(found(read(0, 1_000, usize::MAX)), (50, 100));
    assert_eq!(found(read(0, 20, usize::MAX)), (20, 40));
    assert_eq!(found(read(0, 20, 3 * size)), (3, 7));
    assert_eq!(found(read(0, 20, 0)), (1, 3));
    let none = read(1, 20, 0);
    assert!(
        matches!(none, ReadOutcome::NoneMatched { next: 50..60, .. }),
        "{none:?}"
    );
}

#[test]
fn a_long_evaluation_needs_a_thread_that_may_block() {
    let mut node = node(1 << 30);
    for _ in 0..30 {
        stored(node.send(&Message::new("orders", 0, "m").tag(&"a".repeat(29_000))));
    }
    let read = |comparisons, wait| {
        let text = vec!["TAGS CONTAINS 'a'"; comparisons].join(" AND ");
        let filter = Filter::Sql(Sql::parse(&text).unwrap().into());
        try_filter(&node.store, &filter, wait, usize::MAX).map(found)
    };
    assert!(matches!(read(1, Wait::No), Ok((30, 30))));
    assert!(matches!(read(16, Wait::No), Ok((4, 4))));
    assert!(matches!(read(1024, Wait::No), Err(Need::Disk)));
    assert!(matches!(read(1024, Wait::Yes), Ok((1, 1))));
}

#[test]
fn adjacent_records_share_one_log_read() {
    let mut node = node(1 << 30);
    for number in 0..64 {
        stored(node.send(&Message::new("orders", number % 2, "m")));
    }
    let reads = || node.log.reads.swap(0, Ordering::Relaxed);
    reads();
    assert_eq!(scan(&node, 0, ALL, &Filter::All), (32, 32));
    assert_eq!(reads(), 1);
}

#[test]
fn distant_records_and_long_spans_use_separate_log_reads() {
    let mut node = node(1 << 30);
    let far = "x".repeat(8 * 1024);
    for _ in 0..4 {
        stored(node.send(&Message::new("orders", 0, "m")));
        stored(node.send(&Message::new("orders", 1, &far)));
    }
    let reads = || node.log.reads.swap(0, Ordering::Relaxed);
    reads();
    assert_eq!(node.read_all("orders", 0).len(), 4);
    assert_eq!(reads(), 4);
    let long = "y".repeat(100 * 1024);
    let mut node = self::node(1 << 30);
    for _ in 0..5 {
        stored(node.send(&Message::new("orders", 0, &long)));
    }
    node.log.reads.store(0, Ordering::Relaxed);
    assert_eq!(scan(&node, 0, ALL, &Filter::All), (5, 5));
    assert_eq!(
        node.log.reads.load(Ordering::Relaxed),
        3,
        "256 KiB hold two of them"
    );
}

#[test]
fn a_read_never_spans_two_segments() {
    // The in-memory log rejects a read across a segment boundary.
    let mut node = node(300);
    for number in 0..50 {
        stored(node.send(&Message::new("orders", 0, &format!("m{number}"))));
    }
    assert!(node.log.committed(50).segment > 0);
    assert_eq!(scan(&node, 0, ALL, &Filter::All), (50, 50));
}

#[test]
fn a_read_returns_its_need_for_memory() {
    let mut node = node(300);
    for _ in 0..20 {
        stored(node.send(&Message::new("orders", 0, "m")));
    }
    let bytes = node.read_all("orders", 0).concat().len();
    let read = |allowance| try_read(&node.store, Wait::Yes, allowance);
    assert_eq!(read(bytes - 1).unwrap_err(), Need::Bytes(bytes));
    assert_eq!(found(read(bytes).unwrap()).0, 20);
}

#[test]
fn an_uncached_read_returns_its_need_for_the_disk() {
    let mut node = node(300);
    for _ in 0..20 {
        stored(node.send(&Message::new("orders", 0, "m")));
    }
    let read = |wait| try_read(&node.store, wait, usize::MAX);
    node.log.cold.store(true, Ordering::Relaxed);
    assert!(matches!(read(Wait::No), Err(Need::Disk)));
    assert_eq!(found(read(Wait::Yes).unwrap()).0, 20);
    node.log.cold.store(false, Ordering::Relaxed);
    assert_eq!(found(read(Wait::No).unwrap()).0, 20);

    // The read also would block if only the index file is uncached.
    let node = node.restart();
    node.files.set_cold(100);
    let read = |wait| try_read(&node.store, wait, usize::MAX);
    assert!(matches!(read(Wait::No), Err(Need::Disk)));
    assert_eq!(found(read(Wait::Yes).unwrap()).0, 20);
    assert_eq!(
        found(read(Wait::No).unwrap()).0,
        20,
        "the blocks are cached now"
    );
}

#[test]
fn a_damaged_record_is_never_returned() {
    let mut node = node(1 << 20);
    stored(node.send(&Message::new("orders", 0, "a")));
    let (_, position, _) = stored(node.send(&Message::new("orders", 0, "b")));
    stored(node.send(&Message::new("orders", 0, "c")));
    let length = node.read_all("orders", 0)[1].len() as u64;
    for at in position - 4..position + length {
        node.log.flip(at);
        let read = node.store.read("orders", 0, 0, ALL, &Filter::All, HOST);
        let Err(StoreError::Damaged { position: told, .. }) = read else {
            panic!("byte {at}: {read:?}");
        };
        assert_eq!(told, position);
        assert!(!matches!(
            node.store.message_at(position, HOST),
            Ok(Some(_))
        ));
        node.log.flip(at);
    }
    assert_eq!(node.read_all("orders", 0).len(), 3);
}

#[test]
fn only_the_start_of_a_record_is_a_valid_position() {
    let mut node = node(600);
    // A body that contains a valid record and CRC is not a message.
    let mut inner = EntryBuilder::new();
    Message::new("orders", 0, "inner").push(&mut inner);
    let mut outer = Message::new("orders", 0, "");
    outer.body = inner.take().to_vec();
    let mut positions = Vec::new();
    for number in 0..6 {
        positions.push(stored(node.send(&outer)).1);
        let message = Message::new("orders", number % 4, "m").batch(2);
        let position = stored(node.send(&message)).1;
        let first = node.message_at(position).unwrap();
        positions.extend([position, position + first.len() as u64 + 4]);
    }
    let gone = stored(node.send(&Message::new("orders", 3, "gone"))).1;
    for node in [node.restart()] {
        let end = node.log.segments().last().unwrap().1;
        for position in (0..end + 10).chain([u64::MAX, u64::MAX - 3, 1 << 63]) {
            let found = node.message_at(position);
            let expected = positions.contains(&position) || position == gone;
            assert_eq!(found.is_some(), expected, "position {position}");
            if let Some(record) = found {
                let record = Record::parse(&record).unwrap();
                assert_eq!(record.physical_offset(), position as i64);
            }
        }
    }
}

#[test]
fn a_message_of_a_deleted_topic_is_not_found_by_position() {
    let mut node = node(1 << 20);
    let position = stored(node.send(&Message::new("orders", 0, "m"))).1;
    node.delete_topic("orders");
    assert!(node.message_at(position).is_none());
    node.command(Command::PutTopic(topic("orders", 4)));
    stored(node.send(&Message::new("orders", 0, "m")));
    assert!(node.message_at(position).is_none());
}

#[test]
fn offsets_are_found_by_store_time() {
    let mut node = node(400);
    for time in [100, 200, 200, 300] {
        stored(node.send(&Message::new("orders", 0, "m").at(time)));
    }
    let table = [
        (50, 0, 0),
        (100, 0, 0),
        (150, 1, 0),
        (200, 1, 2),
        (250, 3, 2),
        (300, 3, 3),
        (301, 4, 3),
    ];
    for (time, lower, upper) in table {
        let find = |upper| node.store.offset_by_time("orders", 0, time, upper).unwrap();
        assert_eq!((find(false), find(true)), (lower, upper), "{time}");
    }
    assert_eq!(
        node.store.offset_by_time("orders", 1, 100, false).unwrap(),
        0
    );
    assert_eq!(node.store.store_time("orders", 0, 3).unwrap(), Some(300));
    assert_eq!(node.store.store_time("orders", 0, 4).unwrap(), None);
    assert_eq!(node.store.store_time("orders", 0, -1).unwrap(), None);
}

#[test]
fn a_search_finds_the_first_offset_when_store_times_step_back() {
    let mut node = node(400);
    let times = [5, 6, 7, 1, 2, 3, 4, 8, 9, 2, 3, 4, 5, 6, 7, 10, 1].map(|time| time * 1_000);
    for time in times {
        stored(node.send(&Message::new("orders", 0, "m").at(time)));
    }
    let mut min = 0;
    for end in node.store.segment_ends().0 {
        for time in (0..=11_000).step_by(500) {
            let first = |time| {
                (min..17)
                    .find(|at| times[*at as usize] >= time)
                    .unwrap_or(17)
            };
            let find = |upper| node.store.offset_by_time("orders", 0, time, upper).unwrap();
            let expected = (first(time), (first(time + 1) - 1).max(min));
            assert_eq!((find(false), find(true)), expected, "{time} from {min}");
        }
        let trim = node.store.trim_up_to(end).unwrap().unwrap();
        node.command(trim);
        min = node.store.queue_bounds("orders", 0).unwrap().0;
    }
    assert!(min > 9, "the first two runs were not trimmed");
}

#[test]
fn a_search_skips_no_message_when_concurrent_sends_are_out_of_order() {
    let mut node = node(4_000);
    // Store times fall by up to 99 ms, before and after a step back of the clock.
    let time_of =
        |at: i64| 1_000 + at % 150 * 3 + at / 150 * 100 - [0, 30, 0, 0, 102][at as usize % 5];
    let times: Vec<i64> = (0..300).map(time_of).collect();
    for time in &times {
        stored(node.send(&Message::new("orders", 0, "m").at(*time)));
    }
    let first = |wanted| times.iter().position(|time| *time >= wanted).unwrap_or(300) as i64;
    for time in 850..1_700 {
        let find = |upper| node.store.offset_by_time("orders", 0, time, upper).unwrap();
        let expected = (first(time), (first(time + 1) - 1).max(0));
        assert_eq!((find(false), find(true)), expected, "{time}");
    }
}

#[test]
fn bytes_behind_reach_from_the_message_to_the_end() {
    let mut node = node(1 << 20);
    let first = stored(node.send(&Message::new("orders", 0, "m"))).1;
    stored(node.send(&Message::new("orders", 1, "m")));
    let end = node.log.segments()[0].1;
    assert_eq!(node.store.bytes_behind("orders", 0, 0), Some(end - first));
    assert_eq!(node.store.bytes_behind("orders", 0, 1), None);
    assert_eq!(node.store.bytes_behind("orders", 2, 0), None);
}

#[test]
fn a_read_during_apply_ends_within_the_reported_bounds() {
    let mut node = node(1 << 20);
    let store = node.store.clone();
    let sends = 2_000;
    let reader = std::thread::spawn(move || {
        let mut end = 0_i64;
        while end < sends {
            // Reading the last message again keeps every read on the path that selects messages.
            let from = (end - 1).max(0);
            let outcome = store.read("orders", 0, from, ALL, &Filter::All, HOST);
            if let ReadOutcome::Found { next, max, .. } = outcome.unwrap() {
                assert!(next <= max, "the next offset {next} is beyond {max}");
                end = next;
            }
        }
    });
    for number in 0..sends {
        stored(node.send(&Message::new("orders", 0, &number.to_string())));
    }
    reader.join().unwrap();
}
