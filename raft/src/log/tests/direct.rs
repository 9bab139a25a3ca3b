//! Tests of the rewritten last block of direct I/O, and of the zeros ahead of the log.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::{FlushMode, Log, Options};

/// Not a multiple of the block size, so the last appends of a segment are buffered.
const SEGMENT: u64 = 3_000_000;

/// Appends one entry of each size until the log fails, and returns the acknowledged payloads.
async fn append_sizes(log: &Log, first: usize, sizes: &[usize]) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for (size, index) in sizes.iter().zip(first as u64..) {
        let payload = char::from(b'a' + (index % 26) as u8)
            .to_string()
            .repeat(*size);
        if append(log, vec![entry(1, index, &payload)]).await.is_err() {
            break;
        }
        acknowledged.push(payload);
    }
    acknowledged
}

fn open_with(files: &FaultyFiles, segment_bytes: u64, direct_io: bool) -> Log {
    let options = Options {
        direct_io,
        ..options(segment_bytes)
    };
    Log::open(options, &env(files)).expect("opens")
}

async fn payloads(log: &Log) -> Vec<String> {
    Vec::from_iter(contents(log).await.into_iter().map(|(_, _, text)| text))
}

#[tokio::test(start_paused = true)]
async fn neither_direct_io_nor_zeros_change_the_files() {
    // With its frame of 56 bytes, the first entry ends on a block boundary, and the fourth entry
    // fills the buffer exactly.
    let sizes = [
        4040,
        1,
        4000,
        (1 << 20) - 73,
        1_900_000,
        9,
        43_000,
        100,
        5_000,
    ];
    let mut images = Vec::new();
    for (is_supported, direct_io) in [(false, true), (true, true), (true, false)] {
        let files = FaultyFiles::new(1);
        files.set_direct_io(is_supported);
        let log = open_with(&files, SEGMENT, direct_io);
        assert_eq!(append_sizes(&log, 0, &sizes).await.len(), sizes.len());
        let segments = log.reader().segments();
        log.close().await.expect("closes");
        let file = |(first, _)| files.bytes(&segment_path(first));
        images.push(Vec::from_iter(segments.into_iter().map(file)));
    }
    assert_eq!(images[0].len(), 2);
    assert!(
        images[0] == images[1] && images[0] == images[2],
        "the files differ"
    );
}

#[tokio::test(start_paused = true)]
async fn no_combination_of_torn_sectors_harms_an_acknowledged_entry() {
    let sizes = [100, 700, 30, 5_000, 1, 300];
    for seed in 0..600 {
        let files = FaultyFiles::new(seed);
        let mut stored = Vec::new();
        // The second round starts within a block that an earlier process wrote.
        for power in [seed % 23, seed % 13] {
            let log = open_with(&files, 64 << 10, seed % 2 == 0);
            files.cut_after(power);
            stored.extend(append_sizes(&log, stored.len(), &sizes).await);
            files.power_cycle();
            let found = payloads(&open(&files.fork(), 64 << 10).expect("opens")).await;
            assert!(found.starts_with(&stored), "seed {seed}");
            stored = found;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn buffered_zeros_follow_the_end_through_truncations_and_restarts() {
    let files = FaultyFiles::new(1);
    let mut stored = Vec::new();
    for _ in 0..3 {
        let log = open_with(&files, 64 << 10, false);
        stored.extend(append_sizes(&log, stored.len(), &[5_000; 8]).await);
        stored.truncate(stored.len() - 3);
        let last = stored.len() as u64 - 1;
        log.truncate_after(Some(last)).await.expect("truncates");
        stored.extend(append_sizes(&log, stored.len(), &[100; 2]).await);
        files.power_cycle();
        let found = payloads(&open(&files.fork(), 64 << 10).expect("opens")).await;
        assert!(found == stored, "entries are lost");
    }
}

#[tokio::test(start_paused = true)]
async fn only_small_synchronous_appends_with_room_on_the_disk_cause_zeroing() {
    let interval = Duration::from_secs(1);
    for direct_io in [false, true] {
        for case in ["", "large", "async", "copy-on-write", "full", "sparse"] {
            let files = FaultyFiles::new(1);
            files.set_direct_io(case != "copy-on-write");
            let mut options = options(SEGMENT);
            options.direct_io = direct_io;
            if case == "async" {
                options.flush = FlushMode::Async { interval };
            }
            let log = Log::open(options, &env(&files)).expect("opens");
            let size = if case == "large" { 200_000 } else { 10_000 };
            append_sizes(&log, 0, &[size]).await;
            files.set_free((case == "full").then_some(100_000));
            let is_sparse = &log.shared.has_sparse_segments;
            is_sparse.store(case == "sparse", Ordering::Release);
            let before = files.written();
            let sizes = vec![size; 1_000_000 / size];
            assert_eq!(append_sizes(&log, 1, &sizes).await.len(), sizes.len());
            let is_zeroed = files.written() - before > 1_900_000;
            assert_eq!(is_zeroed, case.is_empty(), "{case}, {direct_io}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn padding_and_zeros_do_not_hide_a_truncation_of_the_file() {
    for (size, direct_io) in [(100, true), (5_000, true), (100, false), (5_000, false)] {
        let files = FaultyFiles::new(1);
        let log = open_with(&files, 16_384, direct_io);
        append_sizes(&log, 0, &[size]).await;
        let file = files.open(&segment_path(0), false).expect("opens");
        file.set_len(0).expect("truncated");
        assert!(append_sizes(&log, 1, &[100]).await.is_empty(), "{size}");
    }
}
