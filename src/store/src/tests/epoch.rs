//! Tests of offset epochs: after a promotion, queues continue above the old master's offsets.

use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::Record;
use quorumlog_raft::StateMachine;

use super::world::{Message, Node, limits, stored, topic};
use crate::*;

/// The first offset of the epoch that `begin(node, 1)` starts.
const SECOND: i64 = 1 << 40;

/// Begins an epoch at the wall-clock time that selects the offset `epoch * SECOND`.
fn begin(node: &mut Node, epoch: i64) {
    let wall_ms = 1_767_225_600_000 + epoch * SECOND / 4096;
    node.log.begin_segment();
    let entry = node.log.append(begin_epoch_payload(wall_ms, "restored"));
    node.machine.apply(&entry);
}

fn commit(node: &mut Node, group: &str, offset: i64) -> Option<i64> {
    node.command(Command::EnsureGroup(SubscriptionGroupConfig::new(group)));
    node.commit_offset(group, "orders", 0, offset);
    node.store.consumer_offset(group, "orders", 0)
}

/// Returns a node whose log time is shortly before the first epoch.
fn new_node() -> Node {
    let mut node = Node::new(1 << 20);
    node.now_ms = 1_767_225_600_000 + SECOND / 4096 - 1000;
    node
}

/// Returns the offsets of all messages from `from` on, read one by one.
fn read_on(node: &Node, mut from: i64) -> Vec<i64> {
    let limits = limits(1, 1);
    let mut offsets = Vec::new();
    loop {
        match node.read_limited("orders", 0, from, limits, &Filter::All) {
            ReadOutcome::Found { next, records, .. } => {
                offsets.push(Record::parse(&records).unwrap().queue_offset());
                from = next;
            }
            ReadOutcome::NoneMatched { next, .. } if next > from => from = next,
            ReadOutcome::AtEnd { .. } => return offsets,
            other => panic!("{from}: {other:?}"),
        }
    }
}

#[test]
fn a_new_epoch_continues_above_the_old_masters_offsets() {
    let mut node = new_node();
    for name in ["orders", "unused"] {
        node.command(Command::PutTopic(topic(name, 1)));
    }
    for time in [100, 200] {
        stored(node.send(&Message::new("orders", 0, "old").at(time)));
    }
    begin(&mut node, 1);
    let log_time_ms = node.store.clock().log_time_ms;
    assert_eq!(log_time_ms, node.now_ms, "log time has moved");
    assert_eq!(node.store.queue_bounds("orders", 0), Some((0, SECOND)));
    assert_eq!(read_on(&node, 0), [0, 1]);
    // A consumer that had received 700 more messages from the old master.
    assert_eq!(read_on(&node, 700), [0_i64; 0]);
    let mut node = node.restart();
    let audit = node.store.setting_changes();
    assert_eq!(audit, ["2026-01-04 02:33:55Z restored"]);
    for time in [300, 400] {
        stored(node.send(&Message::new("orders", 0, "new").at(time)));
    }
    stored(node.send(&Message::new("unused", 0, "first")));
    assert_eq!(
        node.store.queue_bounds("unused", 0),
        Some((SECOND, SECOND + 1))
    );
    for from in [0, 1, 2, 700, SECOND - 1] {
        let all = [0, 1, SECOND, SECOND + 1];
        let left = all.into_iter().filter(|offset| *offset >= from);
        assert_eq!(read_on(&node, from), left.collect::<Vec<_>>(), "{from}");
    }
    for (time, lower, upper) in [
        (150, 1, 0),
        (250, SECOND, 1),
        (300, SECOND, SECOND),
        (500, SECOND + 2, SECOND + 1),
    ] {
        let find = |upper| node.store.offset_by_time("orders", 0, time, upper).unwrap();
        let (found, last) = (find(false), find(true));
        // Every offset in the gap resolves to the first message after the gap.
        assert_eq!(read_on(&node, found), read_on(&node, lower), "{time}");
        assert_eq!(last, upper, "{time}");
    }

    // Repeat the checks after the segments are sealed.
    node.now_ms += SECOND / 4096;
    node.command(Command::Noop);
    begin(&mut node, 2);
    stored(node.send(&Message::new("orders", 0, "newest")));
    node.log.begin_segment();
    stored(node.send(&Message::new("unused", 0, "more")));
    let all = [0, 1, SECOND, SECOND + 1, 2 * SECOND];
    assert_eq!(read_on(&node, 0), all);
    let (state, node) = (node.state_bytes(), node.restart());
    assert!(node.machine.restored().is_some());
    assert!(node.state_bytes() == state);
    assert_eq!(read_on(&node, 0), all);
}

