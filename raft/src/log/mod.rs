//! The log on this node's disk: segment files, the log writer, the vote file, recovery, positioned reads.
//!
//! Owns every byte below the data directory's `log/`, `vote`, `node.id`, `unfilled` and `LOCK`. Knows nothing of peers
//! or of openraft.

mod check;
mod error;
pub(crate) mod format;
pub mod inspect;
mod open;
mod options;
mod read;
mod recovery;
mod repair;
mod shared;
mod snapshot;
mod tail_copy;
mod writer;

#[cfg(test)]
pub(crate) mod tests;

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::{oneshot, watch};

pub(crate) use self::check::Held;
pub use self::error::{OpenError, ReadError};
pub use self::format::header::Mark;
pub use self::format::identity::{Identity, identity_in, identity_of};
pub use self::format::purged::Purged;
pub use self::format::vote::{Vote, vote_of};
pub use self::options::FlushMode;
pub(crate) use self::options::Options;
pub use self::read::reader::{LogReader, ScannedEntry};
pub(crate) use self::recovery::lost_vote::lost_vote;
pub(crate) use self::repair::patch::{Checked, Extent, Patch, Proven};
pub(crate) use self::repair::raw_directory::{Directory, Locked};
pub(crate) use self::shared::state::NewEntry;

use self::format::codec::{self, Record};
use self::format::names::RESYNC_MARKER;
use self::format::resync_marker;
use self::read::entries;
use self::shared::Shared;
use self::shared::queue::{Done, Job};
use self::shared::state::State;
use crate::env::WriterMode;
use crate::types::{EntryId, Members, Position};

/// Bytes of entries that may wait for the log writer before callers have to.
const MAX_WAITING: u64 = 64 << 20;

/// The log of this node. Cheap to clone. Dropping the last one ends the log writer after what is queued.
#[derive(Clone)]
pub(crate) struct Log {
    shared: Arc<Shared>,
    _owner: Arc<Owner>,
}

/// Ends the writer when nobody can queue anything any more.
struct Owner(Arc<Shared>);

