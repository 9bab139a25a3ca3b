//! FIFO cache of index ranges read from files. Pulls through a backlog reuse a range many times.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use super::queue_item::{IndexRange, QueueKey};

/// Maximum memory of the cache in bytes. A range has at most 4 KiB of entries, but far fewer if
/// many queues share a segment. A queue without a cached range needs a search over all segments.
const BYTES_MAX: usize = 4 << 20;
/// The approximate memory of a cached range without its entries, in bytes.
const OVERHEAD_BYTES: usize = 192;

/// The queue and the first offset of a range.
type Key = (QueueKey, i64);

#[derive(Default)]
pub(crate) struct RangeCache(Mutex<Ranges>);

#[derive(Default)]
struct Ranges {
    by_key: BTreeMap<Key, IndexRange>,
    /// The key and the size in bytes of each range, the oldest first.
    order: VecDeque<(Key, usize)>,
    /// The sum of the sizes in `order`.
    bytes: usize,
}

impl RangeCache {
    /// Returns the queue's last cached range that starts at or before `offset`.
    pub(crate) fn nearest(&self, queue: QueueKey, offset: i64) -> Option<IndexRange> {
        let runs = &self.0.lock().by_key;
        let found = runs.range((queue, i64::MIN)..=(queue, offset)).next_back();
        found.map(|(_, run)| run.clone())
    }

    /// Inserts a range, and evicts the oldest ranges if the cache is full.
    pub(crate) fn insert(&self, queue: QueueKey, run: &IndexRange) {
        let mut ranges = self.0.lock();
        let key = (queue, run.first);
        if ranges.by_key.insert(key, run.clone()).is_none() {
            let bytes = OVERHEAD_BYTES + size_of_val(&*run.items);
            ranges.order.push_back((key, bytes));
            ranges.bytes += bytes;
        }
        while ranges.bytes > BYTES_MAX
            && let Some((oldest, bytes)) = ranges.order.pop_front()
        {
            ranges.by_key.remove(&oldest);
            ranges.bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::queue_item::IndexEntry;

    #[test]
    fn the_cache_holds_more_short_ranges_than_long_ones() {
        let entry = IndexEntry {
            position: 0,
            length: 0,
            tags: 0,
        };
        for (entries, expected) in [(8, 5_000), (256, 978)] {
            let cache = RangeCache::default();
            let run = IndexRange {
                segment: 0,
                first: 0,
                items: vec![entry; entries].into(),
            };
            for queue in 0..5_000 {
                cache.insert((1, queue), &run);
            }
            let cached = (0..5_000).filter_map(|queue| cache.nearest((1, queue), 0));
            assert_eq!(cached.count(), expected);
        }
    }
}
