//! Cancellations of calls whose response has already been sent.
//!
//! A client that cancels a call discards the response that is in transit. `h2` ignores the reset of
//! a stream that has ended, so the reader of the connection reports resets here.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

/// The id of the HTTP/2 stream of a call. A call without a socket has the id 0.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StreamId(pub u32);

/// The watched streams of one connection, and whether the client has cancelled each stream.
#[derive(Clone, Default)]
pub(crate) struct Cancellations(Arc<Mutex<BTreeMap<StreamId, bool>>>);

/// A stream whose cancellation is recorded until this value is dropped.
pub(crate) struct WatchedStream {
    all: Cancellations,
    id: StreamId,
}

impl Cancellations {
    pub fn watch(&self, id: StreamId) -> WatchedStream {
        self.0.lock().insert(id, false);
        WatchedStream {
            all: self.clone(),
            id,
        }
    }

    /// Records a cancellation, if the stream is watched.
    pub fn record(&self, id: StreamId) {
        if let Some(is_cancelled) = self.0.lock().get_mut(&id) {
            *is_cancelled = true;
        }
    }
}

impl WatchedStream {
    pub fn is_cancelled(&self) -> bool {
        self.all.0.lock().get(&self.id) == Some(&true)
    }
}

impl Drop for WatchedStream {
    fn drop(&mut self) {
        self.all.0.lock().remove(&self.id);
    }
}
