//! Tests of damaged files: which damage is truncated, rejected or rebuilt, and that damaged bytes
//! are never served.

use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::support::*;
use crate::log::format::names::VOTE;
use crate::log::{OpenError, ReadError};

const BIG: u64 = 8192;
const HEADER: usize = 16384;
const FRAMED: usize = 58;

/// Returns a crashed log with three entries before the durable mark and three beyond it.
async fn crashed() -> FaultyFiles {
    let files = FaultyFiles::new(1);
    let log = open(&files, BIG).expect("opens");
    vote_in(&log, 1).await;
    append_all(&log, 1, 0, &["00", "01", "02"]).await;
    // An idle period in simulated time makes the writer update the durable mark.
    tokio::time::sleep(std::time::Duration::from_millis(200)).await;
    append_all(&log, 1, 3, &["03", "04", "05"]).await;
    files.fork()
}

async fn reopened(files: &FaultyFiles, tail: Vec<u8>) -> Result<usize, OpenError> {
    let copy = files.fork();
    copy.put(&segment_path(0), tail);
    let log = open(&copy, BIG)?;
    let read = contents(&log).await;
    for (at, (term, index, text)) in read.iter().enumerate() {
        assert_eq!(
            (*term, *index, text.as_str()),
            (1, at as u64, &*format!("{at:02}"))
        );
    }
    // Truncated entries must not reappear after a shorter append and another crash.
    let next = read.len() as u64;
    append_all(&log, 2, next, &["n"]).await;
    copy.power_cycle();
    let log = open(&copy, BIG).expect("opens after the next crash");
    let again = contents(&log).await;
    assert_eq!(again.len(), read.len() + 1);
    assert_eq!(again.last(), Some(&(2, next, "n".to_string())));
    Ok(read.len())
}

fn bytes(files: &FaultyFiles) -> Vec<u8> {
    files.bytes(&segment_path(0)).expect("the segment")
}

#[tokio::test(start_paused = true)]
async fn a_tail_torn_at_any_byte_loses_only_the_torn_entries() {
    let files = crashed().await;
    let whole = bytes(&files);
    let start = HEADER + 3 * FRAMED;
    let end = HEADER + 6 * FRAMED;
    for cut in start..=end {
        let expected = (cut - HEADER) / FRAMED;
        let found = reopened(&files, whole[..cut].to_vec())
            .await
            .expect("opens");
        assert_eq!(found, expected, "truncated at {cut}");
        let mut zeros = whole.clone();
        zeros[cut..].fill(0);
        let found = reopened(&files, zeros).await.expect("opens");
        assert_eq!(found, expected, "zeros from {cut}");
        let mut garbage = whole.clone();
        for (at, byte) in garbage[cut..].iter_mut().enumerate() {
            *byte = (at as u8).wrapping_mul(31).wrapping_add(cut as u8 | 1);
        }
        let found = reopened(&files, garbage).await.expect("opens");
        assert_eq!(found, expected, "garbage from {cut}");
    }
}

