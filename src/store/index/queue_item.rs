//! Where one message of a queue is.

use std::sync::Arc;

use quorumlog_raft::Position;

/// Place of one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// Of the record's first byte; its CRC lies in the four bytes before.
    pub position: Position,
    pub length: u32,
    /// RocketMQ's tags code: a sign-extended 32-bit hash, hence kept in 32 bits.
    pub tags: i32,
}

impl IndexEntry {
    pub(crate) fn tags_code(&self) -> i64 {
        i64::from(self.tags)
    }
}

/// When a timer message is due, and its offset in the queue of timers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerItem {
    pub due_ms: i64,
    pub offset: i64,
}

/// A queue for good: the incarnation of its topic, and its number.
pub type QueueKey = (u64, i32);

/// Items of one queue that follow each other, all in one segment.
#[derive(Clone, Debug)]
pub(crate) struct IndexRange {
    /// First position of the segment.
    pub segment: Position,
    /// Queue offset of the first item.
    pub first: i64,
    pub items: Arc<[IndexEntry]>,
}

impl IndexRange {
    pub(crate) fn end(&self) -> i64 {
        self.first + self.items.len() as i64
    }

    /// The items from a queue offset on, with their offsets.
    pub(crate) fn from(&self, offset: i64) -> impl Iterator<Item = (i64, &IndexEntry)> {
        let first = offset.clamp(self.first, self.end());
        (first..).zip(&self.items[(first - self.first) as usize..])
    }
}
