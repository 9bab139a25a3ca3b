//! What is in memory of a sealed segment: its bounds, and its index until that is in a file.

use std::sync::atomic::{AtomicI64, AtomicUsize};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::Position;

use super::index_file::{self, SealedContent};

pub(crate) struct Sealed {
    pub first: Position,
    pub end: Position,
    unwritten: Mutex<Unwritten>,
    /// No timer of a block before this one waits, as far as this node has looked.
    pub first_timer_block: AtomicUsize,
    /// No timer that waits is due before.
    pub first_due_ms: AtomicI64,
}

/// Sorting and encoding is left to whoever first needs the bytes: no entry waits for it.
#[derive(Default)]
struct Unwritten {
    content: Option<Box<SealedContent>>,
    bytes: Option<Bytes>,
}

impl Sealed {
    /// Without content its index is in a file.
    pub(crate) fn new(first: Position, end: Position, content: Option<SealedContent>) -> Sealed {
        Sealed {
            first,
            end,
            unwritten: Mutex::new(Unwritten {
                content: content.map(Box::new),
                bytes: None,
            }),
            first_timer_block: AtomicUsize::new(0),
            first_due_ms: AtomicI64::new(i64::MIN),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Unwritten> {
        self.unwritten.lock()
    }

    /// The bytes of its index, unless they are in a file. May take some milliseconds.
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
