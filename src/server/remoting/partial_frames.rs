//! Memory accounting for the incomplete frames of one listener.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The total size of the incomplete frames on all connections of a listener, and its limit.
pub(in crate::server) struct PartialFrames {
    pub bytes: AtomicUsize,
    pub max: usize,
}

/// One connection's share of [`PartialFrames`]. Dropping the value releases the share.
pub(in crate::server) struct PartialFramesShare {
    pub of: Arc<PartialFrames>,
    pub bytes: usize,
}

impl PartialFramesShare {
    /// Sets this connection's share. Returns `false` if the share grew and the total exceeds the
    /// limit.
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
