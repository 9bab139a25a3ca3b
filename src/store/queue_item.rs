//! Where one message of a queue is.

use quorumlog_raft::Position;

/// Place of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Item {
    /// Of the record's first byte; its CRC lies in the four bytes before.
    pub position: Position,
    pub length: u32,
    /// RocketMQ's tags code: a sign-extended 32-bit hash, hence kept in 32 bits.
    pub tags: i32,
}

impl Item {
    pub(super) fn tags_code(&self) -> i64 {
        i64::from(self.tags)
    }
}

/// When a timer message is due, and its offset in the queue of timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TimerItem {
    pub due_ms: i64,
    pub offset: i64,
}
