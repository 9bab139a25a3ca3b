//! Tests of `Trim`: what it deletes, what blocks it, and how a replica restores from the snapshot.

use std::sync::Arc;

use quorumlog_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

use super::fake_log::FakeLog;
use super::world::{Message, Node, stored};
use crate::persist::log_bytes::LogBytes;
use crate::*;

fn node() -> Node {
    let names = [
        "busy",
        "quiet",
        SCHEDULE_TOPIC,
        TIMER_TOPIC,
        TRANSACTION_HALF_TOPIC,
    ];
    Node::with_topics(2_000, &names, 1)
}

/// Sends `count` messages one second apart, and returns their positions.
fn fill(node: &mut Node, count: usize) -> Vec<u64> {
    let send = |_| {
        node.now_ms += 1_000;
        stored(node.send(&Message::new("busy", 0, "message"))).1
    };
    (0..count).map(send).collect()
}

fn trim(node: &mut Node, wanted: u64) -> u64 {
    if let Some(command) = node.store.trim_up_to(wanted).unwrap() {
        node.command(command);
    }
    node.store.trimmed()
}

#[test]
fn all_replicas_trim_the_same_messages_and_files() {
    let mut node = node();
    stored(node.send(&Message::new("quiet", 0, "only")));
    let positions = fill(&mut node, 100);
    let all = node.read_all("busy", 0);
    let trimmed = trim(&mut node, positions[60]);
    let min = positions.partition_point(|position| *position < trimmed);
    assert!((45..=60).contains(&min), "{min}");
    let mut other_segments = Node::open(FakeLog::new(3_100), Arc::default());
    for number in 0..node.log.entries() {
        other_segments
            .log
            .append(node.log.committed(number).payload);
    }
    other_segments = other_segments.restart();
    let from_snapshot = Node::open(node.log.clone(), Arc::default());
    let restarted = Node::open(node.log.clone(), node.files.clone());
    for replica in [&node, &other_segments, &from_snapshot, &restarted] {
        assert!(replica.state_bytes() == node.state_bytes());
        assert_eq!(replica.read_all("busy", 0), all[min..]);
        assert!(matches!(
            replica.read("quiet", 0, 0),
            ReadOutcome::OutOfRange { min: 1, max: 1 }
        ));
        assert_eq!(replica.message_at(positions[min - 1]), None);
        assert_eq!(replica.message_at(positions[min]).unwrap(), all[min]);
        assert_eq!(
            replica.store.offset_by_time("busy", 0, 0, false).unwrap(),
            min as i64
        );
        assert!(replica.log.segments()[0].1 > trimmed);
        assert_eq!(
            replica.paths("").len(),
            2 * (replica.log.segments().len() - 1)
        );
    }
    assert_eq!(stored(node.send(&Message::new("quiet", 0, "next"))).0, 1);
}

#[test]
fn a_pending_message_is_not_trimmed() {
    for (name, waiting) in [
        (
            SCHEDULE_TOPIC,
            PendingMessage::Delayed {
                level: 1,
                offset: 0,
            },
        ),
        (TIMER_TOPIC, PendingMessage::Timer(0)),
        (TRANSACTION_HALF_TOPIC, PendingMessage::Half(0)),
    ] {
        let mut node = node();
        fill(&mut node, 30);
        let message = Message::new(name, 0, "waits").real_topic("quiet");
        let position = stored(node.send(&message)).1;
        fill(&mut node, 30);
        assert_eq!(
            trim(&mut node, u64::MAX),
            node.log.segment_at(position).unwrap().0,
            "{name}"
        );
        node.commit(|entry| {
            message.with_records(|records| entry.push_delivery(waiting, 0, &records[0]))
        });
        assert!(trim(&mut node, u64::MAX) > position, "{name}");
        assert_eq!(node.store.pending_queues(9)[0].offsets, [1], "{name}");
    }
}

#[test]
fn steps_of_wall_time_do_not_change_the_age_of_messages() {
    const YEAR_MS: i64 = 365 * 86_400_000;
    let mut node = node();
    let positions = fill(&mut node, 100);
    let expired = node.store.older_than(50_000, node.now_ms).unwrap();
    assert!((positions[35]..positions[50]).contains(&expired));
    for wall_offset_ms in [YEAR_MS, -YEAR_MS] {
        node.command(Command::StepClock { wall_offset_ms });
        let clock = node.store.clock();
        assert_eq!(clock.wall_time_ms(), node.now_ms + wall_offset_ms);
        let now_expired = node.store.older_than(50_000, clock.log_time_ms).unwrap();
        assert_eq!(now_expired, expired);
    }
    assert_eq!(node.store.clock().wall_peak_ms, node.now_ms + YEAR_MS);
}

#[test]
fn each_of_many_queues_is_found_in_the_few_segments_that_it_has_messages_in() {
    let mut node = Node::with_topics(10_000, &["wide"], 700);
    let send = |number| stored(node.send(&Message::new("wide", number * 11 % 700, "m")));
    let sent: Vec<_> = (0..2_100).map(send).collect();
    for (number, (offset, position, _)) in sent.into_iter().enumerate().rev() {
        let found = node
            .store
            .shared
            .position_of("wide", number as i32 * 11 % 700, offset);
        assert_eq!(found.unwrap(), Some(position));
    }
}

