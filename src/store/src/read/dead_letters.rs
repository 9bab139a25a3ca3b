//! Queries about the dead letters that have been neither resent nor purged.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::{
    TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_GROUP, dlq_topic,
};
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::trim::{OFFSETS_PER_STEP, segment_of};
use super::unread::Floors;
use crate::index::queue_item::QueueKey;
use crate::state::State;
use crate::state::apply_pop::min_of;
use crate::{Store, StoreError};

/// The dead letters of one consumer group that must be copied before their segments are deleted.
#[derive(Clone, Debug)]
pub struct KeptLetters {
    /// The consumer group.
    pub group: String,
    /// The range of their queue offsets. It can include letters that no longer wait.
    pub offsets: Range<i64>,
    queue: QueueKey,
}

/// Selects the dead letters that outlive their segments. The default selects none.
#[derive(Clone, Debug, Default)]
pub struct LetterRule {
    /// The number of its last letters that each group keeps.
    pub count_max: u64,
    /// The groups that keep none. See [`TrimPlan::consumed_letters`](crate::TrimPlan).
    pub consumed: Arc<BTreeSet<String>>,
}

impl State {
    pub(super) fn dead_letter_counts(&self) -> Vec<(String, u64)> {
        let letters = &self.metadata.dead_letters;
        let count = |group: &str| (group.to_string(), letters.count(group));
        letters.groups().map(count).collect()
    }

    /// Returns the queue and the offset of the first abandoned transaction that has no letter yet.
    fn first_unfiled_transaction(&self) -> Option<(QueueKey, i64)> {
        let (key, queue) = self.keyed_queue(TRANSACTION_GIVEN_UP_TOPIC, 0)?;
        let next = self.pop_offset(TRANSACTION_GROUP, TRANSACTION_GIVEN_UP_TOPIC, 0);
        let first = queue.skip_gap(next.unwrap_or(queue.min));
        let is_kept = !sabotage::on(Sabotage::AbandonedTransactionExpires);
        (first < queue.next() && is_kept).then_some((key, first))
    }

    fn kept_letters(&self, rule: &LetterRule) -> Vec<KeptLetters> {
        let metadata = &self.metadata;
        let of_group = |group: &str| {
            let topic = self.topics.by_name(&dlq_topic(group))?;
            // Apply would skip the copies of these letters, and they would hold the log.
            let can_copy = metadata.groups.contains_key(group) && topic.has_queue(0);
            let first = metadata.dead_letters.first_of_last(group, rule.count_max)?;
            (can_copy && !rule.consumed.contains(group)).then(|| KeptLetters {
                group: group.to_string(),
                offsets: first..i64::MAX,
                queue: (topic.incarnation, 0),
            })
        };
        metadata
            .dead_letters
            .groups()
            .filter_map(of_group)
            .collect()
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

    /// Returns the offset in [`TRANSACTION_GIVEN_UP_TOPIC`] of the first message that has not been
    /// copied to the dead letters of [`TRANSACTION_GROUP`].
    pub fn first_unfiled_transaction(&self) -> Option<i64> {
        Some(self.shared.read().first_unfiled_transaction()?.1)
    }

    /// Returns whether a copy of an abandoned transaction is the one that waits for the operator.
    pub fn awaits_operator(&self, copy: &Record<'_>) -> bool {
        let offset = copy.queue_offset();
        match copy.topic() {
            TRANSACTION_GIVEN_UP_TOPIC => {
                let unfiled = self.first_unfiled_transaction();
                unfiled.is_some_and(|first| first <= offset)
            }
            topic => {
                topic == TRANSACTION_DLQ_TOPIC && self.is_dead_letter(TRANSACTION_GROUP, offset)
            }
        }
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

    /// Returns the kept dead letters in the sealed segments up to position `end`. A deleted
    /// group keeps none. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn kept_letters(
        &self,
        rule: &LetterRule,
        end: Position,
    ) -> Result<Vec<KeptLetters>, StoreError> {
        let mut kept = self.shared.read().kept_letters(rule);
        if kept.is_empty() {
            return Ok(kept);
        }
        let ends = self.queue_ends_at(end)?;
        kept.retain_mut(|letters| {
            letters.offsets.end = min_of(&ends, letters.queue).unwrap_or(0);
            !letters.offsets.is_empty()
        });
        Ok(kept)
    }

    /// Returns the floors that spare the [kept letters](Store::kept_letters) up to position `end`,
    /// and the abandoned transactions that are about to become letters.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn letter_floors(&self, rule: &LetterRule, end: Position) -> Result<Floors, StoreError> {
        let mut floors = Floors::default();
        let unfiled = self.shared.read().first_unfiled_transaction();
        if let Some((queue, offset)) = unfiled.filter(|_| rule.count_max > 0) {
            floors.lower(queue, offset);
        }
        for letters in self.kept_letters(rule, end)? {
            floors.lower(letters.queue, letters.offsets.start);
        }
        Ok(floors)
    }

    /// Returns the total record length, in bytes, of the [kept letters](Store::kept_letters) in each
    /// of the oldest segments. `ends` holds their end positions. Reads the index entry of each such
    /// letter, and may block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn kept_letter_bytes(
        &self,
        rule: &LetterRule,
        ends: &[Position],
    ) -> Result<Vec<u64>, StoreError> {
        let mut bytes = vec![0; ends.len()];
        for letters in self.kept_letters(rule, ends.last().copied().unwrap_or(0))? {
            let (topic, mut range) = (dlq_topic(&letters.group), letters.offsets);
            while !range.is_empty() {
                let offsets = self.dead_letters(&letters.group, range.start, OFFSETS_PER_STEP);
                for item in self.index_entries(&topic, 0, &offsets, ends)? {
                    bytes[segment_of(ends, item.position)] += u64::from(item.length);
                }
                range.start = offsets.last().map_or(range.end, |last| last + 1);
            }
        }
        Ok(bytes)
    }
}
