//! The lag of a replica in time: the age of the oldest write that the replica has not stored.
//!
//! The age comes from the timestamp in the leader's log, so it survives restarts and elections.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_store::format::proposed_ms;
use tokio::time::timeout;

use crate::handlers::context::Context;

/// The longest wait for the disk. A node whose report takes 0.5 s counts as unreachable.
const READ_TIME_MAX: Duration = Duration::from_millis(150);
/// The most entries without a timestamp that are skipped. Each election adds such an entry.
const SKIPPED_MAX: usize = 64;

/// Returns the lag in seconds of a replica that has the log up to the index `matched`, while the
/// leader's log ends at `appended`. Returns `None` if the lag is unknown.
pub(super) async fn seconds(
    node: &Context,
    matched: Option<u64>,
    appended: Option<u64>,
) -> Option<f64> {
    let missing = matched? + 1..=appended?;
    if missing.is_empty() {
        return Some(0.0);
    }
    let now_ms = node.routing.clock.is_known().then(|| node.log_time_ms())?;
    let group = &node.routing.group;
    let reader = group.reader();
    let read = async {
        let turn = node.lag_reads.clone().acquire_owned().await;
        let age = group.env().writer.spawn_blocking(move || {
            // The read keeps its turn after the timeout, or a hanging disk would take all threads.
            let _turn = turn;
            age_ms(missing, now_ms, |index| {
                Some(reader.entry(index).ok()??.payload)
            })
        });
        age.await.ok()?
    };
    let age_ms = timeout(READ_TIME_MAX, read).await.ok()??;
    Some(age_ms as f64 / 1000.0)
}

/// Returns the age of the first write among the `missing` entries, or 0 if they contain no write.
/// The age is unknown if `payload_of` cannot read an entry, for example after its deletion.
fn age_ms(
    mut missing: RangeInclusive<u64>,
    now_ms: i64,
    payload_of: impl Fn(u64) -> Option<Bytes>,
) -> Option<i64> {
    for index in missing.by_ref().take(SKIPPED_MAX) {
        if let Some(time_ms) = proposed_ms(&payload_of(index)?) {
            return Some(now_ms.saturating_sub(time_ms).max(0));
        }
    }
    missing.is_empty().then_some(0)
}

#[cfg(test)]
mod tests {
    use quorumlog_store::EntryBuilder;
    use quorumlog_store::format::entry::begin_epoch_payload;

    use super::*;

    #[test]
    fn the_first_missing_write_decides_and_a_deleted_entry_has_no_age() {
        let payload_of = |index| match index {
            0 => None,
            2 => Some(begin_epoch_payload(1, "")),
            3 | 4 => {
                let mut entry = EntryBuilder::new();
                entry.set_timestamp(index as i64 * 100);
                entry.push_empty();
                Some(entry.take())
            }
            _ => Some(Bytes::new()),
        };
        for (missing, expected) in [
            (0..=4, None),
            (1..=4, Some(700)),
            (4..=4, Some(600)),
            (5..=6, Some(0)),
            (5..=99, None),
        ] {
            assert_eq!(
                age_ms(missing.clone(), 1_000, payload_of),
                expected,
                "{missing:?}"
            );
        }
    }
}
