//! Parallel reads of log bytes that are not in memory, with a bounded queue at the disk.
//!
//! A reader asks the kernel to prefetch its next ranges while it waits for the oldest one, so one
//! thread can keep the disk busy. A volume serves reads and writes from one queue, so each read in
//! flight delays the log writer. All readers therefore share one budget, and take turns in the
//! order of their arrival. A reader waits for a turn only while it holds none, which rules out a
//! deadlock. A single thread, as in the simulation, never waits.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use quorumlog_raft::Position;
use quorumlog_raft::log::ReadError;
use tokio::time::Instant;

use super::log_bytes::LogBytes;

/// The number of bytes that cost as much as one operation on a volume with 3,000 IOPS and
/// 125 MiB/s. A shorter read counts as this long.
const OPERATION_BYTES: usize = 40 * 1024;
/// The smallest budget, in operations. With a latency of 1 ms, three operations saturate such a
/// volume, and five would double the latency of a write.
const DEPTH_MIN: usize = 4;
/// The largest budget, in operations.
const DEPTH_MAX: usize = 16;
/// The latency above which a read shrinks the budget. A write would have waited about as long.
const SLOW_READ: Duration = Duration::from_micros(1_500);
/// The number of consecutive fast reads that grow the budget by one operation.
const FAST_READS_PER_STEP: usize = 16;
/// The unit in which cache misses are remembered, in bytes. Two regions are shorter than the log's
/// tail cache, so a miss is never adjacent to the end of the log.
const REGION_BYTES: u64 = 1024 * 1024;
/// The number of regions whose cache misses are remembered.
const REGIONS_MAX: usize = 256;

/// A range of bytes within one segment.
#[derive(Clone, Copy)]
pub(crate) struct LogRange {
    pub start: Position,
    pub length: usize,
}

impl LogRange {
    fn cost(self) -> usize {
        self.length.max(OPERATION_BYTES)
    }
}

/// The budget that the cold reads of a node share.
#[derive(Default)]
pub(crate) struct ColdReads {
    queue: Mutex<Queue>,
    changed: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The total cost of all turns.
    in_flight: usize,
    /// The number of operations by which the budget exceeds [`DEPTH_MIN`].
    extra_depth: usize,
    /// The number of fast reads since the last slow read or the last growth of the budget.
    fast_reads: usize,
    /// The ticket of the next reader that arrives.
    next_ticket: u64,
    /// The ticket of the reader that gets the next turn.
    first_ticket: u64,
    /// The regions of recent cache misses, the oldest first.
    missed: VecDeque<u64>,
}

impl Queue {
    fn admits(&self, ticket: u64) -> bool {
        ticket == self.first_ticket && self.in_flight < self.budget()
    }

    /// Returns the total cost at which no further read starts.
    fn budget(&self) -> usize {
        (DEPTH_MIN + self.extra_depth) * OPERATION_BYTES
    }

    /// Adapts the budget to the latency of a read that still holds its turn.
    fn adapt(&mut self, latency: Duration) {
        if latency > SLOW_READ {
            self.extra_depth = self.extra_depth.saturating_sub(1);
            self.fast_reads = 0;
        } else if self.in_flight >= self.budget() {
            // Below the budget, a fast read does not show that the disk has spare capacity.
            self.fast_reads += 1;
        }
        if self.fast_reads == FAST_READS_PER_STEP {
            self.extra_depth = (self.extra_depth + 1).min(DEPTH_MAX - DEPTH_MIN);
            self.fast_reads = 0;
        }
    }
}

/// The right to have one read in flight.
struct ColdReadPermit<'a> {
    reads: &'a ColdReads,
    cost: usize,
}

