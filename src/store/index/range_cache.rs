//! The items that were read from index files lately: pulls through a backlog need the same ones many times.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use super::queue_item::{IndexRange, QueueKey};

/// Of at most 4 KiB each.
const RUNS: usize = 1024;

/// A queue, and the first offset of a run.
type Key = (QueueKey, i64);

#[derive(Default)]
pub(crate) struct RangeCache(Mutex<(BTreeMap<Key, IndexRange>, VecDeque<Key>)>);

impl RangeCache {
    /// The last run of the queue that begins at or before `offset`.
    pub(crate) fn nearest(&self, queue: QueueKey, offset: i64) -> Option<IndexRange> {
        let (runs, _) = &*self.0.lock();
        let found = runs.range((queue, i64::MIN)..=(queue, offset)).next_back();
        found.map(|(_, run)| run.clone())
    }

    /// The oldest one makes room.
    pub(crate) fn keep(&self, queue: QueueKey, run: &IndexRange) {
        let (runs, order) = &mut *self.0.lock();
        if runs.insert((queue, run.first), run.clone()).is_none() {
            order.push_back((queue, run.first));
        }
        if order.len() > RUNS
            && let Some(oldest) = order.pop_front()
        {
            runs.remove(&oldest);
        }
    }
}
