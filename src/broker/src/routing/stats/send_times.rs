//! The distribution of send latencies on this node, per minute and with a resolution of 1 ms.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The highest bucket of the send latency histogram, in ms. Longer latencies are counted in it.
const MS_MAX: usize = 10_000;

pub(crate) struct SendTimes {
    this_minute: Vec<AtomicU32>,
    last_minute: Mutex<Vec<(u64, u32)>>,
    longest_ms: AtomicU64,
}

impl Default for SendTimes {
    fn default() -> SendTimes {
        SendTimes {
            this_minute: (0..=MS_MAX).map(|_| AtomicU32::new(0)).collect(),
            last_minute: Mutex::default(),
            longest_ms: AtomicU64::new(0),
        }
    }
}

impl SendTimes {
    pub(in crate::routing) fn add(&self, took: Duration) {
        let ms = took.as_millis() as u64;
        self.this_minute[MS_MAX.min(ms as usize)].fetch_add(1, Ordering::Relaxed);
        if ms > self.longest_ms() {
            self.longest_ms.fetch_max(ms, Ordering::Relaxed);
        }
    }

    pub fn end_minute(&self) {
        let counts = self
            .this_minute
            .iter()
            .map(|count| count.swap(0, Ordering::Relaxed));
        let counted = (0..).zip(counts).filter(|(_, count)| *count > 0).collect();
        *self.last_minute.lock() = counted;
    }

    /// Returns the last complete minute as (latency in ms, number of sends), in ascending order.
    pub fn last_minute(&self) -> Vec<(u64, u32)> {
        self.last_minute.lock().clone()
    }

    /// Returns the highest send latency, in ms, since the process started.
    pub fn longest_ms(&self) -> u64 {
        self.longest_ms.load(Ordering::Relaxed)
    }
}
