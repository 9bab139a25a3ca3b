//! Background maintenance of the store's files.
//!
//! The checkpointer writes indexes, checkpoints and the route cache, scrubs these files slowly, and
//! lets the log purge trimmed segments. Apply never waits for it: an index stays in memory until
//! its file is written. In the simulation the work runs inline, so that it is deterministic.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorumlog_raft::Position;
use quorumlog_raft::timeline::Work;
use quorumlog_runtime::env::WriterMode;

use super::checkpoint;
use super::files::keep_only;
use super::route_cache::RouteCache;
use super::shared::Shared;
use crate::error::StoreError;
use crate::index::index_file::{self, IndexFile};
use crate::index::sealed::Sealed;
use crate::state::dedup::EncodedSlot;

/// Interval between route cache updates, scrub steps, and retries of a failed write.
const PAUSE: Duration = Duration::from_secs(3);
/// Approximate number of bytes that one scrub step reads.
const CHECKED_BYTES: usize = 1 << 20;
/// Maximum number of unwritten checkpoints in memory. Older checkpoints are dropped, and rebuilt
/// from the log when needed.
const QUEUED_MAX: usize = 4;

pub(crate) enum Job {
    Sealed(Unwritten),
    Trimmed,
}

/// A sealed segment whose files are not written yet.
pub(crate) struct Unwritten {
    pub sealed: Arc<Sealed>,
    /// The deduplication keys that the segment added. Later checkpoints need them too.
    pub keys: Vec<EncodedSlot>,
    /// The checkpoint file at the segment's end.
    pub checkpoint: Option<Bytes>,
}

/// The state machine's handle to the checkpointer. Dropping it waits for the queued jobs.
pub(crate) enum Checkpointer {
    Thread(Option<(Sender<Job>, JoinHandle<()>)>),
    Inline(Box<Worker>),
}

impl Checkpointer {
    pub(crate) fn start(
        shared: Arc<Shared>,
        route_cache: Option<RouteCache>,
        mode: WriterMode,
    ) -> io::Result<Checkpointer> {
        let first = shared.log.first_position();
        let mut worker = Worker {
            shared,
            route_cache,
            queued: VecDeque::new(),
            purged: first,
            removed: first,
            checked: first,
            failing: false,
        };
        if mode == WriterMode::Task {
            return Ok(Checkpointer::Inline(Box::new(worker)));
        }
        let (sender, jobs) = mpsc::channel();
        let thread = std::thread::Builder::new().name("checkpointer".to_string());
        Ok(Checkpointer::Thread(Some((
            sender,
            thread.spawn(move || worker.run(&jobs))?,
        ))))
    }

    /// Submits a job. Does not block, except in the simulation. The caller must not hold the state
    /// lock.
    pub(crate) fn submit(&mut self, job: Job) {
        match self {
            // A send error can be ignored: a panic in the thread aborts the process.
            Checkpointer::Thread(running) => drop(running.as_ref().map(|(jobs, _)| jobs.send(job))),
            Checkpointer::Inline(worker) => worker.work([job].into_iter()),
        }
    }
}

impl Drop for Checkpointer {
    fn drop(&mut self) {
        if let Checkpointer::Thread(running) = self
            && let Some((jobs, thread)) = running.take()
        {
            drop(jobs);
            if thread.join().is_err() {
                tracing::error!("the checkpointer thread panicked; the next start may take longer");
            }
        }
    }
}

pub(crate) struct Worker {
    shared: Arc<Shared>,
    route_cache: Option<RouteCache>,
    /// Segments whose files are not written yet, oldest first.
    queued: VecDeque<Unwritten>,
    /// The log position up to which a log purge was requested.
    purged: Position,
    /// The log position up to which index and checkpoint files were deleted.
    removed: Position,
    /// The log position that the scrub has reached.
    checked: Position,
    /// Whether the last attempt to write the files failed. Consecutive failures are logged once.
    failing: bool,
}