#[test]
fn delayed_messages_are_delivered_across_the_gap() {
    let mut node = new_node();
    node.command(Command::PutTopic(topic("SCHEDULE_TOPIC_XXXX", 1)));
    node.command(Command::PutTopic(topic("orders", 1)));
    let delayed = Message::new("SCHEDULE_TOPIC_XXXX", 0, "m").real_topic("orders");
    stored(node.send(&delayed));
    let delivery = Message::new("orders", 0, "m");
    let deliver = |node: &mut Node| {
        let offset = node.store.delay_progress(1);
        node.commit(|builder| delivery.push_delivery(builder, 1, offset));
        node.store.delay_progress(1)
    };
    assert_eq!(deliver(&mut node), 1);
    begin(&mut node, 1);
    assert_eq!(node.store.delay_progress(1), SECOND);
    stored(node.send(&delayed));
    assert_eq!(deliver(&mut node), SECOND + 1);
}

#[test]
fn pending_delayed_messages_are_listed_across_the_gap() {
    let mut node = new_node();
    node.command(Command::PutTopic(topic("SCHEDULE_TOPIC_XXXX", 1)));
    let delayed = Message::new("SCHEDULE_TOPIC_XXXX", 0, "m").real_topic("orders");
    stored(node.send(&delayed));
    begin(&mut node, 1);
    stored(node.send(&delayed));
    assert_eq!(node.store.pending_queues(10)[0].offsets, [0, SECOND]);
}

#[test]
fn queues_that_begin_in_an_epoch_are_read_from_any_earlier_offset() {
    for existed in [false, true] {
        let mut node = new_node();
        if existed {
            node.command(Command::PutTopic(topic("orders", 1)));
            stored(node.send(&Message::new("orders", 0, "old")));
            let name = "orders".to_string();
            node.command(Command::DeleteTopic { name });
        }
        begin(&mut node, 1);
        node.command(Command::PutTopic(topic("orders", 1)));
        stored(node.send(&Message::new("orders", 0, "new")));
        for from in [0, 700, SECOND] {
            assert_eq!(read_on(&node, from), [SECOND], "{existed} {from}");
        }
    }
}

#[test]
fn an_offset_of_a_discarded_branch_skips_no_message() {
    let mut node = new_node();
    node.command(Command::PutTopic(topic("orders", 1)));
    for _ in 0..3 {
        stored(node.send(&Message::new("orders", 0, "old")));
    }
    // Without an epoch, any offset is stored, as in RocketMQ.
    assert_eq!(commit(&mut node, "g", 9), Some(9));
    assert_eq!(commit(&mut node, "g", 2), Some(2));
    begin(&mut node, 1);
    stored(node.send(&Message::new("orders", 0, "new")));
    let beyond = 2 * SECOND;
    let resume = |group, offset| node.store.resume_offset(group, "orders", 0, offset);
    assert_eq!(resume("g", beyond), Some(2));
    assert_eq!(resume("broadcast", beyond), Some(0));
    assert_eq!(resume("g", SECOND + 1), None);
    for (group, offset, kept, lag) in [
        ("g", beyond, 2, 2),
        ("new", beyond, 0, 4),
        ("g", 700, 700, 1),
        ("g", SECOND + 1, SECOND + 1, 0),
    ] {
        assert_eq!(commit(&mut node, group, offset), Some(kept));
        assert_eq!(node.store.lag(group, "orders")[0].lag, lag);
    }
}

#[test]
fn merged_queues_are_paged_across_epochs_and_equal_or_decreasing_store_times() {
    let (mut node, mut all) = (new_node(), Vec::new());
    node.command(Command::PutTopic(topic("orders", 4)));
    for (epoch, time) in [(1, 200), (2, 100), (3, 300)] {
        for queue in [0, 2, 2, 1, 0, 0, 0, 0] {
            stored(node.send(&Message::new("orders", queue, "m").at(time)));
            let (_, end) = node.store.queue_bounds("orders", queue).unwrap();
            all.push(
                node.store
                    .position_at("orders", queue, end - 1)
                    .unwrap()
                    .unwrap(),
            );
        }
        begin(&mut node, epoch);
    }
    let (store, queues) = (&node.store, node.store.lag("", "orders"));
    for (at, position) in all.iter().copied().chain([u64::MAX]).enumerate() {
        let page = store.positions_from(&queues, position, 3).unwrap();
        assert_eq!(page, all[at..all.len().min(at + 3)], "{at}");
        let older = store.position_before(&queues, position, 3).unwrap();
        assert_eq!(older, (at > 0).then(|| all[at.saturating_sub(3)]), "{at}");
    }
    let found = [150, 201, 301].map(|time| store.position_by_time(&queues, time).unwrap());
    assert_eq!(found, [Some(all[0]), Some(all[16]), None]);
}

#[test]
fn only_an_epoch_that_has_begun_has_an_audit_record() {
    let mut node = new_node();
    node.command(Command::PutTopic(topic("orders", 1)));
    stored(node.send(&Message::new("orders", 0, "old")));
    let outcome = node.command(Command::BeginEpoch {
        wall_ms: node.now_ms,
        record: "restored".into(),
    });
    assert!(matches!(outcome, CommandOutcome::Rejected(_)));
    assert!(node.store.setting_changes().is_empty());
    begin(&mut node, 1);
    assert_eq!(node.store.setting_changes().len(), 1);
}