#[test]
fn retention_recovers_when_a_purge_outlives_its_trim_entry() {
    let mut node = node();
    for name in [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC] {
        stored(node.send(&Message::new(name, 0, "waits").real_topic("quiet")));
    }
    fill(&mut node, 60);
    let ends = node.store.segment_ends().0;
    node.log
        .purge_before(node.store.shared.checkpoint_at(ends[1]).unwrap());
    let mut node = node.restart();
    assert_eq!(trim(&mut node, ends[2]), 0);
    node.command(node.store.trim_purged().unwrap().unwrap());
    assert_eq!(node.store.pending_bytes(), 0);
    assert_eq!(trim(&mut node, ends[2]), ends[2]);
}

fn listed_queues(command: Option<Command>) -> usize {
    match command {
        Some(Command::Trim { mins, .. }) => mins.len(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_trim_omits_deleted_topics() {
    let mut node = node();
    stored(node.send(&Message::new("quiet", 0, "only")));
    let position = fill(&mut node, 60)[40];
    assert_eq!(listed_queues(node.store.trim_up_to(position).unwrap()), 2);
    node.command(Command::DeleteTopic {
        name: "quiet".into(),
    });
    assert_eq!(listed_queues(node.store.trim_up_to(position).unwrap()), 1);
}

#[test]
fn a_removed_queue_is_neither_counted_nor_trimmed_once_it_is_empty() {
    let mut node = node();
    stored(node.send(&Message::new("quiet", 0, "only")));
    node.command(Command::PutTopic(TopicConfig::plain("quiet", 0, 6)));
    assert_eq!(node.store.queue_count(Some("quiet")), 1);
    for _ in 0..2 {
        fill(&mut node, 60);
        trim(&mut node, u64::MAX);
    }
    assert_eq!(node.store.queue_count(Some("quiet")), 0);
    assert_eq!(listed_queues(node.store.trim_purged().unwrap()), 1);
}

#[test]
fn lag_and_age_count_only_retained_messages() {
    let mut node = node();
    assert_eq!(node.store.earliest_store_time().unwrap(), None);
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    node.commit_offset("g", "busy", 0, 5);
    stored(node.send(&Message::new("quiet", 0, "first").at(7)));
    assert_eq!(node.store.earliest_store_time().unwrap(), Some(7));
    let positions = Vec::from_iter(
        (0..100).map(|n| stored(node.send(&Message::new("busy", 0, "m").at(1000 + n))).1),
    );
    assert_eq!(node.store.lag("g", "busy")[0].lag, 95);
    // The new epoch leaves a gap in the offsets.
    node.log.begin_segment();
    node.command(Command::BeginEpoch {
        wall_ms: 0,
        record: String::new(),
    });
    fill(&mut node, 2);
    stored(node.send(&Message::new("quiet", 0, "last").at(5000)));
    let trimmed = trim(&mut node, positions[60]);
    let min = positions.partition_point(|position| *position < trimmed) as i64;
    for group in ["g", "new"] {
        let queue = &node.store.lag(group, "busy")[0];
        assert_eq!((queue.next, queue.lag), (min, 102 - min));
    }
    assert_eq!(node.store.store_time_before("busy", 0, min).unwrap(), None);
    assert_eq!(node.store.earliest_store_time().unwrap(), Some(1000 + min));
}

/// Returns the number of messages that group `g` has lost, and whether that number is incomplete.
fn lost(node: &Node) -> Option<(i64, bool)> {
    let loss = node.store.deleted_unread(Some("g"), 0).pop()?;
    Some((loss.messages, loss.is_incomplete))
}

#[test]
fn a_loss_equals_the_fall_of_the_lag_and_excludes_the_gap_of_an_epoch() {
    for has_epoch in [false, true] {
        let mut node = node();
        node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
        fill(&mut node, 50);
        node.commit_offset("g", "busy", 0, 5);
        trim(&mut node, 4_000);
        if has_epoch {
            node.log.begin_segment();
            node.command(Command::BeginEpoch {
                wall_ms: 0,
                record: String::new(),
            });
        }
        fill(&mut node, 50);
        trim(&mut node, u64::MAX);
        let deleted = 95 - node.store.lag("g", "busy")[0].lag;
        assert!(deleted > 45);
        assert_eq!(lost(&node), Some((deleted, false)));

        // The restart begins at a checkpoint after the trims.
        fill(&mut node, 50);
        let mut node = node.restart();
        let countable = if has_epoch { deleted - 45 } else { deleted };
        assert_eq!(lost(&node), Some((countable, has_epoch)));
        node.command(Command::DeleteTopic {
            name: "busy".into(),
        });
        assert_eq!(lost(&node), None);
    }
}

#[test]
fn a_deleted_group_that_keeps_its_offsets_loses_nothing() {
    let mut node = node();
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    node.commit_offset("g", "busy", 0, 0);
    fill(&mut node, 100);
    trim(&mut node, 4_000);
    assert!(lost(&node).is_some());
    node.command(Command::DeleteGroup {
        name: "g".into(),
        with_offsets: false,
    });
    trim(&mut node, u64::MAX);
    assert_eq!(lost(&node), None);
}
