//! Group commit: batches the writes of many requests into log entries and delivers their outcomes.
//!
//! An idle proposer proposes a write immediately. While entries are in flight, further writes
//! accumulate in the next batch. Writes enter the log in submission order, and each write receives
//! exactly one outcome. Batch size, queued bytes and entries in flight are all bounded.
//!
//! The order has one exception: a pop overtakes the waiting writes of clients and the deliveries of
//! pending messages. Those writes have no outcome yet, and the pop was prepared from the applied
//! state, so the result is the same as if they had arrived later.

use std::collections::VecDeque;
use std::ops::{Deref, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_api::{AckStatus, Cause, Failure};
use quorumlog_raft::group::MAX_PAYLOAD_BYTES;
use quorumlog_raft::{Done, Group, ProposeError, WriteKind};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::{Tasks, detach};
use quorumlog_runtime::timing::TimedMutex;
use quorumlog_store::format::entry::decode_outcomes;
use quorumlog_store::{Command, CommandOutcome, EntryBuilder, Numbered, WriteOutcome};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::acks::Acks;
use super::stats::stages::WriteStages;
use super::write::{self, Write};

/// A partly filled batch is proposed only while fewer entries than this are in flight.
const IN_FLIGHT_MAX: usize = 2;
/// The maximum number of log entries in flight for full batches, which gain nothing by waiting. A
/// partly filled batch gains writes that share its fsync and its replication round trip.
const FULL_IN_FLIGHT_MAX: usize = 8;
/// Both limits rise by one entry for each such part of the round trip to a majority. A batch then
/// waits for the disks, and not for the distance. A local network gets no further entries.
const ROUND_TRIP_PER_ENTRY: Duration = Duration::from_millis(2);
const DISTANT_ENTRIES_MAX: usize = 30;
/// The interval at which the round trip is read again.
const ROUND_TRIP_AGE_MAX: Duration = Duration::from_millis(100);
/// The bytes in flight from which the distance permits no further entry.
pub(crate) const IN_FLIGHT_BYTES: usize = FULL_IN_FLIGHT_MAX * BATCH_BYTES;
/// The size in bytes at which a batch of writes is full. A single write may exceed this size.
const BATCH_BYTES: usize = 256 * 1024;
/// The number of writes at which a batch is full.
const BATCH_WRITES: usize = 1024;
/// The maximum encoded size in bytes of one write, which fits into any batch that is not full. A
/// larger write is refused individually, because the log would reject its whole batch.
const ENCODED_WRITE_BYTES_MAX: usize = MAX_PAYLOAD_BYTES - BATCH_BYTES;
/// The maximum size of the records of one send, in bytes. The send handler checks this limit so
/// that it can return a specific error.
pub(crate) const WRITE_BYTES_MAX: usize = 17 * 1024 * 1024;
const _: () = assert!(WRITE_BYTES_MAX < ENCODED_WRITE_BYTES_MAX);
/// The maximum number of bytes that wait to be proposed. Further writes are refused as busy.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The part of the Raft group that the proposer uses. Tests provide their own implementation.
pub(super) trait ProposalSink: Send + Sync + 'static {
    /// Proposes one entry. Entries are appended in call order, and the inner future resolves to the
    /// result. If the outer future is dropped before it resolves, nothing was proposed.
    fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> BoxFuture<'_, Result<PendingEntry, ProposeError>>;

    /// Returns the part of a commit's time that is due to the distance of the voters.
    fn round_trip(&self) -> Duration;
}

/// Returns log time in ms.
pub(crate) type NowMs = Box<dyn Fn() -> i64 + Send + Sync>;
type PendingEntry = BoxFuture<'static, Result<Done, ProposeError>>;
type Callback = Box<dyn FnOnce(Result<Written, Failure>) + Send>;

/// The outcome of an applied write, with its replication status.
pub(crate) struct Written {
    pub outcome: WriteOutcome,
    pub acknowledged: AckStatus,
}

impl ProposalSink for Group {
    fn propose(
        &self,
        payload: Bytes,
        write_kind: WriteKind,
    ) -> BoxFuture<'_, Result<PendingEntry, ProposeError>> {
        Box::pin(async move {
            let proposal = Group::propose(self, payload, write_kind).await?;
            Ok(Box::pin(proposal.result()) as PendingEntry)
        })
    }

    fn round_trip(&self) -> Duration {
        self.connectivity().majority_round_trip()
    }
}

