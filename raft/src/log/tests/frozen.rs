//! Freezes the files of the log at level 1. The samples must not change.

use std::path::Path;

use super::support::{DIR, open, segment_path, three_segments};
use crate::env::recorded::Samples;
use crate::history::{self, Summary};
use crate::log::Note;
use crate::log::format::codec::{encode_members, framed};
use crate::types::{AppliedMark, Checkpoint, EntryId, Members, Peer, Stamp, Terms};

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
