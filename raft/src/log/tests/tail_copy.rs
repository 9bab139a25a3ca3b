//! Cutting off the end of a log where something is in the way: a full disk, a sync that failed.

use std::time::Duration;

use super::support::*;
use crate::env::faulty::{FaultyFiles, Op};
use crate::log::format::codec::Kind;
use crate::log::format::header::HEADER_BYTES;

/// Four entries of two bytes.
const FOUR: u64 = 240;

/// Cutting gives the rest of the file back, and there may be nothing to get it again from.
#[tokio::test(start_paused = true)]
async fn a_full_disk_keeps_no_log_from_opening_and_none_from_truncating() {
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

/// Whoever leads next writes a first entry that nobody refuses: it needs what room there is.
#[tokio::test(start_paused = true)]
async fn a_log_that_opens_on_a_nearly_full_disk_keeps_what_room_it_can_get() {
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

/// After a failed sync the marks that are read may be in memory only: they must be written again.
#[tokio::test(start_paused = true)]
async fn a_truncation_that_is_asked_for_again_after_a_failed_sync_leaves_no_mark_behind_its_end() {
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
        let log = open(&files, FOUR).expect("opens after the power cut");
        assert_eq!(contents(&log).await.len(), 1, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_a_membership_ends_gives_its_space_back_until_it_is_written_again() {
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
