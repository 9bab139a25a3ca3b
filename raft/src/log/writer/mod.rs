//! The log writer, which performs all writes to the segments and the vote file of an open log.
//!
//! It implements group commit: it drains the queue, writes the batch, fsyncs once, and then
//! completes the jobs. A failed write or fsync stops the writer permanently. `run` drives the
//! writer on a thread, or in a task in the simulation.

mod active;
mod background;
mod direct;
mod purge;
mod repair;
mod roll;
pub(super) mod run;
mod truncate;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use quorumlog_runtime::env::{DirLock, LogFile};
use quorumlog_runtime::sabotage::{self, Sabotage};

use self::active::{Active, Syncing};
use self::direct::DirectAppender;
use super::format::codec::{FRAME_BYTES, Record, encode_frame};
use super::format::header::Mark;
use super::format::purged::PurgedFile;
use super::format::segment::Segment;
use super::format::vote::VoteFile;
use super::options::FlushMode;
use super::shared::Shared;
use super::shared::queue::{Done, Job};
use crate::timeline::Milestone;
use crate::types::{EntryId, Position};

/// Approximate maximum size in bytes of one write batch.
pub(crate) const GROUP_BYTES: u64 = 8 << 20;

/// The durable mark is updated in the segment header after this number of write batches, or earlier
/// if the mark lags by `MARK_EVERY_BYTES` bytes. Each update adds a page to the next fsync, but
/// damage beyond the mark looks like a torn tail.
const MARK_EVERY_GROUPS: u32 = 16;
const MARK_EVERY_BYTES: u64 = 1 << 20;

/// Entries collected for the next write. All belong to one generation.
#[derive(Default)]
struct PendingWrite {
    records: Vec<Record>,
    bytes: u64,
    dones: Vec<Done>,
}

pub(crate) struct Writer {
    shared: Arc<Shared>,
    vote: VoteFile,
    purged: PurgedFile,
    active: Option<Active>,
    pending: PendingWrite,
    /// Thread that preallocates the next segment file.
    prepared: Option<JoinHandle<io::Result<Arc<dyn LogFile>>>>,
    /// Thread that deletes purged segments.
    removing: Option<JoinHandle<()>>,
    /// The last written entry and its end position.
    written: (Option<EntryId>, Position),
    written_generation: u64,
    /// The last fsynced entry and its end position.
    durable: (Option<EntryId>, Position),
    /// True if data was written after the last fsync started.
    dirty: bool,
    syncing: Option<Syncing>,
    /// Callback of the `Close` job.
    closing: Option<Done>,
    /// The lock on the data directory. It is held until the writer is dropped, so that the
    /// directory cannot be reopened before the last write.
    _lock: Box<dyn DirLock>,
}

/// Recovered state from which the writer starts.
pub(crate) struct Start {
    pub vote: VoteFile,
    pub purged: PurgedFile,
    /// The active segment, with the sequence number and content of its newest durable mark.
    pub active: Option<(Arc<Segment>, u64, Mark)>,
    pub last: Option<EntryId>,
    pub end: Position,
    pub lock: Box<dyn DirLock>,
}

impl Writer {
    pub fn new(shared: Arc<Shared>, start: Start) -> io::Result<Writer> {
        let active = match start.active {
            Some((segment, mark_sequence, mark)) => {
                let file = shared.files.open(&segment.path, false)?;
                Some(Active::new(&shared, segment, file, (mark_sequence, mark))?)
            }
            None => None,
        };
        let mut writer = Writer {
            shared,
            vote: start.vote,
            purged: start.purged,
            active,
            pending: PendingWrite::default(),
            prepared: None,
            removing: None,
            written: (start.last, start.end),
            written_generation: 0,
            durable: (start.last, start.end),
            dirty: false,
            syncing: None,
            closing: None,
            _lock: start.lock,
        };
        // Recovery has kept the entries beyond the mark, and the node will report them as durable.
        writer.mark_before_reporting()?;
        writer.prepare_next();
        Ok(writer)
    }