impl ColdReads {
    /// Reads all `ranges`, and calls `visit` with the index and the bytes of each, in any order.
    /// Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Returns the first error of a read or of `visit`.
    pub(crate) fn read<E: From<ReadError>>(
        &self,
        log: &dyn LogBytes,
        ranges: &[LogRange],
        mut visit: impl FnMut(usize, Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut started: VecDeque<(usize, ColdReadPermit<'_>, Instant)> = VecDeque::new();
        let mut next = 0;
        loop {
            // A cache hit passes its turn on to the next range.
            let mut unused: Option<ColdReadPermit<'_>> = None;
            while let Some(range) = ranges.get(next) {
                let kept = unused.take().filter(|turn| turn.cost >= range.cost());
                let turn = match kept.or_else(|| self.try_turn(range.cost())) {
                    Some(turn) => turn,
                    None if started.is_empty() => self.wait_for_turn(range.cost()),
                    None => break,
                };
                let begun = Instant::now();
                // The probe needs a turn too, because Linux starts to read after a miss.
                if let Some(bytes) = log.open_and_read_cached(range.start, range.length)? {
                    visit(next, bytes)?;
                    unused = Some(turn);
                } else {
                    self.record_miss(range.start);
                    log.prefetch(range.start, range.length);
                    started.push_back((next, turn, begun));
                }
                next += 1;
            }
            drop(unused);
            let Some((oldest, turn, begun)) = started.pop_front() else {
                return Ok(());
            };
            let bytes = log.read(ranges[oldest].start, ranges[oldest].length)?;
            self.queue.lock().adapt(begun.elapsed());
            drop(turn);
            visit(oldest, bytes)?;
        }
    }

    /// Returns whether a read at `position` must wait for a turn before it tries the page cache:
    /// the budget is used up, and a nearby read has missed. Linux starts to read after a miss, so
    /// the attempts of many consumers would otherwise fill the disk's queue.
    pub(crate) fn must_queue(&self, position: Position) -> bool {
        let queue = self.queue.lock();
        let is_near = |missed: &u64| missed.abs_diff(position / REGION_BYTES) <= 1;
        !queue.admits(queue.next_ticket) && queue.missed.iter().any(is_near)
    }

    fn record_miss(&self, position: Position) {
        let region = position / REGION_BYTES;
        let mut queue = self.queue.lock();
        if !queue.missed.contains(&region) {
            queue.missed.push_back(region);
        }
        if queue.missed.len() > REGIONS_MAX {
            queue.missed.pop_front();
        }
    }

    /// Returns a turn if the budget is not used up and no reader is waiting.
    fn try_turn(&self, cost: usize) -> Option<ColdReadPermit<'_>> {
        let mut queue = self.queue.lock();
        if !queue.admits(queue.next_ticket) {
            return None;
        }
        queue.in_flight += cost;
        Some(ColdReadPermit { reads: self, cost })
    }

    fn wait_for_turn(&self, cost: usize) -> ColdReadPermit<'_> {
        let mut queue = self.queue.lock();
        let ticket = queue.next_ticket;
        queue.next_ticket += 1;
        while !queue.admits(ticket) {
            self.changed.wait(&mut queue);
        }
        queue.first_ticket += 1;
        queue.in_flight += cost;
        // The budget may admit the next reader too.
        self.changed.notify_all();
        ColdReadPermit { reads: self, cost }
    }
}

impl Drop for ColdReadPermit<'_> {
    fn drop(&mut self) {
        self.reads.queue.lock().in_flight -= self.cost;
        self.reads.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN_FLIGHT_BYTES: usize = DEPTH_MIN * OPERATION_BYTES;

    #[test]
    fn the_budget_follows_the_capacity_of_the_disk() {
        let mut queue = Queue::default();
        for (iops, latency_us, demand, expected) in [
            (3_000_u32, 1_000, 2, 4..=4),
            (16_000, 1_000, 99, 16..=16),
            (3_000, 1_000, 99, 4..=5),
            (500_000, 80, 99, 16..=16),
            (150, 8_000, 99, 4..=4),
        ] {
            for _ in 0..300 {
                let depth = (queue.budget() / OPERATION_BYTES).min(demand);
                queue.in_flight = depth * OPERATION_BYTES;
                let queued = Duration::from_secs(depth as u64) / iops;
                queue.adapt(Duration::from_micros(latency_us).max(queued));
            }
            let depth = queue.budget() / OPERATION_BYTES;
            assert!(expected.contains(&depth), "{depth} at {iops} IOPS");
        }
    }

    #[test]
    fn only_reads_near_a_recent_miss_queue_and_only_at_a_busy_disk() {
        let reads = ColdReads::default();
        reads.record_miss(0);
        assert!(!reads.must_queue(0));
        let _whole = reads.wait_for_turn(IN_FLIGHT_BYTES);
        assert!(reads.must_queue(REGION_BYTES));
        assert!(!reads.must_queue(2 * REGION_BYTES));
        for region in 0..REGIONS_MAX as u64 {
            reads.record_miss((10 + region) * REGION_BYTES);
        }
        assert!(!reads.must_queue(0));
    }

    #[test]
    fn a_prefetch_never_overtakes_a_waiting_reader() {
        let reads = ColdReads::default();
        let whole = reads.wait_for_turn(IN_FLIGHT_BYTES);
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| reads.wait_for_turn(IN_FLIGHT_BYTES));
            while reads.queue.lock().next_ticket < 2 {
                std::thread::yield_now();
            }
            drop(whole);
            assert!(reads.try_turn(OPERATION_BYTES).is_none());
            drop(waiting.join().unwrap());
        });
        assert!(reads.try_turn(OPERATION_BYTES).is_some());
    }
}
