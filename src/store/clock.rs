//! The replicated part of the group's two clocks. `cluster::clock` describes how they advance.

use serde::{Deserialize, Serialize};

/// The group's clocks at the last applied entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockState {
    /// Log time in ms: the highest timestamp of any applied entry. It never decreases, and is
    /// unrelated to the calendar. Use it for durations and deadlines.
    pub log_time_ms: i64,
    /// Group wall time minus log time, in ms.
    pub wall_offset_ms: i64,
}

impl ClockState {
    /// Returns group wall time in Unix ms. It can step in either direction. Use it for timestamps
    /// that clients send or receive.
    pub fn wall_time_ms(&self) -> i64 {
        self.log_time_ms.saturating_add(self.wall_offset_ms)
    }
}
