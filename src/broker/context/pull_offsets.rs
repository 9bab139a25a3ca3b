//! Coalesces the consumer offsets that pulls carry, before they join the write stream.
//!
//! No client waits for these writes, so the flow control of a connection does not bound them. Each
//! queue therefore has at most one open write, and one successor that later pulls replace. An explicit
//! commit discards the successor, so that the client's latest offset wins.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::api::{Caller, ClientRequest, CommitOffsetRequest, Outcome};
use crate::cluster::Cluster;
use crate::cluster::request::Request;

/// The maximum number of queues with an open write. The offsets of further queues are dropped.
const OPEN_MAX: usize = 1024;
/// The time after which this node's state is assumed to reflect a commit, or the commit has failed.
const SETTLES_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    group: String,
    topic: String,
    queue: i32,
}

pub(crate) struct PullOffsets {
    cluster: Cluster,
    /// Writes are submitted under this lock, which fixes their order.
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The latest offsets that clients have sent to this node. The state may not have them yet.
    recent: BTreeMap<Key, (Option<i64>, Instant)>,
    next_sweep: Option<Instant>,
    /// The queues with an open write, each with its successor.
    open: BTreeMap<Key, Option<(Option<i64>, Caller)>>,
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
    fn remember(&mut self, key: Key, offset: Option<i64>) {
        let now = Instant::now();
        if self.next_sweep.is_none_or(|due| due <= now) {
            self.recent.retain(|_, (_, until)| now < *until);
            self.next_sweep = Some(now + SETTLES_WITHIN);
        }
        self.recent.insert(key, (offset, now + SETTLES_WITHIN));
    }
}

impl PullOffsets {
    pub fn new(cluster: Cluster) -> Arc<PullOffsets> {
        let table = Mutex::default();
        Arc::new(PullOffsets { cluster, table })
    }

    fn stored(&self, key: &Key) -> Option<i64> {
        (self.cluster.store).consumer_offset(&key.group, &key.topic, key.queue)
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

    /// Commits the offset of a valid pull, unless the offset is unchanged.
    pub fn commit(self: &Arc<Self>, commit: &CommitOffsetRequest, caller: Caller) {
        let (key, offset, mut table) = (Key::of(commit), commit.offset, self.table.lock());
        let recent = (table.recent.get(&key)).filter(|(_, until)| Instant::now() < *until);
        if offset == recent.map_or_else(|| self.stored(&key), |(latest, _)| *latest) {
            return;
        }
        if let Some(successor) = table.open.get_mut(&key) {
            *successor = Some((offset, caller));
        } else if table.open.len() < OPEN_MAX {
            table.open.insert(key.clone(), None);
            let written = self.submit(&key, offset, caller);
            tokio::spawn(self.clone().write_successors(key.clone(), written));
        } else {
            return;
        }
        table.remember(key, offset);
    }

    fn submit(&self, key: &Key, offset: Option<i64>, caller: Caller) -> oneshot::Receiver<Outcome> {
        let commit = ClientRequest::CommitOffset(CommitOffsetRequest {
            group: key.group.clone(),
            topic: key.topic.clone(),
            queue: key.queue,
            offset,
        });
        let (sender, outcome) = oneshot::channel();
        (self.cluster).submit(
            Request::new(commit, caller, Instant::now()),
            Box::new(sender),
        );
        outcome
    }

    async fn write_successors(self: Arc<Self>, key: Key, mut written: oneshot::Receiver<Outcome>) {
        loop {
            if let Ok(Err(error)) = written.await {
                tracing::debug!(%error, "cannot store the consumer offset carried by a pull");
            }
            let mut table = self.table.lock();
            let Some((offset, caller)) = table.open.get_mut(&key).and_then(Option::take) else {
                table.open.remove(&key);
                return;
            };
            written = self.submit(&key, offset, caller);
        }
    }
}
