//! Tests of how the deduplication window is stored and restored.

use std::sync::Arc;

use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_raft::StateMachine;
use quorumlog_runtime::env::Files;

use crate::format::entry::Deduplication;
use crate::tests::world::{Message, Node, stored, topic};
use crate::*;

const SENDS: usize = 300;

fn keyed(topic: &str, number: usize) -> Message {
    Message {
        deduplicate: Deduplication::ByKey((number as u128).to_le_bytes()),
        ..Message::new(topic, 0, "message")
    }
}

/// Returns a node whose window spans many segments, and no longer has the first keys.
fn node() -> Node {
    let mut node = Node::with_topics(2_000, &["orders"], 1);
    for number in 0..SENDS {
        node.now_ms += 300;
        stored(node.send(&keyed("orders", number)));
    }
    node
}

#[test]
fn checkpoints_stay_small_and_each_key_is_written_once() {
    let node = node();
    let sizes = |suffix| {
        Vec::from_iter(
            node.paths(suffix)
                .iter()
                .map(|path| node.file_bytes(path).len()),
        )
    };
    let (checkpoints, keys) = (sizes(".ckpt"), sizes(".keys"));
    assert!(checkpoints.len() > 10);
    assert!(
        checkpoints.iter().all(|bytes| *bytes < checkpoints[0] + 48),
        "{checkpoints:?}"
    );
    assert!(keys.iter().sum::<usize>() <= 48 * SENDS + 4 * keys.len());
}

#[test]
fn the_window_is_restored_from_key_files_and_the_snapshot() {
    let mut node = node();
    for end in node.store.segment_ends().0 {
        node.command(node.store.trim_up_to(end).unwrap().unwrap());
        let newest = node.store.shared.read().segment;
        let restarted = Node::open(node.log.clone(), node.files.clone());
        assert_eq!(restarted.machine.restored().unwrap().end, newest);
        let from_snapshot = Node::open(node.log.clone(), Arc::default());
        for replica in [restarted, from_snapshot] {
            assert!(replica.state_bytes() == node.state_bytes());
        }
    }
    assert!(node.paths(".keys").len() <= 1);
    assert!(stored(node.restart().send(&keyed("orders", SENDS / 2))).2);
}

#[test]
fn a_missing_damaged_or_misplaced_key_file_is_rebuilt() {
    let mut node = node();
    let (state, paths) = (node.state_bytes(), node.paths(".keys"));
    for (number, path) in paths.iter().enumerate() {
        let whole = node.file_bytes(path);
        match number % 3 {
            0 => node.files.remove(path).unwrap(),
            1 => node.flip_bit(path, 7 * number),
            _ => node.files.put(path, node.file_bytes(&paths[number - 1])),
        }
        node = node.restart();
        assert!(node.state_bytes() == state, "file {number}");
        // The scrub finds the files that a start does not need.
        let end = node.store.segment_ends().0[number];
        node.store.shared.checkpoint_at(end).unwrap();
        assert!(node.file_bytes(path) == whole, "file {number}");
    }
}

#[test]
fn a_retry_is_stored_in_a_recreated_topic() {
    let mut node = Node::new(2_000);
    node.command(Command::PutTopic(topic(TIMER_TOPIC, 1)));
    for _ in 0..2 {
        node.command(Command::PutTopic(topic("orders", 1)));
        for message in [
            keyed("orders", 1),
            keyed(TIMER_TOPIC, 2).real_topic("orders"),
        ] {
            assert!(!stored(node.send(&message)).2);
            assert!(stored(node.send(&message)).2);
        }
        let name = "orders".to_string();
        node.command(Command::DeleteTopic { name });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_only_worker_runs_and_reads_during_a_long_read() {
    let shared = Node::new(2_000).store.shared.clone();
    let encoder = tokio::spawn(async move {
        let (other, (done, has_read)) = (shared.clone(), std::sync::mpsc::channel());
        shared.read_at_length(|_| {
            tokio::spawn(async move { done.send(other.read().segment) });
            has_read.recv_timeout(std::time::Duration::from_secs(60))
        })
    });
    assert_eq!(encoder.await.unwrap(), Ok(0));
}
