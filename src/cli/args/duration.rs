//! Parser for the `DURATION` arguments.

use std::time::Duration;

/// The limit keeps the sum of an `Instant` and a duration in range.
const MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum InvalidDuration {
    #[error("expected a number with a unit, such as 500ms, 30s, 5m or 2h")]
    Malformed,
    #[error("the duration must be shorter than 10 years")]
    TooLong,
    #[error("the duration must not be zero")]
    Zero,
}

/// Parses a number with a unit. Only zero needs no unit.
pub(crate) fn duration(text: &str) -> Result<Duration, InvalidDuration> {
    match humantime::parse_duration(text) {
        Ok(duration) if duration < MAX => Ok(duration),
        Ok(_) => Err(InvalidDuration::TooLong),
        Err(_) => Err(InvalidDuration::Malformed),
    }
}

/// Like [`duration`], but rejects zero.
pub(crate) fn positive_duration(text: &str) -> Result<Duration, InvalidDuration> {
    match duration(text)? {
        Duration::ZERO => Err(InvalidDuration::Zero),
        duration => Ok(duration),
    }
}
