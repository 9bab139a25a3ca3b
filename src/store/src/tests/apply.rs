//! Tests of applying entries to the state.

use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_protocol::message::Record;
use quorumlog_protocol::message::body_crc;
use quorumlog_raft::StateMachine;

use super::world::{Message, Node, stored, topic};
use crate::format::command::QueueId;
use crate::*;

fn node() -> Node {
    Node::with_topics(1 << 20, &["orders"], 4)
}

#[test]
fn queue_offsets_count_from_zero_without_holes() {
    let mut node = node();
    for expected in 0..5 {
        let (offset, _, duplicate) = stored(node.send(&Message::new("orders", 1, "m")));
        assert_eq!((offset, duplicate), (expected, false));
    }
    let (offset, position, _) = stored(node.send(&Message::new("orders", 1, "b").batch(10)));
    assert_eq!(offset, 5);
    assert_eq!(stored(node.send(&Message::new("orders", 1, "m"))).0, 15);
    assert_eq!(stored(node.send(&Message::new("orders", 2, "m"))).0, 0);
    assert_eq!(node.store.queue_bounds("orders", 1), Some((0, 16)));
    assert_eq!(node.store.queue_bounds("orders", 0), None);
    // The records of a batch are consecutive, with a CRC between them.
    let first = node.read_all("orders", 1)[5].len() as u64;
    let second = node.message_at(position + first + 4);
    assert!(second.is_some());
}

#[test]
fn a_message_for_a_missing_topic_or_queue_is_not_stored() {
    let mut node = node();
    assert_eq!(
        node.send(&Message::new("nothing", 0, "m")),
        WriteOutcome::NoSuchTopic
    );
    for queue in [4, -1, i32::MAX, i32::MIN] {
        let outcome = node.send(&Message::new("orders", queue, "m"));
        assert_eq!(outcome, WriteOutcome::NoSuchQueue);
    }
    let mut more_to_read = topic("orders", 4);
    more_to_read.read_queues = 6;
    node.command(Command::PutTopic(more_to_read));
    assert_eq!(stored(node.send(&Message::new("orders", 5, "m"))).0, 0);
}

#[test]
fn an_existing_topic_is_replaced_by_put_and_kept_by_ensure() {
    let mut node = node();
    stored(node.send(&Message::new("orders", 3, "m")));
    node.command(Command::EnsureTopic(topic("orders", 9)));
    assert_eq!(node.store.topic("orders"), Some(topic("orders", 4)));
    node.command(Command::PutTopic(topic("orders", 2)));
    assert_eq!(node.store.topic("orders"), Some(topic("orders", 2)));
    assert_eq!(
        node.read_all("orders", 3).len(),
        1,
        "still readable in a smaller topic"
    );
    node.command(Command::EnsureTopic(topic("bills", 1)));
    let names: Vec<String> = node.store.topics().into_iter().map(|t| t.name).collect();
    assert_eq!(names, ["bills", "orders"]);
}

#[test]
fn deleting_a_topic_keeps_only_its_end_offsets() {
    let mut node = node();
    node.command(Command::PutTopic(topic("bills", 1)));
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    let message = Message::new("orders", 0, "m").key("K");
    stored(node.send(&message));
    for topic in ["orders", "bills"] {
        let outcome = node.commit_offset("g", topic, 0, 1);
        assert_eq!(outcome, CommandOutcome::Done);
        node.command(lock("a", topic, &[0]));
    }
    node.delete_topic("orders");
    assert_eq!(node.store.topic("orders"), None);
    assert_eq!(node.store.queue_bounds("orders", 0), None);
    assert_eq!(node.store.consumer_offset("g", "orders", 0), None);
    assert_eq!(node.store.consumer_offset("g", "bills", 0), Some(1));
    assert_eq!(node.store.lock_holder("g", "orders", 0), None);
    assert!(node.store.lock_holder("g", "bills", 0).is_some());
    assert!(matches!(node.read("orders", 0, 0), ReadOutcome::Empty));
    assert_eq!(node.send(&message), WriteOutcome::NoSuchTopic);

    node.command(Command::PutTopic(topic("orders", 1)));
    let (offset, _, duplicate) = stored(node.send(&message));
    assert_eq!((offset, duplicate), (1, false));
    assert_eq!(node.read_all("orders", 0).len(), 1);
}

