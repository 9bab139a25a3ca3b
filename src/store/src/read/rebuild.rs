//! Reads and writes the index and checkpoint files of sealed segments.
//!
//! A missing or damaged file is rebuilt by replaying its segment on the preceding checkpoint. The
//! checkpointer decides when the files are first written.

use std::io;
use std::path::Path;

use parking_lot::MutexGuard;
use quorumlog_raft::log::ScannedEntry;
use quorumlog_raft::offline::{OnProgress, Progress};
use quorumlog_raft::{AppliedMark, Checkpoint, LogReader, Position};
use quorumlog_runtime::env::Files;

use crate::StoreError;
use crate::index::index_file::{self, IndexFile, Source};
use crate::index::sealed::Sealed;
use crate::persist::files::replace_file;
use crate::persist::shared::Shared;
use crate::persist::{checkpoint, dedup_keys, restore};
use crate::state::State;
use crate::state::apply::EntryContext;
use crate::state::dedup::EncodedSlot;

impl Shared {
    /// Calls `read` on a segment's index, and rebuilds the index if that fails. Returns `None` if
    /// retention has deleted the segment. May block on disk I/O.
    pub(crate) fn with_index<T>(
        &self,
        sealed: &Sealed,
        mut read: impl FnMut(&IndexFile) -> io::Result<T>,
    ) -> Result<Option<T>, StoreError> {
        let path = index_file::path(&self.log.dir(), sealed.first);
        let mut attempt = || {
            let source = match sealed.unwritten() {
                Some(bytes) => Source::Memory(bytes),
                None => Source::File(self.files.open(&path, false)?),
            };
            read(&IndexFile::open(source, sealed.first, sealed.end)?)
        };
        let is_gone = || sealed.end <= self.read().metadata.trimmed;
        match attempt() {
            Ok(found) => return Ok(Some(found)),
            Err(_) if is_gone() => return Ok(None),
            Err(_) => {}
        }
        // Retry under the lock, so that only the first of several readers rebuilds the index.
        let writing = self.writing();
        let found = attempt().or_else(|error| {
            tracing::warn!(
                "rebuilding the index file {} from the log: {error}",
                path.display()
            );
            sealed.set_unwritten(self.replay_to(sealed.end)?.1.unwritten());
            if let Err(error) = self.write_index(sealed, &writing) {
                tracing::warn!(
                    "cannot write the index file {}, keeping the index in memory: {error}",
                    path.display()
                );
            }
            attempt().map_err(StoreError::io(&path))
        });
        if is_gone() { Ok(None) } else { found.map(Some) }
    }

    /// Returns the checkpoint at the end of a sealed segment, rebuilding it if necessary. May block
    /// on disk I/O.
    pub(crate) fn checkpoint_at(&self, end: Position) -> Result<Checkpoint, StoreError> {
        let snapshot = || self.log.snapshot();
        checkpoint::read(&*self.files, &self.checkpoints, end, snapshot).or_else(|error| {
            // A missing file is normal during a catch-up: the checkpointer skips checkpoints while
            // it is behind, and a trim can be applied before the checkpoint is written.
            if error.kind() == io::ErrorKind::NotFound {
                tracing::info!("building the checkpoint at position {end} from the log");
            } else {
                tracing::warn!("rebuilding the checkpoint at position {end} from the log: {error}");
            }
            let writing = self.writing();
            let (state, sealed) = self.replay_to(end)?;
            let (file, keys) = (
                checkpoint::encode(&state),
                state.window.slots_from(sealed.first),
            );
            // A purge needs this checkpoint to free a full disk, so a failed write is not an error.
            if let Err(error) = self.write_checkpoint(end, &keys, Some(&file), &writing) {
                tracing::warn!("cannot write the checkpoint at position {end}: {error}");
            }
            let bytes = checkpoint::with_keys(&file, &state.window.slots_from(0));
            checkpoint::verify(bytes, end).map_err(StoreError::io(&self.checkpoints))
        })
    }

