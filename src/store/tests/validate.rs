//! Commands that violate a precondition.

use super::world::{Message, Node};
use crate::protocol::names::TIMER_TOPIC;
use crate::store::*;

#[test]
fn an_invalid_command_changes_nothing_and_is_rejected_again_at_a_restart() {
    let mut node = Node::new(1 << 20);
    node.command(Command::PutTopic(TopicConfig::plain("t", 1, 6)));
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
