//! Tests of format level 2: `Expire`, `Free` and `DeleteOffsets`, with the plans of a leader.

use std::sync::Arc;

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_raft::StateMachine;

use super::fake_log::FakeLog;
use super::world::{Message, Node, stored, topic};
use crate::format::expiry::{QueueStart, TopicExpiry};
use crate::format::pop::{Pop, PopQueue, PopSelection, Receipt};
use crate::format::rejection::Rejection;
use crate::*;

const HOUR_MS: i64 = 3_600_000;
const MIB: u64 = 1 << 20;
const TOPICS: ExpiryGoal = ExpiryGoal::Topics { may_evict: true };

fn at_level_1(segment_bytes: u64) -> Node {
    let mut node = Node::with_topics(segment_bytes, &["t", "other"], 2);
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    node
}

fn raise(node: &mut Node) {
    node.machine.advance(&node.log.raise_level());
}

fn node(segment_bytes: u64, attributes: &str) -> Node {
    let mut node = at_level_1(segment_bytes);
    raise(&mut node);
    change(&mut node, attributes);
    node
}

fn change(node: &mut Node, attributes: &str) {
    node.command(Command::PutTopic(TopicConfig {
        attributes: attributes.into(),
        ..topic("t", 2)
    }));
}

/// Sends `count` messages one minute apart, and returns their positions.
fn fill(node: &mut Node, topic: &str, count: usize) -> Vec<u64> {
    let send = |_| {
        node.now_ms += 60_000;
        stored(node.send(&Message::new(topic, 0, "message").keys("k"))).1
    };
    (0..count).map(send).collect()
}

fn plan(node: &Node, expired: u64, goal: ExpiryGoal) -> Vec<TopicExpiry> {
    let rule = ExpiryRule {
        due: Due { expired, forced: 0 },
        disposable: GroupPatterns::default(),
        now_ms: node.now_ms,
    };
    node.store.plan_expiry(&rule, goal).unwrap()
}

/// Runs one round of a leader.
fn expire(node: &mut Node, expired: u64) {
    for command in expiry_commands(plan(node, expired, TOPICS)) {
        node.command(command);
    }
    if let Some(command) = node.store.plan_free() {
        assert_eq!(node.command(command), CommandOutcome::Done);
    }
}

fn min(node: &Node, topic: &str) -> i64 {
    node.store.queue_bounds(topic, 0).unwrap().0
}

fn lost(node: &Node) -> i64 {
    let losses = node.store.deleted_unread(Some("g"), 0);
    losses.iter().map(|loss| loss.messages).sum()
}

fn pop(node: &mut Node, offsets: std::ops::Range<i64>, is_orderly: bool) {
    let pop = Pop {
        group: "g".into(),
        topic: "t".into(),
        queues: 0..1,
        pop_ms: 1,
        now_ms: node.now_ms,
        invisible_ms: 10 * HOUR_MS,
        orderly: is_orderly.then_some(16),
        attempt: None,
        holder: None,
    };
    let selection = PopSelection {
        queue: PopQueue::Topic(0),
        offsets: offsets.clone().collect(),
        scanned: Some(offsets.clone()),
    };
    let granted = CommandOutcome::Popped(offsets.map(|_| Some(0)).collect());
    assert_eq!(node.command(Command::Pop(pop, vec![selection])), granted);
}

#[test]
fn a_topic_expires_by_its_own_time_in_sealed_and_active_segments() {
    for segment_bytes in [2_000, MIB] {
        let mut node = node(segment_bytes, "+reserve.time=1");
        fill(&mut node, "other", 1);
        let positions = fill(&mut node, "t", 100);
        let all = node.read_all("t", 0);
        expire(&mut node, 0);
        assert_eq!((min(&node, "t"), min(&node, "other")), (40, 0));
        assert_eq!(plan(&node, 0, TOPICS), [], "a plan is repeated");

        let rebuilt = Node::open(node.log.clone(), Arc::default());
        let restarted = Node::open(node.log.clone(), node.files.clone());
        for replica in [&node, &rebuilt, &restarted] {
            assert!(replica.state_bytes() == node.state_bytes());
            assert_eq!(replica.read_all("t", 0), all[40..]);
            assert_eq!(replica.message_at(positions[39]), None);
            assert_eq!(replica.message_at(positions[40]).unwrap(), all[40]);
            assert_eq!(replica.store.topic_bytes("t"), 60 * all[0].len() as u64);
        }
        node.now_ms += HOUR_MS;
        expire(&mut node, 0);
        assert_eq!((min(&node, "t"), node.store.topic_bytes("t")), (100, 0));
    }
}

#[test]
fn a_reader_holds_only_its_own_queue_and_the_log_is_freed_behind_it() {
    let mut node = node(2_000, "");
    node.commit_offset("g", "t", 0, 20);
    let held = fill(&mut node, "t", 50)[20];
    fill(&mut node, "other", 50);
    let end = node.store.segment_ends().1;
    expire(&mut node, end);
    assert_eq!((min(&node, "t"), min(&node, "other")), (20, 50));
    let (trimmed, ends) = (node.store.trimmed(), node.store.segment_ends().0);
    assert!((trimmed..ends[0]).contains(&held), "{trimmed} {held}");
    let free = Command::Free { position: ends[0] };
    assert_eq!(node.command(free), CommandOutcome::Gone, "a needed segment");
    let node = node.restart();
    assert_eq!((node.read_all("t", 0).len(), lost(&node)), (30, 0));
}

