//! The nodes' system clocks, and the limits that they put on group wall time.
//!
//! Group wall time moves only toward the median clock, or toward the nearer of two clocks. It is
//! therefore never ahead of the highest median since the clocks last settled, with one
//! exception: see [`Clocks::during_fault`].

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use super::plan::CLOCKS_SETTLE_MS;
use crate::host::process::WALL_START_MS;
use crate::member::NODES;

/// Permitted distance in milliseconds between group wall time and the median clock: the threshold
/// for a step, plus the latencies of a time query and of a write.
pub(super) const WALL_TOLERANCE_MS: i64 = 2000;

/// The system clocks. All offsets are relative to simulated time, in milliseconds.
#[derive(Default)]
pub(super) struct Clocks {
    pub offsets: [Arc<AtomicI64>; NODES],
    /// The highest ceiling of the run. At this offset, the timers of the run become due.
    pub highest_ms: i64,
    /// Whether any clock has been set.
    pub has_stepped: bool,
    /// The highest offset that group wall time may have had since the clocks last settled.
    ceiling_ms: i64,
    /// The simulated time of the last fault or clock step.
    disturbed_ms: u64,
}

impl Clocks {
    /// Sets the clocks of some nodes. Returns the change of the median.
    pub fn set(&mut self, nodes: &[usize], offset_ms: i64, now_ms: u64) -> i64 {
        self.disturb(now_ms);
        let before_ms = self.median_ms();
        for node in nodes {
            self.offsets[*node].store(offset_ms, Ordering::Relaxed);
        }
        self.has_stepped = true;
        self.raise_ceiling(self.median_ms());
        self.median_ms() - before_ms
    }

    /// Records that a node is down or cut off, or that the leader has changed.
    ///
    /// A group that restarts with two clocks may take the later clock if the other clock is behind
    /// its last entry. That matters only if at least two clocks differ from group wall time.
    pub fn during_fault(&mut self, now_ms: u64) {
        self.disturb(now_ms);
        let [lowest_ms, .., highest_ms] = self.sorted_ms();
        if lowest_ms < self.ceiling_ms {
            self.raise_ceiling(highest_ms);
        }
    }

    fn raise_ceiling(&mut self, offset_ms: i64) {
        self.ceiling_ms = self.ceiling_ms.max(offset_ms);
        self.highest_ms = self.highest_ms.max(offset_ms);
    }

    fn disturb(&mut self, now_ms: u64) {
        if self.is_settled(now_ms) {
            self.ceiling_ms = self.median_ms();
        }
        self.disturbed_ms = now_ms;
    }

    /// Returns whether group wall time must have reached the median clock.
    pub fn is_settled(&self, now_ms: u64) -> bool {
        now_ms >= self.disturbed_ms + CLOCKS_SETTLE_MS
    }

    /// Returns the time of the median clock, in milliseconds since the Unix epoch.
    pub fn wall_ms(&self, now_ms: u64) -> i64 {
        WALL_START_MS + now_ms as i64 + self.median_ms()
    }

    /// Returns the earliest and the latest value that group wall time may have.
    pub fn limits_ms(&self, now_ms: u64) -> (i64, i64) {
        let wall_ms = self.wall_ms(now_ms);
        if self.is_settled(now_ms) {
            (wall_ms - WALL_TOLERANCE_MS, wall_ms + WALL_TOLERANCE_MS)
        } else {
            let ahead_ms = self.ceiling_ms - self.median_ms();
            (i64::MIN, wall_ms + ahead_ms + WALL_TOLERANCE_MS)
        }
    }

    fn median_ms(&self) -> i64 {
        self.sorted_ms()[NODES / 2]
    }

    fn sorted_ms(&self) -> [i64; NODES] {
        let mut offsets = self
            .offsets
            .each_ref()
            .map(|offset| offset.load(Ordering::Relaxed));
        offsets.sort_unstable();
        offsets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limits as offsets from simulated time, without the tolerance.
    fn limits(clocks: &Clocks, now_ms: u64) -> (Option<i64>, i64) {
        let (earliest, latest) = clocks.limits_ms(now_ms);
        let offset = |wall_ms| wall_ms - WALL_START_MS - now_ms as i64;
        let earliest = (earliest > i64::MIN).then(|| offset(earliest) + WALL_TOLERANCE_MS);
        (earliest, offset(latest) - WALL_TOLERANCE_MS)
    }

    #[test]
    fn one_wrong_clock_does_not_raise_the_limit() {
        let mut clocks = Clocks::default();
        assert_eq!(clocks.set(&[1], 60_000, 0), 0);
        clocks.during_fault(1);
        assert_eq!(limits(&clocks, 1), (None, 0));
        assert_eq!(clocks.set(&[2], 9000, 2), 9000);
        assert_eq!(limits(&clocks, 3), (None, 9000));
    }

    #[test]
    fn a_step_back_lowers_the_limit_once_the_clocks_have_settled() {
        let mut clocks = Clocks::default();
        clocks.set(&[0, 1, 2], -5000, 0);
        clocks.during_fault(1000);
        assert_eq!(limits(&clocks, CLOCKS_SETTLE_MS), (None, 0));
        let settled_ms = 1000 + CLOCKS_SETTLE_MS;
        assert_eq!(limits(&clocks, settled_ms), (Some(-5000), -5000));
        clocks.during_fault(settled_ms);
        assert_eq!(limits(&clocks, settled_ms), (None, -5000));
    }
}
