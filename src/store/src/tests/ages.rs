//! Tests of the search for the oldest message among the queues of a topic.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::world::{Message, Node, stored, topic};
use crate::{Command, SearchHint};

/// Writes a segment with one message for each queue, the highest queue first. The store times
/// count up from `first_ms`.
fn fill(node: &mut Node, name: &str, queues: i32, first_ms: i64) {
    node.log.begin_segment();
    for (store_ms, queue) in (first_ms..).zip((0..queues).rev()) {
        stored(node.send(&Message::new(name, queue, "m").at(store_ms)));
    }
}

fn oldest(node: &Node, offsets: &[(i32, i64)], hint: &mut SearchHint) -> Option<i64> {
    let offsets: BTreeMap<_, _> = offsets.iter().copied().collect();
    node.store
        .oldest_store_time("orders", &offsets, hint)
        .unwrap()
}

#[test]
fn the_oldest_message_is_found_with_any_hint() {
    // The rows of the second topic begin in the second block, and end in the third.
    let mut node = Node::with_topics(1 << 20, &["other", "orders"], 270);
    fill(&mut node, "other", 270, 0);
    for first_ms in [1_000, 2_000, 3_000] {
        fill(&mut node, "orders", 270, first_ms);
    }
    let mut hint = SearchHint::default();
    for (offsets, expected) in [
        ([(0, 0), (269, 0)], Some(1_000)),
        ([(1, 0), (268, 1)], Some(1_268)),
        ([(260, 1), (267, 2)], Some(2_009)),
        ([(2, 1), (269, 0)], Some(1_000)),
        ([(3, 2), (266, 3)], Some(3_266)),
        ([(4, 3), (999, 0)], None),
    ] {
        assert_eq!(oldest(&node, &offsets, &mut hint), expected, "{offsets:?}");
    }
    assert_eq!(node.store.newest_store_time("orders"), Some(3_269));
}

#[test]
fn a_hinted_search_reads_one_message_and_only_nearby_indexes() {
    let mut node = Node::with_topics(1 << 20, &["orders"], 16);
    for number in 0..20 {
        fill(&mut node, "orders", 16, 100 * number);
    }
    let all_at = |offset: i64| (0..16).map(|queue| (queue, offset)).collect::<Vec<_>>();
    let mut hint = SearchHint::default();
    assert_eq!(oldest(&node, &all_at(5), &mut hint), Some(500));
    // Offset 5 is in segment 6. A read of a removed index would rebuild its file.
    let indexes = node.paths(".index");
    for path in indexes[..6].iter().chain(&indexes[8..]) {
        node.files.unlink(path);
    }
    node.log.reads.store(0, Ordering::Relaxed);
    assert_eq!(oldest(&node, &all_at(6), &mut hint), Some(600));
    assert_eq!(node.log.reads.load(Ordering::Relaxed), 1);
    assert_eq!(node.paths(".index").len(), 2);
}

#[test]
fn ages_follow_epochs_retention_and_a_recreated_topic() {
    let mut node = Node::with_topics(1 << 20, &["orders"], 2);
    fill(&mut node, "orders", 2, 100);
    node.log.begin_segment();
    node.command(Command::BeginEpoch {
        wall_ms: 0,
        record: String::new(),
    });
    fill(&mut node, "orders", 2, 200);
    fill(&mut node, "orders", 2, 300);
    let mut hint = SearchHint::default();
    assert_eq!(oldest(&node, &[(0, 0), (1, 7)], &mut hint), Some(101));
    assert_eq!(oldest(&node, &[(0, 1), (1, 7)], &mut hint), Some(200));

    let trim = node.store.trim_up_to(node.store.segment_ends().0[1]);
    node.command(trim.unwrap().unwrap());
    assert_eq!(oldest(&node, &[(0, 0)], &mut hint), Some(201));

    node.delete_topic("orders");
    node.command(Command::PutTopic(topic("orders", 2)));
    assert_eq!(oldest(&node, &[(0, 0)], &mut hint), None);
    assert_eq!(node.store.newest_store_time("orders"), None);
    fill(&mut node, "orders", 2, 400);
    fill(&mut node, "orders", 2, 500);
    assert_eq!(oldest(&node, &[(0, 0)], &mut hint), Some(401));
}