#[test]
fn a_retry_gets_the_offsets_of_the_first_copy() {
    let mut node = node();
    let message = Message::new("orders", 0, "m").key("K");
    let (offset, position, _) = stored(node.send(&message));
    // A retry arrives later, and may choose another queue.
    let mut retry = message.clone();
    node.now_ms += 30_000;
    retry.queue = 2;
    assert_eq!(stored(node.send(&retry)), (offset, position, true));
    assert_eq!(node.store.queue_bounds("orders", 2), None);

    for other in [
        Message::new("orders", 0, "m").key("L"),
        Message::new("orders", 0, "other body").key("K"),
        Message::new("orders", 0, "m"),
    ] {
        assert!(!stored(node.send(&other)).2, "{other:?}");
    }
    let mut unchecked = message.clone();
    unchecked.deduplicate = crate::Deduplication::Off;
    assert!(!stored(node.send(&unchecked)).2);
    for _ in 0..4 {
        node.now_ms += 15_000;
        node.send(&Message::new("orders", 1, "between"));
    }
    assert!(!stored(node.send(&message)).2, "a minute later");
}

#[test]
fn a_batch_is_deduplicated_by_all_of_its_records() {
    let mut node = node();
    let batch = |records| Message::new("orders", 0, "m").key("K").batch(records);
    // The second and third batches start like the previous batch, and their new messages must be
    // stored.
    for (records, first) in [(2, 0), (3, 2), (1, 5)] {
        let (offset, position, duplicate) = stored(node.send(&batch(records)));
        assert_eq!((offset, duplicate), (first, false), "{records} records");
        let again = stored(node.send(&batch(records)));
        assert_eq!(again, (offset, position, true), "{records} records");
    }
    let records = node.read_all("orders", 0);
    let bodies = records.iter().map(|record| Record::parse(record).unwrap());
    let bodies: Vec<&[u8]> = bodies.map(|record| record.body()).collect();
    let expected: [&[u8]; 6] = [b"m", b"m#1", b"m", b"m#1", b"m#2", b"m"];
    assert_eq!(bodies, expected);
}

/// A producer may reuse an id with thousands of different bodies within the window.
#[test]
fn bodies_with_equal_crc32_are_not_duplicates() {
    let mut node = node();
    // The bodies differ by the CRC32 polynomial, so their CRCs are equal.
    let bodies = [[0; 5], [0x41, 0x06, 0x71, 0xDB, 0x01]];
    assert_eq!(body_crc(&bodies[0]), body_crc(&bodies[1]));
    for (count, body) in bodies.iter().enumerate() {
        let message = Message {
            body: body.to_vec(),
            ..Message::new("orders", 0, "").key("K")
        };
        let (offset, _, duplicate) = stored(node.send(&message));
        assert_eq!((offset, duplicate), (count as i64, false));
    }
}

/// Go clients in two containers can generate the same id.
#[test]
fn equal_go_ids_from_different_clients_are_not_duplicates() {
    let mut node = node();
    let from = |sender: &str| {
        let sender = sender.parse().unwrap();
        let message = Message::new("orders", 0, "m").key("0A0000094E260000000097C1FDA80001");
        Message { sender, ..message }
    };
    assert_eq!(stored(node.send(&from("10.0.0.1:4000"))).0, 0);
    assert_eq!(stored(node.send(&from("10.0.0.2:4000"))).0, 1);
    // A retry over a new connection.
    let (offset, _, duplicate) = stored(node.send(&from("10.0.0.1:4001")));
    assert_eq!((offset, duplicate), (0, true));
}

#[test]
fn a_duplicate_within_one_entry_is_found() {
    let mut node = node();
    let message = Message::new("orders", 0, "m").key("K");
    let outcomes = node.commit(|builder| {
        message.push(builder);
        message.push(builder);
    });
    let places: Vec<_> = outcomes.into_iter().map(stored).collect();
    assert_eq!(places[0].1, places[1].1);
    assert_eq!((places[0].2, places[1].2), (false, true));
}

