//! When a connection last moved bytes, and when it has been idle for too long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// When a connection last moved bytes, in ms since it was opened.
pub(in crate::server) struct Activity {
    pub idle_max: Duration,
    opened: Instant,
    last_ms: AtomicU64,
}

impl Activity {
    pub fn new(idle_max: Duration) -> Activity {
        Activity {
            idle_max,
            opened: Instant::now(),
            last_ms: AtomicU64::new(0),
        }
    }

    pub fn moved(&self) {
        let now_ms = self.opened.elapsed().as_millis() as u64;
        self.last_ms.store(now_ms, Ordering::Relaxed);
    }

    /// When the connection is to be closed if nothing moves until then.
    pub fn idle_at(&self) -> Instant {
        self.opened + Duration::from_millis(self.last_ms.load(Ordering::Relaxed)) + self.idle_max
    }
}
