//! Tests of restarts with intact, damaged or missing checkpoints and index files.

mod dedup;
mod frozen;
#[cfg(feature = "testing")]
mod levels;

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_raft::StateMachine;
use quorumlog_runtime::env::Files;

use super::world::{Message, Node, stored, topic};
use crate::index::index_file::{IndexFile, Source};
use crate::index::sealed;
use crate::persist::checkpoint;
use crate::persist::log_bytes::LogBytes;
use crate::*;

/// Returns a node with several sealed segments.
fn node() -> Node {
    let mut node = Node::with_topics(2_000, &["orders"], 3);
    node.command(Command::PutTopic(topic("old", 1)));
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    for number in 0..100 {
        let text = format!("message {number}");
        let message = Message::new("orders", number % 3, &text).key(&text);
        stored(node.send(&message));
        if number == 50 {
            stored(node.send(&Message::new("old", 0, "old")));
            node.delete_topic("old");
            node.command(Command::PutTopic(topic("old", 1)));
        }
    }
    stored(node.send(&Message::new("old", 0, "new")));
    assert!(node.log.segments().len() > 5);
    node
}

fn everything(node: &Node) -> Vec<Vec<bytes::Bytes>> {
    let queues = [("orders", 0), ("orders", 1), ("orders", 2), ("old", 0)];
    queues
        .map(|(topic, queue)| node.read_all(topic, queue))
        .to_vec()
}

/// Restarts the node and asserts that nothing changed. Returns the node and the position of the
/// restored checkpoint.
fn restart(node: Node) -> (Node, Option<u64>) {
    let (state, messages) = (node.state_bytes(), everything(&node));
    let node = node.restart();
    assert!(node.state_bytes() == state);
    assert_eq!(everything(&node), messages);
    let restored = node.machine.restored().map(|mark| mark.end);
    (node, restored)
}

fn sealed(node: &Node) -> Vec<std::sync::Arc<sealed::Sealed>> {
    node.store.shared.read().sealed.to_vec()
}

fn boundaries(node: &Node) -> Vec<u64> {
    let segments = node.log.segments();
    segments.iter().skip(1).map(|segment| segment.0).collect()
}

#[test]
fn a_restart_resumes_at_the_last_segment_boundary() {
    let node = node();
    let boundaries = boundaries(&node);
    assert_eq!(node.paths(".ckpt").len(), boundaries.len());
    assert_eq!(node.paths(".index").len(), boundaries.len());
    let (mut node, restored) = restart(node);
    assert_eq!(restored, boundaries.last().copied());
    // The deduplication window survives the restart.
    let retry = Message::new("orders", 0, "message 30").key("message 30");
    assert_eq!(stored(node.send(&retry)).0, 10);
    assert!(stored(node.send(&retry)).2);
}

#[test]
fn a_damaged_checkpoint_falls_back_to_an_older_one_then_to_the_beginning() {
    let node = node();
    let boundaries = boundaries(&node);
    let mut node = node;
    for whole in (0..boundaries.len()).rev() {
        // Each replay writes the checkpoints again.
        for path in &node.paths(".ckpt")[whole..] {
            node.flip_bit(path, 50);
        }
        let restored;
        (node, restored) = restart(node);
        assert_eq!(restored.as_ref(), boundaries[..whole].last());
    }
}

#[test]
fn any_corruption_of_a_checkpoint_is_detected() {
    let node = node();
    let newest = node.paths(".ckpt").pop().unwrap();
    let whole = node.file_bytes(&newest);
    let end = boundaries(&node).pop().unwrap();
    let dir = Path::new("/node/checkpoint");
    let load = || checkpoint::read(&*node.files, dir, end, || Ok(None));
    assert!(load().is_ok());
    for byte in 0..whole.len() {
        node.flip_bit(&newest, byte);
        assert!(load().is_err(), "byte {byte} of {}", whole.len());
        node.flip_bit(&newest, byte);
    }
    for length in (0..whole.len()).rev() {
        node.truncate_file(&newest, length);
        assert!(load().is_err(), "{length} bytes of {}", whole.len());
    }
}

#[test]
fn missing_and_damaged_index_files_are_rebuilt_identically() {
    let mut node = node();
    let (state, messages) = (node.state_bytes(), everything(&node));
    let indexes = node.paths(".index");
    let contents: Vec<Vec<u8>> = indexes.iter().map(|path| node.file_bytes(path)).collect();
    let last = indexes.len() - 1;
    for damaged in [
        vec![0],
        vec![last],
        vec![2, 3],
        (0..indexes.len()).collect(),
    ] {
        for &number in &damaged {
            match number % 3 {
                0 => node.files.remove(&indexes[number]).unwrap(),
                1 => node.flip_bit(&indexes[number], 77 * number),
                _ => node.truncate_file(&indexes[number], 50),
            }
        }
        node = node.restart();
        let restored = node.machine.restored().map(|mark| mark.end);
        assert_eq!(restored, boundaries(&node).last().copied());
        assert!(node.state_bytes() == state);
        assert_eq!(everything(&node), messages);
        for sealed in sealed(&node) {
            node.store
                .shared
                .with_index(&sealed, IndexFile::check)
                .unwrap();
        }
        for (path, content) in indexes.iter().zip(&contents) {
            assert!(node.file_bytes(path) == *content, "{}", path.display());
        }
    }
}

