//! Tests of popped messages together with requeues, retention, deletions and restarts.

use std::ops::Range;

use super::world::{Message, Node, topic};
use crate::format::pop::{Expected, Pop, PopQueue, PopSelection, Receipt, Requeue};
use crate::state::popped::{Available, IN_FLIGHT_MAX};
use crate::*;

const RETRY: &str = "%RETRY%g+t";
const POP_MS: i64 = 1_800_000_000_000;
const INVISIBLE_MS: i64 = 1_000;

/// Returns a node with `messages` messages in topic `t`, which the groups `g` and `h` pop.
fn node(segment_bytes: u64, messages: usize, batch: usize) -> Node {
    let mut node = Node::with_topics(segment_bytes, &["t"], 1);
    for _ in 0..messages / batch {
        node.send(&Message::new("t", 0, "m").batch(batch));
    }
    for group in ["g", "h"] {
        node.command(Command::PutGroup(SubscriptionGroupConfig::new(group)));
        node.command(Command::EnsureOffsets {
            group: group.into(),
            topic: "t".into(),
            offsets: vec![(0, 0)],
        });
    }
    node
}

fn pop(node: &Node, group: &str) -> Pop {
    Pop {
        group: group.into(),
        topic: "t".into(),
        queues: 0..1,
        pop_ms: POP_MS,
        now_ms: node.now_ms,
        invisible_ms: INVISIBLE_MS,
        orderly: None,
        attempt: None,
        holder: None,
    }
}

/// Pops the messages at `offsets`, and returns whether they were granted.
fn take(node: &mut Node, pop: &Pop, queue: PopQueue, offsets: Range<i64>) -> bool {
    let selection = PopSelection {
        queue,
        offsets: offsets.clone().collect(),
        scanned: Some(offsets),
    };
    let outcome = node.command(Command::Pop(pop.clone(), vec![selection]));
    matches!(outcome, CommandOutcome::Popped(all) if all.iter().all(Option::is_some))
}

fn receipt(topic: &str, offsets: &[i64]) -> Receipt {
    Receipt {
        group: "g".into(),
        topic: topic.into(),
        queue: 0,
        offsets: offsets.to_vec(),
        pop_ms: POP_MS,
    }
}

/// Returns the requeue operations that the leader would propose now.
fn due(node: &Node) -> Vec<Requeue> {
    let mut all = Vec::new();
    for due in node.store.due_retries(node.now_ms, 100) {
        all.extend(due.messages.iter().map(|(offset, delivery)| Requeue {
            group: due.group.clone(),
            topic: due.topic.clone(),
            queue: due.queue,
            offset: *offset,
            expected: delivery.map_or(Expected::Waiting, |held| Expected::InFlight {
                pop_ms: held.pop_ms,
                until_ms: held.until_ms,
            }),
        }));
    }
    all
}

/// Applies requeue operations, and returns for each whether its copy was stored.
fn requeue(node: &mut Node, all: &[Requeue], to: &str) -> Vec<bool> {
    let outcomes = node.commit(|builder| {
        for from in all {
            Message::new(to, 0, "copy")
                .with_records(|records| builder.push_requeue(from, &records[0]));
        }
    });
    outcomes.iter().map(WriteOutcome::is_stored).collect()
}

fn lag(node: &Node) -> i64 {
    let topics = node.store.topics_of("g").into_iter();
    let queues = topics.flat_map(|topic| node.store.lag("g", &topic));
    queues.map(|queue| queue.lag).sum()
}

/// Returns a node on which `g` has popped three messages whose invisible time has ended.
fn expired() -> Node {
    let mut node = node(500, 3, 1);
    let pop = pop(&node, "g");
    assert!(take(&mut node, &pop, PopQueue::Topic(0), 0..3));
    assert!(!take(&mut node, &pop, PopQueue::Topic(0), 0..3));
    node.now_ms += INVISIBLE_MS + 1;
    node
}

