//! Coalesces the consumer offsets that pulls carry, before they join the write stream.
//!
//! No client waits for these writes, so the flow control of a connection does not bound them. Each
//! queue therefore has at most one open write, and one successor that later pulls replace. An
//! explicit commit discards the successor, so that the client's latest offset wins. A consumer
//! with a backlog pulls about as often as the log can commit, so a pause follows its writes.
//!
//! Another connection can change the offset meanwhile. Each such write therefore carries a point of
//! the log that precedes its pull. Apply drops the write after a reset or a deletion beyond that
//! point. Not every commit is logged, so the leader itself drops the write if it has validated a
//! commit at or beyond that point, or if the point is from another term.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::{Caller, ClientRequest, CommitOffsetRequest, LogPoint, Outcome};
use quorumlog_raft::NodeId;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use crate::routing::Routing;
use crate::routing::request::Request;

/// The maximum number of queues with an open write. The offsets of further queues are dropped.
const OPEN_MAX: usize = 1024;
/// The number of uncommitted messages from which the writes of a queue are spaced.
const BACKLOG_MESSAGES: i64 = 64;
/// The pause between two writes of such a queue.
const BACKLOG_PAUSE: Duration = Duration::from_millis(100);
/// The time after which this node's state is assumed to reflect a commit, or the commit has failed.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    group: String,
    topic: String,
    queue: i32,
}

pub(crate) struct PullOffsets {
    routing: Routing,
    /// Writes are submitted under this lock, which fixes their order.
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The latest offsets that clients have sent to this node. The state may not have them yet.
    recent: BTreeMap<Key, (Option<i64>, Instant)>,
    next_sweep: Option<Instant>,
    /// The queues with an open write, each with its successor.
    open: BTreeMap<Key, Option<Request>>,
    /// On a leader, the latest commits of the last two connections that have committed recently.
    validated: BTreeMap<Key, [Commit; 2]>,
}

/// An explicit commit that this node has validated as the leader.
#[derive(Clone, Copy)]
struct Commit {
    connection: (Option<NodeId>, SocketAddr),
    /// The time of the validation, and the end of the applied log then.
    at: Instant,
    point: LogPoint,
}

impl Commit {
    /// Returns whether the commit may have begun after `pull`, without being ordered behind it.
    fn may_overtake(&self, pull: &Request, pulled_after: LogPoint) -> bool {
        let may_be_later = match pull.forwarded_by {
            None => pull.arrived < self.at,
            Some(_) => pulled_after <= self.point && self.at.elapsed() < SETTLES_WITHIN,
        };
        may_be_later && self.connection != (pull.forwarded_by, pull.caller.address)
    }
}

impl Key {
    fn of(commit: &CommitOffsetRequest) -> Key {
        Key {
            group: commit.group.clone(),
            topic: commit.topic.clone(),
            queue: commit.queue,
        }
    }
}

impl Table {
    fn sweep(&mut self, now: Instant) {
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.recent.retain(|_, (_, until)| now < *until);
            self.validated.retain(|_, commits| {
                commits
                    .iter()
                    .any(|commit| now < commit.at + SETTLES_WITHIN)
            });
            self.next_sweep = Some(now + SETTLES_WITHIN);
        }
    }

    fn remember(&mut self, key: Key, offset: Option<i64>) {
        let now = Instant::now();
        self.sweep(now);
        self.recent.insert(key, (offset, now + SETTLES_WITHIN));
    }
}

impl PullOffsets {
    pub fn new(routing: Routing) -> Arc<PullOffsets> {
        let table = Mutex::default();
        Arc::new(PullOffsets { routing, table })
    }

    fn stored(&self, key: &Key) -> Option<i64> {
        self.routing
            .store
            .consumer_offset(&key.group, &key.topic, key.queue)
    }

    /// Notes an explicit commit, which the caller then appends to the write stream.
    pub fn note_commit(&self, commit: &CommitOffsetRequest) {
        if commit.offset.is_none_or(|offset| offset < 0) {
            return;
        }
        let (key, mut table) = (Key::of(commit), self.table.lock());
        let successor = table.open.get_mut(&key).map(Option::take);
        // The request is not validated yet, so it must not add a key of its own choice.
        if successor.is_some() || table.recent.contains_key(&key) || self.stored(&key).is_some() {
            table.remember(key, commit.offset);
        }
    }