    /// Executes `jobs` in order. Returns `Ok(false)` after a `Close` job. On an error, all pending
    /// jobs have been failed and the writer must not be used again.
    pub fn process(&mut self, jobs: Vec<Job>) -> io::Result<bool> {
        let mut jobs = jobs.into_iter();
        while let Some(job) = jobs.next() {
            let continues = !matches!(job, Job::Close { .. });
            if let Err(error) = self.one(job) {
                self.poison(&error, jobs.collect());
                return Err(error);
            }
            if !continues {
                return Ok(false);
            }
        }
        self.guarded(Writer::flush)?;
        self.guarded(Writer::zero_ahead)?;
        Ok(true)
    }

    fn zero_ahead(&mut self) -> io::Result<()> {
        let active = self.active.as_mut();
        active.map_or(Ok(()), |active| active.zero_ahead(&self.shared))
    }

    /// Records that the written entries have reached `milestone`.
    fn reach(&self, milestone: Milestone) {
        if let Some(last) = self.written.0 {
            self.shared.timeline.reach(milestone, last.index);
        }
    }

    fn direct(&mut self) -> Option<&mut DirectAppender> {
        self.active.as_mut()?.direct.as_mut()
    }

    fn one(&mut self, job: Job) -> io::Result<()> {
        match job {
            Job::Append {
                records,
                generation,
                done,
            } => {
                assert_eq!(generation, self.written_generation, "a job is out of order");
                self.pending.bytes += records.iter().map(Record::framed).sum::<u64>();
                self.pending.records.extend(records);
                self.pending.dones.extend(done);
                if self.pending.bytes >= GROUP_BYTES {
                    self.flush()?;
                }
                Ok(())
            }
            Job::Roll { segment, sealed } => self.roll(segment, sealed),
            Job::Vote { vote, done } => {
                let saved = self.flush().and_then(|()| self.vote.save(&vote));
                let saved = saved.and_then(|()| self.restore_files());
                if saved.is_ok() {
                    self.shared.state.lock().vote = Some(vote);
                }
                answer(done, saved)
            }
            Job::Truncate { what, done } => answer(done, self.truncate(what)),
            Job::Purge {
                purged,
                dropped,
                new_generation,
                done,
            } => answer(done, self.purge(purged, dropped, new_generation)),
            Job::Repair { what, done } => answer(done, self.repair(*what)),
            Job::Prepare => {
                let under_way = self
                    .prepared
                    .as_ref()
                    .is_some_and(|made| !made.is_finished());
                let is_missing = self.shared.next_segment_missing.load(Ordering::Acquire);
                let is_sparse = self.shared.has_sparse_segments.load(Ordering::Acquire);
                if (is_missing || is_sparse) && !under_way {
                    self.prepared = None;
                    self.prepare_next();
                }
                Ok(())
            }
            Job::Barrier { done } => answer(done, self.flush()),
            Job::Close { done } => {
                self.closing = Some(done);
                self.flush().and_then(|()| self.sync_and_mark())
            }
        }
    }

    /// Releases the directory lock, then completes the `Close` job, if there is one.
    pub fn end(mut self, result: io::Result<()>) {
        let closing = self.closing.take();
        drop(self);
        if let Some(done) = closing {
            done(result);
        }
    }

    /// Writes the pending entries, fsyncs them under `SYNC_FLUSH`, and completes their jobs.
    fn flush(&mut self) -> io::Result<()> {
        self.write()?;
        if self.dirty && self.shared.options.flush.waits() && !self.leaves_unsynced() {
            self.sync()?;
        } else if !self.pending.dones.is_empty() {
            self.check_active()?;
        }
        self.complete_written();
        if self.shared.options.flush.waits() {
            Ok(())
        } else {
            self.sync_early()
        }
    }

