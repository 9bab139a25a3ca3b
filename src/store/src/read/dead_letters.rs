//! Queries about the dead letters that have been neither resent nor purged.

use crate::Store;
use crate::state::State;

impl State {
    pub(super) fn dead_letter_counts(&self) -> Vec<(String, u64)> {
        let letters = &self.metadata.dead_letters;
        let count = |group: &str| (group.to_string(), letters.count(group));
        letters.groups().map(count).collect()
    }
}

impl Store {
    /// Returns the number of a consumer group's waiting dead letters.
    pub fn dead_letter_count(&self, group: &str) -> u64 {
        self.shared.read().metadata.dead_letters.count(group)
    }

    /// Returns each consumer group that has waiting dead letters with their number, by name.
    pub fn dead_letter_counts(&self) -> Vec<(String, u64)> {
        self.shared.read().dead_letter_counts()
    }

    /// Returns whether the message at `offset` in a group's dead-letter topic is waiting.
    pub fn is_dead_letter(&self, group: &str, offset: i64) -> bool {
        let letters = &self.shared.read().metadata.dead_letters;
        letters.contains(group, offset)
    }

    /// Returns the ascending offsets of up to `limit` waiting dead letters, from `first` on.
    pub fn dead_letters(&self, group: &str, first: i64, limit: usize) -> Vec<i64> {
        let letters = &self.shared.read().metadata.dead_letters;
        letters.iter_from(group, first).take(limit).collect()
    }
}
