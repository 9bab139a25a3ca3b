//! Tests of lost files: no acknowledgement into a deleted file, the proof for a replacement, and
//! power losses while a gap is filled or skipped.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::format::codec::{Kind, encode_members};
use crate::log::format::header::HEADER_BYTES;
use crate::log::format::names::{NODE_ID, PURGED, VOTE};
use crate::log::recovery::segments::follows;
use crate::log::{Directory, FlushMode, Gap, Log, Loss, Options, Wanted};
use crate::types::{AppliedMark, Checkpoint, EntryId, Members};

/// Capacity of a segment that holds two entries.
const TWO: u64 = 120;
const ENTRY: u64 = 58;

fn directory(files: &FaultyFiles) -> Directory {
    Directory::new(Arc::new(files.clone()), Path::new(DIR), "g")
}

/// Returns a closed log with one entry per digit of `terms`, and two entries per segment.
async fn log_of(terms: &str) -> FaultyFiles {
    let files = FaultyFiles::new(1);
    let log = open(&files, TWO).unwrap();
    vote_in(&log, 9).await;
    for (term, index) in terms.bytes().map(|digit| u64::from(digit - b'0')).zip(0..) {
        append_all(&log, term, index, &[&format!("{term}{index}")]).await;
    }
    log.close().await.unwrap();
    files
}

/// Appends the entries 1 and 2. Each starts a segment, although the previous segment is not full.
async fn append_two_memberships(log: &Log) {
    for index in [1, 2] {
        let mut membership = entry(1, index, "");
        membership.kind = Kind::Membership;
        membership.payload = encode_members(&Members::default()).into();
        append(log, vec![membership]).await.unwrap();
    }
}

fn loss(files: &FaultyFiles) -> Option<Loss> {
    let survey = directory(files).survey(&segment_path(0)).unwrap();
    survey.map(|survey| survey.loss)
}

/// Fills a gap with the entries of `other`. Returns false if they cannot be proven.
fn fill(files: &FaultyFiles, gap: Gap, other: &FaultyFiles) -> std::io::Result<bool> {
    let mut new = directory(files).replacement(gap, TWO, |_| 0, 0)?;
    while !new.is_complete() {
        let from = new.position();
        let copies = directory(other).copies(Wanted::Entries(from));
        new.extend(copies.unwrap_or_default().into())?;
        if new.position() == from {
            return Ok(false);
        }
    }
    new.install().map(|()| true)
}

