//! Tests of timer and half messages across sealed segments and restarts.

use quorumlog_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

use super::world::{Message, Node, stored, topic};
use crate::*;

fn node(segment_bytes: u64) -> Node {
    let names = ["orders", TIMER_TOPIC, TRANSACTION_HALF_TOPIC];
    Node::with_topics(segment_bytes, &names, 1)
}

fn recall(offset: i64, bytes: u32) -> Command {
    Command::Recall { offset, bytes }
}

fn roll_back(id: i64, bytes: u32) -> Command {
    Command::RollBack { id, bytes }
}

fn deliver(node: &mut Node, waiting: PendingMessage, topic: &str) -> WriteOutcome {
    let copy = Message::new(topic, 0, "m");
    node.commit(|builder| {
        copy.with_records(|records| builder.push_delivery(waiting, 0, &records[0]))
    })
    .remove(0)
}

fn restart_from_checkpoint(mut node: Node) -> Node {
    for _ in 0..3 {
        node.send(&Message::new("nowhere", 0, &"m".repeat(1_000)));
    }
    let before = node.state_bytes();
    let node = node.restart();
    assert!(node.machine.restored.is_some());
    assert_eq!(node.state_bytes(), before);
    node
}

#[test]
fn timers_are_due_in_time_order_across_segments() {
    // A segment holds more than one index block of timers.
    let mut node = node(300_000);
    let mut waiting = Vec::new();
    for offset in 0..4_000 {
        let due_ms = offset * 7_919 % 1_000;
        node.send(&Message::new(TIMER_TOPIC, 0, "m").property("TIMER_OUT_MS", due_ms));
        waiting.push((due_ms, offset));
    }
    waiting.retain(|(_, offset)| {
        offset % 5 != 0 || node.command(recall(*offset, 0)) != CommandOutcome::Done
    });
    assert_eq!(waiting.len(), 3_200);
    waiting.sort_unstable();
    for now_ms in [0, 2, 400, 950, 1_000] {
        let due = waiting.partition_point(|(due_ms, _)| *due_ms < now_ms);
        let due: Vec<i64> = waiting.drain(..due).map(|(_, offset)| offset).collect();
        let next = |store: &Store| store.due_timers(TimerKind::Message, now_ms, 300).unwrap();
        for some in due.chunks(300) {
            assert_eq!(next(&node.store), some);
            for offset in some {
                stored(deliver(&mut node, PendingMessage::Timer(*offset), "orders"));
            }
        }
        assert!(next(&node.store).is_empty());
        node = restart_from_checkpoint(node);
        assert_eq!(node.store.pending_timers(), waiting.len() as u64);
    }
}

#[test]
fn only_the_first_outcome_of_a_pending_message_applies() {
    type Kind = (
        &'static str,
        fn(i64) -> PendingMessage,
        fn(i64, u32) -> Command,
    );
    let kinds: [Kind; 2] = [
        (TIMER_TOPIC, PendingMessage::Timer, recall),
        (TRANSACTION_HALF_TOPIC, PendingMessage::Half, roll_back),
    ];
    for (topic, waiting, discard) in kinds {
        let mut node = node(1_000);
        for _ in 0..2 {
            node.send(
                &Message::new(topic, 0, "m")
                    .key("same")
                    .property("PGROUP", "g"),
            );
        }
        let mut node = restart_from_checkpoint(node);
        assert_eq!(
            deliver(&mut node, waiting(0), "deleted"),
            WriteOutcome::NoSuchTopic
        );
        stored(deliver(&mut node, waiting(0), "orders"));
        assert_eq!(node.command(discard(1, 0)), CommandOutcome::Done);
        for offset in 0..3 {
            assert_eq!(
                deliver(&mut node, waiting(offset), "orders"),
                WriteOutcome::NotNext
            );
            assert_eq!(node.command(discard(offset, 0)), CommandOutcome::Gone);
        }
        assert_eq!(node.store.open_transactions(TransactionScope::All), 0);
    }
}

