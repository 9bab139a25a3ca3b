//! Counters of busy time, and of the time that threads wait for a lock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// A sum of elapsed times, to which any thread can add.
#[derive(Default)]
pub struct TimeCounter {
    nanos: AtomicU64,
}

impl TimeCounter {
    /// Adds `time` to the sum.
    pub fn add(&self, time: Duration) {
        self.nanos
            .fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Runs `work`, and adds the time that it takes.
    pub fn time<T>(&self, work: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let result = work();
        self.add(begun.elapsed());
        result
    }

    /// Returns the sum.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::Relaxed))
    }
}

/// A mutex that counts the time for which threads wait. Locking a free mutex reads no clock.
pub struct TimedMutex<T> {
    mutex: Mutex<T>,
    waits: TimeCounter,
}

impl<T> TimedMutex<T> {
    /// Creates an unlocked mutex.
    pub fn new(value: T) -> TimedMutex<T> {
        TimedMutex {
            mutex: Mutex::new(value),
            waits: TimeCounter::default(),
        }
    }

    /// Blocks until this thread holds the mutex.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        let wait = || self.waits.time(|| self.mutex.lock());
        self.mutex.try_lock().unwrap_or_else(wait)
    }

    /// Returns the sum of the completed waits of all threads.
    pub fn waited(&self) -> Duration {
        self.waits.total()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_contended_mutex_counts_a_wait() {
        let mutex = TimedMutex::new(0_u32);
        *mutex.lock() += 1;
        assert_eq!(mutex.waited(), Duration::ZERO);
        // The second thread may start too late to wait.
        let has_waited = (0..1_000).any(|_| {
            std::thread::scope(|scope| {
                let _held = mutex.lock();
                scope.spawn(|| *mutex.lock() += 1);
                std::thread::sleep(Duration::from_millis(5));
            });
            !mutex.waited().is_zero()
        });
        assert!(has_waited);
    }
}
