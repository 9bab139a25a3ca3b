//! Offset epochs, which keep queue offsets unique when acknowledged messages may have been lost.
//!
//! A restore, a recovery or a takeover discards a branch of the log, and consumers may remember
//! offsets of that branch. An epoch therefore moves the end of every queue far ahead. The offsets
//! in between form a gap, which reads and lag skip.
//!
//! The discarded branch may have begun epochs of its own, which this log does not know. Epochs are
//! therefore tied to the wall clock, which advances faster than any queue. If a wrong clock defeats
//! that, a consumer presents an offset beyond the end of its queue, and
//! [`State::resume_offset`] sends it back.

use super::State;
use super::queue::Queue;
use crate::format::command::{Command, CommandOutcome, TopicConfig};

/// 2026-01-01T00:00:00Z in Unix milliseconds.
const ORIGIN_MS: i64 = 1_767_225_600_000;
/// Number of offsets per millisecond of wall-clock time. No queue grows this fast, and offsets stay
/// exact as JavaScript numbers (below 2^53) until 2095.
const OFFSETS_PER_MS: i64 = 4096;
/// Minimum distance between the highest known offset and a new epoch.
pub(crate) const MARGIN: i64 = 1 << 32;
/// Period, about three days, at which the age of the log wraps around in [`first_offset`].
const AGE_PERIOD_MS: i64 = 1 << 28;
/// Upper bound of the offset that a wall clock can select. It leaves space for all later epochs.
const BY_CLOCK_MAX: i64 = 1 << 62;

/// Returns the first offset of an epoch that begins at `wall_ms`, in a log whose highest queue end
/// is `known` and whose last entry has the time `last_entry_ms`.
///
/// The result is the higher of two bounds. The first depends only on the wall clock. The second
/// holds with any clock: it is [`MARGIN`] above `known`. It also grows with the age of the log, so
/// that two restores of one backup differ even while the first bound is the lower one.
fn first_offset(known: i64, last_entry_ms: i64, wall_ms: i64) -> i64 {
    let since_origin_ms = wall_ms.saturating_sub(ORIGIN_MS);
    let by_clock = since_origin_ms.saturating_mul(OFFSETS_PER_MS);
    let age_ms = wall_ms
        .wrapping_sub(last_entry_ms)
        .rem_euclid(AGE_PERIOD_MS);
    let by_log = known.saturating_add(MARGIN + age_ms * OFFSETS_PER_MS);
    by_log.max(by_clock.min(BY_CLOCK_MAX))
}

/// Returns the commands that begin an epoch exactly at the offset `first`, which must be at least
/// [`MARGIN`] above all offsets. They must be applied at `log_time_ms`, and step group wall time.
///
/// A deleted topic sets the highest known offset, and the step makes the age of the log zero.
pub(crate) fn commands_for(
    first: i64,
    log_time_ms: i64,
    now_ms: i64,
    record: &str,
) -> [Command; 5] {
    let name = format!("%EPOCH%{first}");
    let wall_ms = now_ms.min(ORIGIN_MS + first / OFFSETS_PER_MS);
    [
        Command::PutTopic(TopicConfig::plain(&name, 1, 0)),
        Command::BeginQueues {
            topic: name.clone(),
            firsts: vec![(0, first - MARGIN)],
        },
        Command::DeleteTopic { name },
        Command::StepClock {
            wall_offset_ms: wall_ms - log_time_ms,
        },
        Command::BeginEpoch {
            wall_ms,
            record: record.to_string(),
        },
    ]
}

impl State {
    /// Returns the first offset of an epoch that would begin at `wall_ms`.
    pub(crate) fn next_epoch(&self, wall_ms: i64) -> i64 {
        let queues = self.topics.iter().flat_map(|topic| topic.queues.values());
        let deleted = self.metadata.tombstones.iter();
        let deleted = deleted.flat_map(|topic| &topic.ends).map(|(_, end)| *end);
        let ends = queues.map(Queue::next).chain(deleted);
        let known = ends.fold(self.metadata.first_offset, i64::max);
        first_offset(known, self.metadata.clock.wall_time_ms(), wall_ms)
    }

    /// Continues every queue, including those created later, at the first offset of a new epoch.
    pub(super) fn begin_epoch(&mut self, wall_ms: i64) -> CommandOutcome {
        let first = self.next_epoch(wall_ms);
        self.metadata.first_offset = first;
        for topic in self.topics.iter_mut() {
            let queues = topic.queues.values_mut();
            queues.for_each(|queue| queue.continue_at(first));
        }
        CommandOutcome::Done
    }

    /// Returns whether an epoch has begun, so that clients may know offsets of a discarded branch.
    pub(crate) fn has_epoch(&self) -> bool {
        self.metadata.first_offset > 0
    }

    /// Returns the offset at which a consumer continues if `offset` comes from a discarded branch,
    /// because it is beyond the end of the queue. Returns `None` for any other offset.
    ///
    /// The end of the queue, which RocketMQ returns, would skip unconsumed messages. The result is
    /// the group's committed offset, or the first retained message if the group has none.
    pub(crate) fn resume_offset(
        &self,
        group: &str,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Option<i64> {
        if !self.has_epoch() {
            return None;
        }
        let bounds = self.queue(topic, queue);
        let (min, end) = bounds.map_or((0, 0), |queue| (queue.min, queue.next()));
        let committed = || self.metadata.offsets.get(group)?.get(topic)?.get(&queue);
        (offset > end).then(|| {
            let valid = committed().filter(|committed| **committed <= end);
            valid.map_or(min, |committed| min.max(*committed))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: i64 = 365 * 24 * 3_600_000;
    const NOW_MS: i64 = ORIGIN_MS + YEAR_MS;

    #[test]
    fn an_epoch_is_above_the_known_offsets_and_the_clock() {
        let by_clock = YEAR_MS * OFFSETS_PER_MS;
        assert_eq!(first_offset(100, NOW_MS - 5, NOW_MS), by_clock);
        assert_eq!(first_offset(by_clock, NOW_MS, NOW_MS), by_clock + MARGIN);
        for wall_ms in [i64::MIN, -1, 0, ORIGIN_MS - 1, NOW_MS - 1, i64::MAX] {
            for known in [0, by_clock, BY_CLOCK_MAX] {
                let first = first_offset(known, NOW_MS, wall_ms);
                assert!(first >= known + MARGIN, "{known} at {wall_ms}");
                assert!(first < BY_CLOCK_MAX + (1 << 41), "{known} at {wall_ms}");
            }
        }
    }

    #[test]
    fn a_second_restore_of_one_backup_starts_above_the_first() {
        let after_recent_epoch = YEAR_MS * OFFSETS_PER_MS + MARGIN;
        for known in [100, after_recent_epoch] {
            // A correct clock, a clock that was stepped back, and a clock that was never set.
            for wall_ms in [NOW_MS + 60_000, NOW_MS - 3_600_000, 60_000] {
                let [first, second] =
                    [wall_ms, wall_ms + 1000].map(|ms| first_offset(known, NOW_MS, ms));
                assert_eq!(second - first, 1000 * OFFSETS_PER_MS, "{known} {wall_ms}");
            }
        }
    }
}