    /// Completes the pending append jobs successfully.
    fn complete_written(&mut self) {
        self.reach(Milestone::Flushed);
        // Newest first: openraft tracks the highest flushed entry, so the older completions cause
        // no further wakeups.
        for done in self.pending.dones.drain(..).rev() {
            done(Ok(()));
        }
    }

    /// Fault injection: returns whether to skip the fsync. Always false in normal builds.
    fn leaves_unsynced(&self) -> bool {
        let follows = || {
            let vote = self.shared.state.lock().vote;
            vote.is_some_and(|vote| vote.voted_for != self.shared.options.node)
        };
        sabotage::on(Sabotage::AckBeforeSync)
            || (sabotage::on(Sabotage::FollowerUnsynced) && follows())
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(last) = self.pending.records.last() else {
            return Ok(());
        };
        let active = self.active.as_mut().expect("a roll precedes any entry");
        let first = self.pending.records[0].position;
        assert_eq!(
            self.written.1, first,
            "the next entry is at {first}, the file ends at {}",
            self.written.1
        );
        let written = (Some(last.id), last.end());
        active.unmarked_groups += 1;
        let unmarked = self.durable.1.saturating_sub(active.mark.position);
        if active.unmarked_groups >= MARK_EVERY_GROUPS || unmarked >= MARK_EVERY_BYTES {
            // The durable mark needs no fsync of its own, because the fsync of this batch covers
            // it.
            let committed = self.shared.state.lock().committed;
            let known = if sabotage::on(Sabotage::MarkAhead) {
                // Fault injection: marks unsynced data as durable, so a torn tail looks like
                // damage.
                written
            } else {
                self.durable
            };
            active.write_mark(known, committed)?;
        }
        let group = self.shared.group;
        let frames: Vec<[u8; FRAME_BYTES]> = self
            .pending
            .records
            .iter()
            .map(|record| encode_frame(record, group))
            .collect();
        let mut buffers: Vec<&[u8]> = Vec::with_capacity(2 * frames.len());
        for (frame, record) in frames.iter().zip(&self.pending.records) {
            buffers.push(frame);
            if !record.payload.is_empty() {
                buffers.push(&record.payload);
            }
        }
        active.append(&buffers, first)?;
        self.written = written;
        self.reach(Milestone::Written);
        self.dirty = true;
        self.pending.records.clear();
        self.pending.bytes = 0;
        self.progress(self.written, false);
        Ok(())
    }

    /// Fsyncs the active segment, and checks that its file still has its name.
    fn sync(&mut self) -> io::Result<()> {
        if let Some(active) = &self.active {
            let synced = active.file.sync_data();
            if sabotage::on(Sabotage::SyncRetried) && synced.is_err() {
                // Fault injection: retries a failed fsync, although the dirty pages may be lost.
                active.file.sync_data()?
            } else {
                synced?
            }
        }
        self.mark_before_reporting()?;
        self.check_active()?;
        self.dirty = false;
        self.durable = self.written;
        self.progress(self.written, true);
        Ok(())
    }

    /// Under [`FlushMode::Marked`], saves a durable mark after the written entries. Those entries
    /// must have been fsynced.
    fn mark_before_reporting(&mut self) -> io::Result<()> {
        let applies = self.shared.options.flush == FlushMode::Marked
            && !sabotage::on(Sabotage::AckBeforeMark);
        match &mut self.active {
            Some(active) if applies => {
                let committed = self.shared.state.lock().committed;
                active.save_mark(self.written, committed)
            }
            _ => Ok(()),
        }
    }

    fn progress(&self, (last, end): (Option<EntryId>, Position), durable: bool) {
        self.shared
            .state
            .lock()
            .progress(self.written_generation, last, end, durable);
    }

    fn moved_to(&mut self, last: Option<EntryId>, end: Position, generation: u64) {
        assert_eq!(self.pending.records.len(), 0, "unwritten entries");
        assert_eq!(generation, self.written_generation + 1, "a job is missing");
        self.written = (last, end);
        self.durable = (last, end);
        self.written_generation = generation;
        self.dirty = false;
        self.progress(self.written, true);
    }

