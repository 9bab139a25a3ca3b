//! Queries about timer messages and half messages.
//!
//! The timers of a sealed segment are in its index file, sorted by due time. Memory holds only one
//! bit for each of them.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::format::pending::{PendingMessage, TimerKind};
use crate::index::queue_item::TimerItem;
use crate::index::sealed::Sealed;
use crate::state::pending::transactions::checks::CheckQueue;
use crate::state::pending::transactions::endings::Ending;
use crate::state::pending::transactions::{Half, Producers, Stage, TransactionScope};
use crate::{Store, StoreError};

/// A record of the timer topic, in the order of the timer index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DueTimer {
    /// The due time in ms.
    pub due_ms: i64,
    /// The queue offset.
    pub offset: i64,
}

/// The number of segments that are skipped together if none of their timers is pending.
const SEGMENTS_PER_RANGE: usize = 64;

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

    /// Returns the queue offsets of up to `limit` pending timers of one kind that are due before
    /// `now_ms`, the earliest first. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn due_timers(
        &self,
        kind: TimerKind,
        now_ms: i64,
        limit: usize,
    ) -> Result<Vec<i64>, StoreError> {
        let from = TimerItem::first_at(kind.keys().start);
        let due = self.timers_between(kind, from, kind.key(now_ms), limit)?;
        Ok(due.iter().map(|timer| timer.offset).collect())
    }

    /// Returns the earliest due time of the pending timers of one kind. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn first_due_ms(&self, kind: TimerKind) -> Result<Option<i64>, StoreError> {
        let keys = kind.keys();
        let from = TimerItem::first_at(keys.start);
        let first = self.timers_between(kind, from, keys.end, 1)?.pop();
        Ok(first.map(|timer| timer.due_ms - keys.start))
    }

    /// Returns the first `limit` pending timers of one kind, starting at `from`, that are due
    /// before `end_ms`. Unlike [`Store::due_timers`], it does not miss a timer that retention moves
    /// during the call, but may return both copies. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn timers_from(
        &self,
        kind: TimerKind,
        from: DueTimer,
        end_ms: i64,
        limit: usize,
    ) -> Result<Vec<DueTimer>, StoreError> {
        let end = kind.key(end_ms);
        let from = TimerItem::first_at(end).min(TimerItem {
            due_ms: kind.key(from.due_ms),
            offset: from.offset,
        });
        // If the first search misses a moved timer, the second search finds its copy.
        let mut found = BTreeSet::new();
        for _ in 0..2 {
            found.extend(self.timers_between(kind, from, end, limit)?);
        }
        let timers = found.into_iter().map(|timer: TimerItem| DueTimer {
            due_ms: timer.due_ms - kind.keys().start,
            offset: timer.offset,
        });
        Ok(timers.take(limit).collect())
    }

    /// Returns the first `limit` pending timers of one kind, starting at `from`, whose keys are
    /// below `end`.
    fn timers_between(
        &self,
        kind: TimerKind,
        from: TimerItem,
        end: i64,
        limit: usize,
    ) -> Result<Vec<TimerItem>, StoreError> {
        let (mut due, sealed): (Vec<TimerItem>, _) = {
            let state = self.shared.read();
            let keys = from..TimerItem::first_at(end);
            let active = state.timers.range(keys);
            let active = active.filter(|timer| state.metadata.timers.contains(timer.offset));
            (active.take(limit).copied().collect(), state.sealed.clone())
        };
        let first_key =
            |segment: &Sealed| segment.timer_hints[kind as usize].first_key.load(Relaxed);
        let all = sealed.iter().map(|segment| &**segment);
        let mut candidates: Vec<&Sealed> = all.filter(|segment| first_key(segment) < end).collect();
        let mut unread = candidates.clone();
        unread.retain(|segment| first_key(segment) == i64::MIN);
        self.shared.read_indexes(&unread, |part| {
            part.chunks(SEGMENTS_PER_RANGE)
                .try_for_each(|range| self.load_timer_hints(range))
        })?;
        // The keys are cached because other threads raise them during the sort.
        candidates.sort_by_cached_key(|segment| first_key(segment));
        for segment in candidates {
            // Once `limit` timers are found, only earlier timers can change the result.
            let last = due.last().filter(|_| due.len() == limit);
            let end = last.map_or(end, |last| last.due_ms + 1);
            if first_key(segment) < end {
                due.extend(self.timers_in(segment, kind, from, end, limit)?);
                due.sort();
                due.truncate(limit);
            }
        }
        Ok(due)
    }

    /// Sets the hints of all kinds in `segments`, which must be in the order of the log.
    fn load_timer_hints(&self, segments: &[&Sealed]) -> Result<(), StoreError> {
        let may_have_timers = self.may_have_timers(segments)?;
        for segment in segments {
            for kind in TimerKind::ALL {
                if may_have_timers {
                    let keys = kind.keys();
                    self.timers_in(segment, kind, TimerItem::first_at(keys.start), keys.end, 1)?;
                } else {
                    let hint = &segment.timer_hints[kind as usize];
                    hint.first_key.store(i64::MAX, Relaxed);
                }
            }
        }
        Ok(())
    }

    /// Returns whether a timer is pending anywhere from the first to the last of `segments`. A
    /// negative result is final, because a sealed segment gains no timer.
    fn may_have_timers(&self, segments: &[&Sealed]) -> Result<bool, StoreError> {
        let Some((first, last)) = segments.first().zip(segments.last()) else {
            return Ok(false);
        };
        // A segment without a row yields `0..0`. No retained timer precedes its end.
        let shared = &self.shared;
        let start = shared
            .offsets_in_segment(TIMER_TOPIC, 0, first.first)?
            .start;
        let end = shared.offsets_in_segment(TIMER_TOPIC, 0, last.first)?.end;
        // Fault injection: the last timer of the range is never delivered.
        let end = end - i64::from(sabotage::on(Sabotage::TimerSkipped));
        let next = shared.read().metadata.timers.iter_from(start).next();
        Ok(next.is_some_and(|offset| offset < end))
    }

    /// Returns a segment's pending timers of one kind, starting at `from`, whose keys are below
    /// `end`. Stops at the end of the block in which `limit` is reached.
    fn timers_in(
        &self,
        segment: &Sealed,
        kind: TimerKind,
        from: TimerItem,
        end: i64,
        limit: usize,
    ) -> Result<Vec<TimerItem>, StoreError> {
        let (hint, keys) = (&segment.timer_hints[kind as usize], kind.keys());
        let mut due = Vec::new();
        let mut has_pending = false;
        for number in hint.first_block.load(Relaxed).. {
            let block = self
                .shared
                .with_index(segment, |index| index.timers(number))?;
            let mut block = block.unwrap_or_default();
            let last_key = block.last().map_or(i64::MAX, |last| last.due_ms);
            let state = self.shared.read();
            block.retain(|timer| {
                keys.contains(&timer.due_ms) && state.metadata.timers.contains(timer.offset)
            });
            // The hint must not pass a pending timer, even if that timer is before `from`.
            if !has_pending {
                let first_key = block.first().map_or(last_key, |first| first.due_ms);
                hint.first_block.fetch_max(number, Relaxed);
                hint.first_key.fetch_max(first_key, Relaxed);
            }
            has_pending |= !block.is_empty();
            block.retain(|timer| *timer >= from);
            due.extend(block.iter().take_while(|timer| timer.due_ms < end));
            if last_key >= end || due.len() >= limit {
                break;
            }
        }
        Ok(due)
    }

    /// Returns the transaction with this [id](Half::id), if it is open.
    pub fn half(&self, id: i64) -> Option<Half> {
        self.shared.read().metadata.halves.get(id).cloned()
    }

    /// Returns the outcome of a transaction, or `None` if it is open or ended long ago.
    pub fn ending(&self, id: i64) -> Option<Ending> {
        self.shared.read().metadata.endings.get(id)
    }

    /// Returns the producers of each user that has open transactions in a producer group.
    pub fn producers_with_transactions(&self, group: &str) -> Vec<Producers> {
        self.shared.read().metadata.halves.producers_in(group)
    }

    /// Calls `look` with the unanswered checks of some producers, if they have open transactions.
    pub fn checks<T>(&self, of: &Producers, look: impl FnOnce(&CheckQueue) -> T) -> Option<T> {
        self.shared.read().metadata.halves.checks(of).map(look)
    }

    /// Returns the `limit` most overdue transactions in `scope` that `is_wanted` accepts, and whose
    /// [`Half::since_ms`] is below the cutoff of their stage. A stage without a cutoff is skipped.
    ///
    /// The cost does not depend on the number of transactions that are not due. Apply is blocked
    /// during the calls of `cutoff_ms` and `is_wanted`.
    pub fn due_transactions(
        &self,
        scope: TransactionScope<'_>,
        limit: usize,
        cutoff_ms: impl Fn(Stage) -> Option<i64>,
        mut is_wanted: impl FnMut(&Half, &CheckQueue) -> bool,
    ) -> Vec<Half> {
        let halves = &self.shared.read().metadata.halves;
        halves.due(scope, limit, cutoff_ms, |half| {
            halves
                .checks(&half.producers())
                .is_some_and(|checks| is_wanted(half, checks))
        })
    }

    /// Returns the first `limit` of a producer group's open transactions with an id in `ids`, and
    /// the number of all such transactions. Examines every transaction of the group.
    pub fn transactions_of(
        &self,
        group: &str,
        ids: Range<i64>,
        limit: usize,
    ) -> (Vec<Half>, usize) {
        let mut found = {
            let halves = &self.shared.read().metadata.halves;
            let all = halves.ids(TransactionScope::Group(group));
            Vec::from_iter(all.filter(|id| ids.contains(id)))
        };
        found.sort_unstable();
        let first = found.iter().take(limit).filter_map(|id| self.half(*id));
        (first.collect(), found.len())
    }

    /// Returns the producer groups that have open transactions, each with their number.
    pub fn transaction_groups(&self) -> Vec<(Arc<str>, usize)> {
        self.shared.read().metadata.halves.groups().collect()
    }

    /// Returns the number of open transactions with at least `checks` checks, up to `limit`.
    pub fn transactions_checked(&self, checks: u32, limit: usize) -> usize {
        self.shared
            .read()
            .metadata
            .halves
            .count_checked(checks, limit)
    }

    /// Returns the number of open transactions in `scope`.
    pub fn open_transactions(&self, scope: TransactionScope<'_>) -> usize {
        self.shared.read().metadata.halves.count(scope)
    }
}
