//! Parser for the `DURATION` arguments.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

/// The limit keeps the sum of an `Instant` and a duration in range.
const MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// 30.44 days.
const MONTH: Duration = Duration::from_secs(2_630_016);
/// 365.25 days.
const YEAR: Duration = Duration::from_secs(31_557_600);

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
    match sum_of_terms(text) {
        Some(duration) if duration < MAX => Ok(duration),
        Some(_) => Err(InvalidDuration::TooLong),
        None => Err(InvalidDuration::Malformed),
    }
}

/// Like [`duration`], but rejects zero.
pub(crate) fn positive_duration(text: &str) -> Result<Duration, InvalidDuration> {
    match duration(text)? {
        Duration::ZERO => Err(InvalidDuration::Zero),
        duration => Ok(duration),
    }
}

/// Adds terms such as `1.5d 30m`, in any order. Jiff's own format has no fraction of a day, and
/// requires descending units.
pub(super) fn sum_of_terms(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut rest, mut sum) = (text, Duration::ZERO);
    loop {
        let (number, tail) = rest.split_at(rest.find(char::is_alphabetic)?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = unit_length(&tail[..tail.len() - rest.len()])?;
        // With a sign, `+5m` would look like the future, and mean five minutes ago.
        if number.contains(['+', '-']) {
            return None;
        }
        let count: f64 = number.replace(char::is_whitespace, "").parse().ok()?;
        let term = Duration::try_from_secs_f64(count * unit.as_secs_f64());
        sum = sum.saturating_add(term.unwrap_or(Duration::MAX));
        if rest.trim().is_empty() {
            return Some(sum);
        }
    }
}

fn unit_length(name: &str) -> Option<Duration> {
    if name == "M" {
        return Some(MONTH);
    }
    match format!("1{name}").parse::<Span>().ok()? {
        span if span.get_years() == 1 => Some(YEAR),
        span if span.get_months() == 1 => Some(MONTH),
        span => Some(
            span.to_duration(SpanRelativeTo::days_are_24_hours())
                .ok()?
                .unsigned_abs(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_of_a_unit_has_its_length() {
        for (names, length) in [
            ("nanos nsec ns", Duration::from_nanos(1)),
            ("usec us µs", Duration::from_micros(1)),
            ("millis msec ms", Duration::from_millis(1)),
            ("seconds second secs sec s", Duration::from_secs(1)),
            ("minutes minute mins min m", Duration::from_mins(1)),
            ("hours hour hrs hr h", Duration::from_hours(1)),
            ("days day d", Duration::from_hours(24)),
            ("weeks week wks wk w", Duration::from_hours(7 * 24)),
            ("months month M", Duration::from_secs(2_630_016)),
            ("years year yrs yr y", Duration::from_hours(8766)),
        ] {
            for name in names.split(' ') {
                assert_eq!(duration(&format!("3{name}")), Ok(3 * length), "{name}");
            }
        }
    }

    #[test]
    fn terms_may_have_fractions_spaces_and_any_order() {
        for (text, ms) in [
            ("0", 0),
            ("0.1s", 100),
            ("1.5d", 129_600_000),
            ("30s1m", 90_000),
            (" 1.5 m 1s 1s ", 92_000),
            ("1 000ms", 1000),
            ("600000001s", 600_000_001_000),
        ] {
            assert_eq!(
                sum_of_terms(text),
                Some(Duration::from_millis(ms)),
                "{text}"
            );
        }
        for text in [
            "", "5", "s", "-5s", "+5m", "1h-5m", "1m s", "1e3s", "5S", "5m ago", "1,5s", "5m3",
        ] {
            assert_eq!(duration(text), Err(InvalidDuration::Malformed), "{text}");
        }
        assert_eq!(duration("10y"), Err(InvalidDuration::TooLong));
    }
}
