//! The proposer: gathers the writes of many requests into one entry, and gives each its outcome.
//!
//! It adds no delay when idle: the first write goes out at once. While entries are in flight the next batch
//! gathers, bounded in bytes, writes and entries in flight.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use prometheus::Histogram;
use quorumlog_raft::group::MAX_PAYLOAD_BYTES;
use quorumlog_raft::sabotage::{self, Sabotage};
use quorumlog_raft::{Done, Group, ProposeError, WriteKind};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::acks::Acks;
use super::write::Write;
use crate::api::{AckStatus, Refusal};
use crate::store::format::entry::decode_outcomes;
use crate::store::{Command, CommandOutcome, EntryBuilder, SendId, WriteOutcome};

/// Entries handed to the log whose outcome is not known yet.
const IN_FLIGHT_MAX: usize = 2;
/// As above, for batches that take no more writes: they gain nothing by waiting. Small ones do: what gathers
/// while two are under way shares one sync and one round of messages.
const FULL_IN_FLIGHT_MAX: usize = 8;
/// A batch that has reached one of these takes no more writes. A single write may be larger.
const BATCH_BYTES: usize = 256 * 1024;
const BATCH_WRITES: usize = 1024;
/// What a write finds free in an entry at least. A larger one is refused by itself: in an entry it would take the
/// rest of its batch down with it.
const WRITE_ROOM: usize = MAX_PAYLOAD_BYTES - BATCH_BYTES;
/// Bytes of records that a send may have. Checked before it is submitted, in words that name the messages.
pub const WRITE_BYTES_MAX: usize = 17 * 1024 * 1024;
const _: () = assert!(WRITE_BYTES_MAX < WRITE_ROOM);
/// Bytes that may wait to be proposed, all batches together. Beyond it writes are refused as busy.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// What the proposer needs of the replicated log.
trait Log: Send + Sync + 'static {
    /// Hands one entry over, in the order of the calls; the inner future waits for its result. Dropped before
    /// it resolves, nothing was proposed.
    fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>>;
}

/// Tells the state's time.
pub type NowMs = Box<dyn Fn() -> i64 + Send + Sync>;
type Outcome = BoxFuture<'static, Result<Done, ProposeError>>;
type Tell = Box<dyn FnOnce(Result<Written, Refusal>) + Send>;

/// What became of a write, and how it is acknowledged.
pub struct Written {
    pub outcome: WriteOutcome,
    pub acknowledged: AckStatus,
}

impl Log for Group {
    fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        Box::pin(async move {
            let proposal = Group::propose(self, payload, write_kind).await?;
            Ok(Box::pin(proposal.result()) as Outcome)
        })
    }
}

/// Hands writes to the log. Shared by all connections.
#[derive(Clone)]
pub struct Proposer {
    shared: Arc<Shared>,
}

struct Shared {
    log: Arc<dyn Log>,
    now_ms: NowMs,
    acks: Option<Arc<Acks>>,
    queue: Mutex<Queue>,
    /// Wakes the driver: a batch began, or a place in flight is free.
    driver: Notify,
    commits: OnceLock<Histogram>,
    /// The next entry finds that another node leads.
    #[cfg(test)]
    loses_lead: std::sync::atomic::AtomicBool,
}

/// What waits to be proposed. Units are appended to the last batch; the driver takes the first.
#[derive(Default)]
struct Queue {
    /// Batches that take no more writes.
    full: VecDeque<Batch>,
    /// The batch that gathers.
    builder: EntryBuilder,
    writes: Vec<Queued>,
    waiting_bytes: usize,
    in_flight: usize,
    /// The deadline that the waiting driver watches.
    watched: Option<Instant>,
}

struct Batch {
    payload: Bytes,
    writes: Vec<Queued>,
}

struct Queued {
    write_kind: WriteKind,
    deadline: Instant,
    /// Its sender waits for replicas.
    waits: bool,
    done: Tell,
}

impl Queue {
    /// Ends the gathering batch.
    fn seal(&mut self) {
        if !self.writes.is_empty() {
            let payload = self.builder.take();
            let writes = std::mem::take(&mut self.writes);
            self.full.push_back(Batch { payload, writes });
        }
    }

