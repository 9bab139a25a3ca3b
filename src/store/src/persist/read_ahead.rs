//! Recognizes the consumers that read a backlog in order.
//!
//! A consumer has one pull in flight for each queue, so a pull that waits for a thread also loads
//! the index entries of the next pulls. Only the latest reads are remembered. If more queues lag,
//! none is recognized, so unread entries do not displace the others from the cache.

use std::collections::VecDeque;
use std::ops::Range;

use parking_lot::Mutex;

use crate::index::queue_item::QueueKey;

/// The number of readers that are remembered.
const READERS_MAX: usize = 64;
/// The most offsets that a reader may pass without the disk, and still count as the same reader.
const GAP_MAX: i64 = 4096;

/// The offsets that were last loaded for each reader, the oldest first.
#[derive(Default)]
pub(crate) struct Readers(Mutex<VecDeque<(QueueKey, Range<i64>)>>);

impl Readers {
    /// Records a blocking read. Calls `load` if the read continues an earlier one, beyond what was
    /// loaded then. `load` returns the offset up to which it has read ahead.
    pub(crate) fn advance(&self, queue: QueueKey, read: Range<i64>, load: impl FnOnce() -> i64) {
        let end = match self.take(queue, read.start) {
            Some(loaded) if read.end <= loaded.end => loaded.end,
            Some(_) => load(),
            None => read.end,
        };
        let mut readers = self.0.lock();
        readers.push_back((queue, read.start..end));
        if readers.len() > READERS_MAX {
            readers.pop_front();
        }
    }

    fn take(&self, queue: QueueKey, offset: i64) -> Option<Range<i64>> {
        let mut readers = self.0.lock();
        let at = readers.iter().position(|(key, loaded)| {
            *key == queue && (loaded.start..loaded.end + GAP_MAX).contains(&offset)
        })?;
        readers.remove(at).map(|(_, loaded)| loaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reads_ahead(readers: &Readers, queue: i32, from: i64) -> bool {
        let mut has_loaded = false;
        readers.advance((1, queue), from..from + 32, || {
            has_loaded = true;
            from + 500
        });
        has_loaded
    }

    #[test]
    fn only_a_read_that_continues_another_reads_ahead() {
        let readers = Readers::default();
        for (queue, from, expected) in [
            (0, 0, false),
            (0, 0, false),
            (1, 32, false),
            (0, 32, true),
            (0, 64, false),
            (0, 90_000, false),
            (0, 512, true),
            (0, 90_032, true),
        ] {
            assert_eq!(reads_ahead(&readers, queue, from), expected, "at {from}");
        }
    }

    #[test]
    fn too_many_readers_end_the_read_ahead() {
        for (queues, expected) in [(64, 64), (65, 0)] {
            let readers = Readers::default();
            let round = |from| {
                (0..queues)
                    .filter(|queue| reads_ahead(&readers, *queue, from))
                    .count()
            };
            assert_eq!([0, 32].map(round), [0, expected]);
        }
    }
}
