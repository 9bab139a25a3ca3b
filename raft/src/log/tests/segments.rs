//! What a start finds after one that was cut short: a segment that was never begun, names that no disk has.

use super::support::*;
use crate::env::Files;
use crate::env::faulty::{FaultyFiles, Op};
use crate::log::OpenError;

const TWO: u64 = 120;
/// Where the third of [`three_segments`] begins and ends.
const LAST: std::ops::Range<u64> = 232..348;

/// As [`three_segments`], with the file of a fourth one that nothing was ever written to.
async fn is_unused() -> FaultyFiles {
    let files = three_segments().await;
    files.put(&segment_path(LAST.end), vec![0; 5000]);
    files
}

#[tokio::test(start_paused = true)]
async fn a_last_segment_without_header_or_entries_is_dropped() {
    let files = is_unused().await;
    let log = open(&files, TWO).expect("opens");
    assert_eq!(contents(&log).await.len(), 6);
    append_all(&log, 1, 6, &["06"]).await;
    assert_eq!(contents(&log).await.len(), 7);
}

#[tokio::test(start_paused = true)]
async fn the_segment_before_one_that_was_never_begun_is_looked_at_as_the_last() {
    let files = is_unused().await;
    let mut marks = files.bytes(&segment_path(LAST.start)).expect("there");
    marks[4096..12288].fill(0);
    files.put(&segment_path(LAST.start), marks);
    let error = open(&files, TWO).err().expect("refused");
    assert!(error.to_string().contains("durable marks"), "{error}");
    let untouched = files.exists(&segment_path(LAST.end));
    assert!(untouched.expect("known"), "a refusal changes nothing");

    let files = is_unused().await;
    files.remove(&segment_path(LAST.start)).expect("removed");
    let error = open(&files, TWO).err().expect("refused");
    assert!(matches!(error, OpenError::Missing { .. }), "{error}");
}

/// A process that ends between renaming a file and syncing its directory leaves a name that only memory has.
#[tokio::test(start_paused = true)]
async fn nothing_is_confirmed_on_names_that_a_power_cut_takes() {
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
