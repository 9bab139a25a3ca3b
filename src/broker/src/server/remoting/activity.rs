//! Idle tracking for a connection.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// The time of a connection's last read or write, shared by its reader and writer tasks.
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

    /// Returns the time at which the connection expires unless it transfers more data.
    pub fn idle_at(&self) -> Instant {
        self.opened + Duration::from_millis(self.last_ms.load(Ordering::Relaxed)) + self.idle_max
    }
}