    pub(crate) fn writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }

    /// Moves an index from memory to its file. The directory is not synced, because a missing index
    /// is rebuilt.
    pub(crate) fn write_index(
        &self,
        sealed: &Sealed,
        _writing: &MutexGuard<'_, ()>,
    ) -> io::Result<()> {
        if let Some(bytes) = sealed.unwritten() {
            replace_file(
                &*self.files,
                &index_file::path(&self.log.dir(), sealed.first),
                &[&bytes],
            )?;
            sealed.set_unwritten(None);
        }
        Ok(())
    }

    /// Writes the key file and the checkpoint file of the segment that ends at `end`.
    pub(crate) fn write_checkpoint(
        &self,
        end: Position,
        keys: &[EncodedSlot],
        file: Option<&[u8]>,
        _writing: &MutexGuard<'_, ()>,
    ) -> io::Result<()> {
        // The directory may have been deleted. It is restored only while the log's directory
        // exists.
        if self.files.exists(&self.log.dir())? {
            self.files.create_dir_all(&self.checkpoints)?;
        }
        dedup_keys::write(&*self.files, &self.checkpoints, end, keys)?;
        if let Some(file) = file {
            let path = checkpoint::path(&self.checkpoints, end);
            replace_file(&*self.files, &path, &[file])?;
        }
        self.files.sync_dir(&self.checkpoints)
    }

    /// Replays the log up to the segment boundary `end`. Returns the state and the last sealed
    /// segment.
    fn replay_to(&self, end: Position) -> Result<(State, Sealed), StoreError> {
        let state = restore::newest_state(&*self.files, &*self.log, &self.checkpoints, end - 1);
        let mut state = state.map_err(StoreError::io(&self.checkpoints))?;
        loop {
            let segment = self
                .log
                .segment_at(state.segment)
                .filter(|segment| segment.1 <= end);
            let (first, until) =
                segment.ok_or(quorumlog_raft::log::ReadError::OutOfRange(state.segment))?;
            let mut replayed = Ok(());
            self.log.scan(first, until, &mut |entry| {
                if replayed.is_ok() {
                    replayed = replay(&mut state, entry, until);
                }
            })?;
            replayed?;
            let sealed = state.seal(until);
            if until == end {
                return Ok((state, sealed));
            }
        }
    }
}

/// The last retained message of a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub struct QueueEnd {
    /// The name of the topic.
    pub topic: String,
    /// The id of the queue.
    pub queue: i32,
    /// The queue offset of the message.
    pub last_offset: i64,
}

/// Replays `log` from the newest checkpoint in the data directory `dir`, and returns the sorted
/// ends of the queues that have messages. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if a checkpoint or the log cannot be read, or if an entry cannot be replayed.
pub fn queue_ends(
    files: &dyn Files,
    dir: &Path,
    log: &LogReader,
    progress: OnProgress<'_>,
) -> Result<Vec<QueueEnd>, StoreError> {
    let state = restore::newest_state(files, log, &dir.join("checkpoint"), Position::MAX);
    let mut state = state.map_err(StoreError::io(dir))?;
    let (origin, segments) = (state.segment, log.segments());
    let end = segments.last().map_or(origin, |segment| segment.1);
    for (first, until) in segments {
        let (start, mut replayed) = (state.segment, Ok(()));
        if until <= start {
            continue;
        }
        log.scan(first, until, &mut |entry| {
            if replayed.is_ok() && entry.payload_position > start {
                replayed = replay(&mut state, entry, until);
            }
        })?;
        replayed?;
        state.seal(until);
        progress(Progress {
            is_verifying: true,
            done: until - origin,
            total: end - origin,
        });
    }
    let mut ends = Vec::new();
    for topic in state.topics.iter() {
        ends.extend(topic.queues.iter().filter_map(|(id, queue)| {
            Some(QueueEnd {
                topic: topic.name.to_string(),
                queue: *id,
                last_offset: queue.last_before(queue.next())?,
            })
        }));
    }
    ends.sort_unstable();
    Ok(ends)
}

/// Applies one scanned entry. `end` is the end of the entry's segment: the recorded apply progress
/// is used only after the whole segment has been replayed.
fn replay(state: &mut State, entry: ScannedEntry, end: Position) -> Result<(), StoreError> {
    let mark = state.mark.take();
    let parts = mark.map(|mark| (mark.terms, (mark.members_id, mark.members)));
    let (mut terms, before) = parts.unwrap_or_default();
    terms.record(entry.id.term, entry.id.index, entry.stamp);
    let changed = entry.members.map(|members| (Some(entry.id), members));
    let (members_id, members) = changed.unwrap_or(before);
    state.enter_level(members.level());
    state.mark = Some(AppliedMark {
        id: entry.id,
        end,
        members_id,
        members,
        terms,
    });
    if entry.payload.is_empty() {
        return Ok(());
    }
    let mut context = EntryContext {
        payload_position: entry.payload_position,
        grown: &mut Vec::new(),
    };
    let applied = state.apply(&entry.payload, &mut context);
    applied.map(drop).map_err(|error| StoreError::Damaged {
        position: entry.payload_position + error.at as u64,
        what: error.to_string(),
    })
}
