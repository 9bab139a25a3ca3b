//! Tests of repair: which copies from other nodes are accepted, and which damage an open log
//! repairs locally.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::format::header::HEADER_BYTES;
use crate::log::format::names::{NODE_ID, VOTE};
use crate::log::{Checked, Directory, Extent, OpenError, Patch, Proven, Wanted};

const BIG: u64 = 8192;
const HEADER: usize = HEADER_BYTES as usize;
const FRAMED: usize = 58;

/// Returns a closed log with one entry per digit of `terms`, in that term. All entries have the
/// same length, so only their ids distinguish two logs.
async fn log_of(terms: &str) -> FaultyFiles {
    let files = FaultyFiles::new(1);
    let log = open(&files, BIG).expect("opens");
    for (term, index) in terms.bytes().map(|digit| u64::from(digit - b'0')).zip(0..) {
        append_all(&log, term, index, &[&format!("{term}{index}")]).await;
    }
    log.close().await.expect("closes");
    files
}

fn directory(files: &FaultyFiles) -> Directory {
    Directory::new(Arc::new(files.clone()), Path::new(DIR), "g")
}

/// Corrupts bytes in place, so that open handles see the change.
fn flip(files: &FaultyFiles, path: &Path, range: Range<usize>) {
    let bytes = files.bytes(path).expect("the file");
    let flipped: Vec<u8> = bytes[range.clone()].iter().map(|byte| byte ^ 4).collect();
    let file = quorumlog_runtime::env::Files::open(files, path, false).expect("opens");
    file.write_all_at(&[&flipped], range.start as u64)
        .expect("written");
    file.sync_data().expect("synced");
}

fn proven(extent: &Extent, other: &FaultyFiles) -> Option<Proven> {
    let Ok(Checked::Damaged(damaged, _)) = extent.check(extent.beginning(), u64::MAX) else {
        panic!("no damage is found");
    };
    let copies = directory(other)
        .copies(Wanted::Entries(damaged.position))
        .ok()?;
    let mut patch = Patch::new(damaged);
    extent.extend(&mut patch, copies.into()).expect("read");
    patch.take_proven()
}

