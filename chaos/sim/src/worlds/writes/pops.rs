//! The messages that each pop leaves invisible (I-45).
//!
//! No message is acknowledged, and each pop has its own invisible time, which outlasts the run. The
//! final state therefore identifies the pop that has taken each message.

use std::time::Duration;

use super::model::Answer;
use super::objects::{POPPING, TOPIC};
use crate::check::verdict::{Verdict, violated};
use crate::host::broker::NodeHandles;

const TRUE_POPS: &str = "I-45 a pop hides exactly the messages that it returns";
pub(super) const MESSAGES_MAX: usize = 2;
/// The invisible time of the first pop, and its increase with each pop.
pub(super) const INVISIBLE_STEP: Duration = Duration::from_secs(100);

pub(super) struct Pop {
    pub answer: Answer,
    /// The queue offsets of the returned messages.
    pub offsets: Vec<i64>,
}

/// Compares the responses with the invisible messages of the final state.
pub(super) fn check(pops: &[Pop], node: &NodeHandles) -> Verdict {
    let (mut hidden, step_ms) = (
        vec![Vec::new(); pops.len()],
        INVISIBLE_STEP.as_millis() as i64,
    );
    for offset in 0..node.queue_bounds(TOPIC, 0).1 {
        if let Some(message) = node.store.in_flight(POPPING, TOPIC, 0, offset) {
            let until_ms = message.until_ms + node.clock().wall_offset_ms;
            let number = (until_ms - message.pop_ms - step_ms / 2) / step_ms;
            hidden[number as usize].push(offset);
        }
    }
    for (number, (Pop { answer, offsets }, hidden)) in pops.iter().zip(hidden).enumerate() {
        let holds = match answer {
            Answer::Unknown => hidden.len() <= MESSAGES_MAX,
            _ => hidden == *offsets,
        };
        if !holds {
            let evidence =
                format!("pop {number}: {answer:?} {offsets:?}, but {hidden:?} are invisible");
            return violated(TRUE_POPS, evidence);
        }
    }
    Ok(())
}
