//! Offset commits on their way through the log: those that clients send, and those that their pulls carry along.
//!
//! What a client said last counts. So commits of one queue enter the log in the order in which they came; pulls come
//! often, and of theirs only the newest waits until the way is free.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_raft::WriteKind;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::cluster::request::REPLY_WITHIN;
use crate::store::{Command, EntryBuilder};

/// One queue of a group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsetKey {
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

pub struct OffsetCommits {
    cluster: Cluster,
    /// Who proposes a pull's offset holds the lock meanwhile: that is their order.
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table(BTreeMap<OffsetKey, InFlight>);

#[derive(Default)]
struct InFlight {
    proposed: usize,
    /// What a pull committed meanwhile.
    waiting: Option<i64>,
}

/// A commit that is under way, until it is dropped.
pub struct InFlightCommit {
    commits: Arc<OffsetCommits>,
    key: OffsetKey,
}

impl Table {
    /// A commit is proposed now. An older one that waits must not come after it.
    fn begin(&mut self, key: &OffsetKey) {
        let in_flight = self.0.entry(key.clone()).or_default();
        in_flight.proposed += 1;
        in_flight.waiting = None;
    }

    /// Lets a pull's offset wait, if there is something to wait for.
    fn wait(&mut self, key: &OffsetKey, offset: i64) -> bool {
        let in_flight = self.0.get_mut(key);
        in_flight.is_some_and(|in_flight| {
            in_flight.waiting = Some(offset);
            true
        })
    }

    /// A proposal has ended. The offset that waited for it, if it was the last.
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
        // No code panics while it changes the table: a poisoned one is whole.
        self.table.lock()
    }

    /// Begins a commit that its client waits for. `None`: nothing would change.
    pub fn begin(self: &Arc<Self>, key: &OffsetKey, offset: i64) -> Option<InFlightCommit> {
        let mut table = self.lock();
        // I-9: told without asking the log, so only by a leader that knows what is newest, and only if nothing
        // else is about to become that.
        if !table.0.contains_key(key)
            && self.is_stored(key, offset)
            && self.cluster.group.lease_read().is_ok()
        {
            return None;
        }
        table.begin(key);
        Some(self.in_flight(key))
    }

    /// Stores what a pull commits, if it is news. Nobody waits for it: clients commit by requests of their own as well.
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
                tracing::debug!(%error, "an offset that a pull commits was not stored");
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
        // When the process ends, nobody is left to go on.
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (commits, key) = (self.commits.clone(), self.key.clone());
        // In a task: a refusal comes at once, while the table is locked.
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
    fn of_the_commits_by_pulls_only_the_newest_waits() {
        let mut commits = Table::default();
        assert!(!commits.wait(&key(0), 1), "nothing is under way");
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
    fn a_commit_overtakes_those_that_wait() {
        let mut commits = Table::default();
        commits.begin(&key(0));
        assert!(commits.wait(&key(0), 2));
        commits.begin(&key(0));
        assert_eq!(commits.end(&key(0)), None);
        assert!(commits.0.contains_key(&key(0)), "the second one is");
        assert!(commits.wait(&key(0), 4), "this one came after it");
        assert_eq!(commits.end(&key(0)), Some(4));
    }
}
