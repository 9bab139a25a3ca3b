//! Measures a node's lag in time: the age of the oldest commit that it has not applied.
//!
//! A lag in bytes does not show the age of the state, because one small entry can delete a
//! user. The node therefore samples the commit indexes that the leader and its followers report.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::thresholds::{CAUGHT_UP_LAG, LAG_MAX};

/// Reports within this interval share one sample.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The age at which a sample is dropped. A promotion can lower the commit index, so no sample may
/// stay forever.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(5);

/// A node's applied state, compared with the commits of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The node has applied all entries that were committed [`LAG_MAX`] ago.
    Current,
    /// The node lacks such an entry, or has not caught up since it did.
    Behind,
    /// No leader has been known to work for [`LAG_MAX`], or since the start.
    Unknown,
}

/// The recent commit indexes of the group.
#[derive(Debug, Default)]
pub(crate) struct CommitHistory {
    /// The time of each sample and its index, oldest first.
    samples: VecDeque<(Instant, u64)>,
    is_behind: bool,
}

impl CommitHistory {
    /// Records that the entry `index` is committed.
    pub fn record(&mut self, index: u64, now: Instant) {
        match self.samples.back_mut() {
            Some((at, last)) if now - *at < SAMPLE_INTERVAL => *last = index.max(*last),
            _ => {
                self.samples.retain(|(at, _)| now - *at < SAMPLE_AGE_MAX);
                self.samples.push_back((now, index));
            }
        }
    }

    /// Returns the index that was committed up to [`LAG_MAX`] before the latest sample.
    pub fn oldest_within_lag(&self) -> Option<u64> {
        let (latest, _) = self.samples.back()?;
        let mut recent = self
            .samples
            .iter()
            .filter(|(at, _)| *latest - *at <= LAG_MAX);
        recent.next().map(|(_, index)| *index)
    }

    /// Returns whether the node was [`Progress::Behind`] when a leader last worked, and lacks
    /// entries of that time in a log that ends at the index `last`.
    pub fn was_behind(&self, last: u64) -> bool {
        self.is_behind && self.samples.back().is_some_and(|(_, index)| *index > last)
    }

    /// Returns the progress of a node that has applied the log up to the index `applied`.
    pub fn progress(&mut self, applied: u64, now: Instant) -> Progress {
        if self
            .samples
            .back()
            .is_none_or(|(at, _)| now - *at > LAG_MAX)
        {
            return Progress::Unknown;
        }
        let limit = if self.is_behind {
            CAUGHT_UP_LAG
        } else {
            LAG_MAX
        };
        let older = self.samples.partition_point(|(at, _)| now - *at > limit);
        // Without the first sample within the limit, a node would be current for three seconds
        // after its start, or after a partition of any length.
        let mut due = self.samples.iter().take(older + 1);
        self.is_behind = due.any(|(_, index)| *index > applied);
        if self.is_behind {
            Progress::Behind
        } else {
            Progress::Current
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::*;
    use super::*;

    #[test]
    fn the_age_of_the_oldest_missing_commit_decides() {
        let start = Instant::now();
        let mut history = CommitHistory::default();
        // Columns: time in ms, reported commit index, applied index, expected progress.
        for (ms, committed, applied, expected) in [
            (0, None, 0, Unknown),
            (100, Some(10), 9, Behind),
            (200, Some(11), 10, Current),
            (3000, Some(20), 10, Current),
            (3300, Some(30), 10, Behind),
            // A lag of two seconds does not end the catch-up.
            (5300, Some(40), 20, Behind),
            (5400, Some(41), 40, Current),
            // An election changes nothing.
            (8000, None, 41, Current),
            (8500, None, 41, Unknown),
            // The node returns from a partition. The report of a peer that lags is no excuse.
            (60_000, Some(900), 41, Behind),
            (62_000, Some(30), 41, Behind),
            // A new master has a shorter log.
            (65_000, Some(50), 50, Current),
        ] {
            let now = start + Duration::from_millis(ms);
            if let Some(index) = committed {
                history.record(index, now);
            }
            assert_eq!(history.progress(applied, now), expected, "at {ms} ms");
        }
    }
}
