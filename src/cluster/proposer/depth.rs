//! The limit on full log entries in flight.
//!
//! A queue delivers to a POP group once for each commit, so every entry ahead of a pop lowers the
//! group's throughput. Many entries in flight hide the latency of a distant replica or of a slow
//! fsync. If the log is saturated, however, they only wait for each other. The limit therefore
//! falls while there are pops and entries take much longer than an entry that is alone.

use std::time::Duration;

/// The bounds of the limit. The minimum keeps the network, the disks and apply busy together.
const FULL_IN_FLIGHT_MIN: usize = 3;
const FULL_IN_FLIGHT_MAX: usize = 8;
/// An entry has queued if it takes more than this multiple of the time of an entry that is alone.
/// The wait for a running fsync can double the time without a queue.
const QUEUED_FACTOR: u32 = 3;
/// The number of entries for which a pop counts as recent.
const RECENT_ENTRIES: usize = 2 * FULL_IN_FLIGHT_MAX;

#[derive(Default)]
pub(super) struct Depth {
    /// The distance of the limit from its maximum.
    reduction: usize,
    /// The time of an entry that is alone. It falls at once and rises slowly, to ignore stalls.
    alone: Option<Duration>,
    /// Whether the oldest entry in flight had no entry ahead of it.
    is_measuring: bool,
    /// The number of further entries for which the latest pop is recent.
    pop_recent_for: usize,
}

impl Depth {
    pub fn limit(&self) -> usize {
        FULL_IN_FLIGHT_MAX - self.reduction
    }

    pub fn note_pop(&mut self) {
        if !quorumlog_raft::trial!("pop-depth") {
            self.pop_recent_for = RECENT_ENTRIES;
        }
    }

    /// Notes that an entry is proposed behind `ahead` entries in flight.
    pub fn note_proposal(&mut self, ahead: usize) {
        self.is_measuring |= ahead == 0;
    }

    /// Adjusts the limit to the `time` from the proposal of the oldest entry to its result.
    pub fn note_result(&mut self, time: Duration) {
        let alone = self.alone.get_or_insert(time);
        if std::mem::take(&mut self.is_measuring) {
            *alone += time.saturating_sub(*alone) / 16;
        }
        *alone = time.min(*alone);
        self.reduction = if self.pop_recent_for > 0 && time > *alone * QUEUED_FACTOR {
            (self.reduction + 1).min(FULL_IN_FLIGHT_MAX - FULL_IN_FLIGHT_MIN)
        } else {
            self.reduction.saturating_sub(1)
        };
        self.pop_recent_for = self.pop_recent_for.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_falls_only_while_pops_wait_in_a_saturated_log() {
        for (case, alone_ms, loaded_ms, pops, expected) in [
            ("saturated", 2, 40, 100, FULL_IN_FLIGHT_MIN),
            ("no pops", 2, 40, 0, FULL_IN_FLIGHT_MAX),
            ("the pops have ended", 2, 40, 50, FULL_IN_FLIGHT_MAX),
            ("a distant replica", 35, 40, 100, FULL_IN_FLIGHT_MAX),
            ("a slow fsync", 20, 40, 100, FULL_IN_FLIGHT_MAX),
        ] {
            let mut depth = Depth::default();
            // The log was faster at first.
            for ms in [1].into_iter().chain([alone_ms; 50]) {
                depth.note_proposal(0);
                depth.note_result(Duration::from_millis(ms));
            }
            for entry in 0..100 {
                if entry < pops {
                    depth.note_pop();
                }
                depth.note_proposal(depth.limit() - 1);
                depth.note_result(Duration::from_millis(loaded_ms));
            }
            assert_eq!(depth.limit(), expected, "{case}");
        }
    }
}