    /// Notes an explicit commit that this leader has validated.
    pub fn note_validated(&self, request: &Request) {
        let commit = Commit {
            connection: (request.forwarded_by, request.caller.address),
            at: Instant::now(),
            point: self.routing.applied_point(),
        };
        let mut table = self.table.lock();
        table.sweep(commit.at);
        let [latest, other] = table
            .validated
            .entry(Key::of(request.payload()))
            .or_insert([commit; 2]);
        if latest.connection != commit.connection {
            *other = *latest;
        }
        *latest = commit;
    }

    /// Returns whether a commit may have overtaken `pull`, which writes the offset of a pull.
    pub fn may_be_superseded(&self, pull: &Request, pulled_after: LogPoint) -> bool {
        let key = Key::of(pull.payload());
        let commits = self.table.lock().validated.get(&key).copied();
        let may_overtake = |commit: &Commit| commit.may_overtake(pull, pulled_after);
        let is_overtaken = commits.iter().flatten().any(may_overtake);
        (is_overtaken || pulled_after.term != self.routing.applied_point().term)
            && !sabotage::on(Sabotage::LatePullOffset)
    }

    /// Commits the offset of a valid pull, unless the offset is unchanged.
    pub fn commit(self: &Arc<Self>, commit: CommitOffsetRequest, caller: Caller) {
        let (key, offset, mut table) = (Key::of(&commit), commit.offset, self.table.lock());
        let recent = table
            .recent
            .get(&key)
            .filter(|(_, until)| Instant::now() < *until);
        if offset == recent.map_or_else(|| self.stored(&key), |(latest, _)| *latest) {
            return;
        }
        // No pause bounds these writes. The client also commits its offsets explicitly.
        let rate = &self.routing.limits.send_rate;
        if rate.pause_of(caller.owner()).is_some() && self.stored(&key).is_some() {
            return;
        }
        let request = Request::new(ClientRequest::CommitOffset(commit), caller, Instant::now());
        if let Some(successor) = table.open.get_mut(&key) {
            *successor = Some(request);
        } else if table.open.len() < OPEN_MAX {
            table.open.insert(key.clone(), None);
            let written = self.submit(request);
            let writes = self.clone().write_successors(key.clone(), written);
            self.routing.tasks.spawn_finite("commit offsets", writes);
        } else {
            return;
        }
        table.remember(key, offset);
    }

    /// Like [`PullOffsets::commit`], unless this node is writing an offset of the queue, or has
    /// just received one.
    pub fn commit_first(self: &Arc<Self>, commit: CommitOffsetRequest, caller: Caller) {
        let key = Key::of(&commit);
        let is_known = {
            let table = self.table.lock();
            let recent = table.recent.get(&key);
            table.open.contains_key(&key)
                || recent.is_some_and(|(_, until)| Instant::now() < *until)
        };
        if !is_known {
            self.commit(commit, caller);
        }
    }

    fn submit(&self, request: Request) -> oneshot::Receiver<Outcome> {
        let (sender, outcome) = oneshot::channel();
        self.routing.submit(request, Box::new(sender));
        outcome
    }

    /// Pauses leave half of the open writes to other queues.
    fn may_pause(&self, key: &Key) -> bool {
        let behind = |offset| {
            self.routing
                .store
                .messages_from(&key.topic, key.queue, offset)
        };
        self.stored(key).map(behind) >= Some(BACKLOG_MESSAGES)
            && self.table.lock().open.len() < OPEN_MAX / 2
    }

    async fn write_successors(self: Arc<Self>, key: Key, mut written: oneshot::Receiver<Outcome>) {
        loop {
            let outcome = written.await;
            if self.may_pause(&key) {
                sleep(BACKLOG_PAUSE).await;
            }
            let mut table = self.table.lock();
            if let Ok(Err(error)) = outcome {
                tracing::debug!(%error, "cannot store the consumer offset carried by a pull");
                // The next pull writes its offset, even if it is the same.
                table.remember(key.clone(), None);
            }
            let Some(successor) = table.open.get_mut(&key).and_then(Option::take) else {
                table.open.remove(&key);
                return;
            };
            written = self.submit(successor);
        }
    }
}