/// A handle for submitting writes to the log. All connections share one proposer.
#[derive(Clone)]
pub struct Proposer {
    shared: Arc<Shared>,
}

/// The context of a node together with its proposer.
///
/// Only the leader's background tasks, pops and actions get this type. Other handlers get just the
/// context, from which the proposer cannot be reached, so their writes go through the write stream.
pub(crate) struct Proposing<N> {
    node: Arc<N>,
    pub proposer: Proposer,
}

impl<N> Proposing<N> {
    pub(super) fn new(node: Arc<N>, proposer: Proposer) -> Proposing<N> {
        Proposing { node, proposer }
    }

    /// Returns the same proposer together with a part of the node.
    pub(crate) fn with<F>(&self, part: &Arc<F>) -> Proposing<F> {
        Proposing::new(part.clone(), self.proposer.clone())
    }
}

impl<N> Clone for Proposing<N> {
    fn clone(&self) -> Self {
        self.with(&self.node)
    }
}

impl<N> Deref for Proposing<N> {
    type Target = N;

    fn deref(&self) -> &N {
        &self.node
    }
}

struct Shared {
    log: Box<dyn ProposalSink>,
    now_ms: NowMs,
    acks: Option<Arc<Acks>>,
    queue: TimedMutex<Queue>,
    /// Wakes the driver task when a batch can be proposed or an earlier deadline is queued.
    driver: Notify,
    stages: Arc<WriteStages>,
}

/// The writes that wait to be proposed. New writes join the last batch; the driver takes the first.
#[derive(Default)]
struct Queue {
    /// The sealed batches, oldest first.
    full: VecDeque<Batch>,
    /// The payload of the open batch, whose writes are in `writes`.
    builder: EntryBuilder,
    writes: Vec<Queued>,
    waiting_bytes: usize,
    /// The number of entries in flight, and the size of their payloads.
    in_flight: usize,
    in_flight_bytes: usize,
    /// The number of further entries that may be in flight because the voters are distant.
    distant_entries: usize,
    /// The number of sealed batches ahead of the last write that a pop must not overtake.
    fixed_batches: usize,
    /// The deadline for which the task that proposes batches has set its timer.
    watched: Option<Instant>,
    /// Makes the next batch fail as if this node had lost leadership.
    #[cfg(test)]
    loses_leadership: bool,
}

struct Batch {
    payload: Bytes,
    writes: Vec<Queued>,
}

struct Queued {
    write_kind: WriteKind,
    /// The time at which this node received the write.
    arrived: Instant,
    deadline: Instant,
    /// Whether the acknowledgement policy applies to the write.
    waits: bool,
    done: Callback,
}

/// The properties that decide how a write is queued.
struct Handling {
    write_kind: WriteKind,
    /// Whether the acknowledgement policy applies to the write.
    waits: bool,
    source: Source,
}

impl Handling {
    fn queued(
        self,
        lifetime: Range<Instant>,
        done: impl FnOnce(Result<Written, Failure>) + Send + 'static,
    ) -> Queued {
        Queued {
            write_kind: self.write_kind,
            arrived: lifetime.start,
            deadline: lifetime.end,
            waits: self.waits,
            done: Box::new(done),
        }
    }
}

#[derive(Clone, Copy)]
enum Source {
    /// The write stream of a node, or the delivery of pending messages.
    Stream,
    Pop,
    /// The rare commands of the leader itself, such as a step of the clock.
    Leader,
}

impl Queue {
    /// Returns the sealed batch that a write joins, or `None` for the open batch.
    fn place(&mut self, source: Source) -> Option<usize> {
        let has_room = |batch: &Batch| {
            batch.payload.len() <= WRITE_BYTES_MAX / 2 && batch.writes.len() < 2 * BATCH_WRITES
        };
        let sealed = match source {
            Source::Stream => return None,
            Source::Leader => None,
            Source::Pop => {
                (self.fixed_batches..self.full.len()).find(|at| has_room(&self.full[*at]))
            }
        };
        // A later pop must not overtake this write, on whose result the leader may rely.
        self.fixed_batches = sealed.unwrap_or(self.full.len());
        sealed
    }

