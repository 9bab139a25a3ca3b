//! Tests of recovery after an interrupted segment roll: a segment file that was never written, and
//! directory entries that are not durable.

use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::{FaultyFiles, Op};

use super::support::*;
use crate::log::OpenError;

const TWO: u64 = 120;
/// Position range of the third segment of [`three_segments`].
const LAST: std::ops::Range<u64> = 232..348;

/// Like [`three_segments`], plus a fourth segment file that was never written.
async fn with_unwritten_segment() -> FaultyFiles {
    let files = three_segments().await;
    files.put(&segment_path(LAST.end), vec![0; 5000]);
    files
}

#[tokio::test(start_paused = true)]
async fn a_last_segment_without_header_or_entries_is_dropped() {
    let files = with_unwritten_segment().await;
    let log = open(&files, TWO).expect("opens");
    assert_eq!(contents(&log).await.len(), 6);
    append_all(&log, 1, 6, &["06"]).await;
    assert_eq!(contents(&log).await.len(), 7);
}

#[tokio::test(start_paused = true)]
async fn the_segment_before_an_unwritten_one_is_recovered_as_the_last() {
    let files = with_unwritten_segment().await;
    let mut marks = files.bytes(&segment_path(LAST.start)).expect("there");
    marks[4096..12288].fill(0);
    files.put(&segment_path(LAST.start), marks);
    let error = open(&files, TWO).err().expect("refused");
    assert!(error.to_string().contains("durable marks"), "{error}");
    let untouched = files.exists(&segment_path(LAST.end));
    assert!(
        untouched.expect("known"),
        "a rejected open must change nothing"
    );

    let files = with_unwritten_segment().await;
    files.remove(&segment_path(LAST.start)).expect("removed");
    let error = open(&files, TWO).err().expect("refused");
    assert!(matches!(error, OpenError::Missing { .. }), "{error}");
}

/// A crash between a rename and the directory fsync leaves a directory entry that exists only in
/// memory.
#[tokio::test(start_paused = true)]
async fn no_acknowledgement_depends_on_an_unsynced_directory_entry() {
    for (fails, seed) in (0..7).flat_map(|fails| (0..10).map(move |seed| (fails, seed))) {
        let files = FaultyFiles::new(seed);
        files.fail_after(Op::SyncDir, fails);
        let mut failed = true;
        if let Ok(log) = open(&files, TWO) {
            let first = append(&log, (0..6).map(|index| entry(1, index, "ab")).collect());
            failed = first.await.is_err();
            log.close().await.expect_err("the log has failed");
        }
        assert!(failed, "sync {fails} of a directory");

        let log = open(&files, TWO).expect("opens");
        let next = log.appended().map_or(0, |last| last.index + 1);
        append_all(&log, 2, next, &["cd"]).await;
        let confirmed = contents(&log).await;
        files.power_cycle();
        let log = match open(&files, TWO) {
            Ok(log) => log,
            Err(error) => panic!("sync {fails}, seed {seed}: {error}"),
        };
        assert_eq!(contents(&log).await, confirmed);
    }
}
