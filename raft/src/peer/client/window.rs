//! Delay-based congestion control for the entries in flight to one replica, as in TCP Vegas.
//!
//! TCP fills the queue of the narrowest link on its path. Heartbeats and all other traffic of the
//! machine then wait in that queue. The window therefore holds only what the path delivers within a
//! target time.

use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

/// The bounds of the window in bytes. The minimum is also the initial size.
const BYTES_MIN: usize = 256 << 10;
const BYTES_MAX: usize = 16 << 20;
/// The time of fewer bytes than this shows only the latency of the path.
pub(super) const SAMPLE_BYTES_MIN: usize = BYTES_MIN / 2;
/// The largest factor by which the window can exceed the bytes that the path has carried.
const GROWTH_MAX: f64 = 2.0;

/// The number of bytes in flight from which no further request is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window(usize);

impl Window {
    pub const INITIAL: Window = Window(BYTES_MIN);

    pub fn bytes(self) -> usize {
        if sabotage::on(Sabotage::WindowFixed) {
            return BYTES_MAX;
        }
        self.0
    }

    /// Returns the window after the path has delivered `bytes` in the time `took`.
    pub fn after(self, bytes: usize, took: Duration, target: Duration) -> Window {
        let factor = target.div_duration_f64(took).min(GROWTH_MAX);
        let fitting = (bytes as f64 * factor) as usize;
        // A fast delivery of a part of the window is no reason to shrink it.
        let least = if took <= target { self.0 } else { BYTES_MIN };
        Window(fitting.clamp(least, BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_holds_what_the_path_delivers_in_the_target_time() {
        let target = Duration::from_millis(100);
        // All sizes are in KiB.
        for (before, delivered, took_ms, expected) in [
            (256, 256, 0, 512),
            (256, 400, 80, 500),
            (4096, 256, 1, 4096),
            (4096, 4096, 400, 1024),
            (4096, 300, 2000, 256),
            (16_384, 16_384, 1, 16_384),
        ] {
            let took = Duration::from_millis(took_ms);
            let after = Window(before << 10).after(delivered << 10, took, target);
            assert_eq!(
                after.bytes() >> 10,
                expected,
                "{before} {delivered} {took_ms}"
            );
        }
    }
}