    /// Appends a small write to the payload of the sealed batch `at`.
    fn extend_sealed(&mut self, at: usize, encode: impl FnOnce(&mut EntryBuilder)) {
        let batch = &mut self.full[at];
        let before = batch.payload.len();
        let payload = std::mem::take(&mut batch.payload);
        let mut entry = EntryBuilder::reopen(payload, batch.writes.len());
        encode(&mut entry);
        batch.payload = entry.take();
        self.waiting_bytes += batch.payload.len() - before;
    }

    /// Returns whether no write waits to be proposed.
    fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.full.is_empty()
    }

    /// Seals the open batch, unless it is empty.
    fn seal(&mut self) {
        if !self.writes.is_empty() {
            let payload = self.builder.take();
            let writes = std::mem::take(&mut self.writes);
            self.full.push_back(Batch { payload, writes });
        }
    }

    /// Returns whether the limit on entries in flight permits proposing the next batch.
    fn may_propose(&self) -> bool {
        let limit = if self.full.is_empty() {
            IN_FLIGHT_MAX
        } else {
            FULL_IN_FLIGHT_MAX
        };
        self.in_flight < limit
            || (self.in_flight < limit + self.distant_entries
                && self.in_flight_bytes < IN_FLIGHT_BYTES)
    }

    /// Takes the next batch and counts it as in flight, if the limits permit that.
    fn begin_flight(&mut self) -> Option<Batch> {
        let batch = self.may_propose().then(|| self.next()).flatten()?;
        self.in_flight += 1;
        let limit = FULL_IN_FLIGHT_MAX + DISTANT_ENTRIES_MAX;
        assert!(
            self.in_flight <= limit,
            "{} entries in flight",
            self.in_flight
        );
        self.in_flight_bytes += batch.payload.len();
        Some(batch)
    }

    /// Counts the end of an entry in flight, whose payload has this size.
    fn end_flight(&mut self, bytes: usize) {
        assert!(self.in_flight > 0, "no entry is in flight");
        self.in_flight -= 1;
        self.in_flight_bytes -= bytes;
        let left = self.in_flight_bytes;
        assert!(self.in_flight > 0 || left == 0, "{left} bytes in no entry");
    }

    /// Takes the batch to propose next.
    fn next(&mut self) -> Option<Batch> {
        if self.full.is_empty() {
            self.seal();
        }
        let batch = self.full.pop_front()?;
        self.fixed_batches = self.fixed_batches.saturating_sub(1);
        self.waiting_bytes -= batch.payload.len();
        let sealed = self.full.iter().map(|batch| batch.payload.len());
        debug_assert_eq!(
            self.waiting_bytes,
            sealed.sum::<usize>() + self.builder.len()
        );
        Some(batch)
    }

    /// Returns the earliest deadline in the next batch.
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
        let kinds = self.writes.iter().map(|write| write.write_kind);
        kinds.max().expect("a batch has at least one write")
    }
}

impl Proposer {
    /// Creates a proposer and adds its driver task to `tasks`.
    pub(super) fn new(
        log: impl ProposalSink,
        now_ms: NowMs,
        acks: Option<Arc<Acks>>,
        stages: Arc<WriteStages>,
        tasks: &Tasks,
    ) -> Proposer {
        let shared = Arc::new(Shared {
            log: Box::new(log),
            now_ms,
            acks,
            queue: TimedMutex::new(Queue::default()),
            driver: Notify::new(),
            stages,
        });
        tasks.spawn("proposer", drive(shared.clone()));
        Proposer { shared }
    }

    /// Returns the total time for which threads have waited for the queue's lock.
    pub(super) fn lock_waits(&self) -> Duration {
        self.shared.queue.waited()
    }

    /// Returns whether every write that was queued so far has been applied or refused.
    pub(crate) fn is_idle(&self) -> bool {
        let queue = self.shared.queue.lock();
        queue.in_flight == 0 && queue.is_empty()
    }

    /// Returns the size of the writes that are queued or in flight.
    pub(crate) fn open_bytes(&self) -> usize {
        let queue = self.shared.queue.lock();
        queue.waiting_bytes + queue.in_flight_bytes
    }

    /// Returns whether the voters are so distant that a task should not wait for each commit.
    pub(crate) fn is_distant(&self) -> bool {
        self.shared.queue.lock().distant_entries > 0
    }

