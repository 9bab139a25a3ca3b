//! Tests of lookups by key: in memory, in index files, of pending messages, and after restarts.

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::SCHEDULE_TOPIC;

use super::world::{HOST, Message, Node, limits, stored, topic};
use crate::*;

pub(super) fn query(topic: Option<&str>, key: &str) -> KeyQuery {
    KeyQuery {
        topic: topic.map(str::to_string),
        kind: KeyKind::Key,
        key: key.to_string(),
        stored_ms: 0..=i64::MAX,
        limits: limits(64, 1 << 20),
    }
}

/// Returns the bodies of the matching messages.
pub(super) fn find(node: &Node, query: &KeyQuery) -> Vec<String> {
    let found = node.store.messages_by_key(query, HOST, &|| false).unwrap();
    let bodies = found.iter().map(|message| {
        let record = Record::parse(message).unwrap();
        String::from_utf8(record.body().to_vec()).unwrap()
    });
    bodies.collect()
}

pub(super) fn find_key(node: &Node, key: &str) -> Vec<String> {
    find(node, &query(Some("orders"), key))
}

#[test]
fn a_message_is_found_by_each_of_its_keys_wherever_its_segment_is() {
    let names = ["orders", "others"];
    let mut node = Node::with_topics(2_000, &names, 2);
    let send = |node: &mut Node, number: usize| {
        let body = format!("message {number}");
        let keys = format!("k{number} every");
        let message = Message::new("orders", number as i32 % 2, &body).keys(&keys);
        let message = message.tag(&format!("t{number}"));
        stored(node.send(&message.key(&format!("ID{number}"))));
    };
    for number in 0..80 {
        send(&mut node, number);
        stored(node.send(&Message::new("others", 0, "other").keys("k7")));
    }
    for _ in 0..2 {
        assert!(node.log.segments().len() > 5);
        for number in 0..80 {
            let body = [format!("message {number}")];
            assert_eq!(find_key(&node, &format!("k{number}")), body);
            assert_eq!(find_key(&node, &format!("ID{number}")), body);
        }
        // The newest matches are returned in log order.
        let every = find_key(&node, "every");
        let newest: Vec<_> = (16..80).map(|number| format!("message {number}")).collect();
        assert_eq!(every, newest);
        assert!(find_key(&node, "k").is_empty());
        assert!(find_key(&node, "").is_empty());
        assert!(find(&node, &query(Some("nobodys"), "k7")).is_empty());
        assert_eq!(find(&node, &query(None, "k7")).len(), 64);
        assert_eq!(find(&node, &query(None, "k8")), ["message 8"]);
        let tag = KeyQuery {
            kind: KeyKind::Tag,
            ..query(Some("orders"), "t9")
        };
        assert_eq!(find(&node, &tag), ["message 9"]);
        assert!(find_key(&node, "t9").is_empty());
        node = node.restart();
    }
}

#[test]
fn time_and_size_limits_apply_to_key_lookups() {
    let mut node = Node::with_topics(1_500, &["orders"], 1);
    for second in 1..=40 {
        let message = Message::new("orders", 0, &format!("{second}")).keys("k");
        stored(node.send(&message.at(second * 1000 + 500)));
    }
    let mut asked = query(Some("orders"), "k");
    asked.stored_ms = 7_500..=9_499;
    assert_eq!(find(&node, &asked), ["7", "8"]);
    asked.stored_ms = 9_501..=9_600;
    assert!(find(&node, &asked).is_empty());
    asked.stored_ms = i64::MIN..=i64::MAX;
    asked.limits.messages_max = 3;
    assert_eq!(find(&node, &asked), ["38", "39", "40"]);
    asked.limits.bytes_max = 1;
    assert_eq!(find(&node, &asked), ["40"]);
    asked.limits.messages_max = 0;
    assert!(find(&node, &asked).is_empty());
}

#[test]
fn a_lookup_finds_the_pending_message_and_then_its_delivered_copy() {
    let mut node = Node::with_topics(1_500, &["orders"], 1);
    node.command(Command::PutTopic(topic(SCHEDULE_TOPIC, 3)));
    let waiting = Message::new(SCHEDULE_TOPIC, 2, "waits").keys("k");
    stored(node.send(&waiting.real_topic("orders")));
    for filler in 0..20 {
        assert_eq!(find_key(&node, "k"), ["waits"]);
        stored(node.send(&Message::new("orders", 0, &format!("{filler}"))));
    }
    let delivered = Message::new("orders", 0, "delivered").keys("k");
    for _ in 0..2 {
        node.commit(|builder| delivered.push_delivery(builder, 3, 0));
        assert_eq!(find_key(&node, "k"), ["delivered"]);
    }
    assert_eq!(find_key(&node.restart(), "k"), ["delivered"]);
}

