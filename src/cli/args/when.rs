//! Parser for the `WHEN` arguments, which select a position in a queue by time.

use jiff::Timestamp;
use jiff::civil::date;
use jiff::fmt::temporal::Pieces;

use super::duration;

pub(crate) const HELP: &str =
    "earliest, latest, a duration before now (10m, 2h), or a timestamp (2026-03-01T12:00:00Z)";

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("expected {HELP}")]
pub(crate) struct InvalidWhen;

/// Parses one of the forms in [`HELP`] into milliseconds since the Unix epoch. `earliest` is 0 and
/// `latest` is `i64::MAX`.
pub(crate) fn parse(text: &str) -> Result<i64, InvalidWhen> {
    let now = Timestamp::now().as_duration().unsigned_abs();
    match (text, duration::sum_of_terms(text)) {
        ("earliest", _) => Ok(0),
        ("latest" | "now", _) => Ok(i64::MAX),
        // Reject "0": the user probably means offset 0, but "0 seconds ago" would skip all
        // messages.
        (_, Some(ago)) if !ago.is_zero() => Ok(now.saturating_sub(ago).as_millis() as i64),
        _ => timestamp_ms(text).ok_or(InvalidWhen),
    }
}

/// Parses a time with a zone. A time before the Unix epoch counts as 0.
fn timestamp_ms(text: &str) -> Option<i64> {
    let mut text = text.replace('\u{2212}', "-");
    // RFC 3339 permits any number of decimals, and Jiff nine.
    if let Some(point) = text.find('.') {
        let decimals = text[point + 1..]
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count();
        text.drain(point + 1 + decimals.min(9)..point + 1 + decimals);
    }
    // The range of `Timestamp` ends before 9999-12-31, which scripts use for "no limit".
    let pieces = Pieces::parse(&text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset_ms = i64::from(pieces.to_numeric_offset()?.seconds()) * 1000;
    let local_ms = local.duration_since(date(1970, 1, 1).into()).as_millis() as i64;
    Some((local_ms - offset_ms).max(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_timestamps_need_a_zone() {
        assert_eq!(parse("1970-01-01T01:00:02+01:00"), Ok(2000));
        assert_eq!((parse("3h").unwrap() - parse("1h").unwrap()) / 60_000, -120);
        for (text, ms) in [
            ("1970-01-01 00:00:02.5z", 2500),
            ("1970-01-01t00:00:02.123456789012\u{2212}00:01", 62_123),
            ("1969-12-31T23:00:00Z", 0),
            ("9999-12-31T23:59:59Z", 253_402_300_799_000),
            ("100years", 0),
            ("18446744073709551615s", 0),
        ] {
            assert_eq!(parse(text), Ok(ms), "{text}");
        }
        for wrong in ["0", "-5m", "2026-03-01", "17", "2026-03-01 12:00", "first"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }
}
