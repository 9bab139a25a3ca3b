//! How much of frames that are not complete yet a door holds.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The bytes of unfinished frames of all connections of a door.
pub(in crate::server) struct PartialFrames {
    pub bytes: AtomicUsize,
    pub max: usize,
}

/// One connection's part in [`PartialFrames`], given back when dropped.
pub(in crate::server) struct PartialFramesShare {
    pub of: Arc<PartialFrames>,
    pub bytes: usize,
}

impl PartialFramesShare {
    /// Sets this connection's part. `false`: there is no room for it.
    pub fn set(&mut self, bytes: usize) -> bool {
        let others = if bytes >= self.bytes {
            let more = bytes - self.bytes;
            self.of.bytes.fetch_add(more, Ordering::Relaxed)
        } else {
            let less = self.bytes - bytes;
            self.of.bytes.fetch_sub(less, Ordering::Relaxed)
        };
        let grew = bytes > self.bytes;
        let total = others + bytes.saturating_sub(self.bytes);
        self.bytes = bytes;
        !grew || total <= self.of.max
    }
}

impl Drop for PartialFramesShare {
    fn drop(&mut self) {
        self.set(0);
    }
}