#[test]
fn a_message_is_requeued_once_and_not_after_it_was_acknowledged_or_hidden() {
    let mut node = expired();
    let found = due(&node);
    node.command(Command::Acknowledge(vec![receipt("t", &[0])]));
    node.command(Command::ChangeInvisibleTime {
        receipt: receipt("t", &[1]),
        until_ms: node.now_ms + INVISIBLE_MS,
        suspend: false,
    });
    assert_eq!(requeue(&mut node, &found, RETRY), [false, false, true]);
    assert_eq!(requeue(&mut node, &found, RETRY), [false; 3]);
    let before = node.state_bytes();
    let node = node.restart();
    assert_eq!(node.state_bytes(), before);
    assert_eq!(node.store.consumer_offset("g", "t", 0), Some(3));
    assert_eq!((lag(&node), due(&node)), (2, vec![]));
}

#[test]
fn a_switch_to_pull_moves_each_waiting_retry_once() {
    let mut node = expired();
    let found = due(&node);
    requeue(&mut node, &found, RETRY);
    for topic in ["%RETRY%g", "t", "%RETRY%g"] {
        assert_eq!(due(&node), [], "before the pull of {topic}");
        let (group, topic) = ("g".into(), topic.into());
        node.command(Command::SwitchToPull { group, topic });
    }
    let waiting = due(&node);
    assert_eq!(requeue(&mut node, &waiting, "%RETRY%g"), [true; 3]);
    assert_eq!(requeue(&mut node, &waiting, "%RETRY%g"), [false; 3]);
    assert_eq!((lag(&node), node.store.lag("g", RETRY)[0].lag), (3, 0));
}

#[test]
fn retries_are_deleted_with_their_topic_or_with_the_offsets_of_their_group() {
    let group = |with_offsets| Command::DeleteGroup {
        name: "g".into(),
        with_offsets,
    };
    let topic = Command::DeleteTopic { name: "t".into() };
    for (delete, is_kept) in [(topic, false), (group(true), false), (group(false), true)] {
        let mut node = expired();
        let found = due(&node);
        requeue(&mut node, &found[..2], RETRY);
        let pop = pop(&node, "g");
        assert!(take(&mut node, &pop, PopQueue::Retry, 0..1));
        node.command(delete);
        assert_eq!(node.store.has_in_flight(), is_kept);
        assert_eq!(requeue(&mut node, &found[2..], RETRY), [is_kept]);
        assert_eq!(node.store.topic(RETRY).is_some(), is_kept);
    }
}

#[test]
fn a_trim_waits_for_messages_in_flight_and_their_order_is_kept() {
    let mut node = node(2_000, 50, 1);
    let orderly = Pop {
        orderly: Some(16),
        ..pop(&node, "g")
    };
    assert!(take(&mut node, &orderly, PopQueue::Topic(0), 0..2));
    let trim = node.store.trim_up_to(5_000).unwrap().unwrap();
    node.command(trim.clone());
    assert_eq!(node.store.trimmed(), 0);
    assert_eq!(node.store.deferred_trim(), Some(trim.clone()));
    let other = pop(&node, "h");
    assert!(!take(&mut node, &other, PopQueue::Topic(0), 0..1));

    let evicted = due(&node);
    assert!(evicted.iter().all(Requeue::is_eviction));
    assert_eq!(requeue(&mut node, &evicted, RETRY), [true; 2]);
    node.command(trim);
    assert_eq!(node.store.deferred_trim(), None);
    let (min, end) = node.store.queue_bounds("t", 0).unwrap();
    assert!(min > 2);

    assert!(!take(&mut node, &orderly, PopQueue::Topic(0), min..min + 1));
    assert!(take(&mut node, &orderly, PopQueue::Retry, 0..2));
    assert!(!take(&mut node, &orderly, PopQueue::Topic(0), min..min + 1));
    node.command(Command::Acknowledge(vec![receipt(RETRY, &[0, 1])]));
    let (offset, count) = (min, (end - min) as usize);
    let expected = (PopQueue::Topic(0), Available::From { offset, count });
    assert_eq!(node.store.available(&orderly)[0], expected);
}

/// Evicts the messages in flight from all sealed segments, and completes the trim. Returns the
/// offsets of the evicted messages.
fn evict(node: &mut Node) -> Vec<i64> {
    for _ in 0..50 {
        node.send(&Message::new("t", 0, "m").batch(1));
    }
    let trim = node.store.trim_up_to(u64::MAX).unwrap().unwrap();
    node.command(trim.clone());
    let evicted = due(node);
    assert!(requeue(node, &evicted, RETRY).iter().all(|stored| *stored));
    node.command(trim);
    assert_eq!(node.store.deferred_trim(), None);
    evicted.iter().map(|from| from.offset).collect()
}

