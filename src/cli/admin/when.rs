//! A point in a queue as people name it.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::DateTime;

pub(super) const HELP: &str =
    "earliest, latest, so long ago (10m, 2h), or a time (2026-03-01T12:00:00Z)";

/// Milliseconds since the epoch.
pub(super) fn parse(text: &str) -> Result<i64, String> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    match (text, humantime::parse_duration(text)) {
        ("earliest", _) => Ok(0),
        ("latest" | "now", _) => Ok(i64::MAX),
        // Who writes 0 means an offset, and would skip everything.
        (_, Ok(ago)) if !ago.is_zero() => Ok(now.saturating_sub(ago).as_millis() as i64),
        _ => match DateTime::parse_from_rfc3339(text) {
            Ok(time) => Ok(time.timestamp_millis().max(0)),
            Err(_) => Err(format!("write {HELP}")),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_their_unit_or_zone() {
        assert_eq!(parse("1970-01-01T01:00:02+01:00"), Ok(2000));
        assert_eq!((parse("3h").unwrap() - parse("1h").unwrap()) / 60_000, -120);
        for wrong in ["0", "17", "2026-03-01 12:00", "first"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
