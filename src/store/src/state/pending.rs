//! Tracks which timer messages and half messages are pending, and the size of all pending messages.
//!
//! Apply consults this state, so each message is delivered or discarded once, even if several
//! leaders propose it. The broker decides when a message is due. Delayed messages are delivered in
//! order and need only an offset per level.

pub(crate) mod transactions;

use quorumlog_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

/// The system topics that hold pending messages.
pub(crate) const PENDING_TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC];

/// Total record length in bytes of the pending messages in each of their system topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingBytes([u64; 3]);

impl PendingBytes {
    /// Returns the size of all pending messages.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the size of the pending messages in one system topic, and 0 for any other topic.
    pub fn of(&self, topic: &str) -> u64 {
        Self::slot(topic).map_or(0, |slot| self.0[slot])
    }

    /// Replaces the size of `topic` with the result of `change`, if it holds pending messages.
    pub(crate) fn update(&mut self, topic: &str, change: impl FnOnce(u64) -> u64) {
        if let Some(slot) = Self::slot(topic) {
            self.0[slot] = change(self.0[slot]);
        }
    }

    fn slot(topic: &str) -> Option<usize> {
        PENDING_TOPICS.iter().position(|name| *name == topic)
    }
}

/// Bitmap of the queue offsets of pending timer messages.
///
/// The bitmap must not get run containers at format level 1, for example from `optimize`. The state
/// digest covers its encoding, so equal replicas would appear to differ.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PendingTimers(RoaringTreemap);

impl PendingTimers {
    pub(crate) fn insert(&mut self, offset: i64) {
        self.0.insert(offset as u64);
    }

    pub(crate) fn remove(&mut self, offset: i64) {
        self.0.remove(offset as u64);
    }

    pub(crate) fn contains(&self, offset: i64) -> bool {
        self.0.contains(offset as u64)
    }

    /// Iterates over the offsets from `first` on, in ascending order.
    pub(crate) fn iter_from(&self, first: i64) -> impl Iterator<Item = i64> {
        let mut offsets = self.0.iter();
        offsets.advance_to(first as u64);
        offsets.map(|offset| offset as i64)
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }
}
