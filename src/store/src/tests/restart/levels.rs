//! Format levels in apply and in checkpoints.

use std::path::Path;
use std::sync::Arc;

use quorumlog_raft::{Level, StateMachine};
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::{Env, WriterMode};

use crate::format::rejection::Rejection;
use crate::tests::fake_log::FakeLog;
use crate::tests::world::Node;
use crate::{Command, CommandOutcome, Store, StoreError, TopicConfig, Unsupported};

/// Returns a node that takes a checkpoint after every entry.
fn node(level_max: Level) -> Node {
    let mut log = FakeLog::new(1);
    log.level_max = level_max;
    let mut node = Node::open(log, Arc::default());
    node.command(Command::PutTopic(TopicConfig::plain("t", 1, 6)));
    node.command(Command::Noop);
    node
}

fn labeled() -> Command {
    Command::PutLabeledTopic(TopicConfig::plain("t", 1, 6), "blue".into())
}

fn open_error(node: &Node) -> Option<Unsupported> {
    let env = Env {
        files: node.files.clone(),
        writer: WriterMode::Task,
        ..Env::real()
    };
    match Store::open_over(Path::new("/node"), &env, Arc::new(node.log.clone())) {
        Err(StoreError::Unsupported { source, .. }) => Some(source),
        _ => None,
    }
}

#[test]
fn a_new_release_has_the_state_of_the_old_release_until_the_level_is_raised() {
    let (old, mut new) = (node(Level::FIRST), node(Level::TEST));
    assert_eq!(old.state_bytes(), new.state_bytes());
    assert_eq!(
        new.command(labeled()),
        CommandOutcome::Rejected(Rejection::Level)
    );
    assert_eq!(old.store.digest(), new.store.digest());
}

#[test]
#[should_panic(expected = "cannot be applied by this version")]
fn an_old_release_cannot_decode_a_new_command() {
    node(Level::FIRST).command(labeled());
}

#[test]
fn the_state_of_a_new_level_survives_a_restart_and_a_rebuild() {
    let mut node = node(Level::TEST);
    node.machine.advance(&node.log.raise_level());
    assert_eq!(node.command(labeled()), CommandOutcome::Done);
    let (state, end) = (node.state_bytes(), node.store.shared.read().applied_end());
    node.command(Command::Noop);

    let mut node = node.restart();
    let added = node.store.test_level();
    assert_eq!((added.labels["t"].as_str(), added.entries), ("blue", 2));
    assert_eq!(node.store.setting_changes().len(), 1);
    assert!(node.store.setting_changes()[0].ends_with("format level: 1 -> 3"));

    for path in node.paths(".ckpt") {
        node.flip_bit(&path, 0);
    }
    assert_eq!(node.store.shared.checkpoint_at(end).unwrap().bytes, state);

    node.log.level_max = Level::FIRST;
    assert_eq!(
        open_error(&node),
        Some(Unsupported::Level(Level::TEST, Level::FIRST))
    );
}

#[test]
fn an_intact_checkpoint_of_another_format_is_not_treated_as_damage() {
    let node = node(Level::FIRST);
    let path = node.paths(".ckpt").pop().unwrap();
    let whole = node.file_bytes(&path);
    let empty_section = vec![99, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    for (range, replacement, expected) in [
        (0..8, b"QLCHECK\n".to_vec(), Unsupported::Unreleased),
        (8..9, vec![9], Unsupported::Level(Level(9), Level::KNOWN)),
        (10..10, empty_section, Unsupported::Section(99)),
    ] {
        let mut bytes = whole[..whole.len() - 4].to_vec();
        bytes.splice(range, replacement);
        let crc = crc32c(&bytes);
        bytes.extend(crc.to_le_bytes());
        node.files.put(&path, bytes.clone());
        assert_eq!(open_error(&node), Some(expected));
        assert_eq!(node.file_bytes(&path), bytes);
    }
}
