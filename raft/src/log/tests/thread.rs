//! Tests of the log with the writer on its own thread, mostly on real files.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::env::Env;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::{FlushMode, Log, Options};
use crate::types::EntryId;

const SEGMENT: u64 = 1 << 16;

fn options(dir: &Path) -> Options {
    Options {
        dir: dir.to_path_buf(),
        group: "g".to_string(),
        node: 1,
        is_witness: false,
        level_max: crate::Level::FIRST,
        segment_bytes: SEGMENT,
        trim_position: |_| 0,
        cache_bytes: 4096,
        direct_io: true,
        reserve: 0,
        flush: FlushMode::Sync,
    }
}

fn opened(dir: &Path) -> Log {
    Log::open(options(dir), &Env::real()).expect("opens")
}

fn payload(index: u64) -> String {
    format!(
        "{index}:{}",
        "x".repeat(usize::try_from(index % 700).expect("small"))
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn many_entries_are_read_back_while_they_are_written_and_after_reopening() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = opened(dir.path());
    let mut waiting = Vec::new();
    for index in 0..2000 {
        waiting.push(queue(&log, vec![entry(1, index, &payload(index))]));
        if index % 97 == 0 {
            let from = index.saturating_sub(200);
            let read = log
                .read_entries(from..index + 1, u64::MAX)
                .await
                .expect("read");
            for (record, at) in read.into_iter().zip(from..) {
                assert_eq!(text(record), (1, at, payload(at)));
            }
        }
    }
    for answer in waiting {
        answer.await.expect("answered").expect("durable");
    }
    let last = EntryId {
        term: 1,
        index: 1999,
    };
    assert_eq!(log.durable(), Some(last));
    log.close().await.expect("closes");
    // The lock is free as soon as `close` returns.
    let log = opened(dir.path());
    log.close().await.expect("closes");
    let log = opened(dir.path());
    let all = contents(&log).await;
    assert_eq!(all.len(), 2000);
    assert!(
        all.iter()
            .zip(0..)
            .all(|((_, index, text), at)| *index == at && *text == payload(at))
    );
    let reader = log.reader();
    let mut scanned = 0;
    for (first, end) in reader.segments() {
        reader
            .scan(first, end, &mut |entry| {
                assert_eq!(&entry.payload[..], payload(entry.id.index).as_bytes());
                let bytes = reader
                    .read(entry.payload_position, entry.payload.len())
                    .expect("read");
                assert_eq!(bytes, entry.payload);
                scanned += 1;
            })
            .expect("scanned");
    }
    assert_eq!(scanned, 2000);
    // The bytes were just written, so they are in the page cache.
    assert!(reader.read_cached(0, 60).expect("in range").is_some());
    assert!(reader.read(log.end_position(), 1).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn two_processes_cannot_share_a_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = opened(dir.path());
    let second = Log::open(options(dir.path()), &Env::real());
    assert!(matches!(second, Err(crate::log::OpenError::Locked { .. })));
    log.close().await.expect("closes");
    opened(dir.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_active_segment_accepts_entries_without_space_for_the_next_one() {
    let files = FaultyFiles::new(1);
    let env = Env {
        files: Arc::new(files.clone()),
        ..Env::real()
    };
    let reserve = 2 * SEGMENT;
    let log = Log::open(
        Options {
            reserve,
            ..options(Path::new(DIR))
        },
        &env,
    )
    .expect("opens");
    let big = "x".repeat(40_000);
    append_all(&log, 1, 0, &[&big]).await;
    assert_eq!(log.bytes_before_roll(), None);
    // Less than a segment plus the reserve is free: accepted entries may use the space, but
    // preallocation may not.
    files.set_free(Some(reserve));
    append_all(&log, 1, 1, &[&big]).await;
    until(|| log.bytes_before_roll().is_some()).await;
    assert!(log.bytes_before_roll() < Some(SEGMENT - 40_000));
    append_all(&log, 1, 2, &["small"]).await;
    append_all(&log, 1, 3, &[&big]).await;
    log.retry_preallocation();
    append_all(&log, 1, 4, &["small"]).await;
    assert!(log.bytes_before_roll().is_some());

    files.set_free(None);
    log.retry_preallocation();
    until(|| log.bytes_before_roll().is_none()).await;
    append_all(&log, 1, 5, &[&big]).await;
    assert_eq!(contents(&log).await.len(), 6);
    assert_eq!(*log.fatal().borrow(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn async_flush_never_makes_an_append_wait_for_an_fsync() {
    let files = FaultyFiles::new(1);
    let env = Env {
        files: Arc::new(files.clone()),
        ..Env::real()
    };
    let flush = FlushMode::Async {
        interval: Duration::from_millis(5),
    };
    let options = Options {
        flush,
        ..options(Path::new(DIR))
    };
    let log = Log::open(options.clone(), &env).expect("opens");
    append_all(&log, 1, 0, &["the first segment is there"]).await;
    // Closing updates the durable mark. An idle writer would otherwise fsync it after a timeout.
    log.close().await.expect("closes");
    let log = Log::open(options, &env).expect("opens");
    files.set_hanging(true);
    // Append for long enough that the timer starts an fsync.
    for index in 1..20 {
        append_all(&log, 1, index, &["while the disk hangs"]).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let first = EntryId { term: 1, index: 0 };
    assert_eq!(log.durable(), Some(first));
    files.set_hanging(false);
    let last = log.appended();
    until(|| log.durable() == last).await;
    log.close().await.expect("closes");
}