#[tokio::test(start_paused = true)]
async fn stale_entries_after_the_tail_are_not_accepted() {
    let files = crashed().await;
    let whole = bytes(&files);
    let from = |entry: usize| HEADER + entry * FRAMED..HEADER + (entry + 1) * FRAMED;
    for source in 0..6 {
        for target in 3..7 {
            if source == target {
                continue;
            }
            let mut recycled = whole.clone();
            recycled.copy_within(from(source), from(target).start);
            let found = reopened(&files, recycled).await.expect("opens");
            assert_eq!(
                found,
                target.min(6),
                "entry {source} copied over entry {target}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn entries_after_a_hole_in_the_tail_are_truncated() {
    let files = crashed().await;
    let mut hole = bytes(&files);
    hole[HEADER + 3 * FRAMED..HEADER + 4 * FRAMED].fill(0);
    assert_eq!(reopened(&files, hole).await.expect("opens"), 3);
}

#[tokio::test(start_paused = true)]
async fn damage_before_the_durable_mark_is_rejected_without_changes() {
    let files = crashed().await;
    let whole = bytes(&files);
    for at in HEADER..HEADER + 3 * FRAMED {
        let copy = files.fork();
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        copy.put(&segment_path(0), flipped.clone());
        let error = open(&copy, BIG).err().expect("refused");
        let OpenError::Damaged {
            path,
            offset,
            durable,
            ..
        } = &error
        else {
            panic!("byte {at}: {error}");
        };
        assert_eq!(*path, segment_path(0));
        assert_eq!(*offset as usize, HEADER + (at - HEADER) / FRAMED * FRAMED);
        assert_eq!(*durable as usize, 3 * FRAMED);
        assert_eq!(bytes(&copy), flipped, "the file was modified");
    }
}

/// Under load the writer is never idle, and a few batches can fill most of a segment.
#[tokio::test(start_paused = true)]
async fn damage_far_before_the_end_is_not_a_torn_tail() {
    const SEGMENT: u64 = 12 << 20;
    let files = FaultyFiles::new(1);
    let log = open(&files, SEGMENT).expect("opens");
    let payload = "x".repeat(1 << 20);
    for index in 0..10 {
        append_all(&log, 1, index, &[&payload]).await;
    }
    let crashed = files.fork();
    let mut flipped = bytes(&crashed);
    flipped[HEADER + (3 << 19)] ^= 1;
    crashed.put(&segment_path(0), flipped);
    let error = open(&crashed, SEGMENT).err().expect("refused");
    assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn an_intact_entry_of_an_unknown_format_is_rejected_and_not_truncated() {
    let files = crashed().await;
    let at = HEADER + 4 * FRAMED;
    // Offsets of the kind, the version and the group tag.
    for changed in [12, 13, 16] {
        let mut other = bytes(&files);
        let entry = &mut other[at..at + FRAMED];
        entry[changed] += 7;
        let crc = crc32c(&entry[8..]);
        entry[4..8].copy_from_slice(&crc.to_le_bytes());
        let copy = files.fork();
        copy.put(&segment_path(0), other.clone());
        let error = open(&copy, BIG).err().expect("refused");
        let OpenError::Unknown { offset, entry, .. } = &error else {
            panic!("byte {changed}: {error}");
        };
        assert_eq!(*offset as usize, at);
        assert!(entry.starts_with("4 ("), "{entry}");
        assert_eq!(bytes(&copy), other, "the file was modified");
        assert!(!inspected(&copy).1.sound());
    }
}

#[tokio::test(start_paused = true)]
async fn one_damaged_mark_is_tolerated_and_two_are_rejected() {
    let files = crashed().await;
    let mut one = bytes(&files);
    one[4096] ^= 1;
    let mut other = bytes(&files);
    other[8192] ^= 1;
    for damaged in [one, other] {
        assert_eq!(reopened(&files, damaged).await.expect("opens"), 6);
    }
    let mut both = bytes(&files);
    both[4096] ^= 1;
    both[8192] ^= 1;
    assert!(reopened(&files, both).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn one_damaged_header_copy_is_tolerated_and_two_are_rejected() {
    let files = crashed().await;
    for at in 0..72 {
        let mut header = bytes(&files);
        header[at] ^= 1;
        assert_eq!(reopened(&files, header.clone()).await.expect("opens"), 6);
        header[12288 + at] ^= 1;
        assert!(reopened(&files, header).await.is_err(), "byte {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_damaged_entry_table_is_rebuilt() {
    let files = three_segments().await;
    let path = segment_path(116).with_extension("entries");
    let good = files.bytes(&path).expect("the table");
    let mut variants = vec![Vec::new(), vec![0; 8], good[..good.len() - 1].to_vec()];
    for at in 0..good.len() {
        let mut flipped = good.clone();
        flipped[at] ^= 4;
        variants.push(flipped);
    }
    // The valid table of another segment must be rebuilt too.
    variants.push(
        files
            .bytes(&segment_path(0).with_extension("entries"))
            .expect("the table"),
    );
    for variant in variants {
        let copy = files.fork();
        copy.put(&path, variant);
        let log = open(&copy, 120).expect("opens");
        assert_eq!(contents(&log).await.len(), 6);
        assert_eq!(copy.bytes(&path).as_ref(), Some(&good));
    }
}

#[tokio::test(start_paused = true)]
async fn damage_in_a_sealed_segment_is_found_when_it_is_read_and_never_served() {
    let files = three_segments().await;
    let whole = bytes(&files);
    for at in HEADER..HEADER + 2 * FRAMED {
        let copy = files.fork();
        let mut flipped = whole.clone();
        flipped[at] ^= 1;
        copy.put(&segment_path(0), flipped);
        let log = open(&copy, 120).expect("sealed segments are not read at the start");
        let error = log.read_entries(0..6, u64::MAX).await.expect_err("found");
        assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
        assert!(error.to_string().contains(".seg"), "{error}");
        let scanned = log.reader().scan(0, 116, &mut |_| {});
        assert!(
            matches!(scanned, Err(ReadError::Damaged { .. })),
            "byte {at}"
        );
        let rest = log.read_entries(2..6, u64::MAX).await.expect("the others");
        assert_eq!(rest.len(), 4);
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_short_segment_is_rejected() {
    let files = three_segments().await;
    for first in [0, 116] {
        let missing = files.fork();
        quorumlog_runtime::env::Files::remove(&missing, &segment_path(first)).expect("removed");
        let error = open(&missing, 120).err().expect("refused");
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
        let short = files.fork();
        let whole = short.bytes(&segment_path(first)).expect("the segment");
        short.put(&segment_path(first), whole[..HEADER + 115].to_vec());
        let error = open(&short, 120).err().expect("refused");
        assert!(matches!(error, OpenError::Damaged { .. }), "{error}");
    }
}

/// Inspects the directory, and returns the number of valid entries and the report.
fn inspected(files: &FaultyFiles) -> (usize, crate::log::inspect::Report) {
    let mut entries = 0;
    let report =
        crate::log::inspect::inspect(std::path::Path::new(DIR), files, &mut |_| entries += 1)
            .expect("the directory is readable");
    (entries, report)
}

#[tokio::test(start_paused = true)]
async fn inspection_reports_nothing_for_an_intact_directory() {
    let (entries, report) = inspected(&three_segments().await);
    assert_eq!(entries, 6);
    assert_eq!(report.findings, []);
    let ends: Vec<_> = report.segments.iter().map(|found| found.end).collect();
    assert_eq!(ends, [116, 232, 348]);
    let mark = report.segments[2].mark.expect("a mark");
    assert_eq!(
        (mark.position, mark.last.map(|last| last.index)),
        (348, Some(5))
    );
    assert_eq!(report.identity.map(|identity| identity.node), Some(1));
}

#[tokio::test(start_paused = true)]
async fn inspection_and_recovery_detect_the_same_missing_segments() {
    for first in [0, 116, 232] {
        let files = three_segments().await;
        files.remove(&segment_path(first)).expect("removed");
        assert!(open(&files, 120).is_err(), "{first}");
        assert!(!inspected(&files).1.sound(), "{first}");
    }
}

#[tokio::test(start_paused = true)]
async fn inspection_does_not_report_an_unreadable_segment_as_missing() {
    for first in [0, 116, 232] {
        let files = three_segments().await;
        let mut damaged = files.bytes(&segment_path(first)).expect("the segment");
        damaged[20] ^= 1;
        damaged[12288 + 20] ^= 1;
        files.put(&segment_path(first), damaged);
        let findings = inspected(&files).1.findings;
        assert!(
            findings.iter().all(|found| !found.what.contains("missing")),
            "{findings:?}"
        );
        assert_eq!(findings[0].path, segment_path(first));
    }
}

#[tokio::test(start_paused = true)]
async fn inspection_detects_a_stale_vote_file() {
    let files = three_segments().await;
    let path = std::path::Path::new(DIR).join(VOTE);
    let old = files.bytes(&path).expect("the vote file");
    let log = open(&files, 120).expect("opens");
    vote_in(&log, 7).await;
    append_all(&log, 7, 6, &["06"]).await;
    log.close().await.expect("closes");
    assert!(inspected(&files).1.sound());
    files.put(&path, old);
    let report = inspected(&files).1;
    assert!(!report.sound());
    assert!(
        report.findings[0].what.contains("a vote was lost"),
        "{report:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn inspection_locates_damage_and_distinguishes_it_from_a_torn_tail() {
    let files = three_segments().await;
    let mut flipped = bytes(&files);
    flipped[HEADER + FRAMED + 57] ^= 1;
    files.put(&segment_path(0), flipped.clone());
    let (entries, report) = inspected(&files);
    assert_eq!(entries, 5);
    assert!(!report.sound());
    let finding = &report.findings[0];
    assert_eq!(
        (finding.offset as usize, finding.index),
        (HEADER + FRAMED, Some(1))
    );
    assert_eq!(bytes(&files), flipped, "inspection modified the file");

    let torn = crashed().await;
    let mut tail = bytes(&torn);
    tail[HEADER + 5 * FRAMED + 10] ^= 1;
    torn.put(&segment_path(0), tail);
    let (entries, report) = inspected(&torn);
    assert_eq!((entries, report.sound()), (5, true));
    assert_eq!(report.findings.len(), 1);
    assert_eq!(report.findings[0].index, Some(5));
}

fn segments(files: &FaultyFiles) -> Vec<String> {
    let names = files.list(&std::path::Path::new(DIR).join("log"));
    let names = names.expect("a directory").into_iter();
    names.filter(|name| name.ends_with(".seg")).collect()
}

#[tokio::test(start_paused = true)]
async fn missing_newest_segments_are_detected() {
    let files = three_segments().await;
    let names = segments(&files);
    assert_eq!(names.len(), 3);
    for kept in 0..names.len() {
        let copy = files.fork();
        for name in &names[kept..] {
            let path = std::path::Path::new(DIR).join("log").join(name);
            copy.remove(&path).expect("removed");
        }
        match open(&copy, 120) {
            Err(error @ OpenError::Missing { .. }) => {
                assert!(error.to_string().contains(&names[2]), "{error}");
            }
            Err(error) => panic!("{kept} kept: {error}"),
            Ok(_) => panic!("opens with {kept} of 3 segments"),
        }
    }
    assert_eq!(contents(&open(&files, 120).expect("opens")).await.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn a_segment_removed_by_truncation_is_not_reported_missing() {
    let files = three_segments().await;
    let log = open(&files, 120).expect("opens");
    log.truncate_after(Some(0)).await.expect("truncates");
    log.close().await.expect("closes");
    let log = open(&files, 120).expect("opens");
    assert_eq!(contents(&log).await.len(), 1);
    log.truncate_after(None).await.expect("truncates");
    log.close().await.expect("closes");
    assert_eq!(segments(&files).len(), 0);
    open(&files, 120).expect("opens");
}
