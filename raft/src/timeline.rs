//! Recent times of a node's log entries and background work, which explain a slow write.
//!
//! The timeline has a fixed size, and serves only metrics and log lines. No decision depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The length of each history. It exceeds the number of entries that a leader has in flight.
const KEPT: usize = 64;
/// Shorter background work is not recorded, so that it cannot displace longer work.
const WORK_MIN: Duration = Duration::from_millis(1);

/// A point that the entries of a node pass in log order.
#[derive(Clone, Copy, Debug)]
pub enum Milestone {
    /// The entry was written to the segment file.
    Written,
    /// The local copy counts for the quorum. Under `SYNC_FLUSH`, it has been fsynced.
    Flushed,
    /// A majority has the entry. That majority need not include this node.
    Committed,
    /// The state machine has executed an entry that this node proposed.
    Applied,
}

/// Background work that can delay writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// Sealing a segment, and starting or preallocating the next segment.
    Roll,
    /// Encoding or writing the index and the checkpoint of a sealed segment.
    Checkpoint,
    /// Computing the digest of the state.
    Digest,
    /// Filling the blocks after the end of the log with zeros.
    Zeroing,
    /// Reading files to verify their checksums.
    Scrub,
    /// Saving a snapshot, or deleting purged files.
    Retention,
}

impl Work {
    /// Returns the name that log lines use.
    pub fn name(self) -> &'static str {
        match self {
            Work::Roll => "roll",
            Work::Checkpoint => "checkpoint",
            Work::Digest => "digest",
            Work::Zeroing => "zeroing",
            Work::Scrub => "scrub",
            Work::Retention => "retention",
        }
    }
}

/// Handle to the timeline of one node. Cheap to clone.
#[derive(Clone, Default)]
pub struct Timeline(Arc<Mutex<Histories>>);

#[derive(Default)]
struct Histories {
    /// For each milestone, the last index and the time of recent batches, in ascending order.
    reached: [VecDeque<(u64, Instant)>; Milestone::Applied as usize + 1],
    running: Vec<(Work, Instant)>,
    finished: VecDeque<(Work, Range<Instant>)>,
}

fn push_bounded<T>(history: &mut VecDeque<T>, item: T) {
    if history.len() == KEPT {
        history.pop_front();
    }
    history.push_back(item);
}

impl Timeline {
    /// Records that all entries up to `index` have reached `milestone`.
    pub(crate) fn reach(&self, milestone: Milestone, index: u64) {
        let now = Instant::now();
        let mut histories = self.0.lock();
        let batches = &mut histories.reached[milestone as usize];
        // The log may have been truncated.
        while batches.pop_back_if(|(last, _)| *last > index).is_some() {}
        if batches.back().is_none_or(|(last, _)| *last < index) {
            push_bounded(batches, (index, now));
        }
    }

    /// Returns the time at which a recent entry reached `milestone`, or `None` if it has not.
    pub fn reached(&self, milestone: Milestone, index: u64) -> Option<Instant> {
        let histories = self.0.lock();
        let batches = histories.reached[milestone as usize].iter().rev();
        let covering = batches.take_while(|(last, _)| *last >= index);
        covering.last().map(|(_, time)| *time)
    }

    /// Records `work` as running until the returned guard is dropped.
    pub fn begin(&self, work: Work) -> RunningWork {
        let (timeline, begun) = (self.clone(), Instant::now());
        self.0.lock().running.push((work, begun));
        RunningWork {
            timeline,
            work,
            begun,
        }
    }

    /// Returns the time for which each kind of background work has run after `since`.
    pub fn work_since(&self, since: Instant) -> BTreeMap<Work, Duration> {
        let (histories, now) = (self.0.lock(), Instant::now());
        let running = histories
            .running
            .iter()
            .map(|(work, begun)| (*work, *begun..now));
        let mut times = BTreeMap::new();
        for (work, span) in running.chain(histories.finished.iter().cloned()) {
            if span.end > since {
                *times.entry(work).or_default() += span.end - span.start.max(since);
            }
        }
        times
    }
}

/// Guard that records the end of background work when it is dropped.
#[must_use]
pub struct RunningWork {
    timeline: Timeline,
    work: Work,
    begun: Instant,
}

impl Drop for RunningWork {
    fn drop(&mut self) {
        let (own, took) = ((self.work, self.begun), self.begun.elapsed());
        let mut histories = self.timeline.0.lock();
        if let Some(at) = histories.running.iter().position(|other| *other == own) {
            histories.running.swap_remove(at);
        }
        if took >= WORK_MIN {
            push_bounded(
                &mut histories.finished,
                (self.work, self.begun..self.begun + took),
            );
            drop(histories);
            let (work, total_ms) = (self.work.name(), took.as_millis() as u64);
            tracing::debug!(target: "slow_write", work, total_ms, "background work has ended");
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn an_entry_has_the_time_of_its_batch_after_the_last_truncation() {
        let (timeline, start) = (Timeline::default(), Instant::now());
        for index in [2, 2, 4, 9, 6] {
            timeline.reach(Milestone::Written, index);
            advance(SECOND).await;
        }
        let second = |index| Some((timeline.reached(Milestone::Written, index)? - start).as_secs());
        assert_eq!(
            [2, 3, 4, 5, 7].map(second),
            [Some(0), Some(2), Some(2), Some(4), None]
        );
        (0..1000).for_each(|index| timeline.reach(Milestone::Written, index));
        assert_eq!(
            timeline.0.lock().reached[Milestone::Written as usize].len(),
            KEPT
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_overlap_of_finished_and_running_work_counts() {
        let (timeline, start) = (Timeline::default(), Instant::now());
        let _running = timeline.begin(Work::Retention);
        for work in [Work::Roll, Work::Scrub, Work::Scrub] {
            let _work = timeline.begin(work);
            advance(2 * SECOND).await;
        }
        (0..1000).for_each(|_| drop(timeline.begin(Work::Zeroing)));
        advance(SECOND).await;
        let expected = [(Work::Scrub, 3 * SECOND), (Work::Retention, 4 * SECOND)];
        assert_eq!(timeline.work_since(start + 3 * SECOND), expected.into());
    }
}
