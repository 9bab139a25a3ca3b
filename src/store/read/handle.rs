//! The read handle of the store, and the parameters and result of a queue read.

use std::sync::Arc;

use bytes::Bytes;

use crate::store::persist::shared::Shared;

/// The state as readers see it: always an applied prefix of the log. Cheap to clone.
#[derive(Clone)]
pub struct Store {
    pub(in crate::store) shared: Arc<Shared>,
}

/// May a read wait for the disk?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Only what is in memory; otherwise [`ReadOutcome::WouldBlock`].
    No,
    /// On a thread that may block.
    Yes,
}

/// How much one read may return. At least one message is always returned when there is one.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    pub messages_max: usize,
    pub bytes_max: usize,
}

/// Result of reading a queue. Offsets are queue offsets; `max` is the next one to be assigned.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// Whole records, filled in (queue offset, position, store host), and where to go on.
    Found {
        records: Bytes,
        count: usize,
        next: i64,
        min: i64,
        max: i64,
    },
    /// Entries were examined, none matched the filter.
    NoneMatched { next: i64, min: i64, max: i64 },
    /// The offset is the queue's end.
    AtEnd { min: i64, max: i64 },
    /// The queue holds nothing and never did (or is not known).
    Empty,
    /// Before the first or behind the last.
    OutOfRange { min: i64, max: i64 },
    /// The bytes are not in memory; read again with [`Wait::Yes`] on a thread that may block.
    WouldBlock,
}