    /// Queues a write, and calls `done` exactly once with the result. Returns false if the write
    /// was refused immediately. `lifetime` lasts from the write's arrival to its deadline.
    ///
    /// If a deadline passes before its batch is proposed, that write is refused as busy. The other
    /// writes of the batch get [`Failure::Unavailable`], and may be submitted again. If a deadline
    /// passes afterwards, the outcome of that write is unknown. `done` runs on the calling thread
    /// or on a runtime task, and must not block.
    pub(crate) fn submit(
        &self,
        write: Write,
        attempt: Option<Numbered>,
        lifetime: Range<Instant>,
        done: impl FnOnce(Write, Result<Written, Failure>) + Send + 'static,
    ) -> bool {
        let handling = Handling {
            write_kind: write.kind,
            waits: write.waits,
            source: Source::Stream,
        };
        let encode =
            |write: &Write, entry: &mut EntryBuilder| write.encode(attempt.as_ref(), entry);
        self.enqueue(handling, lifetime, write, encode, done)
    }

    /// Queues the single write that `encode` appends, and calls `done` exactly once with the
    /// result. `kept` is passed to `encode` and then to `done`, which must not block. The
    /// acknowledgement policy does not apply.
    pub fn put<K: Send + 'static>(
        &self,
        write_kind: WriteKind,
        deadline: Instant,
        kept: K,
        encode: impl FnOnce(&K, &mut EntryBuilder),
        done: impl FnOnce(K, Result<WriteOutcome, Failure>) + Send + 'static,
    ) {
        let done = |kept, written: Result<Written, _>| {
            done(kept, written.map(|written| written.outcome));
        };
        let handling = Handling {
            write_kind,
            waits: false,
            source: Source::Leader,
        };
        self.enqueue(handling, Instant::now()..deadline, kept, encode, done);
    }

    fn enqueue<K: Send + 'static>(
        &self,
        handling: Handling,
        lifetime: Range<Instant>,
        kept: K,
        encode: impl FnOnce(&K, &mut EntryBuilder),
        done: impl FnOnce(K, Result<Written, Failure>) + Send + 'static,
    ) -> bool {
        let deadline = lifetime.end;
        // Apply checks the time of the whole entry, so a late write in an older batch could take
        // effect after its client was told otherwise.
        if deadline <= Instant::now() {
            let why = "the request timed out before the write was proposed";
            done(kept, Err(Failure::Busy(why.to_string())));
            return false;
        }
        let mut queue = self.shared.queue.lock();
        if queue.waiting_bytes > WAITING_BYTES_MAX {
            drop(queue);
            let why = format!(
                "the write queue is full: more than {WAITING_BYTES_MAX} bytes are waiting to be \
                 replicated"
            );
            done(kept, Err(Failure::Busy(why)));
            return false;
        }
        if let Some(at) = queue.place(handling.source) {
            queue.extend_sealed(at, |entry| encode(&kept, entry));
            queue.full[at]
                .writes
                .push(handling.queued(lifetime, move |written| done(kept, written)));
            drop(queue);
            self.shared.driver.notify_one();
            return true;
        }
        if queue.builder.is_empty() {
            let now_ms = (self.shared.now_ms)();
            queue.builder.set_timestamp(now_ms);
        }
        let before = queue.builder.len();
        encode(&kept, &mut queue.builder);
        let units = queue.builder.units();
        let writes = queue.writes.len();
        assert_eq!(units, writes + 1, "`encode` must append one write");
        let bytes = queue.builder.len() - before;
        if bytes > ENCODED_WRITE_BYTES_MAX {
            queue.builder.remove_last(before);
            drop(queue);
            let bytes = bytes as u64;
            let limit = ENCODED_WRITE_BYTES_MAX as u64;
            done(kept, Err(Failure::TooLarge { bytes, limit }));
            return false;
        }
        queue.waiting_bytes += bytes;
        queue
            .writes
            .push(handling.queued(lifetime, move |written| done(kept, written)));
        if queue.builder.len() >= BATCH_BYTES || queue.builder.units() >= BATCH_WRITES {
            queue.seal();
        }
        // Behind a stalled log, only the driver's timer ends this write by its deadline.
        let unwatched = queue.watched.is_none_or(|watched| deadline < watched);
        let wake = queue.may_propose() || unwatched;
        drop(queue);
        if wake {
            self.shared.driver.notify_one();
        }
        true
    }

    /// Simulates one loss of leadership between the leader check and the proposal.
    #[cfg(test)]
    pub(crate) fn lose_leadership_once(&self) {
        self.shared.queue.lock().loses_leadership = true;
    }

    #[cfg(test)]
    pub(crate) fn has_lost_leadership(&self) -> bool {
        !self.shared.queue.lock().loses_leadership
    }

    /// Queues a command and returns a future for its outcome. The command is queued before this
    /// method returns, so commands enter the log in call order even if their futures are spawned.
    ///
    /// # Errors
    ///
    /// The future resolves to a refusal if the command was not proposed or apply rejected it, or to
    /// [`Failure::Unknown`] if it was proposed but not applied by `deadline`.
    pub fn command(
        &self,
        deadline: Instant,
        command: &Command,
    ) -> impl Future<Output = Result<CommandOutcome, Failure>> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let encode = |(): &(), entry: &mut EntryBuilder| entry.push_command(command);
        // The caller may have dropped the future.
        let done = move |(), written: Result<Written, Failure>| {
            drop(sender.send(written.map(|written| written.outcome)));
        };
        let handling = Handling {
            write_kind: write::kind_of(command),
            waits: false,
            source: match command {
                Command::Pop(..) | Command::ForwardedPop(..) => Source::Pop,
                _ => Source::Leader,
            },
        };
        self.enqueue(handling, Instant::now()..deadline, (), encode, done);
        async move {
            match receiver.await {
                Ok(Ok(WriteOutcome::Command(CommandOutcome::Rejected(why)))) => {
                    Err(Cause::InvalidParameter.refusal(why.to_string()))
                }
                Ok(Ok(WriteOutcome::Command(outcome))) => Ok(outcome),
                Ok(Ok(other)) => Err(Failure::Unknown(format!(
                    "a command had an unexpected outcome: {other:?}"
                ))),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(Failure::Unknown("this node is stopping".to_string())),
            }
        }
    }
}

