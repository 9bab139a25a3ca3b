//! Parser for the `WHEN` arguments, which select a position in a queue by time.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;

pub(crate) const HELP: &str =
    "earliest, latest, a duration before now (10m, 2h), or a timestamp (2026-03-01T12:00:00Z)";

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("expected {HELP}")]
pub(crate) struct InvalidWhen;

/// Parses one of the forms in [`HELP`] into milliseconds since the Unix epoch. `earliest` is 0 and
/// `latest` is `i64::MAX`.
pub(crate) fn parse(text: &str) -> Result<i64, InvalidWhen> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    match (text, humantime::parse_duration(text)) {
        ("earliest", _) => Ok(0),
        ("latest" | "now", _) => Ok(i64::MAX),
        // Reject "0": the user probably means offset 0, but "0 seconds ago" would skip all
        // messages.
        (_, Ok(ago)) if !ago.is_zero() => Ok(now.saturating_sub(ago).as_millis() as i64),
        _ => match DateTime::parse_from_rfc3339(text) {
            Ok(time) => Ok(time.timestamp_millis().max(0)),
            Err(_) => Err(InvalidWhen),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_timestamps_need_a_zone() {
        assert_eq!(parse("1970-01-01T01:00:02+01:00"), Ok(2000));
        assert_eq!((parse("3h").unwrap() - parse("1h").unwrap()) / 60_000, -120);
        for wrong in ["0", "17", "2026-03-01 12:00", "first"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
