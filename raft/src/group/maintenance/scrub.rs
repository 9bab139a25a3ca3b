//! The slow check of the log's files in the background: it finds damage where nobody reads.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::log::{Checked, Log};
use crate::types::Position;

/// Bytes of entries that are checked in a second, and in one step.
const RATE: u64 = 8 << 20;
const STEP_BYTES: u64 = 4 << 20;
/// The pause after a round is so many times as long as the round.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(5);

/// Checks what a start cannot do without: the small files, and the header of the newest segment.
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
            tracing::warn!(%error, "the small files of the log cannot be checked");
        }
        sleep(PAUSE_MIN).await;
    }
}

/// Checks all segments, round after round.
pub(crate) async fn segments(log: Log) {
    let mut took = Duration::ZERO;
    loop {
        sleep(PAUSE_MIN.max(PAUSE_FACTOR * took)).await;
        let begun = Instant::now();
        for (first, _) in log.reader().segments() {
            if let Err(error) = segment(&log, first).await
                && log.segment_of(first) == Some(first)
            {
                tracing::warn!(segment = first, %error, "a segment cannot be checked");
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
        match log.blocking(move || extent.check(from, STEP_BYTES)).await? {
            Checked::UpTo(next) => from = next,
            Checked::Whole => return log.check_table(&held).await,
            Checked::Damaged(..) => {
                log.damaged_segments().add(first);
                break;
            }
        }
    }
    Ok(())
}
