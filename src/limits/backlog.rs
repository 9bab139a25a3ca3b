//! The bytes that are alive in a set of buffers, and a wait until they are few.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;

/// Smaller buffers are not counted.
const COUNTED_BYTES_MIN: usize = 32 * 1024;
/// The number of bytes from which producers of more buffers wait.
const BACKLOG_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Flow control for responses that do not pass through a client connection.
#[derive(Default)]
pub struct Backlog {
    bytes: AtomicUsize,
    released: Notify,
}

struct Counted(Bytes, Arc<Backlog>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.1.bytes.fetch_sub(self.0.len(), Ordering::AcqRel);
        self.1.released.notify_one();
    }
}

impl Backlog {
    /// Counts `bytes` until the last reference to the result is dropped.
    pub fn count(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        if bytes.len() < COUNTED_BYTES_MIN {
            return bytes;
        }
        self.bytes.fetch_add(bytes.len(), Ordering::AcqRel);
        Bytes::from_owner(Counted(bytes, self.clone()))
    }

    /// Waits until the counted buffers are below the limit.
    pub async fn drained(&self) {
        while self.bytes.load(Ordering::Acquire) > BACKLOG_BYTES_MAX {
            self.released.notified().await;
        }
        // One release may have made space for several waiters.
        self.released.notify_one();
    }
}
