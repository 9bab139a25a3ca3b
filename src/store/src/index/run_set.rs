//! The usable run files of a store, and the choice of the next run to build.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_raft::Position;

use super::run_file::{MEMBERS_MAX, Run};

/// The numbers of segments in a run. Long runs keep the number of files low. Short runs cover the
/// newest segments until there are enough for a long run.
const RUN_LENGTHS: [usize; 2] = [MEMBERS_MAX, 16];

pub(crate) struct RunSet {
    pub dir: PathBuf,
    /// The files of an earlier process that are not checked against the log yet, or `None` before
    /// the directory is listed. The lock is held during a check, and is taken before all others.
    pub unchecked: Mutex<Option<Vec<String>>>,
    /// The checked runs, sorted by position. They do not overlap.
    runs: Mutex<Vec<Arc<Run>>>,
}

impl RunSet {
    pub(crate) fn new(dir: PathBuf) -> RunSet {
        RunSet {
            dir,
            unchecked: Mutex::default(),
            runs: Mutex::default(),
        }
    }

    /// Returns the run that has all keys of the segment at `position`.
    pub(crate) fn at(&self, position: Position) -> Option<Arc<Run>> {
        let runs = self.runs.lock();
        let before = runs.partition_point(|run| run.coverage.positions().end <= position);
        runs.get(before)
            .filter(|run| run.coverage.first <= position)
            .cloned()
    }

    /// Adds a run in place of the runs that it overlaps, unless one of those is longer.
    pub(crate) fn insert(&self, new: Run) {
        let positions = new.coverage.positions();
        let mut runs = self.runs.lock();
        let start = runs.partition_point(|run| run.coverage.positions().end <= positions.start);
        let count = runs[start..].partition_point(|run| run.coverage.first < positions.end);
        let overlapped = start..start + count;
        let is_longer = |run: &Arc<Run>| run.coverage.members.len() > new.coverage.members.len();
        if !runs[overlapped.clone()].iter().any(is_longer) {
            runs.drain(overlapped);
            runs.insert(start, Arc::new(new));
        }
    }

    /// Removes the runs that `keeps` rejects. The builder deletes their files later.
    pub(crate) fn retain(&self, keeps: impl FnMut(&Arc<Run>) -> bool) {
        self.runs.lock().retain(keeps);
    }

    pub(crate) fn file_names(&self) -> Vec<String> {
        let runs = self.runs.lock();
        runs.iter().map(|run| run.coverage.file_name()).collect()
    }
}

/// Returns the segments of the next run to build. `covered_by` has the length of each segment's
/// current run, or 0.
pub(crate) fn next_run(covered_by: &[usize]) -> Option<Range<usize>> {
    for length in RUN_LENGTHS {
        let mut start = 0;
        for (at, current) in covered_by.iter().enumerate() {
            if *current >= length {
                start = at + 1;
            } else if at + 1 - start == length {
                return Some(start..at + 1);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_possible_run_is_built_first() {
        // Each pair is a number of segments, and the length of the runs that cover them.
        for (stretches, expected) in [
            (vec![(15, 0)], None),
            (vec![(255, 0)], Some(0..16)),
            (vec![(600, 0)], Some(0..256)),
            (vec![(240, 16), (15, 0)], None),
            (vec![(3, 256), (240, 16), (16, 0)], Some(3..259)),
            (vec![(20, 0), (256, 256), (256, 0)], Some(276..532)),
            (vec![(9, 0), (16, 16), (9, 0)], None),
        ] {
            let lengths = stretches
                .iter()
                .flat_map(|&(count, length)| vec![length; count]);
            let covered_by: Vec<usize> = lengths.collect();
            assert_eq!(next_run(&covered_by), expected, "{stretches:?}");
        }
    }
}