impl Drop for Owner {
    fn drop(&mut self) {
        let done: Done = Box::new(|_| {});
        // Refused when the writer has ended already.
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

    /// Positioned reads of this log.
    pub fn reader(&self) -> LogReader {
        LogReader::of(self.shared.clone())
    }

    /// The last entry in the log, maybe not durable; what was purged when there is none.
    pub fn appended(&self) -> Option<EntryId> {
        self.shared.state.lock().last
    }

    pub fn durable_position(&self) -> Position {
        self.shared.state.lock().durable_end
    }

    /// The last entry that is durable here.
    pub fn durable(&self) -> Option<EntryId> {
        self.shared.state.lock().durable
    }

    /// Up to where the log's beginning was given up.
    pub fn purged(&self) -> Option<EntryId> {
        self.shared.state.lock().purged.map(|purged| purged.id)
    }

    /// Whether the directory was made empty and has not been filled since: what the node promised from an
    /// earlier one, votes and entries, may be missing.
    pub fn needs_resync(&self) -> bool {
        self.shared.needs_resync.load(Ordering::Acquire)
    }

    /// Records that nothing is missing any more. Durable when this returns.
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

    /// Bytes of entries that fit into the active segment, if there was no space to make the next one in advance.
    /// `None`: it is there, or being made.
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

    /// Tries again to make the next segment in advance.
    pub fn make_next(&self) {
        // Refused when the log is closed, and then nothing is needed.
        let _ = self.push(Job::Prepare);
    }

    /// Position after the last appended entry.
    pub fn end_position(&self) -> Position {
        self.shared.state.lock().end
    }

    /// First position of the segment that holds `position` (or will, when it is the end).
    pub fn segment_of(&self, position: Position) -> Option<Position> {
        let state = self.shared.state.lock();
        let at = state.segment_of(position)?;
        state.segments.get(at).map(|segment| segment.header.first)
    }

    /// The last saved vote; `None` when this node never voted.
    pub fn vote(&self) -> Option<Vote> {
        self.shared.state.lock().vote
    }

    /// The last entry known to be committed, as far as that was recorded.
    pub fn committed(&self) -> Option<EntryId> {
        self.shared.state.lock().committed
    }

    /// Records that what this node promised may be missing from now on. Durable when this returns.
    pub async fn mark_lost(&self) -> io::Result<()> {
        let shared = self.shared.clone();
        self.blocking(move || {
            let path = shared.options.dir.join(RESYNC_MARKER);
            resync_marker::create(shared.files.as_ref(), &path).map_err(io::Error::other)?;
            shared.needs_resync.store(true, Ordering::Release);
            Ok(())
        })
        .await
    }

    /// Keeps a copy of all entries after `keep`; where it is. Nothing may be appended meanwhile.
    pub async fn copy_tail(&self, keep: Option<u64>) -> io::Result<Option<PathBuf>> {
        self.barrier().await?;
        let shared = self.shared.clone();
        self.blocking(move || tail_copy::copy(&shared, keep)).await
    }

    /// The newest membership in the log, or in its snapshot. Each begins a segment.
    pub async fn last_members(&self) -> io::Result<Option<Members>> {
        let (reader, mut segments) = (self.reader(), self.shared.state.lock().segments.clone());
        let possible = self.blocking(move || {
            segments.retain(|segment| !reader.begins_plainly(segment.header.first));
            Ok(segments)
        });
        for segment in possible.await?.iter().rev() {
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

    /// Remembers what is committed. Recorded along with later writes, without waiting.
    pub fn set_committed(&self, committed: Option<EntryId>) {
        self.shared.state.lock().committed = committed;
    }

    /// The last entry of each term among the entries `from..=to`, oldest first. Reads the tables of only
    /// those segments in which the term changes.
    pub fn last_of_terms(&self, from: u64, to: u64) -> io::Result<Vec<EntryId>> {
        entries::last_of_terms(&self.shared, from, to)
    }

    /// The entries `range` as far as the log holds them, oldest first; stops after `limit` bytes, but never
    /// before the first entry. Does not block the runtime.
    pub async fn read_entries(&self, range: Range<u64>, limit: u64) -> io::Result<Vec<Record>> {
        if let Some(records) = entries::read_cached(&self.shared, &range, limit) {
            return Ok(records);
        }
        let shared = self.shared.clone();
        self.read_repaired(move || entries::read(&shared, range, limit))
            .await
    }

    /// Runs what waits for the disk away from the runtime's workers (in the simulation: here).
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

    /// Becomes `Some(why)` when the log cannot be written any more. Nothing is durable after that; the
    /// process must end.
    pub fn fatal(&self) -> watch::Receiver<Option<String>> {
        self.shared.fatal.subscribe()
    }

    /// Waits until the log writer has caught up enough to take more.
    pub async fn room(&self) {
        self.shared.queue.room(MAX_WAITING).await;
    }

    /// Adds entries; they can be read when this returns. `done` is called when they are durable (or, with
    /// asynchronous flushing, written), or with the error that ended the log. Refuses, without calling
    /// `done`, entries that do not follow the last one.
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

    /// Waits until everything queued before is durable.
    pub async fn barrier(&self) -> io::Result<()> {
        self.wait(|done| self.push(Job::Barrier { done })).await
    }

    /// Saves a vote, after everything queued before; durable when this returns.
    pub async fn save_vote(&self, vote: Vote) -> io::Result<()> {
        self.wait(|done| self.push(Job::Vote { vote, done })).await
    }

    /// Removes every entry after `keep` (`None`: all). Durable when this returns.
    pub async fn truncate_after(&self, keep: Option<u64>) -> io::Result<()> {
        self.wait(|done| {
            let table = entries::table_to_reopen(&self.shared, keep)?;
            let mut state = self.shared.state.lock();
            self.check(&state)?;
            match state.truncate_after(keep, table, done) {
                Ok(job) => self.push(job),
                Err((error, _)) => Err(error),
            }
        })
        .await
    }

    /// Gives up every entry up to `upto`; whole segments are removed. `end`: where the log goes on when
    /// it holds nothing after `upto`. Durable when this returns.
    pub async fn purge(&self, upto: EntryId, end: Option<Position>) -> io::Result<()> {
        self.wait(|done| self.begin_purge(upto, end, done)).await
    }

    /// As [`Log::purge`], without waiting for the disk.
    pub fn begin_purge(&self, upto: EntryId, end: Option<Position>, done: Done) -> io::Result<()> {
        let mut state = self.shared.state.lock();
        self.check(&state)?;
        let job = state.purge(upto, end, done);
        self.push(job)
    }

    /// Writes and syncs what is queued, records it as durable, and stops the writer. The directory can be
    /// opened again when this returns.
    pub async fn close(&self) -> io::Result<()> {
        self.wait(|done| self.push(Job::Close { done })).await
    }

    async fn wait(&self, queue: impl FnOnce(Done) -> io::Result<()>) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        queue(Box::new(move |result| {
            // Nobody waits any more: then nobody needs to know.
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