#[test]
fn any_corruption_of_an_index_file_is_detected() {
    let node = node();
    let path = node.paths(".index").swap_remove(1);
    let (first, end) = node.log.segments()[1];
    let open = |end| IndexFile::open(Source::File(node.files.open(&path, false)?), first, end);
    let load = || open(end)?.check();
    assert!(load().is_ok() && open(end + 1).is_err());
    let length = node.file_bytes(&path).len();
    for byte in 0..length {
        node.flip_bit(&path, byte);
        assert!(load().is_err(), "byte {byte} of {length}");
        node.flip_bit(&path, byte);
    }
    for shorter in (0..length).rev() {
        node.truncate_file(&path, shorter);
        assert!(load().is_err(), "{shorter} bytes of {length}");
    }
}

#[test]
fn readers_rebuild_files_that_are_damaged_at_run_time() {
    let (expected, node) = (everything(&node()), node());
    let paths = node.paths("");
    let contents = || Vec::from_iter(paths.iter().map(|path| node.file_bytes(path)));
    let whole = contents();
    paths.iter().for_each(|path| node.flip_bit(path, 80));
    assert_eq!(everything(&node), expected);
    for end in boundaries(&node) {
        node.store.shared.checkpoint_at(end).unwrap();
    }
    assert!(contents() == whole);
}

#[test]
fn a_start_reads_no_index() {
    let node = node();
    for path in node.paths(".index") {
        node.files.remove(&path).unwrap();
    }
    let node = node.restart();
    assert_eq!(node.paths(".index").len(), 0);
    assert_eq!(
        node.machine.restored().map(|mark| mark.end),
        boundaries(&node).pop()
    );
}

#[test]
fn a_segment_with_many_messages_of_a_queue_is_read_block_by_block() {
    let mut node = Node::with_topics(1 << 20, &["orders"], 2);
    for number in 0..80 {
        let body = format!("batch {number}");
        stored(node.send(&Message::new("orders", 0, &body).batch(100)));
        stored(node.send(&Message::new("orders", 1, &body)));
    }
    while node.log.segments().len() < 2 {
        stored(node.send(&Message::new("orders", 1, &"x".repeat(10_000))));
    }
    let live = node.read_all("orders", 0);
    assert_eq!(live.len(), 8_000);
    let node = node.restart();
    assert_eq!(node.read_all("orders", 0), live);
    for offset in [0, 1_023, 1_024, 7_999] {
        let record = &live[offset as usize];
        let position = quorumlog_protocol::message::Record::parse(record)
            .unwrap()
            .physical_offset();
        let found = node.message_at(position as u64);
        assert_eq!(found.as_ref(), Some(record));
    }
}

#[test]
fn a_full_disk_only_delays_checkpoints_and_index_files() {
    let mut node = Node::with_topics(2_000, &["orders"], 1);
    node.files.set_full(true);
    for number in 0..60 {
        stored(node.send(&Message::new("orders", 0, &format!("{number}"))));
    }
    assert!(node.log.segments().len() > 3);
    assert_eq!(node.paths("").len(), 0);
    assert_eq!(node.read_all("orders", 0).len(), 60);
    // Once there is space, all files are written at the next segment boundary.
    node.files.set_full(false);
    let before = node.log.segments().len();
    while node.log.segments().len() == before {
        stored(node.send(&Message::new("orders", 0, "more")));
    }
    assert_eq!(node.paths(".index").len(), before);
    assert!(!node.paths(".ckpt").is_empty());
    let live = node.read_all("orders", 0);
    assert_eq!(node.restart().read_all("orders", 0), live);
}

#[test]
fn a_checkpoint_of_another_log_is_not_used() {
    let node = node();
    let files = node.files.clone();
    let other = Node::open(super::fake_log::FakeLog::new(100), files);
    assert_eq!(other.machine.restored(), None);
    assert!(other.store.topics().is_empty());
}

#[test]
fn unfinished_files_are_removed() {
    let node = node();
    let path = Path::new("/node/checkpoint/00000000000000000009.ckpt.tmp");
    node.files.open(path, true).unwrap();
    let (node, _) = restart(node);
    assert!(!node.files.exists(path).unwrap());
    let names: BTreeSet<_> = node.paths(".tmp").into_iter().collect();
    assert!(names.is_empty());
}
