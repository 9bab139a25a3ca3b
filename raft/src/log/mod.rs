//! The node's on-disk Raft log: segment files, log writer, vote file, snapshots and recovery.
//!
//! This module owns the log's files in the data directory. It does not depend on peers or on
//! openraft.
//!
//! A change takes effect in memory first, under one lock, and is visible to readers immediately. A
//! single writer then applies the queued changes to disk in the same order. An entry is reported
//! durable only after fsync, and a failed write or fsync stops the log permanently.

mod boundary;
mod check;
mod error;
pub(crate) mod format;
pub mod inspect;
mod lost_files;
mod open;
mod options;
mod read;
mod recovery;
mod repair;
mod shared;
mod snapshot;
mod tail_copy;
mod writer;
mod zeroing;

#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumlog_runtime::env::WriterMode;
use tokio::sync::{oneshot, watch};

pub use self::boundary::TrimPosition;
pub(crate) use self::check::Held;
pub(crate) use self::error::{MOUNT_AGAIN, is_lost};
pub use self::error::{OpenError, ReadError};
pub use self::format::address_list::AddressList;
use self::format::codec::{self, Record};
pub use self::format::generation::{base_name, is_rehearsal, supersedes};
pub use self::format::header::Mark;
pub use self::format::identity::{Identity, check_readable, identity_in, identity_of};
use self::format::names::{FOUNDER, RESYNC_MARKER};
pub(crate) use self::format::note::Note;
pub use self::format::purged::Purged;
use self::format::resync_marker;
pub use self::format::vote::{Vote, vote_of};
pub use self::open::{forget_identity, is_blank};
pub use self::options::FlushMode;
pub(crate) use self::options::Options;
use self::read::entries;
pub use self::read::reader::{LogReader, ScannedEntry};
pub(crate) use self::recovery::lost_vote::lost_vote;
pub(crate) use self::recovery::tail::beginning;
pub(crate) use self::repair::damaged_segments::Damage;
pub(crate) use self::repair::gaps::{Gap, Loss, Survey};
pub(crate) use self::repair::patch::{Checked, Extent, Patch, Proven};
pub(crate) use self::repair::raw_directory::{Directory, Locked, Wanted};
pub(crate) use self::repair::replacement::Replacement;
use self::shared::Shared;
use self::shared::queue::{Done, Job};
pub(crate) use self::shared::state::NewEntry;
use self::shared::state::State;
pub use self::zeroing::Zeroing;
use crate::timeline::{Milestone, Timeline};
use crate::types::{EntryId, Members, Position};

/// Total size in bytes of the entries queued for the writer at which [`Log::wait_for_capacity`]
/// starts to apply backpressure.
const MAX_WAITING: u64 = 64 << 20;

/// Handle to the node's log. Cheap to clone. When the last handle is dropped, the writer finishes
/// the queued jobs and stops.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
    _owner: Arc<Owner>,
}

/// The last entries of a log, and the positions after them.
pub(crate) struct Ends {
    pub appended: Option<EntryId>,
    pub durable: Option<EntryId>,
    pub position: Position,
    pub durable_position: Position,
}

/// Guard that stops the writer when the last [`Log`] handle is dropped.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        let done: Done = Box::new(|_| {});
        // The push fails only if the writer has already stopped.
        let _ = self.0.queue.push(Job::Close { done });
    }
}

impl Log {
    fn of(shared: Arc<Shared>) -> Log {
        Log {
            _owner: Arc::new(Owner(shared.clone())),
            shared,
        }
    }

    /// Returns a handle that reads the log by byte position.
    pub fn reader(&self) -> LogReader {
        LogReader::of(self.shared.clone())
    }

    /// Returns the recent times of the node's entries and background work.
    pub fn timeline(&self) -> &Timeline {
        &self.shared.timeline
    }

    /// Returns the last entry, which may not be durable yet. For an empty log, returns the last
    /// purged entry.
    pub fn appended(&self) -> Option<EntryId> {
        self.shared.state.lock().last
    }

