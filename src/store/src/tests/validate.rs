//! Commands that violate a precondition, and states that violate an invariant.

use quorumlog_protocol::names::TIMER_TOPIC;

use super::world::{Message, Node};
use crate::*;

fn begin_queues(topic: &str, firsts: &[(i32, i64)]) -> Command {
    Command::BeginQueues {
        topic: topic.into(),
        firsts: firsts.to_vec(),
    }
}

#[test]
fn only_an_unused_queue_can_begin_at_another_offset() {
    let mut node = Node::with_topics(1 << 20, &["t"], 2);
    node.send(&Message::new("t", 0, "body"));
    let beyond = node.command(begin_queues("t", &[(1, 3), (2, 3)]));
    assert_eq!(beyond, CommandOutcome::NoSuchTopic);
    node.command(begin_queues("t", &[(0, 7), (1, 7)]));
    node.send(&Message::new("t", 1, "body"));
    let store = node.restart().store;
    assert_eq!(
        [0, 1].map(|id| store.queue_bounds("t", id)),
        [Some((0, 1)), Some((7, 8))]
    );
    assert_eq!([0, 1].map(|id| store.is_untrimmed("t", id)), [true, false]);
}

#[test]
fn an_invalid_command_changes_nothing_and_is_rejected_again_at_a_restart() {
    let mut node = Node::with_topics(1 << 20, &["t"], 1);
    node.send(&Message::new("t", 0, "body"));
    let trim = |position, min| Command::Trim {
        position,
        mins: vec![((0, 0), min)],
    };
    for command in [
        Command::BeginEpoch {
            wall_ms: 1,
            record: String::new(),
        },
        trim(u64::MAX, 0),
        trim(0, 1),
        Command::StepClock {
            wall_offset_ms: i64::MIN,
        },
        Command::PutTopic(TopicConfig::plain("t", u32::MAX, 6)),
        Command::DeleteTopic {
            name: TIMER_TOPIC.into(),
        },
        begin_queues("t", &[(0, -1)]),
        begin_queues("t", &[(0, i64::MAX)]),
        begin_queues(TIMER_TOPIC, &[(0, 5)]),
    ] {
        let outcome = node.command(command.clone());
        assert!(
            matches!(outcome, CommandOutcome::Rejected(_)),
            "{command:?}"
        );
    }
    let node = node.restart();
    assert_eq!(node.store.queue_bounds("t", 0), Some((0, 1)));
    assert_eq!(node.store.topics(), [TopicConfig::plain("t", 1, 6)]);
    assert!(node.store.setting_changes().is_empty());
}

#[test]
#[cfg(debug_assertions)]
fn an_inconsistent_state_fails_the_check_at_the_next_checkpoint() {
    type Damage = fn(&mut state::State);
    let table: [(Damage, &str); 6] = [
        (|state| state.metadata.trimmed = 1 << 30, "checkpoint"),
        (|state| state.metadata.first_offset = 9, "the epoch 9"),
        (|state| state.metadata.next_incarnation = 0, "reused"),
        (|state| state.metadata.timers.insert(7), "message 7"),
        (|state| drop(state.topics.remove("t")), "deleted topic t"),
        (|state| state.segment = 0, "hole"),
    ];
    for (damage, expected) in table {
        // Each entry starts a segment.
        let mut node = Node::with_topics(1, &["t"], 1);
        node.send(&Message::new("t", 0, "body"));
        node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
        node.commit_offset("g", "t", 0, 1);
        damage(&mut node.store.shared.write());
        let apply = std::panic::AssertUnwindSafe(|| node.command(Command::Noop));
        let panic = std::panic::catch_unwind(apply).expect_err(expected);
        let text = panic.downcast::<String>().unwrap();
        assert!(text.contains(expected), "{text}");
    }
}
