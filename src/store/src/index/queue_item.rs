//! Index entries that map queue offsets and due times to messages.

use std::sync::Arc;

use quorumlog_raft::Position;

/// The location of one message in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// Position of the record's first byte. The record's CRC is in the preceding four bytes.
    pub position: Position,
    pub length: u32,
    /// RocketMQ's tags code. It is a sign-extended 32-bit hash, so 32 bits hold it.
    pub tags: i32,
}

impl IndexEntry {
    pub(crate) fn tags_code(&self) -> i64 {
        i64::from(self.tags)
    }
}

/// The due time of a timer message, and its queue offset in the timer topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerItem {
    /// The due time as a key of the timer index: see `TimerKind::key`.
    pub due_ms: i64,
    pub offset: i64,
}

impl TimerItem {
    /// Returns the lowest item with the key `due_ms`.
    pub(crate) fn first_at(due_ms: i64) -> TimerItem {
        let offset = i64::MIN;
        TimerItem { due_ms, offset }
    }
}

/// The topic's incarnation and the queue id. The pair is never reused, even after the topic is
/// deleted and created again.
pub type QueueKey = (u64, i32);

/// Consecutive index entries of one queue within one segment.
#[derive(Clone, Debug)]
pub(crate) struct IndexRange {
    /// Start position of the segment.
    pub segment: Position,
    /// Queue offset of the first entry.
    pub first: i64,
    pub items: Arc<[IndexEntry]>,
}

impl IndexRange {
    pub(crate) fn end(&self) -> i64 {
        self.first + self.items.len() as i64
    }

    /// Returns the entries from `offset` on, each with its queue offset.
    pub(crate) fn from(&self, offset: i64) -> impl Iterator<Item = (i64, &IndexEntry)> {
        let first = offset.clamp(self.first, self.end());
        (first..).zip(&self.items[(first - self.first) as usize..])
    }
}