#[test]
fn lookups_omit_deleted_topics_and_duplicate_sends() {
    let mut node = Node::new(1 << 20);
    let create = Command::PutTopic(topic("orders", 1));
    let name = "orders".to_string();
    node.command(create.clone());
    stored(node.send(&Message::new("orders", 0, "old").keys("k")));
    node.command(Command::DeleteTopic { name });
    assert!(find_key(&node, "k").is_empty());
    node.command(create);
    assert!(find_key(&node, "k").is_empty());
    let message = Message::new("orders", 0, "new").key("ID").keys("k");
    for duplicate in [false, true, true] {
        assert_eq!(stored(node.send(&message)).2, duplicate);
        assert_eq!(find_key(&node, "k"), ["new"]);
    }
}

#[test]
fn a_message_with_very_many_keys_is_found_by_all_of_them() {
    let mut node = Node::with_topics(4_000, &["orders"], 1);
    let keys: Vec<_> = (0..500).map(|number| format!("k{number}")).collect();
    stored(node.send(&Message::new("orders", 0, "many").keys(&keys.join(" "))));
    stored(node.send(&Message::new("orders", 0, "one").keys("k499")));
    for _ in 0..3 {
        for key in &keys[..499] {
            assert_eq!(find_key(&node, key), ["many"], "{key}");
        }
        assert_eq!(find_key(&node, "k499"), ["many", "one"]);
        assert!(find_key(&node, "k500").is_empty());
        stored(node.send(&Message::new("orders", 0, &"x".repeat(4_000))));
    }
}

/// A producer can choose keys with equal hashes. Collisions may slow a lookup or make it fail, but
/// must not cause a wrong result.
#[test]
fn hash_collisions_never_hide_a_message_without_an_error() {
    const WANTED: &str = "abcdefghijklmn";
    const SAME_HASH: &str = "ijmk`hki`kajmn";
    let mut node = Node::with_topics(1 << 20, &["orders"], 1);
    let message = Message::new("orders", 0, "wanted").keys(WANTED);
    stored(node.send(&message.at(5_000)));
    let hides = Message::new("orders", 0, "hides").at(9_000);
    let check = |node: &Node, is_hidden| {
        let mut asked = query(Some("orders"), WANTED);
        asked.stored_ms = 0..=8_999;
        assert_eq!(find(node, &asked), ["wanted"]);
        asked.stored_ms = 0..=i64::MAX;
        let found = node.store.messages_by_key(&asked, HOST, &|| false);
        let hidden = matches!(found, Err(StoreError::TooManyKeys));
        assert_eq!(hidden, is_hidden, "{found:?}");
    };
    // Messages indexed under the overflow key do not hide a direct match.
    let further = hides.clone().keys(&["x"; 33].join(" "));
    for _ in 0..20 {
        stored(node.send(&further.clone().batch(100)));
    }
    check(&node, false);
    // Messages that repeat one key many times do not hide a direct match either.
    let same = hides.keys(&[SAME_HASH; 16].join(" "));
    stored(node.send(&same.clone().batch(50)));
    check(&node, false);
    stored(node.send(&same.batch(50)));
    check(&node, true);
    // The lookup gives the same result when the keys are in an index file.
    for _ in 0..2 {
        let filler = Message::new("orders", 0, &"x".repeat(1 << 20));
        stored(node.send(&filler.at(9_000)));
    }
    check(&node, true);
}

#[test]
fn keys_are_found_in_a_file_of_many_blocks_evenly_spread_or_not() {
    let mut node = Node::with_topics(1 << 20, &["orders"], 1);
    let mut number = 0;
    while node.log.segments().len() < 3 {
        let keys = match number % 3 {
            0 => format!("k{number} k{number}x"),
            _ => "same".to_string(),
        };
        let message = Message::new("orders", 0, &format!("{number}"));
        stored(node.send(&message.keys(&keys)));
        number += 1;
    }
    for number in (0..number).step_by(99) {
        assert_eq!(
            find_key(&node, &format!("k{number}")),
            [format!("{number}")]
        );
    }
    assert!(find_key(&node, "k1").is_empty());
    assert_eq!(find_key(&node, "same").len(), 64);
}