    /// Is there a place in flight for the batch to propose next?
    fn may_propose(&self) -> bool {
        let places = if self.full.is_empty() {
            IN_FLIGHT_MAX
        } else {
            FULL_IN_FLIGHT_MAX
        };
        self.in_flight < places
    }

    /// Takes the batch to propose next.
    fn next(&mut self) -> Option<Batch> {
        if self.full.is_empty() {
            self.seal();
        }
        let batch = self.full.pop_front()?;
        self.waiting_bytes -= batch.payload.len();
        Some(batch)
    }

    /// The earliest deadline of what is to be proposed next.
    fn first_deadline(&self) -> Option<Instant> {
        let writes = self
            .full
            .front()
            .map_or(&self.writes, |batch| &batch.writes);
        writes.iter().map(|write| write.deadline).min()
    }
}

impl Batch {
    fn first_deadline(&self) -> Instant {
        let deadlines = self.writes.iter().map(|write| write.deadline);
        deadlines.min().expect("a batch has at least one write")
    }

    fn write_kind(&self) -> WriteKind {
        let weights = self.writes.iter().map(|write| write.write_kind);
        weights.max().expect("a batch has at least one write")
    }
}

impl Proposer {
    /// Starts the driver on the current runtime.
    pub fn new(group: Group, now_ms: NowMs, acks: Option<Arc<Acks>>) -> Proposer {
        Proposer::over(Arc::new(group), now_ms, acks)
    }

    fn over(log: Arc<dyn Log>, now_ms: NowMs, acks: Option<Arc<Acks>>) -> Proposer {
        let shared = Arc::new(Shared {
            log,
            now_ms,
            acks,
            queue: Mutex::new(Queue::default()),
            driver: Notify::new(),
            commits: OnceLock::new(),
            #[cfg(test)]
            loses_lead: Default::default(),
        });
        tokio::spawn(drive(shared.clone()));
        Proposer { shared }
    }

    /// From now on the seconds from each entry's proposal to its result go there.
    pub fn time_commits(&self, seconds: &Histogram) {
        self.shared.commits.get_or_init(|| seconds.clone());
    }

    /// Puts a write into the gathering entry, and calls `done` exactly once: with the outcome, or with why there is none. A
    /// write whose deadline passes while it gathers is refused, together with the batch it is in; one already proposed is
    /// unknown. `done` is called from the caller or from a runtime task and must not block.
    ///
    /// What must exist first is submitted before it, and nobody waits: writes keep their order.
    pub fn submit(
        &self,
        write: Write,
        id: Option<SendId>,
        deadline: Instant,
        done: impl FnOnce(Write, Result<Written, Refusal>) + Send + 'static,
    ) {
        for command in &write.first {
            let encode = |(): &(), entry: &mut EntryBuilder| entry.push_command(command);
            // The write behind it has the same fate, or finds its topic missing: its reply says so.
            self.put(WriteKind::State, deadline, (), encode, |(), _| {});
        }
        let encode = |write: &Write, entry: &mut EntryBuilder| {
            write.change.encode(id.as_ref(), entry);
        };
        let (write_kind, waits) = (write.change.write_kind(), write.change.waits());
        self.enqueue(write_kind, waits, deadline, write, encode, done);
    }

