//! Builds run files in small steps, by a k-way merge of the key tables of their segments.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorumlog_raft::Position;

use crate::index::run_file::{self, Coverage, Member, RunWriter};
use crate::index::run_set::next_run;
use crate::index::sealed::Sealed;
use crate::persist::files::TEMPORARY_SUFFIX;
use crate::persist::shared::Shared;
use crate::{Store, StoreError};

/// Number of blocks in one read of a segment's key table, about 64 KiB.
const READ_BLOCKS: usize = 16;
/// The cost of one such read, in merged keys.
const READ_COST: usize = 2048;
/// The cost after which a step ends. An average step reads 1 MiB.
const STEP_COST: usize = 96 * 1024;

/// The only writer of a store's run files.
#[derive(Default)]
pub struct RunBuilder {
    merge: Option<Merge>,
    /// The position from which the next run is chosen. It moves past a run that has failed, so that
    /// one unreadable segment does not leave all later segments without a run.
    from: Position,
}

impl RunBuilder {
    /// Does a bounded amount of work, and returns whether more is left. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails after an I/O error, or if there is a file to write and the disk has less than
    /// `free_min` bytes available. The partial file is deleted, and a later step starts it again.
    pub fn step(&mut self, store: &Store, free_min: u64) -> Result<bool, StoreError> {
        let shared = &*store.shared;
        if shared.load_next_run() {
            return Ok(true);
        }
        let built = self.build(shared, free_min);
        let removed = match self.merge {
            Some(_) => Ok(()),
            None => remove_unused(shared),
        };
        removed
            .and(built)
            .map_err(StoreError::io(&shared.key_runs.dir))
    }

    fn build(&mut self, shared: &Shared, free_min: u64) -> io::Result<bool> {
        let from = self.from;
        let running = self.merge.take();
        let segments = match &running {
            Some(merge) => merge.segments.clone(),
            None => plan(shared, from),
        };
        let Some(last) = segments.last() else {
            self.from = 0;
            return Ok(from > 0);
        };
        if shared.files.free_bytes(&shared.log.dir())? < free_min {
            return Err(io::ErrorKind::StorageFull.into());
        }
        // This value remains only if the step fails.
        self.from = last.end;
        let mut merge = match running {
            Some(merge) => merge,
            None => Merge::start(shared, segments)?,
        };
        if merge.advance(shared)? {
            self.merge = Some(merge);
        } else {
            merge.finish(shared)?;
        }
        self.from = from;
        Ok(true)
    }
}

/// Returns the segments of the next run at or after `from`, or no segments.
fn plan(shared: &Shared, from: Position) -> Vec<Arc<Sealed>> {
    let all = shared.read().sealed.clone();
    let sealed = &all[all.partition_point(|segment| segment.first < from)..];
    let runs = sealed
        .iter()
        .map(|segment| shared.key_runs.at(segment.first));
    let lengths = runs.map(|run| run.map_or(0, |run| run.coverage.members.len()));
    let covered_by: Vec<usize> = lengths.collect();
    sealed[next_run(&covered_by).unwrap_or_default()].to_vec()
}

/// Deletes the files that are partial, replaced, unusable, or only about deleted segments.
fn remove_unused(shared: &Shared) -> io::Result<()> {
    let runs = &shared.key_runs;
    let trimmed = shared.read().metadata.trimmed;
    runs.retain(|run| run.coverage.positions().end > trimmed);
    let used = runs.file_names();
    // The directory does not exist before the first run.
    for name in shared.files.list(&runs.dir).unwrap_or_default() {
        if name.contains(run_file::SUFFIX) && !used.contains(&name) {
            shared.files.remove(&runs.dir.join(name))?;
        }
    }
    Ok(())
}

/// The progress of a merge in the key table of one segment.
#[derive(Clone, Default)]
struct Cursor {
    /// The hashes that are read but not merged, in descending order.
    hashes: Vec<u64>,
    next_block: usize,
    has_read_all: bool,
}

/// A run file that is being written.
struct Merge {
    segments: Vec<Arc<Sealed>>,
    cursors: Vec<Cursor>,
    /// The next row of each segment that has more keys and is not in `missing`.
    heads: BinaryHeap<Reverse<u64>>,
    /// The numbers of the segments whose next row must be added to `heads`.
    missing: Vec<usize>,
    coverage: Coverage,
    temporary: PathBuf,
    writer: RunWriter,
}

impl Merge {
    fn start(shared: &Shared, segments: Vec<Arc<Sealed>>) -> io::Result<Merge> {
        let members = segments.iter().map(|segment| Member {
            first: segment.first,
            end: segment.end,
            stored_s: 0..=u32::MAX,
        });
        let members: Vec<Member> = members.collect();
        let coverage = Coverage {
            first: members[0].first,
            fingerprint: shared.fingerprint(&members)?,
            members,
        };
        let dir = &shared.key_runs.dir;
        shared.files.create_dir_all(dir)?;
        remove_unused(shared)?;
        let temporary = dir.join(coverage.file_name() + TEMPORARY_SUFFIX);
        Ok(Merge {
            writer: RunWriter::new(shared.files.open(&temporary, true)?),
            cursors: vec![Cursor::default(); segments.len()],
            heads: BinaryHeap::new(),
            missing: (0..segments.len()).collect(),
            segments,
            coverage,
            temporary,
        })
    }

    /// Merges the keys of one step. Returns `false` if all keys are merged.
    fn advance(&mut self, shared: &Shared) -> io::Result<bool> {
        let mut cost = 0;
        while cost < STEP_COST {
            if let Some(number) = self.missing.pop() {
                let cursor = &self.cursors[number];
                if cursor.hashes.is_empty() && !cursor.has_read_all {
                    self.read_more(shared, number).map_err(io::Error::other)?;
                    cost += READ_COST;
                }
                if let Some(hash) = self.cursors[number].hashes.pop() {
                    self.heads.push(Reverse(run_file::row(hash, number)));
                }
            } else if let Some(Reverse(row)) = self.heads.pop() {
                self.writer.push(row);
                self.missing.push(run_file::number_of(row));
                cost += 1;
            } else {
                return Ok(false);
            }
        }
        self.writer.flush()?;
        Ok(true)
    }

    fn read_more(&mut self, shared: &Shared, number: usize) -> Result<(), StoreError> {
        let segment = &self.segments[number];
        let cursor = &mut self.cursors[number];
        let member = &mut self.coverage.members[number];
        let blocks = cursor.next_block..cursor.next_block + READ_BLOCKS;
        cursor.next_block = blocks.end;
        let keys = shared.with_index(segment, |index| {
            member.stored_s = index.stored_s.clone();
            cursor.has_read_all = blocks.end >= index.key_blocks();
            index.keys_in(blocks.clone())
        })?;
        match keys {
            Some(keys) => cursor.hashes = keys.iter().rev().map(|key| key.hash).collect(),
            // A truncation can undo the deletion, so the file must not claim to have these keys.
            None => self.coverage.first = self.coverage.first.max(segment.end),
        }
        Ok(())
    }

    /// Publishes the file. The directory is not synced, because a missing file is rebuilt.
    fn finish(self, shared: &Shared) -> io::Result<()> {
        if self.coverage.positions().end <= shared.read().metadata.trimmed {
            return Ok(());
        }
        let name = self.coverage.file_name();
        self.writer.finish(&self.coverage)?;
        let path = shared.key_runs.dir.join(&name);
        shared.files.rename(&self.temporary, &path)?;
        shared.load_run(&name)
    }
}
