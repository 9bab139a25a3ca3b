//! The leader's memory of the messages that `offsets` has skipped for consumer groups.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::RwLock;
use quorumlog_raft::Position;
use quorumlog_store::Store;

/// A consumer group, a topic and a queue.
pub(super) type Key = (String, String, i32);

/// Offsets of one queue, none of which matches a filter.
#[derive(Clone, Debug)]
pub(super) struct Unmatched {
    pub offsets: Range<i64>,
    /// The hash of the filter.
    pub filter: u64,
    /// The end of the applied log before the messages were tested.
    pub since: Position,
}

/// The offsets that this node has last committed past as the leader.
#[derive(Default)]
pub(super) struct Skipped {
    by_queue: RwLock<BTreeMap<Key, Unmatched>>,
    /// Held from the test of messages until its commit, so that no earlier result follows a later one.
    pub turn: tokio::sync::Mutex<()>,
}

impl Skipped {
    /// Adds offsets, which may continue the known ones.
    pub fn add(&self, key: Key, mut new: Unmatched) {
        let mut all = self.by_queue.write();
        if let Some(known) = all.get(&key)
            && (known.offsets.end, known.filter) == (new.offsets.start, new.filter)
        {
            (new.offsets.start, new.since) = (known.offsets.start, known.since);
        }
        all.insert(key, new);
    }

    /// Returns the skipped offsets that include `offset`.
    pub fn around(&self, group: &str, topic: &str, queue: i32, offset: i64) -> Option<Unmatched> {
        let all = Some(self.by_queue.read()).filter(|all| !all.is_empty())?;
        all.get(&(group.into(), topic.into(), queue))
            .filter(|known| known.offsets.contains(&offset))
            .cloned()
    }

    /// Drops the offsets that are deleted or reset.
    pub fn prune(&self, store: &Store) {
        self.by_queue
            .write()
            .retain(|(group, topic, queue), known| {
                let bounds = store.queue_bounds(topic, *queue);
                bounds.is_some_and(|(min, _)| min < known.offsets.end)
                    && !store.may_have_replaced_offsets(known.since, group, topic)
            });
    }
}