#[test]
fn pending_bytes_are_exact_through_moves_deliveries_and_restarts() {
    let mut node = node(1_000);
    node.command(Command::PutTopic(topic(SCHEDULE_TOPIC, 1)));
    let mut length_of = |topic, body_bytes| {
        node.send(&Message::new(topic, 0, &"m".repeat(body_bytes)));
        node.read_all(topic, 0).last().unwrap().len() as u32
    };
    let large = length_of(TIMER_TOPIC, 5_000);
    let metadata = length_of(TIMER_TOPIC, 1);
    let half = length_of(TRANSACTION_HALF_TOPIC, 20);
    let delayed = length_of(SCHEDULE_TOPIC, 300);
    length_of("orders", 7);
    let mut node = restart_from_checkpoint(node);
    let mut expected = u64::from(large + metadata + half + delayed);
    assert_eq!(node.store.pending_bytes(), expected);

    let level = PendingMessage::Delayed {
        level: 1,
        offset: 0,
    };
    let delivery = |waiting, bytes, topic| {
        move |entry: &mut EntryBuilder| {
            let copy = Message::new(topic, 0, "m");
            copy.with_records(|records| entry.push_delivery(waiting, bytes, &records[0]));
        }
    };
    let discard = |command| move |entry: &mut EntryBuilder| entry.push_command(&command);
    type Step<'a> = (&'a dyn Fn(&mut EntryBuilder), u32);
    let steps: [Step<'_>; 6] = [
        (
            &delivery(PendingMessage::Timer(1), metadata, TIMER_TOPIC),
            0,
        ),
        (&delivery(level, delayed, "deleted"), 0),
        (&delivery(level, delayed, "orders"), delayed),
        (&discard(recall(0, large)), large),
        (&discard(roll_back(0, half)), half),
        (
            &delivery(PendingMessage::Timer(2), metadata, "orders"),
            metadata,
        ),
    ];
    for (step, freed) in steps {
        expected -= u64::from(freed);
        // The second proposal changes nothing.
        for _ in 0..2 {
            node.commit(step);
            assert_eq!(node.store.pending_bytes(), expected);
        }
    }
}

#[test]
fn timers_of_different_kinds_do_not_hide_each_other() {
    // A segment holds more than one index block of each kind.
    let mut node = node(300_000);
    let kinds = [
        (TimerKind::Delayed, "DELAY_START_MS"),
        (TimerKind::Cancellation, "TIMER_DEL_UNIQKEY"),
        (TimerKind::Message, "other"),
    ];
    for offset in 0..3_000 {
        let timer = Message::new(TIMER_TOPIC, 0, "m")
            .property("TIMER_OUT_MS", offset)
            .property(kinds[offset as usize % 3].1, 1);
        node.commit(|entry| {
            timer.with_records(|records| {
                let mut record = records[0].clone();
                record.prepared_transaction_offset = offset;
                entry.push_send(&[record], crate::Deduplication::Off);
            })
        });
    }
    assert!(!node.store.segment_ends().0.is_empty());
    for first in [1, 2, 0] {
        let kind = kinds[first as usize].0;
        let all = Vec::from_iter((first..3_000).step_by(3));
        // A page from a later block must not hide the earlier timers from the searches below.
        for at in [0, 300, 600, 990] {
            let due_ms = all[at];
            let from = crate::DueTimer {
                due_ms,
                offset: due_ms + 1,
            };
            let page = node.store.timers_from(kind, from, i64::MAX, 5).unwrap();
            let times: Vec<i64> = page.iter().map(|timer| timer.due_ms).collect();
            assert_eq!(times, all[at + 1..at + 6]);
        }
        assert_eq!(node.store.first_due_ms(kind).unwrap(), Some(first));
        assert_eq!(node.store.due_timers(kind, 30, 999).unwrap(), all[..10]);
        assert_eq!(node.store.due_timers(kind, i64::MAX, 9_999).unwrap(), all);
        for offset in all {
            node.command(recall(offset, 0));
        }
        assert_eq!(node.store.first_due_ms(kind).unwrap(), None);
    }
}

