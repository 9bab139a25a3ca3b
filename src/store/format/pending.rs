//! Identifies a delayed, timer or half message in its system topic.

use crate::protocol::message::Record;
use crate::protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

/// Identifies a current or former pending message by its queue offset in its system topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingMessage {
    /// A message with a delay level.
    Delayed {
        /// Delay level, starting at 1.
        level: u32,
        /// Queue offset in the level's queue.
        offset: i64,
    },
    /// A timer message.
    Timer(i64),
    /// The half message of a transaction.
    Half(i64),
}

impl PendingMessage {
    /// Identifies the pending message in a record whose queue offset has been filled in. Returns
    /// `None` if the record is in an ordinary topic.
    pub fn of(record: &Record<'_>) -> Option<PendingMessage> {
        let offset = record.queue_offset();
        match record.topic() {
            SCHEDULE_TOPIC => Some(PendingMessage::Delayed {
                level: record.queue_id() as u32 + 1,
                offset,
            }),
            TIMER_TOPIC => Some(PendingMessage::Timer(offset)),
            TRANSACTION_HALF_TOPIC => Some(PendingMessage::Half(offset)),
            _ => None,
        }
    }
}