    /// Deletes segments in the given order, then fsyncs the directory.
    fn unlink<'a>(&self, segments: impl Iterator<Item = &'a Arc<Segment>>) -> io::Result<()> {
        let files = self.shared.files.as_ref();
        let mut any = false;
        for segment in segments {
            any = true;
            super::format::segment::remove(files, &segment.path)?;
        }
        if any {
            files.sync_dir(&self.shared.log_dir)?;
        }
        Ok(())
    }

    /// Returns whether the durable mark lags behind the written position.
    pub fn has_idle_work(&self) -> bool {
        self.active
            .as_ref()
            .is_some_and(|active| active.mark.position < self.written.1)
    }

    /// Returns whether any written data is not yet known to be durable.
    pub fn dirty(&self) -> bool {
        self.dirty || self.syncing.is_some()
    }

    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Processes the result of the background fsync if it has finished.
    pub fn poll_background_sync(&mut self) -> io::Result<()> {
        self.guarded(Writer::collect_finished_sync)
    }

    /// Handles the `ASYNC_FLUSH` timer by starting a background fsync.
    pub fn timer(&mut self) -> io::Result<()> {
        self.guarded(Writer::start_background_sync)
    }

    /// Handles an idle period by fsyncing and updating the durable mark.
    pub fn idle(&mut self) -> io::Result<()> {
        self.guarded(Writer::sync_and_mark)
    }

    fn guarded(&mut self, act: impl FnOnce(&mut Writer) -> io::Result<()>) -> io::Result<()> {
        act(self).inspect_err(|error| self.poison(error, Vec::new()))
    }

    fn sync_and_mark(&mut self) -> io::Result<()> {
        self.sync_all()?;
        let committed = self.shared.state.lock().committed;
        let Some(active) = &mut self.active else {
            return Ok(());
        };
        // The recovery of a remote replica keeps no entry after the recorded commit.
        let is_stale = self.durable.1 == active.mark.position && committed > active.mark.committed;
        if is_stale && crate::types::is_remote(self.shared.options.node) {
            active.force_mark(self.durable, committed)?;
            active.file.sync_data()?;
        } else if active.write_mark(self.durable, committed)? {
            active.file.sync_data()?;
        }
        Ok(())
    }

    /// Stops the log after `error`: fails all pending and queued jobs, and rejects later ones.
    fn poison(&mut self, error: &io::Error, rest: Vec<Job>) {
        let text = error.to_string();
        let kind = error.kind();
        tracing::error!(
            error = %text,
            "writing the log failed; no further writes are accepted. Check the disk, then restart \
             the node"
        );
        self.shared.state.lock().failed = Some(text.clone());
        let again = || io::Error::new(kind, text.clone());
        for done in self.pending.dones.drain(..) {
            done(Err(again()));
        }
        for job in rest.into_iter().chain(self.shared.queue.close()) {
            job.fail(again);
        }
        self.shared.fatal.send_replace(Some(text.clone()));
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Background threads must finish before the directory lock is released.
        if let Some(prepared) = self.prepared.take() {
            let _ = wait(prepared);
        }
        let _ = self.finish_sync();
        let _ = self.removing.take().map(JoinHandle::join);
    }
}

/// Waits for the preallocation thread and returns its file.
fn wait(prepared: JoinHandle<io::Result<Arc<dyn LogFile>>>) -> io::Result<Arc<dyn LogFile>> {
    prepared.join().unwrap_or_else(|_| {
        Err(io::Error::other(
            "the segment preallocation thread panicked",
        ))
    })
}

/// Completes a job with `result`, and returns the same result to the writer.
fn answer(done: Done, result: io::Result<()>) -> io::Result<()> {
    match result {
        Ok(()) => {
            done(Ok(()));
            Ok(())
        }
        Err(error) => {
            done(Err(io::Error::new(error.kind(), error.to_string())));
            Err(error)
        }
    }
}
