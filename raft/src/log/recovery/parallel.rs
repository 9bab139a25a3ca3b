//! Concurrent reads of many files, so that the disk's latency does not limit a start.

use quorumlog_runtime::env::WriterMode;

const THREADS_MAX: usize = 16;
/// Fewer items are not worth a thread.
const ITEMS_PER_THREAD_MIN: usize = 32;

/// Returns the result of `read` for each item, in order. Blocks.
pub(super) fn map<T: Sync, R: Send>(
    mode: WriterMode,
    items: &[T],
    read: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let read_all = |part: &[T]| -> Vec<R> { part.iter().map(&read).collect() };
    let share = items.len().div_ceil(THREADS_MAX).max(ITEMS_PER_THREAD_MIN);
    let parts = mode.map_chunks(items, share, read_all);
    parts.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::thread;

    use super::*;

    #[test]
    fn the_results_of_all_threads_keep_their_order() {
        let items: Vec<u32> = (0..1000).collect();
        for (mode, expected) in [(WriterMode::Thread, THREADS_MAX), (WriterMode::Task, 1)] {
            let results = map(mode, &items, |item| (*item, thread::current().id()));
            let (read, threads): (Vec<_>, HashSet<_>) = results.into_iter().unzip();
            assert_eq!(read, items);
            assert_eq!(threads.len(), expected);
        }
    }
}
