//! In-memory state of a sealed segment: its bounds, and its index until the index file is written.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, AtomicUsize};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::Position;

use super::index_file::{self, Row, SealedContent};
use super::queue_item::QueueKey;

pub(crate) struct Sealed {
    pub first: Position,
    pub end: Position,
    unwritten: Mutex<Unwritten>,
    /// One search hint for each kind of timer.
    pub timer_hints: [TimerHint; 3],
    /// The row of the timer queue, once it has been read. Timers become due in any order, so each
    /// of them needs its own search over the segments.
    pub timer_row: OnceLock<(QueueKey, Option<Row>)>,
}

/// The starting point of a search for a segment's due timers of one kind.
pub(crate) struct TimerHint {
    /// The index blocks before this block contain no pending timer of the kind.
    pub first_block: AtomicUsize,
    /// No pending timer of the kind has a lower key. It is `i64::MIN` until the first search.
    pub first_key: AtomicI64,
}

/// An index that is not in a file yet. The first reader sorts and encodes it, so apply does not
/// wait for that work.
#[derive(Default)]
struct Unwritten {
    content: Option<Box<SealedContent>>,
    bytes: Option<Bytes>,
}

impl Sealed {
    /// Creates the state of a segment. `content` is `None` if the index file already exists.
    pub(crate) fn new(first: Position, end: Position, content: Option<SealedContent>) -> Sealed {
        Sealed {
            first,
            end,
            unwritten: Mutex::new(Unwritten {
                content: content.map(Box::new),
                bytes: None,
            }),
            timer_hints: std::array::from_fn(|_| TimerHint {
                first_block: AtomicUsize::new(0),
                first_key: AtomicI64::new(i64::MIN),
            }),
            timer_row: OnceLock::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Unwritten> {
        self.unwritten.lock()
    }

    /// Returns the encoded index, or `None` if it has been written. The first call may take a few
    /// milliseconds.
    pub(crate) fn unwritten(&self) -> Option<Bytes> {
        let mut unwritten = self.lock();
        if let Some(content) = unwritten.content.take() {
            unwritten.bytes = Some(index_file::encode(self.first, self.end, *content));
        }
        unwritten.bytes.clone()
    }

    pub(crate) fn set_unwritten(&self, bytes: Option<Bytes>) {
        self.lock().bytes = bytes;
    }
}