    /// As [`Proposer::submit`], for whatever `encode` puts into the entry; nobody waits for more replicas than a majority.
    /// `kept` is given back with the outcome.
    pub fn put<K: Send + 'static>(
        &self,
        write_kind: WriteKind,
        deadline: Instant,
        kept: K,
        encode: impl FnOnce(&K, &mut EntryBuilder),
        done: impl FnOnce(K, Result<WriteOutcome, Refusal>) + Send + 'static,
    ) {
        self.enqueue(
            write_kind,
            false,
            deadline,
            kept,
            encode,
            |kept, written| {
                done(kept, written.map(|written| written.outcome));
            },
        );
    }

    fn enqueue<K: Send + 'static>(
        &self,
        write_kind: WriteKind,
        waits: bool,
        deadline: Instant,
        kept: K,
        encode: impl FnOnce(&K, &mut EntryBuilder),
        done: impl FnOnce(K, Result<Written, Refusal>) + Send + 'static,
    ) {
        if deadline <= Instant::now() {
            let why = "no time was left to replicate it";
            return done(kept, Err(Refusal::NoQuorum(why.to_string())));
        }
        let mut queue = self.shared.lock();
        if queue.waiting_bytes > WAITING_BYTES_MAX {
            drop(queue);
            let why = format!(
                "the write queue is full: more than {WAITING_BYTES_MAX} bytes wait to be replicated"
            );
            return done(kept, Err(Refusal::Busy(why)));
        }
        if queue.builder.is_empty() {
            let now_ms = (self.shared.now_ms)();
            queue.builder.begins_at(now_ms);
        }
        let before = queue.builder.len();
        let writes = queue.builder.units();
        encode(&kept, &mut queue.builder);
        assert_eq!(queue.builder.units(), writes + 1, "one call is one write");
        let bytes = queue.builder.len() - before;
        if bytes > WRITE_ROOM {
            queue.builder.take_back(before);
            drop(queue);
            let (bytes, limit) = (bytes as u64, WRITE_ROOM as u64);
            return done(kept, Err(Refusal::TooLarge { bytes, limit }));
        }
        queue.waiting_bytes += bytes;
        queue.writes.push(Queued {
            write_kind,
            deadline,
            waits,
            done: Box::new(move |written| done(kept, written)),
        });
        if queue.builder.len() >= BATCH_BYTES || queue.builder.units() >= BATCH_WRITES {
            queue.seal();
        }
        let unwatched = queue.watched.is_none_or(|watched| deadline < watched);
        let wake = queue.may_propose() || unwatched;
        drop(queue);
        if wake {
            self.shared.driver.notify_one();
        }
    }

    /// As if leadership moved between the gate and the log, once.
    #[cfg(test)]
    pub(crate) fn lose_lead(&self) {
        let shared = &self.shared;
        shared
            .loses_lead
            .store(true, std::sync::atomic::Ordering::SeqCst);
    }

    #[cfg(test)]
    pub(crate) fn has_lost_lead(&self) -> bool {
        let shared = &self.shared;
        !shared.loses_lead.load(std::sync::atomic::Ordering::SeqCst)
    }

    /// Submits one command, before it returns: handlers call this themselves and spawn only the waiting for its
    /// outcome, so that commands enter the log in the order in which they came.
    pub fn command(
        &self,
        deadline: Instant,
        command: &Command,
    ) -> impl Future<Output = Result<CommandOutcome, Refusal>> + Send + use<> {
        let (tell, told) = oneshot::channel();
        let encode = |(): &(), entry: &mut EntryBuilder| entry.push_command(command);
        self.put(
            WriteKind::State,
            deadline,
            (),
            encode,
            move |(), outcome| {
                // Whoever asked may have stopped waiting.
                let _ = tell.send(outcome);
            },
        );
        async move {
            match told.await {
                Ok(Ok(WriteOutcome::Command(outcome))) => Ok(outcome),
                Ok(Ok(other)) => Err(Refusal::Unknown(format!(
                    "a command had the outcome of something else: {other:?}"
                ))),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(Refusal::Unknown("this node is stopping".to_string())),
            }
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

/// Proposes batch after batch, in order, as long as there are places in flight.
async fn drive(shared: Arc<Shared>) {
    loop {
        let (batch, deadline) = {
            let mut queue = shared.lock();
            let batch = if queue.may_propose() {
                queue.next()
            } else {
                None
            };
            queue.in_flight += usize::from(batch.is_some());
            queue.watched = queue.first_deadline();
            (batch, queue.watched)
        };
        let Some(batch) = batch else {
            match deadline {
                None => shared.driver.notified().await,
                Some(deadline) => tokio::select! {
                    () = shared.driver.notified() => {}
                    () = sleep_until(deadline) => refuse_late(&shared),
                },
            }
            continue;
        };
        #[cfg(test)]
        if shared
            .loses_lead
            .swap(false, std::sync::atomic::Ordering::SeqCst)
        {
            shared.lock().in_flight -= 1;
            fail(batch.writes, &Refusal::NotLeader { leader: None });
            continue;
        }
        let (deadline, write_kind) = (batch.first_deadline(), batch.write_kind());
        let begun = Instant::now();
        let proposed = if deadline <= begun {
            None
        } else {
            timeout_at(deadline, shared.log.propose(batch.payload, write_kind))
                .await
                .ok()
        };
        match proposed {
            Some(Ok(outcome)) => {
                tokio::spawn(settle(shared.clone(), outcome, batch.writes, begun));
            }
            Some(Err(error)) => {
                shared.lock().in_flight -= 1;
                fail(batch.writes, &error.into());
            }
            None => {
                shared.lock().in_flight -= 1;
                refuse_as_late(batch.writes);
            }
        }
    }
}

/// Refuses the next batch if a deadline in it has passed without its being proposed. The whole batch: its
/// writes stand in one payload, and a log that takes no entry for so long would not take the others in time.
fn refuse_late(shared: &Shared) {
    let batch = {
        let mut queue = shared.lock();
        match queue.first_deadline() {
            Some(deadline) if deadline <= Instant::now() => queue.next(),
            _ => None,
        }
    };
    if let Some(batch) = batch {
        refuse_as_late(batch.writes);
    }
}

fn refuse_as_late(writes: Vec<Queued>) {
    let why = "it waited too long behind entries that are not committed";
    fail(writes, &Refusal::NoQuorum(why.to_string()));
}

fn fail(writes: Vec<Queued>, error: &Refusal) {
    for write in writes {
        (write.done)(Err(error.clone()));
    }
}

/// Waits for the result of one entry and hands out the outcomes of its writes. A write whose deadline passes
/// before is told that its outcome is unknown; the entry keeps its place in flight until it is settled.
async fn settle(shared: Arc<Shared>, mut outcome: Outcome, writes: Vec<Queued>, begun: Instant) {
    let mut writes: Vec<Option<Queued>> = writes.into_iter().map(Some).collect();
    let result = loop {
        let deadline = writes.iter().flatten().map(|write| write.deadline).min();
        let Some(deadline) = deadline else {
            break outcome.await;
        };
        tokio::select! {
                    result = &mut outcome => break result,
                    () = sleep_until(deadline) => {
                        let now = Instant::now();
                        for write in writes.iter_mut() {
                            if let Some(write) = write.take_if(|write| write.deadline <= now) {
                                let why = "no majority confirmed it in time".to_string();
                                (write.done)(Err(if sabotage::on(Sabotage::LateRefused) {
        // I-3: it may appear yet.
        Refusal::NoQuorum(why)
        } else {
        Refusal::Unknown(why)
        }));
                            }
                        }
                    }
                }
    };
    shared.lock().in_flight -= 1;
    shared.driver.notify_one();
    let done = match result {
        Ok(done) => done,
        Err(error) => return fail(writes.into_iter().flatten().collect(), &error.into()),
    };
    if let Some(commits) = shared.commits.get() {
        commits.observe(begun.elapsed().as_secs_f64());
    }
    let Some(acks) = &shared.acks else {
        return deliver(&done.result, writes, AckStatus::Replicated);
    };
    let (mut waiting, others): (Vec<_>, Vec<_>) = writes
        .into_iter()
        .map(|write| match write {
            Some(write) if write.waits => (Some(write), None),
            write => (None, write),
        })
        .unzip();
    deliver(&done.result, others, AckStatus::Replicated);
    let latest = Instant::now() + acks.wait();
    let until = |write: &Queued| write.deadline.min(latest);
    while let Some(next) = waiting.iter().flatten().map(until).min() {
        let acknowledged = acks.confirm(done.id, next).await;
        let is_over = acknowledged != AckStatus::SlaveTimeout;
        let now = Instant::now();
        let ended = |write: &mut Queued| is_over || until(write) <= now;
        let told = waiting.iter_mut().map(|write| write.take_if(ended));
        deliver(&done.result, told.collect(), acknowledged);
    }
}

fn deliver(result: &Bytes, writes: Vec<Option<Queued>>, acknowledged: AckStatus) {
    let outcomes = match decode_outcomes(result) {
        Ok(outcomes) => outcomes,
        Err(error) => {
            tracing::error!(%error, "an entry was applied but its outcomes cannot be read");
            let error = Refusal::Unknown(error.to_string());
            return fail(writes.into_iter().flatten().collect(), &error);
        }
    };
    assert_eq!(
        outcomes.len(),
        writes.len(),
        "every write of an entry has one outcome"
    );
    for (write, outcome) in writes.into_iter().zip(outcomes) {
        if let Some(write) = write {
            (write.done)(Ok(Written {
                outcome,
                acknowledged,
            }));
        }
    }
}

#[cfg(test)]
mod tests;