#[tokio::test(start_paused = true)]
async fn nothing_is_acknowledged_after_the_active_segment_is_lost() {
    let faults: [fn(&FaultyFiles, &Path); 3] = [
        |files, path| files.unlink(path),
        |files, path| files.put(path, Vec::new()),
        |files, path| {
            let bytes = files.bytes(path).unwrap();
            files.unlink(path);
            files.put(path, bytes);
        },
    ];
    let interval = Duration::from_secs(1);
    for flush in [FlushMode::Sync, FlushMode::Async { interval }] {
        for (number, fault) in faults.iter().enumerate() {
            let files = FaultyFiles::new(1);
            let options = Options {
                flush,
                ..options(8192)
            };
            let log = Log::open(options, &env(&files)).unwrap();
            append_all(&log, 0, 0, &["kept"]).await;
            fault(&files, &segment_path(0));
            let appended = append(&log, vec![entry(0, 1, "lost")]).await;
            assert!(appended.is_err(), "{flush:?}, fault {number}");
            assert!(log.durable().is_none_or(|id| id.index == 0));
            let reason = log.fatal().borrow().clone().unwrap();
            assert!(reason.contains("was lost while in use"), "{reason}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deleted_metadata_files_are_restored_from_memory() {
    for name in [VOTE, PURGED, NODE_ID] {
        for votes in [false, true] {
            let files = log_of("111111").await;
            let log = open(&files, TWO).unwrap();
            let purged = EntryId { term: 1, index: 1 };
            log.purge(purged, None).await.unwrap();
            files.unlink(&Path::new(DIR).join(name));
            if votes {
                vote_in(&log, 10).await;
            } else {
                log.check_files().await.unwrap();
            }
            files.power_cycle();
            let log = open(&files, TWO).unwrap_or_else(|error| panic!("{name}: {error}"));
            let term = log.vote().map(|vote| vote.term);
            assert_eq!(term, Some(9 + u64::from(votes)), "{name}");
            assert_eq!(log.purged(), Some(purged), "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_segment_is_replaced_only_with_the_original_entries() {
    for (other, expected) in [
        ("112233", true),
        ("1122", true),
        ("112244", true),
        ("112333", false),
        ("111111", false),
        ("112", false),
    ] {
        let own = log_of("112233").await;
        let original = contents(&open(&own.fork(), TWO).unwrap()).await;
        own.unlink(&segment_path(2 * ENTRY));
        let Some(Loss::Gap(gap)) = loss(&own) else {
            panic!("no gap is found");
        };
        let filled = fill(&own, gap, &log_of(other).await).unwrap();
        assert_eq!(filled, expected, "a copy from {other}");
        match open(&own, TWO) {
            Ok(log) => assert_eq!(contents(&log).await, original),
            Err(error) => assert!(!expected, "{error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_filled_despite_a_power_loss_at_any_step() {
    let whole = log_of("11223344").await;
    let original = contents(&open(&whole.fork(), TWO).unwrap()).await;
    for lost in [&[0][..], &[0, 1], &[1, 2], &[0, 2]] {
        for seed in 0.. {
            let files = whole.fork();
            for number in lost {
                files.unlink(&segment_path(number * 2 * ENTRY));
            }
            files.reseed(seed);
            files.cut_after(seed / 2);
            let repair = || {
                while let Some(Loss::Gap(gap)) = loss(&files) {
                    assert!(fill(&files, gap, &whole)?);
                }
                std::io::Result::Ok(())
            };
            let is_done = repair().is_ok();
            files.power_cycle();
            repair().unwrap();
            let log = open(&files, TWO).unwrap();
            assert_eq!(contents(&log).await, original, "{lost:?}, seed {seed}");
            assert_eq!(log.reader().segments().len(), 4);
            if is_done {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_that_gives_up_its_end_needs_a_resync() {
    let whole = log_of("112233").await;
    let last = segment_path(4 * ENTRY);
    for seed in 0.. {
        let files = whole.fork();
        files.remove(&Path::new(DIR).join("unfilled")).unwrap();
        files.make_unreadable(&last);
        files.reseed(seed);
        files.cut_after(seed / 2);
        let give_up = || match loss(&files) {
            Some(Loss::Tail(from)) => directory(&files).give_up(from),
            _ => Ok(()),
        };
        let is_done = give_up().is_ok();
        files.power_cycle();
        give_up().unwrap();
        let log = open(&files, TWO).unwrap();
        assert_eq!(contents(&log).await.len(), 4, "seed {seed}");
        assert!(log.needs_resync(), "seed {seed}");
        assert!(files.exists(&last.with_extension("seg.damaged")).unwrap());
        if is_done {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_frees_a_disk_without_free_bytes_and_keeps_the_later_entries() {
    // Columns: the snapshot's last index, and the number of entries that remain.
    for (index, left) in [(3, 4), (5, 2), (7, 0), (20, 0)] {
        let files = log_of("11111111").await;
        let log = open(&files, TWO).unwrap();
        let mark = AppliedMark {
            terms: Default::default(),
            id: EntryId { term: 1, index },
            end: (index + 1) * ENTRY,
            members_id: None,
            members: Members::default(),
        };
        let (id, end, bytes) = (mark.id, mark.end, "state".into());
        let snapshot = Checkpoint { mark, bytes };
        files.set_room(Some(0));
        log.save_received(snapshot.clone()).await.unwrap_err();
        log.delete_segments_before(id).await.unwrap();
        log.save_received(snapshot.clone()).await.unwrap();
        files.power_cycle();
        let log = open(&files, TWO).unwrap();
        log.begin_at_snapshot().await.unwrap();
        assert_eq!(contents(&log).await.len(), left, "{index}");
        assert_eq!(log.reader().first_position(), end, "{index}");
        assert_eq!(log.snapshot().await.unwrap(), Some(snapshot));
    }
}

#[tokio::test(start_paused = true)]
async fn both_snapshot_files_are_restored_while_the_log_is_open() {
    let files = log_of("111111").await;
    let log = open(&files, TWO).unwrap();
    let mark = AppliedMark {
        terms: Default::default(),
        id: EntryId { term: 1, index: 1 },
        end: 2 * ENTRY,
        members_id: None,
        members: Members::default(),
    };
    let bytes = "state".into();
    log.save_snapshot(Checkpoint { mark, bytes }).await.unwrap();
    for name in ["snapshot.0", "snapshot.1"] {
        files.unlink(&Path::new(DIR).join(name));
    }
    log.snapshot().await.unwrap();
    files.power_cycle();
    let log = open(&files, TWO).unwrap();
    assert!(log.snapshot().await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn unused_space_does_not_hide_the_loss_of_the_next_segment() {
    const CAPACITY: u64 = 4096;
    let whole = FaultyFiles::new(1);
    let log = open(&whole, CAPACITY).unwrap();
    vote_in(&log, 1).await;
    append_all(&log, 1, 0, &[&"\0".repeat(100)]).await;
    append_two_memberships(&log).await;
    let segments = log.reader().segments();
    log.close().await.unwrap();
    for has_table in [true, false] {
        let files = whole.fork();
        if !has_table {
            files.unlink(&segment_path(0).with_extension("entries"));
        }
        assert_eq!(loss(&files), None, "a payload may end with zeros");
        files.unlink(&segment_path(segments[1].0));
        assert!(open(&files, CAPACITY).is_err());
        let Some(Loss::Gap(gap)) = loss(&files) else {
            panic!("no gap is found");
        };
        assert!(fill(&files, gap, &whole).unwrap());
        let log = open(&files, CAPACITY).unwrap();
        assert_eq!(log.reader().segments(), segments);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_check_does_not_hide_the_loss_of_a_segment() {
    const CAPACITY: u64 = 4096;
    let files = FaultyFiles::new(1);
    let log = open(&files, CAPACITY).unwrap();
    vote_in(&log, 1).await;
    append_all(&log, 1, 0, &["x"]).await;
    append_two_memberships(&log).await;
    let segments = log.shared.state.lock().segments.clone();
    log.close().await.unwrap();
    files.unlink(&segments[1].path);

    files.make_unreadable(&segments[0].table_path());
    assert!(open(&files, CAPACITY).is_err());
    assert!(matches!(loss(&files), Some(Loss::Gap(_))));

    files.exhaust_descriptors();
    let len = HEADER_BYTES + CAPACITY;
    assert!(follows(&files, &segments[0], len, &segments[2].header).is_err());
}

#[tokio::test(start_paused = true)]
async fn a_lost_segment_is_found_after_a_crash_has_replaced_the_following_entry() {
    const CAPACITY: u64 = 4096;
    let files = FaultyFiles::new(1);
    let log = open(&files, CAPACITY).unwrap();
    vote_in(&log, 2).await;
    append_all(&log, 1, 0, &[&"x".repeat(3000)]).await;
    // The idle writer updates the durable mark.
    tokio::time::sleep(Duration::from_millis(200)).await;
    append_two_memberships(&log).await;
    let segments = log.reader().segments();
    let crashed = files.fork();
    let newest = segment_path(segments[2].0);
    let mut torn = crashed.bytes(&newest).unwrap();
    torn[HEADER_BYTES as usize..].fill(0);
    crashed.put(&newest, torn);

    // This entry would not fit into the first segment, which therefore looks full.
    let log = open(&crashed, CAPACITY).unwrap();
    append_all(&log, 2, 2, &[&"x".repeat(2000)]).await;
    log.close().await.unwrap();
    crashed.unlink(&segment_path(segments[1].0));
    assert!(
        open(&crashed, CAPACITY).is_err(),
        "the log opens with a gap"
    );
    assert!(matches!(loss(&crashed), Some(Loss::Gap(_))));
}
