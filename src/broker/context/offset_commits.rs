//! Orders and coalesces consumer offset commits, both explicit ones and those carried by pulls.
//!
//! The client's latest commit must win, so the commits of a queue enter the log in arrival order.
//! Pulls are frequent. While a commit of a queue is in flight, only the newest offset from a pull
//! is kept, and it is proposed afterwards.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::WriteKind;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::request::REPLY_WITHIN;
use crate::store::{Command, EntryBuilder};

/// The consumer group and the queue that an offset belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OffsetKey {
    pub group: String,
    pub topic: String,
    pub queue: i32,
}

impl OffsetKey {
    pub fn command(&self, offset: i64) -> Command {
        Command::CommitOffset {
            group: self.group.clone(),
            topic: self.topic.clone(),
            queue: self.queue,
            offset,
        }
    }
}

pub(crate) struct OffsetCommits {
    cluster: Cluster,
    /// The consumer offset commits in flight. Offsets from pulls are proposed under this lock,
    /// which fixes their order in the log.
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table(BTreeMap<OffsetKey, InFlight>);

#[derive(Default)]
struct InFlight {
    proposed: usize,
    /// The newest consumer offset from a pull that arrived while a commit was in flight.
    waiting: Option<i64>,
}

/// Marks a commit as in flight until the value is dropped.
pub(crate) struct InFlightCommit {
    commits: Arc<OffsetCommits>,
    key: OffsetKey,
}

impl Table {
    /// Records a proposed commit, and discards the older waiting offset so that it cannot overwrite
    /// the commit.
    fn begin(&mut self, key: &OffsetKey) {
        let in_flight = self.0.entry(key.clone()).or_default();
        in_flight.proposed += 1;
        in_flight.waiting = None;
    }

    /// Defers a pull's offset if a commit of the queue is in flight. Returns whether it was
    /// deferred.
    fn wait(&mut self, key: &OffsetKey, offset: i64) -> bool {
        let in_flight = self.0.get_mut(key);
        in_flight.is_some_and(|in_flight| {
            in_flight.waiting = Some(offset);
            true
        })
    }

    /// Records the end of a commit. Returns the deferred offset if no other commit is in flight.
    fn end(&mut self, key: &OffsetKey) -> Option<i64> {
        let in_flight = self.0.get_mut(key)?;
        in_flight.proposed -= 1;
        if in_flight.proposed > 0 {
            return None;
        }
        self.0.remove(key)?.waiting
    }
}

impl OffsetCommits {
    pub fn new(cluster: Cluster) -> Arc<OffsetCommits> {
        Arc::new(OffsetCommits {
            cluster,
            table: Mutex::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Begins an explicit commit. Returns `None` if the offset is already stored and needs no
    /// write.
    pub fn begin(self: &Arc<Self>, key: &OffsetKey, offset: i64) -> Option<InFlightCommit> {
        let mut table = self.lock();
        // An acknowledged offset must never be lost. The write may be skipped only if the lease
        // proves that the stored offset is current and no other commit is about to replace it.
        if !table.0.contains_key(key)
            && self.is_stored(key, offset)
            && self.cluster.group.lease_read().is_ok()
        {
            return None;
        }
        table.begin(key);
        Some(self.in_flight(key))
    }

    /// Commits the offset that a pull carries, if it differs from the stored offset. This is best
    /// effort, because clients also send explicit commits.
    pub fn commit_by_pull(self: &Arc<Self>, key: &OffsetKey, offset: i64) {
        if offset < 0 || !self.cluster.accepts(WriteKind::State) {
            return;
        }
        let mut table = self.lock();
        if !table.wait(key, offset) {
            self.propose(&mut table, key, offset);
        }
    }

    fn propose(self: &Arc<Self>, table: &mut Table, key: &OffsetKey, offset: i64) {
        if self.is_stored(key, offset) {
            return;
        }
        table.begin(key);
        let deadline = Instant::now() + REPLY_WITHIN;
        let encode = |commit: &InFlightCommit, entry: &mut EntryBuilder| {
            entry.push_command(&commit.key.command(offset));
        };
        let done = |_, outcome| {
            if let Err(error) = outcome {
                tracing::debug!(%error, "cannot store the consumer offset carried by a pull");
            }
        };
        let proposer = &self.cluster.proposer;
        proposer.put(
            WriteKind::State,
            deadline,
            self.in_flight(key),
            encode,
            done,
        );
    }

    fn in_flight(self: &Arc<Self>, key: &OffsetKey) -> InFlightCommit {
        InFlightCommit {
            commits: self.clone(),
            key: key.clone(),
        }
    }

    fn is_stored(&self, key: &OffsetKey, offset: i64) -> bool {
        let store = &self.cluster.store;
        store.consumer_offset(&key.group, &key.topic, key.queue) == Some(offset)
    }
}

impl Drop for InFlightCommit {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the deferred offset is dropped.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (commits, key) = (self.commits.clone(), self.key.clone());
        // Use a task, because an immediate refusal drops this value while the table is locked.
        runtime.spawn(async move {
            let mut table = commits.lock();
            if let Some(offset) = table.end(&key) {
                commits.propose(&mut table, &key, offset);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(queue: i32) -> OffsetKey {
        OffsetKey {
            group: "g".into(),
            topic: "t".into(),
            queue,
        }
    }

    #[test]
    fn only_the_newest_offset_from_a_pull_is_deferred() {
        let mut commits = Table::default();
        assert!(!commits.wait(&key(0), 1), "no commit is in flight");
        commits.begin(&key(0));
        assert!(commits.wait(&key(0), 2));
        assert!(commits.wait(&key(0), 3));
        assert!(
            !commits.wait(&key(1), 9),
            "queues do not wait for each other"
        );
        assert_eq!(commits.end(&key(0)), Some(3));
        assert!(commits.0.is_empty());
    }

    #[test]
    fn an_explicit_commit_discards_the_deferred_offset() {
        let mut commits = Table::default();
        commits.begin(&key(0));
        assert!(commits.wait(&key(0), 2));
        commits.begin(&key(0));
        assert_eq!(commits.end(&key(0)), None);
        assert!(
            commits.0.contains_key(&key(0)),
            "the second commit is in flight"
        );
        assert!(commits.wait(&key(0), 4), "a later pull is deferred");
        assert_eq!(commits.end(&key(0)), Some(4));
    }
}