impl Worker {
    fn run(&mut self, jobs: &Receiver<Job>) {
        let mut checked = Instant::now();
        loop {
            let job = jobs.recv_timeout(PAUSE);
            let stops = matches!(job, Err(RecvTimeoutError::Disconnected));
            self.work(job.into_iter().chain(jobs.try_iter()));
            self.write_route_cache();
            if stops {
                return;
            }
            if checked.elapsed() >= PAUSE && !self.failing {
                if let Err(error) = self.scrub_step() {
                    tracing::warn!(
                        "cannot rebuild a damaged index or checkpoint file yet: {error}"
                    );
                }
                checked = Instant::now();
            }
        }
    }

    fn work(&mut self, jobs: impl Iterator<Item = Job>) {
        for job in jobs {
            if let Job::Sealed(unwritten) = job {
                self.queued.push_back(unwritten);
            }
            if let Some(overtaken) = self.queued.iter_mut().nth_back(QUEUED_MAX) {
                overtaken.checkpoint = None;
            }
        }
        let written = self
            .write_queued()
            .map_err(StoreError::io(&self.shared.checkpoints));
        let done = self.purge().and(written);
        if let Err(error) = &done
            && !self.failing
        {
            tracing::warn!(
                "cannot write checkpoint or index: {error}. The next start will take longer"
            );
        }
        self.failing = done.is_err();
    }

    fn write_queued(&mut self) -> io::Result<()> {
        let writing = self.shared.writing();
        while let Some(next) = self.queued.front() {
            let _work = self.shared.log.begin(Work::Checkpoint);
            let (end, checkpoint) = (next.sealed.end, next.checkpoint.as_deref());
            self.shared.write_index(&next.sealed, &writing)?;
            self.shared
                .write_checkpoint(end, &next.keys, checkpoint, &writing)?;
            self.queued.pop_front();
        }
        Ok(())
    }

    /// Asks the log to purge fully trimmed segments, and removes the indexes and checkpoints of the
    /// segments that the log has purged.
    fn purge(&mut self) -> Result<(), StoreError> {
        let shared = &self.shared;
        let needed = {
            let state = shared.read();
            let oldest = state.sealed.first();
            let needed = oldest.map_or(state.segment, |sealed| sealed.first);
            let order = [needed, state.segment];
            assert!(order.is_sorted(), "purged, checkpoint: {order:?}");
            needed
        };
        if needed > self.purged {
            shared.log.purge_before(shared.checkpoint_at(needed)?);
            self.purged = needed;
        }
        let first = shared.log.first_position();
        if first > self.removed {
            let _work = shared.log.begin(Work::Retention);
            let (_writing, dir) = (shared.writing(), shared.log.dir());
            keep_only(&*shared.files, &dir, index_file::SUFFIX, first..)
                .and_then(|()| checkpoint::retain(&*shared.files, &shared.checkpoints, first + 1..))
                .map_err(StoreError::io(&dir))?;
            self.removed = first;
        }
        Ok(())
    }

    /// Scrubs the files of the next few segments, and the snapshot after the last segment. Reading
    /// a damaged file rebuilds it.
    fn scrub_step(&mut self) -> Result<(), StoreError> {
        let _work = self.shared.log.begin(Work::Scrub);
        let sealed = self.shared.read().sealed.clone();
        let (shared, mut bytes) = (&self.shared, 0);
        for segment in &sealed[sealed.partition_point(|segment| segment.first < self.checked)..] {
            if bytes >= CHECKED_BYTES {
                return Ok(());
            }
            self.checked = segment.end;
            if segment.unwritten().is_none()
                && let Some(index) = shared.with_index(segment, IndexFile::check)?
            {
                bytes += index + shared.checkpoint_at(segment.end)?.bytes.len();
            }
        }
        self.checked = 0;
        shared
            .log
            .snapshot()
            .map(drop)
            .map_err(StoreError::io(&shared.log.dir()))
    }

    fn write_route_cache(&mut self) {
        let Some(route_cache) = &self.route_cache else {
            return;
        };
        let changes = std::mem::take(&mut self.shared.write().changes);
        if changes.is_empty() {
            return;
        }
        // The read lock delays apply while the rows are copied, which may be a whole table.
        let rows = self.shared.read().changed_rows(&changes);
        if let Err(error) = route_cache.write(&rows) {
            tracing::warn!("the route cache is disabled after a write error: {error}");
            self.route_cache = None;
        }
    }
}