#[test]
fn pending_bytes_are_attributed_to_their_segments() {
    let mut node = node(60_000);
    node.command(Command::PutTopic(topic(SCHEDULE_TOPIC, 1)));
    let mut pending = Vec::new();
    for number in 0..2_400 {
        if number == 1_200 {
            node.log.begin_segment();
            let (wall_ms, record) = (0, String::new());
            node.command(Command::BeginEpoch { wall_ms, record });
        }
        let topic = [
            TIMER_TOPIC,
            TIMER_TOPIC,
            TRANSACTION_HALF_TOPIC,
            SCHEDULE_TOPIC,
        ][number % 4];
        let message = Message::new(topic, 0, &"m".repeat(number % 50));
        let (offset, position, _) = stored(node.send(&message));
        let mut bytes = 0;
        message.with_records(|records| bytes = records[0].encoded_len() as u32);
        match topic {
            TIMER_TOPIC if number % 3 == 0 => _ = node.command(recall(offset, bytes)),
            TRANSACTION_HALF_TOPIC if number < 900 => _ = node.command(roll_back(offset, bytes)),
            _ => pending.push((position, u64::from(bytes))),
        }
    }
    let ends = node.store.segment_ends().0;
    assert!(ends.len() > 4);
    let mut expected = vec![0; ends.len() + 1];
    for (position, bytes) in pending {
        expected[ends.partition_point(|end| *end <= position)] += bytes;
    }
    assert_eq!(node.store.pending_bytes(), expected.iter().sum::<u64>());
    for count in 0..=ends.len() {
        let found = node.store.pending_bytes_by_segment(0, &ends[..count]);
        assert_eq!(found.unwrap(), expected[..count]);
    }
    for (at, start) in ends.iter().enumerate() {
        let found = node.store.pending_bytes_by_segment(*start, &ends[at + 1..]);
        assert_eq!(found.unwrap(), expected[at + 1..ends.len()]);
    }
}

#[test]
fn a_moved_half_message_keeps_its_transaction() {
    let mut node = node(1_000);
    for _ in 0..2 {
        node.send(&Message::new(TRANSACTION_HALF_TOPIC, 0, "m").property("PGROUP", "g"));
    }
    node.command(Command::CheckHalves {
        node: 2,
        halves: vec![(0, 0)],
    });
    let before = node.store.half(0).unwrap();
    node.now_ms += 1_000;
    for from in [0, 1, 2] {
        let half = PendingMessage::Half(from);
        stored(deliver(&mut node, half, TRANSACTION_HALF_TOPIC));
        assert_eq!(
            deliver(&mut node, half, TRANSACTION_HALF_TOPIC),
            WriteOutcome::NotNext
        );
    }
    let mut node = restart_from_checkpoint(node);
    assert_eq!(
        node.store.half(0),
        Some(Half {
            offset: 4,
            ..before
        })
    );
    // These outcomes could have been prepared before the moves.
    stored(deliver(&mut node, PendingMessage::Half(0), "orders"));
    assert_eq!(node.command(roll_back(1, 0)), CommandOutcome::Done);
    assert_eq!(node.store.open_transactions(TransactionScope::All), 0);
}

#[test]
fn an_immunity_time_postpones_the_first_check_by_at_most_72_hours() {
    let mut node = node(1_000);
    for (id, (seconds, since_ms)) in [(60, 60_000), (u32::MAX, 72 * 3_600_000)]
        .into_iter()
        .enumerate()
    {
        let half = Message::new(TRANSACTION_HALF_TOPIC, 0, "m");
        node.send(&half.property("CHECK_IMMUNITY_TIME_IN_SECONDS", seconds));
        let half = node.store.half(id as i64).unwrap();
        assert_eq!((half.stage.immune, half.since_ms), (true, since_ms));
    }
}

#[test]
fn one_node_gets_each_check() {
    let mut node = node(1_000);
    node.send(&Message::new(TRANSACTION_HALF_TOPIC, 0, "m"));
    for by in [2, 3] {
        node.command(Command::CheckHalves {
            node: by,
            halves: vec![(0, 0)],
        });
    }
    let half = node.store.half(0).unwrap();
    assert_eq!((half.stage.checks, half.checked_by), (1, 2));
}
