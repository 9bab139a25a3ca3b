//! Tests of truncation on a full disk and after a failed fsync.

use std::time::Duration;

use quorumlog_runtime::env::faulty::{FaultyFiles, Op};

use super::support::*;
use crate::log::format::codec::Kind;
use crate::log::format::header::HEADER_BYTES;

/// Segment capacity in bytes for four entries with two-byte payloads.
const FOUR: u64 = 240;

/// Truncation frees the rest of the file, and preallocating it again can fail.
#[tokio::test(start_paused = true)]
async fn a_full_disk_prevents_neither_opening_nor_truncating() {
    let files = FaultyFiles::new(1);
    let log = open(&files, FOUR).expect("opens");
    append_all(&log, 1, 0, &["00", "01", "02"]).await;
    log.close().await.expect("closes");

    files.set_free(Some(0));
    let log = open(&files, FOUR).expect("opens on a full disk");
    assert_eq!(contents(&log).await.len(), 3);
    log.truncate_after(Some(1)).await.expect("truncates");
    log.close().await.expect("closes");

    files.set_free(None);
    let log = open(&files, FOUR).expect("opens");
    append_all(&log, 2, 2, &["02", "03", "04"]).await;
    assert_eq!(contents(&log).await.len(), 5);
}

/// The next leader's first entry cannot be rejected, so it needs whatever space is available.
#[tokio::test(start_paused = true)]
async fn opening_on_a_nearly_full_disk_preallocates_as_much_as_possible() {
    let files = FaultyFiles::new(1);
    let log = open(&files, FOUR).expect("opens");
    append_all(&log, 1, 0, &["00", "01", "02"]).await;
    log.close().await.expect("closes");
    let len = || files.bytes(&segment_path(0)).expect("the segment").len() as u64;
    let whole = len();
    let left = FOUR - 3 * 58;

    files.set_free(Some(left - 1));
    drop(open(&files, FOUR).expect("opens"));
    assert_eq!(len(), whole - left / 2);
}

/// After a failed fsync, a segment's durable marks (the header records of how much of the log is
/// fsynced) may exist only in the page cache. A repeated truncation must write them again.
#[tokio::test(start_paused = true)]
async fn a_truncation_repeated_after_a_failed_fsync_leaves_no_mark_beyond_the_end() {
    for seed in 0..20 {
        let files = FaultyFiles::new(seed);
        let log = open(&files, FOUR).expect("opens");
        append_all(&log, 1, 0, &["00", "01", "02"]).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        append_all(&log, 1, 3, &["03", "04", "05"]).await;
        files.fail_after(Op::Sync, 0);
        log.truncate_after(Some(0)).await.expect_err("a sync fails");
        log.close().await.expect_err("the log has failed");

        let log = open(&files, FOUR).expect("opens");
        log.truncate_after(Some(0)).await.expect("truncates");
        files.power_cycle();
        drop(log);
        let log = open(&files, FOUR).expect("opens after the power loss");
        assert_eq!(contents(&log).await.len(), 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_sealed_early_frees_its_space_until_it_is_active_again() {
    const CAPACITY: u64 = 1 << 20;
    let files = FaultyFiles::new(1);
    let len = || files.bytes(&segment_path(0)).expect("the segment").len() as u64 - HEADER_BYTES;
    let log = open(&files, CAPACITY).expect("opens");
    append_all(&log, 1, 0, &["00", "01"]).await;
    let mut members = entry(1, 2, "02");
    members.kind = Kind::Membership;
    append(&log, vec![members]).await.expect("appends");
    assert_eq!(len(), 2 * 58);
    log.close().await.expect("closes");

    let log = open(&files, CAPACITY).expect("opens");
    assert_eq!(contents(&log).await.len(), 3);
    log.truncate_after(Some(0)).await.expect("truncates");
    append_all(&log, 2, 1, &["01", "02", "03"]).await;
    assert_eq!((contents(&log).await.len(), len()), (4, CAPACITY));
}