#[test]
fn a_deferred_trim_counts_skipped_messages_once_and_evicted_messages_never() {
    for orderly in [None, Some(16)] {
        let mut node = node(2_000, 10, 1);
        let pop = Pop {
            orderly,
            ..pop(&node, "g")
        };
        assert!(take(&mut node, &pop, PopQueue::Topic(0), 0..3));
        assert_eq!(evict(&mut node), [0, 1, 2]);
        let (min, _) = node.store.queue_bounds("t", 0).unwrap();
        let lost = |group| node.store.deleted_unread(Some(group), 0)[0].messages;
        assert_eq!((lost("g"), lost("h")), (min - 3, min), "{orderly:?}");
    }
}

#[test]
fn orderly_retries_keep_their_order_and_block_only_their_own_queue() {
    let mut node = node(2_000, 3, 1);
    node.command(Command::PutTopic(topic("t", 2)));
    node.command(Command::EnsureOffsets {
        group: "g".into(),
        topic: "t".into(),
        offsets: vec![(1, 0)],
    });
    let orderly = Pop {
        orderly: Some(16),
        queues: 0..2,
        ..pop(&node, "g")
    };
    assert!(take(&mut node, &orderly, PopQueue::Topic(0), 0..3));
    assert_eq!(evict(&mut node), [0, 1, 2]);
    assert!(take(&mut node, &orderly, PopQueue::Retry, 0..1));
    assert_eq!(evict(&mut node), [0, 1, 2], "the waiting retries move too");
    assert!(take(&mut node, &orderly, PopQueue::Retry, 3..6));

    for queue in 0..2 {
        node.send(&Message::new("t", queue, "m").batch(1));
    }
    let (min, _) = node.store.queue_bounds("t", 0).unwrap();
    assert!(!take(&mut node, &orderly, PopQueue::Topic(0), min..min + 1));
    assert!(take(&mut node, &orderly, PopQueue::Topic(1), 0..1));
}

#[test]
fn each_group_needs_its_own_copy_of_an_evicted_message() {
    let mut node = node(2_000, 50, 1);
    let ends = node.store.segment_ends().0;
    let mut evicted = Vec::new();
    for group in ["g", "h"] {
        let pop = pop(&node, group);
        assert!(take(&mut node, &pop, PopQueue::Topic(0), 0..32));
        evicted.push(node.store.evicted_bytes_by_segment(&ends[..2]).unwrap());
    }
    assert!(evicted[0].iter().all(|bytes| (1..2_000).contains(bytes)));
    assert_eq!(evicted[1], [2 * evicted[0][0], 2 * evicted[0][1]]);
}

#[test]
#[ignore = "fills the table of messages in flight"]
fn the_largest_share_of_messages_in_flight_is_small_in_a_checkpoint() {
    let share = IN_FLIGHT_MAX as i64 / 3 * 2;
    let mut node = node(1 << 30, share as usize + 1_000, 1_000);
    let empty = node.state_bytes().len();
    let plain = pop(&node, "g");
    // The worst case: each message has its own times and its own attempt.
    node.commit(|builder| {
        for offset in 0..share + 100 {
            let pop = Pop {
                pop_ms: POP_MS + offset,
                now_ms: offset,
                invisible_ms: offset % 2 * 7 * 86_400_000,
                attempt: Some(u64::MAX - offset as u64),
                ..plain.clone()
            };
            let selection = PopSelection {
                queue: PopQueue::Topic(0),
                offsets: vec![offset],
                scanned: Some(offset..offset + 1),
            };
            builder.push_command(&Command::Pop(pop, vec![selection]));
        }
    });
    assert_eq!(node.store.lag("g", "t")[0].in_flight, share - 16);
    assert_eq!(node.store.groups_at_in_flight_limit(), ["g"]);
    let bytes = node.state_bytes().len() - empty;
    assert!(bytes < 21 * share as usize, "{bytes} bytes");
    let other = pop(&node, "h");
    assert!(take(&mut node, &other, PopQueue::Topic(0), 0..32));
}