#[test]
fn a_plan_passes_no_later_reader_reset_or_longer_time() {
    type Event = fn(&mut Node);
    let events: [Event; 4] = [
        |node| _ = node.commit_offset("g", "t", 0, 5),
        |node| {
            node.command(Command::ResetOffsets {
                group: "g".into(),
                topic: "t".into(),
                offsets: vec![(0, 0)],
                by_pull: true,
            });
        },
        |node| change(node, "+reserve.time=2"),
        |node| {
            node.delete_topic("t");
            change(node, "+reserve.time=1");
        },
    ];
    for (number, event) in events.into_iter().enumerate() {
        let mut node = node(2_000, "+reserve.time=1");
        fill(&mut node, "t", 100);
        let planned = plan(&node, 0, TOPICS);
        assert_eq!(planned.len(), 1);
        event(&mut node);
        let before = min(&node, "t");
        node.command(Command::Expire(planned));
        assert_eq!(min(&node, "t"), before, "an outdated plan after {number}");
    }
}

#[test]
fn a_passed_reader_continues_at_the_minimum_and_its_loss_survives_a_restart() {
    for (attributes, release, expected) in [
        ("+reserve.time=1", None, (10, 0)),
        ("+reserve.time=1", Some("release.unread"), (40, 30)),
        ("+reserve.time=1,+reserve.unread=false", None, (40, 30)),
        (
            "+reserve.time=1,+reserve.unread=false",
            Some("keep.unread"),
            (10, 0),
        ),
    ] {
        let mut node = node(2_000, attributes);
        let mut group = SubscriptionGroupConfig::new("g");
        let named = release.map(|key| (key.into(), "t".into()));
        group.attributes.extend(named);
        node.command(Command::PutGroup(group));
        node.commit_offset("g", "t", 0, 10);
        fill(&mut node, "t", 100);
        expire(&mut node, 0);
        // This commit was admitted before the expiry.
        node.commit_offset("g", "t", 0, 10);
        fill(&mut node, "other", 30);
        let node = node.restart();
        let found = (min(&node, "t"), lost(&node));
        assert_eq!(found, expected, "a wrong loss with {attributes}");
        assert_eq!(node.store.consumer_offset("g", "t", 0), Some(expected.0));
    }
}

#[test]
fn an_abandoned_group_stays_abandoned() {
    let mut node = at_level_1(2_000);
    node.commit_offset("g", "t", 0, 0);
    let positions = fill(&mut node, "t", 100);
    node.command(node.store.trim_up_to(positions[30]).unwrap().unwrap());
    fill(&mut node, "other", 30);
    let mut node = node.restart();
    raise(&mut node);
    expire(&mut node, positions[80]);
    assert_eq!((min(&node, "t"), lost(&node)), (80, 80));
    assert_eq!(node.store.consumer_offset("g", "t", 0), Some(0));
}

#[test]
fn a_size_limit_keeps_the_newest_messages_of_all_queues_that_fit() {
    for segment_bytes in [100_000, 700_000, 16 * MIB] {
        let mut node = at_level_1(segment_bytes);
        fill(&mut node, "t", 3);
        raise(&mut node);
        change(&mut node, "+reserve.bytes=1048576");
        fill(&mut node, "other", 1);
        for number in 0..200 {
            let body = "x".repeat(1_000 + number * 7_919 % 40_000);
            node.send(&Message::new("t", i32::from(number % 3 == 0), &body).at(number as i64));
            if number % 50 < 49 {
                continue;
            }
            let read = |node: &Node| {
                let mut all = [node.read_all("t", 0), node.read_all("t", 1)].concat();
                all.retain(|record| record.len() > 1_000);
                all.sort_by_key(|record| -Record::stored(record).store_ms());
                all
            };
            let (mut expected, mut bytes) = (read(&node), 0);
            let total: usize = expected.iter().map(|record| record.len()).sum();
            expected.retain(|record| {
                bytes += record.len() as u64;
                bytes <= MIB || total as u64 <= MIB + MIB / 100
            });
            expire(&mut node, 0);
            node = node.restart();
            assert!(read(&node) == expected, "{segment_bytes} {number}");
            let bytes = node.store.topic_bytes("t");
            assert_eq!(bytes as usize, expected.concat().len());
        }
        assert_eq!(min(&node, "other"), 0);
    }
}

