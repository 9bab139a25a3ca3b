//! The log writer's job queue. One queue orders all appends, votes, truncations, purges and
//! repairs.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::log::format::codec::Record;
use crate::log::format::purged::Purged;
use crate::log::format::segment::Segment;
use crate::log::format::table::Table;
use crate::log::format::vote::Vote;
use crate::log::repair::patch::{Extent, Proven};
use crate::log::repair::replacement::Replacement;
use crate::types::{EntryId, Position};

/// Completion callback of a job. The log writer calls it once, so it must not block.
pub(crate) type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A sealed segment and its entry table.
pub(crate) type Sealed = (Arc<Segment>, Arc<Table>);

/// Damaged data that the writer must rewrite.
pub(crate) enum Repair {
    Entries(Extent, Proven),
    /// Rewrites the header copies and durable marks of a segment.
    Header(Extent),
    /// Rewrites the slots of the vote file and, if a purge watermark is given, of the `purged`
    /// file.
    Slots(Option<Purged>),
    /// Puts a new file in place of a lost segment.
    Segment(Replacement),
    /// Checks that the writer's open files still have their names, and restores the metadata files.
    Files,
}

/// Makes `keep` the active segment, truncates it at `end`, and deletes `dropped`, which is
/// sorted oldest first.
pub(crate) struct Truncation {
    pub keep: Option<Arc<Segment>>,
    pub dropped: Vec<Arc<Segment>>,
    pub end: Position,
    pub last: Option<EntryId>,
    pub generation: u64,
}

/// A unit of work for the log writer.
///
/// `generation` counts truncations. Completing a write from an earlier generation must not mark
/// later entries as durable.
pub(crate) enum Job {
    /// Writes entries that all belong to one segment.
    Append {
        records: Vec<Record>,
        generation: u64,
        done: Option<Done>,
    },
    /// Seals the active segment and starts a new one.
    Roll {
        segment: Arc<Segment>,
        sealed: Option<Sealed>,
    },
    Vote {
        vote: Vote,
        done: Done,
    },
    Truncate {
        what: Truncation,
        done: Done,
    },
    /// Saves the purge watermark and deletes the segments in `dropped`. If no segment remains, the
    /// log continues in `new_generation`.
    Purge {
        purged: Purged,
        dropped: Vec<Arc<Segment>>,
        new_generation: Option<u64>,
        done: Done,
    },
    Repair {
        what: Box<Repair>,
        done: Done,
    },
    /// Retries the preallocation of the next segment after the disk was full.
    Prepare,
    /// Completes when all earlier jobs have completed.
    Barrier {
        done: Done,
    },
    /// Stops the writer after all earlier jobs.
    Close {
        done: Done,
    },
}

impl Job {
    fn bytes(&self) -> u64 {
        match self {
            Job::Append { records, .. } => records.iter().map(Record::framed).sum(),
            _ => 0,
        }
    }

    /// Completes the job with `error` without executing it. A `Close` job succeeds.
    pub fn fail(self, error: impl Fn() -> io::Error) {
        match self {
            Job::Append { done, .. } => {
                if let Some(done) = done {
                    done(Err(error()));
                }
            }
            Job::Roll { .. } | Job::Prepare => {}
            Job::Vote { done, .. }
            | Job::Truncate { done, .. }
            | Job::Purge { done, .. }
            | Job::Repair { done, .. }
            | Job::Barrier { done } => done(Err(error())),
            Job::Close { done } => done(Ok(())),
        }
    }
}

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    bytes: u64,
    closed: bool,
}

/// The queue between the log's callers and its writer.
#[derive(Default)]
pub(crate) struct Queue {
    waiting: Mutex<Waiting>,
    filled: Condvar,
    filled_task: Notify,
    drained: Notify,
}

impl Queue {
    /// Queues a job, or returns it if the queue is closed.
    pub fn push(&self, job: Job) -> Result<(), Job> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(job);
        }
        waiting.bytes += job.bytes();
        waiting.closed = matches!(job, Job::Close { .. });
        waiting.jobs.push_back(job);
        drop(waiting);
        self.filled.notify_one();
        self.filled_task.notify_one();
        Ok(())
    }

    /// Dequeues jobs of up to `limit` bytes in total, but at least one job if the queue is not
    /// empty.
    pub fn take(&self, limit: u64) -> Vec<Job> {
        let mut waiting = self.waiting.lock();
        let jobs = drain(&mut waiting, limit);
        drop(waiting);
        self.drained.notify_waiters();
        jobs
    }

    /// Like [`Queue::take`], but blocks for up to `timeout` while the queue is empty.
    pub fn take_blocking(&self, limit: u64, timeout: Option<Duration>) -> Vec<Job> {
        let mut waiting = self.waiting.lock();
        while waiting.jobs.is_empty() {
            let Some(timeout) = timeout else {
                self.filled.wait(&mut waiting);
                continue;
            };
            if self.filled.wait_for(&mut waiting, timeout).timed_out() {
                break;
            }
        }
        let jobs = drain(&mut waiting, limit);
        drop(waiting);
        self.drained.notify_waiters();
        jobs
    }

    /// Resolves when a job may have been queued since the last take.
    pub async fn filled(&self) {
        self.filled_task.notified().await;
    }

    /// Waits until fewer than `limit` bytes of entries are queued, or the queue is closed.
    pub async fn wait_for_capacity(&self, limit: u64) {
        loop {
            let drained = self.drained.notified();
            tokio::pin!(drained);
            drained.as_mut().enable();
            {
                let waiting = self.waiting.lock();
                if waiting.bytes < limit || waiting.closed {
                    return;
                }
            }
            drained.await;
        }
    }

    /// Closes the queue and returns the remaining jobs.
    pub fn close(&self) -> Vec<Job> {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        let jobs = drain(&mut waiting, u64::MAX);
        drop(waiting);
        self.drained.notify_waiters();
        jobs
    }
}

fn drain(waiting: &mut Waiting, limit: u64) -> Vec<Job> {
    let mut taken = Vec::new();
    let mut bytes = 0;
    while let Some(job) = waiting.jobs.front() {
        let size = job.bytes();
        if !taken.is_empty() && bytes + size > limit {
            break;
        }
        bytes += size;
        taken.extend(waiting.jobs.pop_front());
    }
    waiting.bytes -= bytes;
    taken
}
