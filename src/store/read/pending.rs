//! Queries about timer messages and half messages.
//!
//! The timers of a sealed segment are in its index file, sorted by due time. Memory holds only one
//! bit for each of them.

use std::sync::atomic::Ordering::Relaxed;

use crate::store::format::pending::PendingMessage;
use crate::store::index::queue_item::TimerItem;
use crate::store::index::sealed::Sealed;
use crate::store::state::pending::Half;
use crate::store::{Store, StoreError};

impl Store {
    /// Returns whether a delayed, timer or half message is still pending, that is, neither
    /// delivered to its destination topic nor discarded.
    pub fn is_pending(&self, pending: PendingMessage) -> bool {
        self.shared.read().is_pending(pending)
    }

    /// Returns the number of pending timer messages.
    pub fn pending_timers(&self) -> u64 {
        self.shared.read().metadata.timers.len()
    }

    /// Returns the queue offsets of up to `limit` pending timers that are due before `now_ms`, the
    /// earliest first. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn due_timers(&self, now_ms: i64, limit: usize) -> Result<Vec<i64>, StoreError> {
        let (mut due, sealed): (Vec<TimerItem>, _) = {
            let state = self.shared.read();
            let active = state
                .timers
                .iter()
                .take_while(|timer| timer.due_ms < now_ms);
            let active = active.filter(|timer| state.metadata.timers.contains(timer.offset));
            (active.take(limit).copied().collect(), state.sealed.clone())
        };
        for segment in sealed.iter() {
            // Once `limit` timers are found, only earlier timers can change the result.
            let last = due.last().filter(|_| due.len() == limit);
            let before_ms = last.map_or(now_ms, |last| last.due_ms + 1);
            if segment.first_due_ms.load(Relaxed) < before_ms {
                due.extend(self.due_in(segment, before_ms, limit)?);
                due.sort();
                due.truncate(limit);
            }
        }
        Ok(due.iter().map(|timer| timer.offset).collect())
    }

    /// Returns a segment's pending timers that are due before `now_ms`, the earliest first. Stops
    /// at the end of the block in which `limit` is reached.
    fn due_in(
        &self,
        segment: &Sealed,
        now_ms: i64,
        limit: usize,
    ) -> Result<Vec<TimerItem>, StoreError> {
        let mut due = Vec::new();
        for number in segment.first_timer_block.load(Relaxed).. {
            let block = self
                .shared
                .with_index(segment, |index| index.timers(number))?;
            let mut block = block.unwrap_or_default();
            let last_ms = block.last().map_or(i64::MAX, |last| last.due_ms);
            let state = self.shared.read();
            block.retain(|timer| state.metadata.timers.contains(timer.offset));
            if due.is_empty() {
                let first_ms = block.first().map_or(last_ms, |first| first.due_ms);
                segment.first_timer_block.fetch_max(number, Relaxed);
                segment.first_due_ms.fetch_max(first_ms, Relaxed);
            }
            due.extend(block.iter().take_while(|timer| timer.due_ms < now_ms));
            if last_ms >= now_ms || due.len() >= limit {
                break;
            }
        }
        Ok(due)
    }

    /// Returns the open transaction of the half message at a queue offset, if any.
    pub fn half(&self, offset: i64) -> Option<Half> {
        self.shared
            .read()
            .metadata
            .halves
            .all()
            .get(&offset)
            .cloned()
    }

    /// Returns up to `limit` open transactions with their queue offsets, starting at `from`.
    pub fn halves(&self, from: i64, limit: usize) -> Vec<(i64, Half)> {
        let state = self.shared.read();
        let halves = state.metadata.halves.all().range(from..).take(limit);
        halves
            .map(|(offset, half)| (*offset, half.clone()))
            .collect()
    }

    /// Returns the number of open transactions of a producer group, and of all groups.
    pub fn open_transactions(&self, group: &str) -> (usize, usize) {
        let halves = &self.shared.read().metadata.halves;
        (halves.count_of(group), halves.all().len())
    }
}