#[test]
fn a_limit_evicts_the_messages_in_flight_and_deletes_their_queue_afterwards() {
    for is_orderly in [false, true] {
        let mut node = node(2_000, "+reserve.time=1,+reserve.unread=false");
        node.commit_offset("g", "t", 0, 5);
        fill(&mut node, "t", 100);
        pop(&mut node, 5..8, is_orderly);
        expire(&mut node, 0);
        assert_eq!((min(&node, "t"), lost(&node)), (5, 32));
        assert_eq!(node.store.due_retries(node.now_ms, 9)[0].messages.len(), 3);
        node.command(Command::Acknowledge(vec![Receipt {
            group: "g".into(),
            topic: "t".into(),
            queue: 0,
            offsets: vec![5, 6, 7],
            pop_ms: 1,
        }]));
        pop(&mut node, 40..42, is_orderly);
        expire(&mut node, 0);
        assert_eq!((min(&node, "t"), lost(&node)), (40, 32));
    }
}

#[test]
fn a_purge_ends_the_deliveries_and_spares_later_messages() {
    for is_orderly in [false, true] {
        let mut node = node(MIB, "");
        node.commit_offset("g", "t", 0, 0);
        fill(&mut node, "t", 10);
        pop(&mut node, 0..3, is_orderly);
        let purge = node.store.plan_purge("t").unwrap();
        fill(&mut node, "t", 2);
        node.command(purge.clone());
        node.command(purge);
        assert_eq!((min(&node, "t"), lost(&node)), (10, 10));
        assert!(node.store.due_retries(i64::MAX, 9).is_empty());
        assert_eq!(node.store.earliest_store_time().unwrap(), Some(1_000));
        pop(&mut node, 10..12, is_orderly);
    }
}

#[test]
fn no_expiry_deletes_a_pending_message() {
    let mut node = node(2_000, "");
    node.command(Command::PutTopic(topic(TIMER_TOPIC, 1)));
    node.send(&Message::new(TIMER_TOPIC, 0, "timer").real_topic("t"));
    node.command(node.store.plan_purge(TIMER_TOPIC).unwrap());
    assert_eq!(min(&node, TIMER_TOPIC), 0);
}

#[test]
fn level_2_begins_without_the_limits_of_version_1_0_0() {
    let mut node = at_level_1(2_000);
    change(&mut node, "+message.type=FIFO,+reserve.time=1");
    fill(&mut node, "t", 100);
    let purge = node.store.plan_purge("t").unwrap();
    let rejected = CommandOutcome::Rejected(Rejection::Level);
    assert_eq!(node.command(purge), rejected);
    raise(&mut node);
    expire(&mut node, 0);
    let attributes = node.store.topic("t").unwrap().attributes;
    assert_eq!((&*attributes, min(&node, "t")), ("+message.type=FIFO", 0));

    // The segments of level 1 still have their times.
    change(&mut node, "+reserve.time=1");
    expire(&mut node, 0);
    assert!((25..=40).contains(&min(&node, "t")), "{}", min(&node, "t"));
}

#[test]
fn a_topic_with_a_longer_time_holds_the_log_against_every_limit() {
    let mut node = node(2_000, "+reserve.time=9");
    fill(&mut node, "other", 30);
    let kept = fill(&mut node, "t", 1)[0];
    fill(&mut node, "other", 30);
    let end = *node.store.segment_ends().0.last().unwrap();
    let rule = ExpiryRule {
        due: Due {
            expired: end,
            forced: end,
        },
        disposable: GroupPatterns::default(),
        now_ms: node.now_ms,
    };
    assert!((1..kept).contains(&node.store.plan_trim(&rule).unwrap().position));
    let planned = node.store.plan_expiry(&rule, ExpiryGoal::Segments(end));
    node.command(Command::Expire(planned.unwrap()));
    node.command(Command::Free { position: end });
    assert_eq!(node.read_all("t", 0).len(), 1);
}

#[test]
fn a_large_plan_is_divided_in_order() {
    let mut node = node(MIB, "");
    fill(&mut node, "t", 1);
    let one = plan(&node, u64::MAX, TOPICS).remove(0);
    let start: QueueStart = one.queues[0].1;
    let with_queues = |count| TopicExpiry {
        queues: (0..count).map(|id| (id, start)).collect(),
        ..one.clone()
    };
    let planned = [4_000, 96, 1, 5_000].map(with_queues);
    let parts = [&planned[..2], &planned[2..3], &planned[3..]];
    let expected = parts.map(|part| Command::Expire(part.to_vec()));
    assert!(expiry_commands(planned.to_vec()) == expected);
}

#[test]
fn deleted_offsets_hold_nothing_and_leave_the_other_topics() {
    let mut node = Node::open(FakeLog::new(2_000), Arc::default());
    node.command(Command::PutTopics(vec![topic("t", 1), topic("other", 1)]));
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    raise(&mut node);
    for topic in ["t", "other"] {
        node.commit_offset("g", topic, 0, 0);
        fill(&mut node, topic, 30);
    }
    pop(&mut node, 0..3, false);
    node.command(Command::DeleteOffsets {
        group: "g".into(),
        topic: "t".into(),
    });
    let end = node.store.segment_ends().1;
    expire(&mut node, end);
    assert_eq!(Vec::from_iter(node.store.topics_of("g")), ["other"]);
    assert_eq!((min(&node, "t"), min(&node, "other")), (30, 0));
    assert_eq!(lost(&node), 0);
}