    /// Returns the ends of the log at one instant.
    pub(crate) fn ends(&self) -> Ends {
        let state = self.shared.state.lock();
        Ends {
            appended: state.last,
            durable: state.durable,
            position: state.end,
            durable_position: state.durable_end,
        }
    }

    /// Returns the last entry that is durable on this node.
    pub fn durable(&self) -> Option<EntryId> {
        self.shared.state.lock().durable
    }

    /// Returns the position up to which this node counts as having stored the log: after the fsync,
    /// or with `ASYNC_FLUSH` after the write.
    pub fn stored_end(&self) -> Position {
        let state = self.shared.state.lock();
        match self.shared.options.flush {
            FlushMode::Sync | FlushMode::Marked => state.durable_end,
            FlushMode::Async { .. } => state.written,
        }
    }

    /// Returns the index of the last entry that is both committed and durable on this node.
    pub fn stored(&self) -> Option<u64> {
        let state = self.shared.state.lock();
        let committed = state.committed.max(state.purged.map(|purged| purged.id));
        Some(committed?.index.min(state.durable?.index))
    }

    /// Returns whether this is the log of a witness, whose snapshot has no state.
    pub fn is_witness(&self) -> bool {
        self.shared.options.is_witness
    }

    /// Returns the last purged entry.
    pub fn purged(&self) -> Option<EntryId> {
        self.shared.state.lock().purged.map(|purged| purged.id)
    }

    /// Returns whether the resync marker exists: this node may have lost votes or entries that it
    /// acknowledged earlier.
    pub fn needs_resync(&self) -> bool {
        self.shared.needs_resync.load(Ordering::Acquire)
    }

    /// Durably removes the marker file which records that this node must resync.
    pub async fn mark_resynced(&self) -> io::Result<()> {
        if !self.needs_resync() {
            return Ok(());
        }
        let shared = self.shared.clone();
        self.blocking(move || {
            let path = shared.options.dir.join(RESYNC_MARKER);
            resync_marker::remove(shared.files.as_ref(), &path)?;
            shared.needs_resync.store(false, Ordering::Release);
            Ok(())
        })
        .await
    }

    /// Returns the group name, including its generation.
    pub fn group_name(&self) -> String {
        self.shared.identity.lock().group.clone()
    }

    /// Durably changes the generation in the group name.
    pub async fn set_group_name(&self, name: &str) -> io::Result<()> {
        let group = name.to_string();
        self.change_identity(move |own| own.group = group).await
    }

    /// Returns whether a recovery started this log's generation on this node, and no majority is
    /// known to have resynced from it yet.
    pub fn is_founder(&self) -> bool {
        self.shared.is_founder.load(Ordering::Acquire)
    }

    /// Durably removes the marker for which [`Log::is_founder`] returns true.
    pub async fn remove_founder_marker(&self) -> io::Result<()> {
        self.shared.is_founder.store(false, Ordering::Release);
        let (files, path) = (
            self.shared.files.clone(),
            self.shared.options.dir.join(FOUNDER),
        );
        self.blocking(move || resync_marker::remove(files.as_ref(), &path))
            .await
    }

    /// Returns the bytes left in the active segment if the disk was too full to preallocate the
    /// next one. Returns `None` if the next segment exists or is being preallocated.
    pub fn bytes_before_roll(&self) -> Option<u64> {
        if !self.shared.next_segment_missing.load(Ordering::Acquire) {
            return None;
        }
        let state = self.shared.state.lock();
        let (Some(table), Some(segment)) = (&state.active, state.segments.last()) else {
            return Some(0);
        };
        Some(segment.header.capacity.saturating_sub(table.used()))
    }

    /// Returns whether the disk is too full to preallocate whole segments.
    pub fn has_sparse_segments(&self) -> bool {
        self.shared.has_sparse_segments.load(Ordering::Acquire)
    }

