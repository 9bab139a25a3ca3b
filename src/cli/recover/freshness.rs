//! The facts that show whether a backup is recent. Its verification proves only that it is intact.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;

/// Returns whether a process holds the lock of the data directory `dir`, or `None` if that is
/// unknown. Needs no write access, and keeps no lock, so the node can start during the backup.
pub(super) fn is_running(dir: &Path) -> Option<bool> {
    let lock = match File::open(dir.join("LOCK")) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Some(false),
        opened => opened.ok()?,
    };
    match lock.try_lock_shared() {
        Ok(()) => Some(false),
        Err(TryLockError::WouldBlock) => Some(true),
        Err(TryLockError::Error(_)) => None,
    }
}

/// Describes the age of the newest message, in a sentence without the final period.
pub(super) fn age(newest_ms: Option<i64>, now_ms: i64) -> String {
    let Some(newest_ms) = newest_ms else {
        return "The age of the data is unknown, because no message was read".to_string();
    };
    match u64::try_from(now_ms.saturating_sub(newest_ms) / 1000) {
        Ok(seconds) => {
            let age = jiff::SignedDuration::from_secs(seconds.cast_signed());
            format!("The newest message is {age:#} old")
        }
        Err(_) => "The newest message is ahead of this machine's clock".to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_age_is_not_zero() {
        for (newest_ms, now_ms, expected) in [
            (Some(0), 7_260_500, "is 2h 1m old"),
            (Some(5_000), 0, "ahead"),
            (None, 0, "unknown"),
        ] {
            let text = age(newest_ms, now_ms);
            assert!(text.contains(expected), "{text}");
        }
    }
}
