//! The read handle of the store, and the parameters and result of a queue read.

use std::sync::Arc;

use bytes::Bytes;

use crate::persist::shared::Shared;

/// Read handle of the replicated state. Each read sees an applied prefix of the log. Clones are
/// cheap and share the state.
#[derive(Clone)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
}

/// Whether a read may block on disk I/O.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// The read uses only data in memory, and otherwise returns [`Need::Disk`].
    No,
    /// The read may block, so it must not run on an async worker thread.
    Yes,
}

/// Size limits of one read. The first matching message is returned even if it exceeds them.
#[derive(Clone, Copy, Debug)]
pub struct ReadLimits {
    /// Maximum number of messages that one read returns.
    pub messages_max: usize,
    /// Maximum total length in bytes of the records that one read returns.
    pub bytes_max: usize,
}

/// The result of reading a queue.
#[derive(Clone, Debug)]
pub enum ReadOutcome {
    /// Matching messages were found.
    Found {
        /// The concatenated records, with queue offset, position and store host filled in.
        records: Bytes,
        /// Number of records returned.
        count: usize,
        /// Queue offset at which the next read continues.
        next: i64,
        /// Offset of the queue's first retained message.
        min: i64,
        /// Offset that the queue's next message will get.
        max: i64,
    },
    /// Messages were examined, but none matched the filter.
    NoneMatched {
        /// Queue offset at which the next read continues.
        next: i64,
        /// Offset of the queue's first retained message.
        min: i64,
        /// Offset that the queue's next message will get.
        max: i64,
    },
    /// The requested offset is the end of the queue.
    AtEnd {
        /// Offset of the queue's first retained message.
        min: i64,
        /// Offset that the queue's next message will get.
        max: i64,
    },
    /// The queue does not exist or never held a message.
    Empty,
    /// The requested offset is before the start or beyond the end of the queue.
    OutOfRange {
        /// Offset of the queue's first retained message.
        min: i64,
        /// Offset that the queue's next message will get.
        max: i64,
    },
}

/// The resource without which a read cannot return its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The data is not in memory, or the filter takes long. Repeat the read with [`Wait::Yes`] on a
    /// thread that may block.
    Disk,
    /// The records need this many bytes, which exceed the read's allowance.
    Bytes(usize),
}

/// The result of a read within limits.
pub type Attempt = Result<ReadOutcome, Need>;
