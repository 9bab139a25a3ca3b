//! The disk space that the copies of failed messages may use while sends are refused.
//!
//! A consumer cannot pass a failed message without a copy. Copies may therefore use the space
//! between `diskSpaceWarningLevelRatio` and the leader's disk reserve. They stop at that reserve,
//! which offset commits and the operator's remedies need. Only a protected group may continue for
//! as long as metadata is accepted, because retention waits for that group.
//!
//! The leader knows only whether a follower accepts metadata, and learns of a change up to 1.2 s
//! late. A limit on the rate keeps the copies of that time below a tenth of the reserve. The
//! quarter that belongs to retention thus keeps room for one round of copies, which is an eighth.

use std::time::Duration;

use tokio::time::Instant;

/// The copies of one [`PERIOD`] may use one part in this many of the size of the reserve.
const RESERVE_DIVISOR: u64 = 32;
const PERIOD: Duration = Duration::from_secs(1);

/// The copies that were admitted in the current period.
#[derive(Default)]
pub(super) struct Headroom {
    period_end: Option<Instant>,
    used_bytes: u64,
}

impl Headroom {
    /// Counts a copy of `bytes` bytes, or returns `false` if it does not fit. `free` and
    /// `reserve` are the free bytes and the reserve of the leader's disk.
    pub fn admit(&mut self, bytes: u64, free: u64, reserve: u64, now: Instant) -> bool {
        if self.period_end.is_none_or(|end| end <= now) {
            self.period_end = Some(now + PERIOD);
            self.used_bytes = 0;
        }
        let limit = free.saturating_sub(reserve).min(reserve / RESERVE_DIVISOR);
        let fits = self.used_bytes + bytes <= limit;
        if fits {
            self.used_bytes += bytes;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn send_backs_are_limited_in_rate_and_stop_at_the_reserve() {
        let start = Instant::now();
        let mut headroom = Headroom::default();
        for (ms, bytes, free, fits) in [
            (0, 101, 9_000, false),
            (0, 60, 9_000, true),
            (999, 41, 9_000, false),
            (999, 40, 9_000, true),
            (1_000, 100, 9_000, true),
            (2_000, 10, 3_210, true),
            (2_000, 1, 3_210, false),
            (3_000, 1, 3_200, false),
            (4_000, 1, 0, false),
        ] {
            let now = start + Duration::from_millis(ms);
            assert_eq!(
                headroom.admit(bytes, free, 3_200, now),
                fits,
                "{bytes} at {ms}"
            );
        }
    }
}
