//! The replicated part of the group's two clocks. `routing::clock` describes how they advance.

use serde::{Deserialize, Serialize};

/// The group's clocks at the last applied entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockState {
    /// Log time in ms: the highest timestamp of any applied entry. It starts at 0, never decreases,
    /// and is unrelated to the calendar. Use it for durations and deadlines.
    pub log_time_ms: i64,
    /// Group wall time minus log time, in ms.
    pub wall_offset_ms: i64,
    /// The highest group wall time from which the offset was stepped, in Unix ms. A timer that is
    /// due before this time may have been delivered, even if it is not due now.
    pub wall_peak_ms: i64,
    /// The number of times that a leader has resumed log time from the last entry. Estimates of log
    /// time are comparable only within one generation.
    pub generation: u64,
}

impl ClockState {
    /// Returns group wall time in Unix ms. It can step in either direction. Use it for timestamps
    /// that clients send or receive.
    pub fn wall_time_ms(&self) -> i64 {
        self.log_time_ms.saturating_add(self.wall_offset_ms)
    }

    /// Returns whether an entry may have had the wall time `wall_ms`, or a later one, before a step.
    pub fn has_stepped_since(&self, wall_ms: i64) -> bool {
        self.wall_peak_ms >= wall_ms
    }

    /// Steps group wall time to log time plus `wall_offset_ms`.
    pub(super) fn step(&mut self, wall_offset_ms: i64) {
        self.wall_peak_ms = self.wall_peak_ms.max(self.wall_time_ms());
        self.wall_offset_ms = wall_offset_ms;
    }
}
