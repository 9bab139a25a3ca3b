//! Identifies a delayed, timer or half message in its system topic.

use crate::protocol::message::Record;
use crate::protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

/// A message that waits or did, by its queue offset in its system topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingMessage {
    Delayed { level: u32, offset: i64 },
    Timer(i64),
    Half(i64),
}

impl PendingMessage {
    /// Of a record that was read; `None` for one of an ordinary topic.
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
