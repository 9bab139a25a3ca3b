//! The dead letters that wait for an operator.
//!
//! A message *waits* from its arrival in queue 0 of `%DLQ%group` until it is resent, purged or
//! deleted. A resend or a purge does not change the queue, which other groups may consume.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_protocol::names::dlq_owner;
use quorumlog_runtime::sabotage::{self, Sabotage};
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

/// The queue offsets of the waiting dead letters, by consumer group. No set is empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DeadLetters(BTreeMap<String, RoaringTreemap>);

impl DeadLetters {
    /// Records new messages. Has no effect unless the queue holds dead letters.
    pub(crate) fn add(&mut self, topic: &str, queue: i32, offsets: Range<i64>) {
        if let (Some(group), 0) = (dlq_owner(topic), queue) {
            let waiting = self.0.entry(group.to_string()).or_default();
            waiting.extend(offsets.map(|offset| offset as u64));
        }
    }

    /// Records that the messages of a queue below the offset `min` were deleted.
    pub(crate) fn trim(&mut self, topic: &str, queue: i32, min: i64) {
        if let (Some(group), 0) = (dlq_owner(topic), queue) {
            self.shrink(group, |waiting| _ = waiting.remove_range(..min as u64));
        }
    }

    pub(crate) fn remove(&mut self, group: &str, offset: i64) {
        self.shrink(group, |waiting| _ = waiting.remove(offset as u64));
    }

    /// Removes dead letters. Returns `false` and changes nothing unless all of them are waiting.
    pub(crate) fn purge(&mut self, group: &str, offsets: &[i64]) -> bool {
        if !offsets.iter().all(|offset| self.contains(group, *offset)) {
            return false;
        }
        if sabotage::on(Sabotage::PurgeTakesAll) {
            // Fault injection: also removes dead letters that the operator has not seen.
            self.0.remove(group);
        }
        for offset in offsets {
            self.remove(group, *offset);
        }
        true
    }

    fn shrink(&mut self, group: &str, remove: impl FnOnce(&mut RoaringTreemap)) {
        if let Some(waiting) = self.0.get_mut(group) {
            remove(waiting);
            if waiting.is_empty() {
                self.0.remove(group);
            }
        }
    }

    pub(crate) fn contains(&self, group: &str, offset: i64) -> bool {
        let waiting = self.0.get(group);
        waiting.is_some_and(|waiting| waiting.contains(offset as u64))
    }

    /// Iterates over a group's offsets from `first` on, in ascending order.
    pub(crate) fn iter_from(&self, group: &str, first: i64) -> impl Iterator<Item = i64> {
        self.0.get(group).into_iter().flat_map(move |waiting| {
            let mut offsets = waiting.iter();
            offsets.advance_to(first.max(0) as u64);
            offsets.map(|offset| offset as i64)
        })
    }

    /// Returns the offset of the first of a group's last `count` dead letters.
    pub(crate) fn first_of_last(&self, group: &str, count: u64) -> Option<i64> {
        let waiting = self.0.get(group)?;
        let offset = waiting.select(waiting.len().saturating_sub(count))?;
        Some(offset as i64)
    }

    pub(crate) fn count(&self, group: &str) -> u64 {
        self.0.get(group).map_or(0, RoaringTreemap::len)
    }

    /// Iterates over the groups that have dead letters, by name.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::codec;

    /// If an update of `roaring` compressed runs, releases would have different state digests.
    #[test]
    fn a_dense_bitmap_is_frozen_without_run_containers() {
        let mut letters = DeadLetters::default();
        letters.add("%DLQ%g", 0, 0..1 << 16);
        assert!(codec::encode(&letters).ends_with(&[0xff; 8192]));
    }

    #[test]
    fn dead_letters_wait_across_offset_epochs_until_they_are_purged_or_trimmed() {
        const EPOCH: i64 = 1 << 40;
        let mut letters = DeadLetters::default();
        letters.add("%RETRY%g", 0, 0..9);
        letters.add("%DLQ%g", 1, 0..9);
        letters.add("%DLQ%g", 0, 0..4);
        letters.add("%DLQ%g", 0, EPOCH..EPOCH + 1);
        assert!(letters.purge("g", &[2]));
        assert!(!letters.purge("g", &[1, 2]));
        letters.trim("%DLQ%g", 0, 1);
        assert!(letters.iter_from("g", -1).eq([1, 3, EPOCH]));
        letters.trim("%DLQ%g", 0, 4);
        assert!(letters.iter_from("g", 4).eq([EPOCH]));
        letters.trim("%DLQ%g", 0, i64::MAX);
        assert_eq!(letters, DeadLetters::default());
    }
}
