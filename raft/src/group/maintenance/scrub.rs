//! Background scrub of the log's files, which finds damage in data that is not being read.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::log::{Checked, Log, is_lost};
use crate::timeline::Work;
use crate::types::Position;

/// Rate, in bytes per second, at which the background scrub reads the log to detect damage.
const RATE: u64 = 8 << 20;
const STEP_BYTES: u64 = 4 << 20;
/// The pause after a scrub round lasts this many times as long as the round.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// Minimum pause between two checks of the file names. In a long log, the pause is
/// `NAMES_PAUSE_FACTOR` times as long as the check.
const NAMES_PAUSE: Duration = Duration::from_millis(500);
const NAMES_PAUSE_FACTOR: u32 = 50;
const NAMES_PAUSE_MAX: Duration = Duration::from_secs(10);

/// Periodically checks that no file of the log was deleted or truncated.
pub(crate) async fn names(log: Log) {
    let mut took = Duration::ZERO;
    loop {
        sleep((NAMES_PAUSE_FACTOR * took).clamp(NAMES_PAUSE, NAMES_PAUSE_MAX)).await;
        let begun = Instant::now();
        // An error means that the writer has stopped, which the watchdog handles.
        let _ = log.check_files().await;
        took = begun.elapsed();
    }
}

/// Periodically checks the data that startup requires: the metadata files and the header of the
/// newest segment.
pub(crate) async fn small_files(log: Log) {
    loop {
        let checked = async {
            log.check_small_files().await?;
            let newest = log.segment_of(log.end_position()).unwrap_or_default();
            match log.hold(newest).await? {
                Some(held) => log.check_header(&held).await,
                None => Ok(()),
            }
        };
        if let Err(error) = checked.await {
            tracing::warn!(
                %error,
                "cannot check the log's metadata files for damage; if this repeats, check the \
                 disk"
            );
        }
        sleep(PAUSE_MIN).await;
    }
}

/// Verifies all log segments in an endless loop, to detect damage.
pub(crate) async fn segments(log: Log) {
    let mut took = Duration::ZERO;
    loop {
        sleep(PAUSE_MIN.max(PAUSE_FACTOR * took)).await;
        let begun = Instant::now();
        for (first, _) in log.reader().segments() {
            if let Err(error) = segment(&log, first).await
                && log.segment_of(first) == Some(first)
            {
                tracing::warn!(
                    segment = first, %error,
                    "cannot scrub a log segment (verify its checksums); if this repeats, check \
                     the disk"
                );
                if is_lost(&error) {
                    log.damaged_segments().add(first);
                }
            }
        }
        took = begun.elapsed();
    }
}

async fn segment(log: &Log, first: Position) -> io::Result<()> {
    let Some(held) = log.hold(first).await? else {
        return Ok(());
    };
    log.check_header(&held).await?;
    let mut from = held.extent.beginning();
    while log.still_has(&held) {
        let extent = held.extent.clone();
        let bytes = STEP_BYTES.min(extent.end - from.position);
        sleep(Duration::from_micros(bytes * 1_000_000 / RATE)).await;
        let _work = log.timeline().begin(Work::Scrub);
        match log.blocking(move || extent.check(from, STEP_BYTES)).await? {
            Checked::UpTo(next) => from = next,
            Checked::Intact => return log.check_table(&held).await,
            Checked::Damaged(..) => {
                log.damaged_segments().add(first);
                break;
            }
        }
    }
    Ok(())
}
