//! Rate limiting for log messages that clients can trigger.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Allows one log message per second and counts the suppressed messages.
#[derive(Default)]
pub struct LogRateLimit(Mutex<Option<(Instant, u64)>>);

impl LogRateLimit {
    /// Creates a limit that allows the next message.
    pub const fn new() -> LogRateLimit {
        LogRateLimit(Mutex::new(None))
    }

    /// Returns `Some(n)` if the caller may log now, where `n` is the number of log messages that
    /// were suppressed since the last allowed message.
    pub fn allow(&self) -> Option<u64> {
        let mut state = self.0.lock();
        let now = Instant::now();
        match &mut *state {
            Some((last, suppressed)) if now.duration_since(*last) < Duration::from_secs(1) => {
                *suppressed += 1;
                None
            }
            other => {
                let suppressed = other.map_or(0, |(_, n)| n);
                *other = Some((now, 0));
                Some(suppressed)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_lines_are_counted_instead_of_written() {
        let limit = LogRateLimit::new();
        assert_eq!(limit.allow(), Some(0));
        assert_eq!(limit.allow(), None);
        assert_eq!(limit.allow(), None);
        if let Some((last, suppressed)) = &mut *limit.0.lock() {
            assert_eq!(*suppressed, 2);
            *last -= Duration::from_secs(1);
        }
        assert_eq!(limit.allow(), Some(2));
    }
}
