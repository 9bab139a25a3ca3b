//! Read-write lock that detects nested locking in debug builds.
//!
//! A waiting writer blocks new readers. A thread that takes the read lock twice therefore
//! deadlocks, but only if apply begins to wait in between, which tests almost never cause.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

use parking_lot::{RwLock, RwLockReadGuard, RwLockUpgradableReadGuard, RwLockWriteGuard};
use quorumlog_runtime::timing::TimeCounter;

thread_local! {
    /// The addresses of the locks that this thread holds. The simulation runs several stores on
    /// one thread, so a flag is not enough.
    static HELD: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// The lock of the store's state. In debug builds, locking panics if the thread holds the lock.
pub(super) struct StateLock<T> {
    lock: RwLock<T>,
    pub read_waits: TimeCounter,
    pub write_waits: TimeCounter,
}

/// A guard of a [`StateLock`]. It must be dropped on the thread that created it.
pub(crate) struct StateGuard<G> {
    guard: G,
    address: usize,
}

impl<T> StateLock<T> {
    pub(super) fn new(value: T) -> StateLock<T> {
        StateLock {
            lock: RwLock::new(value),
            read_waits: TimeCounter::default(),
            write_waits: TimeCounter::default(),
        }
    }

    pub(super) fn read(&self) -> StateGuard<RwLockReadGuard<'_, T>> {
        let address = self.record_holder();
        let wait = || self.read_waits.time(|| self.lock.read());
        let guard = self.lock.try_read().unwrap_or_else(wait);
        StateGuard { guard, address }
    }

    pub(super) fn upgradable_read(&self) -> StateGuard<RwLockUpgradableReadGuard<'_, T>> {
        let address = self.record_holder();
        let guard = self.lock.upgradable_read();
        StateGuard { guard, address }
    }

    pub(super) fn write(&self) -> StateGuard<RwLockWriteGuard<'_, T>> {
        let address = self.record_holder();
        let wait = || self.write_waits.time(|| self.lock.write());
        let guard = self.lock.try_write().unwrap_or_else(wait);
        StateGuard { guard, address }
    }

    /// Records that this thread is about to take the lock, and returns the lock's address.
    fn record_holder(&self) -> usize {
        let address = std::ptr::from_ref(self).addr();
        if cfg!(debug_assertions) {
            HELD.with_borrow_mut(|held| {
                assert!(
                    !held.contains(&address),
                    "this thread already holds the state lock"
                );
                held.push(address);
            });
        }
        address
    }
}

impl<G> Drop for StateGuard<G> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD.with_borrow_mut(|held| held.retain(|address| *address != self.address));
        }
    }
}

impl<G: Deref> Deref for StateGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        self.guard.deref()
    }
}

impl<G: DerefMut> DerefMut for StateGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        self.guard.deref_mut()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "already holds the state lock")]
    fn a_nested_read_panics() {
        let lock = StateLock::new(0_u8);
        let _outer = lock.read();
        let _inner = lock.read();
    }

    #[test]
    fn a_thread_may_hold_different_locks_and_take_a_released_lock() {
        let first = StateLock::new(0_u8);
        let second = StateLock::new(1_u8);
        *first.write() = 1;
        assert_eq!(*first.read(), *second.upgradable_read());
    }
}
