//! FIFO cache of index ranges read from files. Pulls through a backlog reuse a range many times.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use super::queue_item::{IndexRange, QueueKey};

/// Maximum number of cached ranges of queue index entries. A range has at most 4 KiB.
const RANGES_MAX: usize = 1024;

/// The queue and the first offset of a range.
type Key = (QueueKey, i64);

#[derive(Default)]
pub(crate) struct RangeCache(Mutex<(BTreeMap<Key, IndexRange>, VecDeque<Key>)>);

impl RangeCache {
    /// Returns the queue's last cached range that starts at or before `offset`.
    pub(crate) fn nearest(&self, queue: QueueKey, offset: i64) -> Option<IndexRange> {
        let (runs, _) = &*self.0.lock();
        let found = runs.range((queue, i64::MIN)..=(queue, offset)).next_back();
        found.map(|(_, run)| run.clone())
    }

    /// Inserts a range, and evicts the oldest range if the cache is full.
    pub(crate) fn insert(&self, queue: QueueKey, run: &IndexRange) {
        let (runs, order) = &mut *self.0.lock();
        if runs.insert((queue, run.first), run.clone()).is_none() {
            order.push_back((queue, run.first));
        }
        if order.len() > RANGES_MAX
            && let Some(oldest) = order.pop_front()
        {
            runs.remove(&oldest);
        }
    }
}