/// The driver task: proposes batches in order, within the limit on entries in flight.
#[expect(clippy::disallowed_methods, reason = "ends with one log entry")]
async fn drive(shared: Arc<Shared>) {
    let mut measures_at = Instant::now();
    loop {
        let (batch, deadline) = {
            let mut queue = shared.queue.lock();
            let batch = queue.begin_flight();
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
        let bytes = batch.payload.len();
        #[cfg(test)]
        if std::mem::take(&mut shared.queue.lock().loses_leadership) {
            shared.queue.lock().end_flight(bytes);
            fail(batch.writes, &Failure::NotLeader { leader: None });
            continue;
        }
        let deadline = batch.first_deadline();
        let write_kind = batch.write_kind();
        let begun = Instant::now();
        if begun >= measures_at && !sabotage::on(Sabotage::PipelineShallow) {
            measures_at = begun + ROUND_TRIP_AGE_MAX;
            let entries = shared
                .log
                .round_trip()
                .div_duration_f64(ROUND_TRIP_PER_ENTRY);
            shared.queue.lock().distant_entries = DISTANT_ENTRIES_MAX.min(entries as usize);
        }
        // A proposal that is dropped at the deadline is in no log, so its refusal is definite.
        let proposed = if deadline <= begun {
            None
        } else {
            timeout_at(deadline, shared.log.propose(batch.payload, write_kind))
                .await
                .ok()
        };
        match proposed {
            Some(Ok(outcome)) => {
                detach(complete_entry(
                    shared.clone(),
                    outcome,
                    batch.writes,
                    bytes,
                    begun,
                ));
            }
            Some(Err(error)) => {
                shared.queue.lock().end_flight(bytes);
                fail(batch.writes, &error.into());
            }
            None => {
                shared.queue.lock().end_flight(bytes);
                refuse_as_late(batch.writes);
            }
        }
    }
}

/// Refuses the next batch if one of its deadlines has passed. The whole batch is refused, because
/// its writes share one payload and a log that is stalled for so long would miss their deadlines
/// too.
fn refuse_late(shared: &Shared) {
    let batch = {
        let mut queue = shared.queue.lock();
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
    let now = Instant::now();
    let is_late =
        |write: &Queued| write.deadline <= now || sabotage::on(Sabotage::NeighbourRefused);
    let (late, others) = writes.into_iter().partition(is_late);
    let why = "the write timed out while it was queued behind uncommitted entries";
    fail(late, &Failure::Busy(why.to_string()));
    let why = "an earlier write of the same batch timed out behind uncommitted entries";
    fail(others, &Failure::Unavailable(why.to_string()));
}

fn fail(writes: Vec<Queued>, error: &Failure) {
    for write in writes {
        (write.done)(Err(error.clone()));
    }
}

/// Waits for the result of one entry, applies the acknowledgement policy, and delivers the
/// outcomes.
///
/// A write whose deadline passes first receives an unknown outcome. The entry counts as in flight
/// until its result is known.
async fn complete_entry(
    shared: Arc<Shared>,
    mut outcome: PendingEntry,
    writes: Vec<Queued>,
    bytes: usize,
    begun: Instant,
) {
    let arrived = writes
        .iter()
        .map(|write| write.arrived)
        .fold(begun, Instant::min);
    let mut writes: Vec<Option<Queued>> = writes.into_iter().map(Some).collect();
    let result = loop {
        let deadline = writes.iter().flatten().map(|write| write.deadline).min();
        // All writes have ended, but the entry must still count against the limit in flight.
        let Some(deadline) = deadline else {
            break outcome.await;
        };
        if let Ok(result) = timeout_at(deadline, &mut outcome).await {
            break result;
        }
        let now = Instant::now();
        let why = "the write was not committed in time";
        let late = writes
            .iter_mut()
            .filter_map(|write| write.take_if(|write| write.deadline <= now));
        // Fault injection: refuses a write that may still be committed.
        let failure = match sabotage::on(Sabotage::LateRefused) {
            true => Failure::NoQuorum(why.to_string()),
            false => Failure::Unknown(why.to_string()),
        };
        fail(late.collect(), &failure);
    };
    let has_waiting = {
        let mut queue = shared.queue.lock();
        queue.end_flight(bytes);
        !queue.is_empty()
    };
    if has_waiting {
        shared.driver.notify_one();
    }
    let done = match result {
        Ok(done) => done,
        Err(error) => return fail(writes.into_iter().flatten().collect(), &error.into()),
    };
    let times = shared.stages.times_of(done.id.index, arrived, begun);
    let mut policy_wait = Duration::ZERO;
    match &shared.acks {
        Some(acks) => policy_wait = deliver_confirmed(acks, &done, writes).await,
        None => deliver(&done.result, writes, AckStatus::Replicated),
    }
    shared.stages.record(&times, policy_wait);
}

/// Delivers each outcome when the acknowledgement policy permits. Returns the time spent waiting.
async fn deliver_confirmed(acks: &Acks, done: &Done, writes: Vec<Option<Queued>>) -> Duration {
    let (mut waiting, others): (Vec<_>, Vec<_>) = writes
        .into_iter()
        .map(|write| match write {
            Some(write) if write.waits => (Some(write), None),
            write => (None, write),
        })
        .unzip();
    // Commits and acknowledgements in the same entry would otherwise wait for a slow slave.
    deliver(&done.result, others, AckStatus::Replicated);
    let begun = Instant::now();
    let mut waited = Duration::ZERO;
    let latest = begun + acks.wait();
    let until = |write: &Queued| write.deadline.min(latest);
    while let Some(next) = waiting.iter().flatten().map(until).min() {
        let acknowledged = acks.confirm(done.id, next).await;
        let now = Instant::now();
        let is_over = acknowledged != AckStatus::SlaveTimeout;
        waited = now - begun;
        let ended = |write: &mut Queued| is_over || until(write) <= now;
        let ended_writes = waiting.iter_mut().map(|write| write.take_if(ended));
        deliver(&done.result, ended_writes.collect(), acknowledged);
    }
    waited
}

fn deliver(result: &Bytes, writes: Vec<Option<Queued>>, acknowledged: AckStatus) {
    let outcomes = match decode_outcomes(result) {
        Ok(outcomes) => outcomes,
        Err(error) => {
            tracing::error!(
                %error,
                "internal error: a log entry was applied, but its outcomes cannot be decoded; its \
                 writes are reported as unknown"
            );
            let error = Failure::Unknown(error.to_string());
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
