//! The leader's memory of the messages that `offsets` has skipped for protected groups.

use std::collections::BTreeMap;
use std::ops::Range;

use parking_lot::RwLock;
use quorumlog_store::Store;

/// A consumer group, a topic and a queue.
pub(super) type Key = (String, String, i32);

/// The offsets that this node has last committed past as the leader. None of them matches.
#[derive(Default)]
pub(super) struct Skipped(RwLock<BTreeMap<Key, Range<i64>>>);

impl Skipped {
    /// Adds `offsets`, which may continue the known offsets.
    pub fn add(&self, key: Key, offsets: Range<i64>) {
        let mut all = self.0.write();
        let earlier = all.get(&key).filter(|known| known.end == offsets.start);
        let start = earlier.map_or(offsets.start, |known| known.start);
        all.insert(key, start..offsets.end);
    }

    /// Returns the end of the skipped offsets that include `offset`, or else `offset`.
    pub fn raise(&self, key: &Key, offset: i64) -> i64 {
        let all = self.0.read();
        let passed = all.get(key).filter(|known| known.contains(&offset));
        passed.map_or(offset, |known| known.end)
    }

    /// Forgets the offsets that are deleted, or whose group is released.
    pub fn prune(&self, store: &Store) {
        self.0.write().retain(|(group, topic, queue), offsets| {
            let bounds = store.queue_bounds(topic, *queue);
            bounds.is_some_and(|(min, _)| min < offsets.end) && store.keeps_unread(group, topic)
        });
    }
}
