//! Signals for the long polls whose filter a heartbeat makes outdated.
//!
//! The signals are independent of the registrations, because a poll can precede its first heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::SetOnce;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The number of signals without a poll that are kept in any case.
const UNUSED_MIN: usize = 1024;

#[derive(Default)]
pub(super) struct FilterChanges(Mutex<Signals>);

#[derive(Default)]
struct Signals {
    by_key: BTreeMap<u64, Arc<SetOnce<()>>>,
    /// The number of signals that had a poll when the others were last removed.
    used: usize,
}

/// A collision only ends a poll early.
fn key_of(group: &str, topic: &str) -> u64 {
    xxh3_64_with_seed(topic.as_bytes(), xxh3_64(group.as_bytes()))
}

impl FilterChanges {
    /// Returns the signal that the next [`FilterChanges::announce`] sets.
    pub fn watch(&self, group: &str, topic: &str) -> Arc<SetOnce<()>> {
        let Signals { by_key, used } = &mut *self.0.lock();
        if by_key.len() >= 2 * *used + UNUSED_MIN {
            by_key.retain(|_, signal| Arc::strong_count(signal) > 1);
            *used = by_key.len();
        }
        by_key.entry(key_of(group, topic)).or_default().clone()
    }

    pub fn announce(&self, group: &str, topic: &str) {
        if let Some(signal) = self.0.lock().by_key.remove(&key_of(group, topic)) {
            signal.set(()).expect("a signal is removed only once");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_signals_of_ended_polls_are_forgotten() {
        let changes = FilterChanges::default();
        let (waiting, other) = (changes.watch("g", "t"), changes.watch("t", "g"));
        (0..10_000).for_each(|number| drop(changes.watch("g", &number.to_string())));
        assert!(changes.0.lock().by_key.len() < 2 * UNUSED_MIN);
        changes.announce("g", "t");
        assert!(waiting.initialized() && !other.initialized());
        assert!(!changes.watch("g", "t").initialized());
    }
}