#[test]
fn internal_topics_are_never_deduplicated() {
    let mut node = node();
    for name in ["%RETRY%g", "%DLQ%g", "SCHEDULE_TOPIC_XXXX"] {
        node.command(Command::PutTopic(topic(name, 1)));
        let message = Message::new(name, 0, "m").key("K");
        for expected in 0..2 {
            assert_eq!(stored(node.send(&message)).0, expected, "{name}");
        }
    }
}

#[test]
fn a_delayed_message_is_delivered_once_and_in_order() {
    let mut node = node();
    let message = Message::new("orders", 0, "m").key("K");
    let deliver = |node: &mut Node, message: &Message, offset| {
        let outcomes = node.commit(|builder| message.push_delivery(builder, 3, offset));
        outcomes.into_iter().next().unwrap()
    };
    assert_eq!(deliver(&mut node, &message, 1), WriteOutcome::NotNext);
    assert_eq!(stored(deliver(&mut node, &message, 0)).0, 0);
    assert_eq!(deliver(&mut node, &message, 0), WriteOutcome::NotNext);
    assert_eq!(node.store.delay_progress(3), 1);
    assert_eq!(node.store.delay_progress(4), 0);
    // Deliveries are not deduplicated, so the same id is stored again.
    assert_eq!(stored(deliver(&mut node, &message, 1)).0, 1);
    // If the topic is gone, the message stays next in its level until a delivery succeeds.
    let lost = Message::new("nothing", 0, "m");
    assert_eq!(deliver(&mut node, &lost, 2), WriteOutcome::NoSuchTopic);
    assert_eq!(deliver(&mut node, &message, 3), WriteOutcome::NotNext);
    assert_eq!(stored(deliver(&mut node, &message, 2)).0, 2);
    assert_eq!(node.store.delay_progress(3), 3);
}

fn lock(client: &str, topic: &str, queues: &[i32]) -> Command {
    lock_for("g", client, topic, queues)
}

fn lock_for(group: &str, client: &str, topic: &str, queues: &[i32]) -> Command {
    Command::Lock {
        group: group.to_string(),
        client: client.to_string(),
        queues: ids(topic, queues),
    }
}

fn ids(topic: &str, queues: &[i32]) -> Vec<QueueId> {
    let id = |queue: &i32| QueueId {
        topic: topic.to_string(),
        queue: *queue,
    };
    queues.iter().map(id).collect()
}

#[test]
fn a_lock_is_held_until_35_seconds_pass_without_renewal() {
    let mut node = node();
    let held = |queues: &[i32]| CommandOutcome::Locked(ids("orders", queues));
    let table: [(&str, &[i32], i64, &[i32]); 7] = [
        ("a", &[0, 1], 1_000, &[0, 1]),
        ("b", &[1, 2], 2_000, &[2]),
        ("a", &[0], 30_000, &[0]),
        // Queue 1 was last renewed at 1,000, and its lock is still valid at the exact expiry time.
        ("b", &[0, 1], 36_000, &[]),
        ("b", &[0, 1], 36_001, &[1]),
        // Log time does not go backward, so the lock of queue 0 has expired.
        ("c", &[3], 65_001, &[3]),
        ("b", &[0], 30_000, &[0]),
    ];
    for (client, queues, now_ms, expected) in table {
        node.now_ms = now_ms;
        let outcome = node.command(lock(client, "orders", queues));
        assert_eq!(outcome, held(expected), "{client} {queues:?} at {now_ms}");
    }
    assert_eq!(
        node.store.lock_holder("g", "orders", 0),
        Some(("b".to_string(), 65_001))
    );
    // Queues that do not exist cannot be locked.
    assert_eq!(node.command(lock("a", "orders", &[4])), held(&[]));
    assert_eq!(node.command(lock("a", "nothing", &[0])), held(&[]));
}

