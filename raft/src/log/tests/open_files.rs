//! Tests of the open-file cache: a log with many segments needs few descriptors, and a missing file
//! is reported.

use std::io::ErrorKind;
use std::path::Path;

use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::{ReadError, inspect};
use crate::types::EntryId;

/// Segment capacity in bytes for one entry with a three-byte payload.
const ONE: u64 = 60;
const SEGMENTS: u64 = 300;

#[tokio::test(start_paused = true)]
async fn a_log_of_many_segments_needs_few_open_files() {
    let files = FaultyFiles::new(1);
    let log = open(&files, ONE).expect("opens");
    vote_in(&log, 1).await;
    for index in 0..SEGMENTS {
        append_all(&log, 1, index, &[&format!("{index:03}")]).await;
    }
    let read_all = async |log: &crate::log::Log| {
        let all = contents(log).await;
        assert_eq!(all.len() as u64, SEGMENTS);
        for (first, end) in log.reader().segments() {
            let read = log.reader().read(first, (end - first) as usize);
            assert!(
                read.expect("readable")
                    .ends_with(all[(first / 59) as usize].2.as_bytes())
            );
        }
    };
    read_all(&log).await;
    log.close().await.expect("closes");
    drop(log);
    read_all(&open(&files, ONE).expect("opens again")).await;
    let report = inspect::inspect(Path::new(DIR), &files, &mut |_| {}).expect("readable");
    assert_eq!(
        (report.segments.len() as u64, report.sound()),
        (SEGMENTS, true)
    );
    assert!(
        files.most_open() < 32,
        "{} files were open",
        files.most_open()
    );
}

#[tokio::test(start_paused = true)]
async fn a_missing_sealed_segment_fails_only_its_own_reads() {
    let files = three_segments().await;
    let log = open(&files, 120).expect("opens");
    files.remove(&segment_path(0)).expect("removed");
    let error = log.reader().read(0, 58).expect_err("gone");
    assert!(
        matches!(&error, ReadError::Io { path, source }
            if *path == segment_path(0) && source.kind() == ErrorKind::NotFound),
        "{error}"
    );
    assert_eq!(
        log.reader()
            .read_cached(0, 58)
            .expect("a cache miss is not an error"),
        None
    );
    let error = log.read_entries(0..2, u64::MAX).await.expect_err("gone");
    assert!(error.to_string().contains(".seg"), "{error}");
    append_all(&log, 1, 6, &["06"]).await;
    let rest = log.read_entries(2..7, u64::MAX).await.expect("the others");
    assert_eq!(rest.len(), 5);
}

/// A reader looks up a segment first and opens its file later, so the file can be replaced in
/// between.
#[tokio::test(start_paused = true)]
async fn a_removed_segment_is_not_read_from_its_replacement_file() {
    let files = three_segments().await;
    let log = open(&files, 120).expect("opens");
    let segments = log.shared.state.lock().segments.clone();
    log.truncate_after(Some(3)).await.expect("truncates");
    append_all(&log, 2, 4, &["new"]).await;
    log.purge(EntryId { term: 1, index: 1 }, None)
        .await
        .expect("purges");
    let now = log.shared.state.lock().segments.clone();
    assert_eq!(now[1].path, segments[2].path);
    for (gone, there) in [(&segments[0], &now[0]), (&segments[2], &now[1])] {
        let error = log.shared.file(gone).err().expect("gone");
        assert_eq!(error.kind(), ErrorKind::NotFound);
        log.shared.file(there).expect("there");
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_reads_each_full_segment_once() {
    const ENTRIES: u64 = 2;
    let mut reads = Vec::new();
    for segments in [5, 25] {
        let files = FaultyFiles::new(1);
        let log = open(&files, ENTRIES * ONE).expect("opens");
        vote_in(&log, 1).await;
        for index in 0..segments * ENTRIES {
            append_all(&log, 1, index, &["abc"]).await;
        }
        log.close().await.expect("closes");
        let before = files.read_calls();
        let log = open(&files, ENTRIES * ONE).expect("opens again");
        assert!(log.last_members().await.expect("readable").is_none());
        reads.push(files.read_calls() - before);
    }
    assert_eq!(reads[1] - reads[0], 20);
}