    /// Asks the writer to free the space of the next segment, and to use sparse segments until the
    /// disk has room again. Returns whether the log has preallocated whole segments so far.
    pub fn release_preallocation(&self) -> bool {
        // Only a writer thread preallocates, so nothing else would clear the flag.
        if self.shared.writer != WriterMode::Thread {
            return false;
        }
        let was_sparse = self.shared.has_sparse_segments.swap(true, Ordering::AcqRel);
        self.retry_preallocation();
        !was_sparse
    }

    /// Asks the writer to retry the preallocation of the next segment.
    pub fn retry_preallocation(&self) {
        // The push fails only if the log is closed, which needs no next segment.
        let _ = self.push(Job::Prepare);
    }

    /// Returns the position after the last appended entry.
    pub fn end_position(&self) -> Position {
        self.shared.state.lock().end
    }

    /// Returns the first position of the segment that holds `position`. The end of the log belongs
    /// to the last segment.
    pub fn segment_of(&self, position: Position) -> Option<Position> {
        let state = self.shared.state.lock();
        let at = state.segment_of(position)?;
        state.segments.get(at).map(|segment| segment.header.first)
    }

    /// Returns the last saved vote, or `None` if this node has never voted.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.state.lock().vote
    }

    /// Returns the last entry recorded as committed.
    pub fn committed(&self) -> Option<EntryId> {
        self.shared.state.lock().committed
    }

    /// Durably creates the resync marker, because this node may lack data that it acknowledged.
    pub async fn mark_needs_resync(&self) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || {
            let path = shared.options.dir.join(RESYNC_MARKER);
            resync_marker::create(shared.files.as_ref(), &path).map_err(io::Error::other)?;
            shared.needs_resync.store(true, Ordering::Release);
            Ok(())
        })
        .await
    }

    /// Returns the numbers in a note, or `None` if the note does not exist.
    pub async fn note<const N: usize>(&self, note: Note) -> io::Result<Option<[u64; N]>> {
        let shared = self.shared.clone();
        self.blocking(move || note.read(&*shared.files, &shared.options.dir))
            .await
    }

    /// Durably writes a note, or removes it if `value` is `None`.
    pub async fn set_note(&self, note: Note, value: Option<Vec<u64>>) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || note.write(&*shared.files, &shared.options.dir, value.as_deref()))
            .await
    }

    /// Copies the entries after index `keep` to a separate directory and returns its path, or
    /// `None` if there are no such entries. The caller must not append concurrently.
    pub async fn copy_tail(&self, keep: Option<u64>) -> io::Result<Option<PathBuf>> {
        self.barrier().await?;
        let shared = self.shared.clone();
        self.blocking(move || tail_copy::copy(&shared, keep)).await
    }

    /// Returns the newest membership in the log or its snapshot. A membership entry always starts a
    /// segment, so only first entries are read.
    pub async fn last_members(&self) -> io::Result<Option<Members>> {
        let mut segments = self.shared.state.lock().segments.clone();
        segments.retain(|segment| segment.may_have_membership);
        for segment in segments.iter().rev() {
            let first = segment.header.first_index;
            let entries = self.read_entries(first..first + 1, 0).await?;
            if let Some(entry) = entries.first()
                && entry.kind == codec::Kind::Membership
            {
                return Ok(codec::decode_members(&entry.payload));
            }
        }
        Ok(self.snapshot_mark().map(|mark| mark.members))
    }

    /// Records the last committed entry. It is persisted when the writer next updates the durable
    /// mark in the segment header.
    pub fn set_committed(&self, committed: Option<EntryId>) {
        self.shared.state.lock().committed = committed;
        if let Some(id) = committed {
            self.timeline().reach(Milestone::Committed, id.index);
        }
    }

    /// Returns the last entry of each term within `from..=to`, oldest first. Reads the entry table
    /// only of segments in which the term changes. May block.
    pub fn last_of_terms(&self, from: u64, to: u64) -> io::Result<Vec<EntryId>> {
        entries::last_of_terms(&self.shared, from, to)
    }

    /// Reads the entries of `range` that the log holds, oldest first. Returns at most `limit`
    /// bytes, but at least one entry. Does not block the runtime.
    pub async fn read_entries(&self, range: Range<u64>, limit: u64) -> io::Result<Vec<Record>> {
        if let Some(records) = entries::read_cached(&self.shared, &range, limit) {
            return Ok(records);
        }
        let shared = self.shared.clone();
        self.read_repaired(move || entries::read(&shared, range, limit))
            .await
    }

    /// Runs blocking disk I/O on tokio's blocking pool, or inline in the simulation.
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self.shared.writer {
            WriterMode::Task => work(),
            WriterMode::Thread => tokio::task::spawn_blocking(work)
                .await
                .unwrap_or_else(|error| Err(io::Error::other(error))),
        }
    }

    /// Returns a channel that receives the reason if a write or fsync fails. The log then accepts
    /// no more writes, and the process must exit.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.shared.fatal.subscribe()
    }

    /// Waits until the writer's queue is below its size limit.
    pub async fn wait_for_capacity(&self) {
        self.shared.queue.wait_for_capacity(MAX_WAITING).await;
    }

    /// Appends entries, which are readable as soon as this returns.
    ///
    /// `done` is called once the entries are durable (with `ASYNC_FLUSH`, written), or with the
    /// error that stopped the log. Entries that do not follow the last entry are rejected without
    /// calling `done`.
    pub fn append(&self, entries: Vec<NewEntry>, done: Done) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        self.check(&state)?;
        if entries.is_empty() {
            return self.push(Job::Barrier { done });
        }
        for job in state.append(entries, done)? {
            self.push(job)?;
        }
        Ok(())
    }

    /// Waits until all earlier appends are durable (with `ASYNC_FLUSH`, written).
    pub async fn barrier(&self) -> io::Result<()> {
        self.wait(|done| self.push(Job::Barrier { done })).await
    }

    /// Durably saves a vote, ordered after all queued writes.
    pub async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        self.wait(|done| self.push(Job::Vote { vote, done })).await
    }

    /// Durably removes every entry after index `keep`, or all entries if `keep` is `None`.
    pub async fn truncate_after(&self, keep: Option<u64>) -> io::Result<()> {
        self.wait(|done| {
            let table = entries::table_to_reopen(&self.shared, keep)?;
            let mut state = self.shared.state.lock();
            self.check(&state)?;
            self.push(state.truncate_after(keep, table, done)?)
        })
        .await
    }

    /// Durably purges all entries up to and including `upto`, and deletes the segments that hold no
    /// later entry.
    ///
    /// If `upto` is beyond the last entry, the log continues at position `end`.
    pub async fn purge(&self, upto: EntryId, end: Option<Position>) -> io::Result<()> {
        self.wait(|done| self.begin_purge(upto, end, done)).await
    }

    /// Like [`Log::purge`], but calls `done` on completion instead of waiting.
    pub fn begin_purge(&self, upto: EntryId, end: Option<Position>, done: Done) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        self.check(&state)?;
        let job = state.purge(upto, end, done);
        self.push(job)
    }

    /// Writes and fsyncs all queued jobs, updates the durable mark and stops the writer. The
    /// directory can be reopened as soon as this returns.
    pub async fn close(&self) -> io::Result<()> {
        self.wait(|done| self.push(Job::Close { done })).await
    }

    async fn wait(&self, queue: impl FnOnce(Done) -> io::Result<()>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        queue(Box::new(move |result| {
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        }))?;
        receiver.await.unwrap_or_else(|_| Err(self.ended()))
    }

    fn check(&self, state: &State) -> io::Result<()> {
        match &state.failed {
            Some(why) => Err(io::Error::other(format!("the log has failed: {why}"))),
            None => Ok(()),
        }
    }

    fn push(&self, job: Job) -> io::Result<()> {
        self.shared.queue.push(job).map_err(|_| self.ended())
    }

    fn ended(&self) -> io::Error {
        io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed or has failed")
    }
}