/// The expired locks of an inactive group must not stay in memory.
#[test]
fn expired_locks_of_inactive_groups_are_removed() {
    let mut node = node();
    node.now_ms = 1_000;
    node.command(lock_for("gone", "a", "orders", &[0, 1]));
    for (now_ms, kept) in [(30_000, true), (36_000, true), (46_000, false)] {
        node.now_ms = now_ms;
        node.command(lock_for("g", "a", "orders", &[0, 1]));
        let holder = node.store.lock_holder("gone", "orders", 0);
        assert_eq!(holder.is_some(), kept, "at {now_ms}");
        assert!(node.store.lock_holder("g", "orders", 1).is_some());
    }
}

#[test]
fn the_locks_of_one_command_share_the_name_of_their_client() {
    let mut node = node();
    node.command(lock("a", "orders", &[0, 1]));
    let state = node.store.shared.read();
    let names: Vec<_> = state.metadata.locks["g"]
        .values()
        .map(|l| &l.client)
        .collect();
    assert!(Arc::ptr_eq(names[0], names[1]));
}

/// After a majority restarts, the time since the last renewal is unknown.
#[test]
fn resuming_the_clock_renews_all_locks() {
    let mut node = node();
    node.now_ms = 1_000;
    node.command(lock("a", "orders", &[0]));
    node.now_ms = 3_600_000;
    node.command(Command::ResumeClock { wall_offset_ms: 0 });
    for (later_ms, queues) in [(35_000, &[][..]), (35_001, &[0])] {
        node.now_ms = 3_600_000 + later_ms;
        let outcome = node.command(lock("b", "orders", &[0]));
        assert_eq!(outcome, CommandOutcome::Locked(ids("orders", queues)));
    }
}

/// Running consumers cannot distinguish a deleted topic from a new topic of the same name.
#[test]
fn a_recreated_topic_continues_at_the_old_end_offsets() {
    let mut node = node();
    for _ in 0..3 {
        node.send(&Message::new("orders", 1, "old"));
    }
    node.delete_topic("orders");
    node = node.restart();
    node.command(Command::PutTopic(topic("orders", 4)));
    assert_eq!(node.store.queue_bounds("orders", 1), Some((3, 3)));
    assert_eq!(node.store.queue_bounds("orders", 0), None);
    assert!(matches!(
        node.read("orders", 1, 3),
        ReadOutcome::AtEnd { min: 3, max: 3 }
    ));
    assert_eq!(stored(node.send(&Message::new("orders", 1, "new"))).0, 3);
    assert!(node.store.is_untrimmed("orders", 1));
    // Recreate the topic twice, and once more without a message in between.
    for end in [4, 4] {
        node.delete_topic("orders");
        node.command(Command::PutTopic(topic("orders", 4)));
        assert_eq!(node.store.queue_bounds("orders", 1), Some((end, end)));
    }
}

#[test]
fn only_the_holder_unlocks() {
    let mut node = node();
    node.command(lock("a", "orders", &[0, 1]));
    let unlock = |client: &str| Command::Unlock {
        group: "g".to_string(),
        client: client.to_string(),
        queues: ids("orders", &[0]),
    };
    node.command(unlock("b"));
    assert!(node.store.lock_holder("g", "orders", 0).is_some());
    node.command(unlock("a"));
    assert_eq!(node.store.lock_holder("g", "orders", 0), None);
    assert!(node.store.lock_holder("g", "orders", 1).is_some());
}

#[test]
fn consumer_offsets_need_a_group_and_a_queue() {
    let mut node = node();
    let outcome = node.commit_offset("g", "orders", 0, 5);
    assert_eq!(outcome, CommandOutcome::NoSuchGroup);
    node.command(Command::EnsureGroup(SubscriptionGroupConfig::new("g")));
    for (topic, queue) in [("nothing", 0), ("orders", 4), ("orders", -1)] {
        let outcome = node.commit_offset("g", topic, queue, 5);
        assert_eq!(outcome, CommandOutcome::NoSuchTopic);
    }
    for offset in [5, 3] {
        let outcome = node.commit_offset("g", "orders", 3, offset);
        assert_eq!(outcome, CommandOutcome::Done);
        assert_eq!(node.store.consumer_offset("g", "orders", 3), Some(offset));
    }
    assert_eq!(node.store.consumer_offset("g", "orders", 2), None);
}

