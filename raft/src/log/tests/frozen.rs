//! Freezes the files of the log at level 1. The samples must not change.

use std::path::Path;

use quorumlog_runtime::env::recorded::Samples;

use super::support::{DIR, open, segment_path, three_segments};
use crate::history::{self, Summary};
use crate::log::format::codec::{encode_members, framed};
use crate::log::format::{generation, header, names, snapshot};
use crate::log::{AddressList, Note};
use crate::types::{
    AppliedMark, Checkpoint, EntryId, Members, Peer, REMOTE_IDS, Stamp, Terms, UNKNOWN_CANDIDATE,
    first_term_of,
};

const BLOCK: usize = 4096;

/// Returns the magic number and the content of the current slot in the first two blocks. The other
/// bytes depend on the number of writes, which is not a part of the format.
fn current_slot(blocks: &[u8]) -> Vec<u8> {
    let sequence = |slot: &&[u8]| u64::from_le_bytes(slot[8..16].try_into().unwrap());
    let slot = blocks.chunks(BLOCK).take(2).max_by_key(sequence).unwrap();
    [&slot[..4], &slot[16..64]].concat()
}

fn mark() -> AppliedMark {
    let mut terms = Terms::default();
    terms.record(1, 0, Some(Stamp { id: 7, wall_ms: 8 }));
    AppliedMark {
        id: EntryId { term: 1, index: 1 },
        end: 2 * framed(2),
        members_id: Some(EntryId { term: 1, index: 0 }),
        members: Members {
            voters: vec![vec![1]],
            nodes: [(1, Peer::at("a:1")), (2, Peer::at("b:2"))].into(),
        },
        terms,
    }
}

#[tokio::test(start_paused = true)]
async fn level_1_has_the_recorded_files() {
    let (files, dir, mark) = (three_segments().await, Path::new(DIR), mark());
    let log = open(&files, 120).unwrap();
    let snapshot = Checkpoint {
        mark: mark.clone(),
        bytes: "state".into(),
    };
    log.save_snapshot(snapshot).await.unwrap();
    log.purge(mark.id, Some(mark.end)).await.unwrap();
    log.close().await.unwrap();
    for note in [Note::LostMaster, Note::TruncateAfter] {
        note.write(&files, dir, Some(&[1, 20, 300])).unwrap();
    }
    let summary = Summary {
        terms: mark.terms,
        ..Summary::default()
    };
    history::file::write(&files, dir, &summary).unwrap();

    let mut samples = Samples::default();
    let read = |name: &str| files.bytes(&dir.join(name)).expect(name);
    for name in ["snapshot.0", "history", "lost-master", "truncate-after"] {
        samples.add(name, &read(name));
    }
    for copy in read("node.id").chunks(BLOCK) {
        samples.add("node.id", &copy[..copy.len().min(64)]);
    }
    for name in ["vote", "purged"] {
        samples.add(name, &current_slot(&read(name)));
    }
    let sealed = segment_path(mark.end);
    let table = files.bytes(&sealed.with_extension("entries")).unwrap();
    samples.add("entry positions", &table);
    let last = files.bytes(&segment_path(2 * mark.end)).unwrap();
    samples.add("segment header", &last[..72]);
    samples.add("durable mark", &current_slot(&last[BLOCK..]));
    samples.add("copy of the header", &last[3 * BLOCK..][..72]);
    samples.add("entries", &last[4 * BLOCK..][..mark.end as usize]);
    samples.add("membership", &encode_members(&mark.members));
    samples.assert_recorded("level-1/log-files.txt");
}

/// A version that ignored one of these files would lose a restriction, or its peers.
#[test]
fn the_names_of_optional_files() {
    assert_eq!(names::DAMAGED, "damaged");
    assert_eq!(names::FENCED, "fenced");
    assert_eq!(names::FOUNDER, "founder");
    assert_eq!(names::RESYNC_MARKER, "unfilled");
    assert_eq!(names::UNRECOVERED, "unrecovered");
    assert_eq!(snapshot::RECEIVED, "snapshot.received");
    assert_eq!(AddressList::Fence.file_name(), "fence-list");
    assert_eq!(AddressList::Voters.file_name(), "voter-list");
}

#[test]
fn the_marks_of_backups_and_recoveries() {
    let block = [&[0; 2048][..], b"QLBACKUP"].concat();
    assert!(header::has_backup_stamp(&block));
    assert_eq!(generation::next_name("g", 7), "g.recovered-7");
    assert_eq!(
        generation::rehearsal_name("g", 7),
        "g.recovered-rehearsal-7"
    );
}

#[test]
fn the_ranges_of_ids_and_terms() {
    assert_eq!(REMOTE_IDS, 1_000_001..1 << 31);
    assert_eq!(UNKNOWN_CANDIDATE, 1 << 63);
    assert_eq!(first_term_of(1), 1 << 42);
}
