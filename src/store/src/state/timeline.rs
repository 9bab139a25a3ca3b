//! The log time of log positions, by which the messages of a topic expire.
//!
//! A segment's own time is too coarse, because a quiet log needs weeks to fill a segment. Store
//! times follow the wall clock, so a step of that clock would delete messages early.

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

const MINUTE_MS: i64 = 60_000;
/// Rows are merged while their distance stays below their age divided by this number. The table
/// then has about 1,000 rows after a year.
const AGE_DIVISOR: i64 = 64;

/// Ascending pairs of a log time in ms and a position. No message before that position is newer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timeline(Vec<(i64, Position)>);

impl Timeline {
    /// Records that the payload at `position` has advanced log time from `before_ms` to `now_ms`.
    pub(crate) fn advance(&mut self, before_ms: i64, now_ms: i64, position: Position) {
        if !self.0.is_empty() && now_ms / MINUTE_MS <= before_ms / MINUTE_MS {
            return;
        }
        let mut kept: Vec<(i64, Position)> = Vec::with_capacity(self.0.len() + 1);
        for &(ms, at) in self.0.iter().chain([&(before_ms, position)]) {
            if let [.., (earlier_ms, _), _] = kept[..]
                && ms - earlier_ms <= (now_ms - ms) / AGE_DIVISOR
            {
                kept.pop();
            }
            kept.push((ms, at));
        }
        self.0 = kept;
    }

    /// Returns a position before which no message is newer than `time_ms`, if one is known.
    pub(crate) fn position_at(&self, time_ms: i64) -> Option<Position> {
        let count = self.0.partition_point(|(ms, _)| *ms <= time_ms);
        self.0[..count].last().map(|(_, position)| *position)
    }

    /// Returns the position of the first payload at level 2.
    pub(crate) fn start(&self) -> Position {
        let first = self.0.first();
        first.map_or(Position::MAX, |(_, position)| *position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_never_early_and_late_by_a_small_part_of_its_age() {
        const STEP_MS: i64 = 20_000;
        const STEPS: i64 = 30 * 24 * 180;
        let mut timeline = Timeline::default();
        // The payload at position n has the time n * STEP_MS.
        for step in 1..=STEPS {
            timeline.advance((step - 1) * STEP_MS, step * STEP_MS, step as Position);
        }
        assert!(timeline.0.len() < 800, "{} rows", timeline.0.len());
        assert_eq!((timeline.start(), timeline.position_at(-1)), (1, None));
        for step in (0..STEPS).step_by(7) {
            let first_kept = timeline.position_at(step * STEP_MS).unwrap() as i64;
            let late_ms = (step + 1 - first_kept) * STEP_MS;
            let bound_ms = MINUTE_MS.max((STEPS - step) * STEP_MS / AGE_DIVISOR);
            assert!((0..=bound_ms).contains(&late_ms), "{step}: {late_ms}");
        }
    }
}