#[test]
fn groups_and_nodes_are_kept() {
    let mut node = node();
    let mut other = SubscriptionGroupConfig::new("g");
    other.retry_max_times = 3;
    node.command(Command::PutGroup(other.clone()));
    node.command(Command::EnsureGroup(SubscriptionGroupConfig::new("g")));
    assert_eq!(node.store.group("g"), Some(other));
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    assert_eq!(node.store.groups(), [SubscriptionGroupConfig::new("g")]);
    let info = |node, address: &str| NodeInfo {
        node,
        broker_id: node,
        address: address.to_string(),
        ..NodeInfo::default()
    };
    for (id, address) in [(2, "b:1"), (1, "a:1"), (2, "b:2")] {
        node.command(Command::AnnounceNode(info(id, address)));
    }
    assert_eq!(node.store.nodes(), [info(1, "a:1"), info(2, "b:2")]);
}

#[test]
fn an_audit_record_names_its_source_and_repeats_no_old_reason() {
    let mut node = node();
    for (flush, note) in [("A", ""), ("B", "by ann"), ("C", "by ann"), ("C", "by bob")] {
        node.command(Command::AnnounceNode(NodeInfo {
            node: 1,
            broker_id: 1,
            address: "h:1".into(),
            settings: vec![("flushDiskType".into(), flush.into())],
            settings_source: crate::SettingsSource {
                file: "b.conf".into(),
                note: note.into(),
            },
            ..NodeInfo::default()
        }));
    }
    node.command(Command::SetConfig {
        changes: [("fileReservedTime".into(), "1".into())].into(),
        caller: "10.0.0.9".into(),
    });
    let records = node.store.setting_changes();
    let records = records.iter().map(|line| line.split_once("Z ").unwrap().1);
    let expected = [
        "flushDiskType: A -> B at h:1, in b.conf, by ann",
        "flushDiskType: B -> C at h:1, in b.conf",
        "fileReservedTime: as in the files -> 1, by a request from 10.0.0.9",
    ];
    assert_eq!(Vec::from_iter(records), expected);
}

#[derive(Default)]
struct Heard(Mutex<Vec<(String, i32, i64)>>);

impl MessageArrivingListener for Heard {
    fn arrived(&self, topic: &str, queue: i32, end: i64) {
        let mut heard = self.0.lock();
        heard.push((topic.to_string(), queue, end));
    }
}

#[test]
fn the_listener_is_called_once_per_grown_queue_and_entry() {
    let mut node = node();
    let heard = Arc::new(Heard::default());
    node.store.set_arriving_listener(heard.clone());
    node.commit(|builder| {
        Message::new("orders", 2, "a").batch(3).push(builder);
        Message::new("orders", 0, "b").key("K").push(builder);
        Message::new("orders", 2, "c").push(builder);
        Message::new("orders", 1, "b").key("K").push(builder);
    });
    node.send(&Message::new("orders", 0, "d"));
    node.command(Command::PutTopic(topic("bills", 1)));
    let heard = std::mem::take(&mut *heard.0.lock());
    let orders = |queue, end| ("orders".to_string(), queue, end);
    assert_eq!(heard, [orders(2, 4), orders(0, 1), orders(0, 2)]);
}

#[test]
#[should_panic(expected = "committed entry 1/1 at position")]
fn a_committed_entry_that_cannot_be_read_stops_the_node() {
    let mut node = node();
    let entry = node.log.append(bytes::Bytes::from_static(&[9, 0, 0, 0, 0]));
    node.machine.apply(&entry);
}

#[test]
fn empty_entries_only_advance_the_applied_mark() {
    let mut node = node();
    let entry = node.log.append(bytes::Bytes::new());
    node.machine.advance(&entry);
    let entry = node.log.append(bytes::Bytes::new());
    assert!(node.machine.apply(&entry).is_empty());
    assert_eq!(stored(node.send(&Message::new("orders", 0, "m"))).0, 0);
}