/// Damages a byte range and repairs it from `other`. Returns false if no copy could be proven.
/// Asserts that a repair is exact and durable.
fn is_repaired(own: &FaultyFiles, damaged: Range<usize>, other: &FaultyFiles) -> bool {
    let (files, path) = (own.fork(), segment_path(0));
    flip(&files, &path, HEADER + damaged.start..HEADER + damaged.end);
    let locked = directory(&files).lock_segment(&path).expect("locked");
    let locked = locked.expect("a segment");
    let Some(entries) = proven(&locked.extent, other) else {
        return false;
    };
    locked.write(&entries).expect("written");
    files.power_cycle();
    assert!(
        files.bytes(&path) == own.bytes(&path),
        "the repaired file differs"
    );
    true
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_accepted_only_if_local_data_proves_its_index_and_term() {
    for (own, damaged, other, expected) in [
        ("1111", 1..2, "1111", true),
        ("1234", 0..4, "1234", true),
        // Proven by the following local entry, however the other log continues.
        ("1244", 1..2, "1233", true),
        ("1244", 1..2, "12", true),
        // Proven by the durable mark.
        ("1122", 3..4, "11223", true),
        // One of the two logs has an entry from a deposed leader.
        ("1333", 1..2, "1222", false),
        ("1333", 1..2, "1111", false),
        ("1222", 1..2, "1333", false),
        ("1144", 1..2, "1222", false),
        ("1113", 3..4, "1112", false),
        ("1112", 3..4, "1113", false),
        ("1333", 1..4, "1222", false),
        // The first copy is correct, but no intact local data proves it.
        ("1244", 1..3, "1233", false),
        ("1111", 2..3, "11", false),
    ] {
        let bytes = damaged.start * FRAMED..damaged.end * FRAMED;
        let found = is_repaired(&log_of(own).await, bytes, &log_of(other).await);
        assert_eq!(found, expected, "{damaged:?} of {own} from {other}");
    }
}

#[tokio::test(start_paused = true)]
async fn any_byte_is_repaired_but_not_from_a_damaged_copy() {
    let own = log_of("123").await;
    for at in 0..3 * FRAMED {
        let other = own.fork();
        assert!(is_repaired(&own, at..at + 1, &other), "byte {at}");
        flip(&other, &segment_path(0), HEADER + at..HEADER + at + 1);
        assert!(!is_repaired(&own, at..at + 1, &other), "byte {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_patch_is_not_written_over_entries_that_came_after_a_truncation() {
    let (files, other) = (log_of("111").await, log_of("111").await);
    let log = open(&files, BIG).expect("opens");
    flip(&files, &segment_path(0), HEADER + 70..HEADER + 71);
    let held = log.hold(0).await.expect("read").expect("a segment");
    let entries = proven(&held.extent, &other).expect("proven");
    log.truncate_after(Some(0)).await.expect("truncated");
    append_all(&log, 2, 1, &["21"]).await;
    log.patch(&held, entries).await.expect_err("refused");
    assert_eq!(contents(&log).await[1], (2, 1, "21".to_string()));
}

#[tokio::test(start_paused = true)]
async fn an_append_does_not_undo_a_repair_of_the_last_block() {
    let (files, other) = (log_of("111").await, log_of("111").await);
    let log = open(&files, BIG).expect("opens");
    flip(&files, &segment_path(0), HEADER + 70..HEADER + 71);
    // This append reads the damaged block, and keeps it for the next append.
    append_all(&log, 1, 3, &["13"]).await;
    let held = log.hold(0).await.expect("read").expect("a segment");
    let entries = proven(&held.extent, &other).expect("proven");
    log.patch(&held, entries).await.expect("patched");
    append_all(&log, 1, 4, &["14"]).await;
    let checked = held.extent.check(held.extent.beginning(), u64::MAX);
    assert!(matches!(checked, Ok(Checked::Intact)));
}

#[tokio::test(start_paused = true)]
async fn a_check_repairs_each_damaged_block_before_the_next_one_fails() {
    let files = three_segments().await;
    let [vote, id] = [VOTE, NODE_ID].map(|name| Path::new(DIR).join(name));
    let table = segment_path(0).with_extension("entries");
    let (sealed, active) = (segment_path(0), segment_path(232));
    for (path, blocks) in [(sealed, 4), (active, 4), (vote, 2), (id, 2), (table, 1)] {
        for at in (0..blocks).map(|block| block * 4096 + 13) {
            let log = open(&files, 120).expect("opens");
            flip(&files, &path, at..at + 1);
            open(&files.fork(), 120).expect("opens with one bad block");
            for _ in 0..2 {
                log.check_small_files().await.expect("checked");
                for first in [0, 232] {
                    let held = log.hold(first).await.expect("read").expect("a segment");
                    log.check_header(&held).await.expect("checked");
                    log.check_table(&held).await.expect("checked");
                }
                assert_eq!(log.reader().repairs(), 1, "{path:?} at {at}");
            }
            log.close().await.expect("closes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_of_another_format_version_is_not_treated_as_damaged() {
    for (magic, version, text) in [
        (b"QLNODE01", 2, "needs format level 2"),
        (b"QLNODEID", 1, "unreleased"),
        (b"QLNODEID", 4, "unreleased"),
    ] {
        let (files, path) = (three_segments().await, Path::new(DIR).join(NODE_ID));
        let mut bytes = files.bytes(&path).expect("the file")[..29].to_vec();
        bytes[..8].copy_from_slice(magic);
        bytes[12] = version;
        let crc = crc32c(&bytes[12..]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        files.put(&path, bytes);
        // Any change of a file would fail with another error.
        files.cut_after(0);
        let Err(error @ (OpenError::Level { .. } | OpenError::Unreleased(_))) = open(&files, 120)
        else {
            panic!("version {version} is not rejected as unsupported");
        };
        assert!(error.to_string().contains(text), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_page_cache_repairs_long_damage_of_an_earlier_term() {
    const PAYLOAD: usize = 300 << 10;
    let files = FaultyFiles::new(1);
    let log = open(&files, 1 << 20).expect("opens");
    let payload = "x".repeat(PAYLOAD);
    append_all(&log, 1, 0, &[&payload, &payload]).await;
    append_all(&log, 2, 2, &["22"]).await;
    for offset in [PAYLOAD, 2 * PAYLOAD] {
        files.damage_device(&segment_path(0), offset);
    }
    let held = log
        .hold_uncached(0)
        .await
        .expect("read")
        .expect("a segment");
    let first = held.extent.beginning();
    assert!(log.patch_from_cache(&held, first).await.expect("written"));
    let checked = held.extent.check(first, u64::MAX);
    assert!(matches!(checked, Ok(Checked::Intact)));
}
