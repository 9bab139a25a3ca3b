//! The state of one queue: its offset range and the index entries in the active segment. Its size
//! does not depend on the length of the log, because sealed segments have index files.

pub(crate) mod dead_letters;
pub(crate) mod losses;

use std::ops::Range;

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

use crate::format::expiry::QueueStart;
use crate::index::queue_item::IndexEntry;

/// The smallest decrease of the store time, in ms, that ends a run. Concurrent writes can reach the
/// log slightly out of order.
pub(crate) const FALL_MIN_MS: i64 = 100;
/// Maximum number of ended runs per queue. Beyond it, the smallest decrease is forgotten, and
/// searches near that decrease become approximate.
const RUNS_MAX: usize = 32;

/// The end of a run of messages with ascending store times. Group wall time stepped back after it.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct RunEnd {
    /// Offset of the run's last message.
    last: i64,
    /// The run's latest store time, in Unix ms.
    latest_ms: i64,
    /// The decrease of the store time after the run, in ms.
    fall_ms: i64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Offset of the first message that the queue ever held. It is above 0 in a later epoch, or
    /// after a topic of the same name was deleted.
    pub begin: i64,
    /// Offset of the queue's first retained message.
    pub min: i64,
    next: i64,
    /// Offset ranges that were skipped at the start of an epoch. Ascending, and never adjacent.
    gaps: Vec<Range<i64>>,
    /// A lower bound on the position of the first retained message, and the position of the last
    /// message.
    positions: (Position, Position),
    /// The ended runs that still have a retained message, oldest first.
    runs: Vec<RunEnd>,
    /// The latest store time in the current run, in Unix ms.
    latest_ms: i64,
    /// The total record length of the messages before `min`, and of all messages. Only the messages
    /// of level 2 count. A checkpoint has the totals in a section of their own.
    #[serde(skip)]
    pub bytes: Range<u64>,
    /// Index entries in the active segment, including those of expired messages. Empty whenever a
    /// checkpoint is taken.
    #[serde(skip)]
    pub active: Vec<IndexEntry>,
    /// Payload position of the last entry that added a message, and the queue's index in that
    /// entry's list of grown queues.
    #[serde(skip)]
    pub grown_by: (u64, usize),
}

impl Queue {
    /// Creates an empty queue whose first message gets the offset `begin`.
    pub(crate) fn beginning_at(begin: i64) -> Queue {
        Queue {
            begin,
            min: begin,
            next: begin,
            ..Queue::default()
        }
    }

    /// Returns the offset that the next message will get.
    pub(crate) fn next(&self) -> i64 {
        self.next
    }

    /// Returns the offset of the first message in the active segment.
    pub(crate) fn active_first(&self) -> i64 {
        self.next - self.active.len() as i64
    }

    /// Panics unless the offsets are in order, the queue has reached the offset `epoch`, and its
    /// active messages are in `segment`.
    pub(crate) fn check_invariants(&self, epoch: i64, segment: Range<Position>) {
        let order = [0, self.begin, self.min, self.next];
        assert!(order.is_sorted(), "queue offsets out of order: {order:?}");
        assert!(epoch <= self.next, "{order:?} precede the epoch {epoch}");
        let gaps = self.gaps.iter().flat_map(|gap| [gap.start, gap.end]);
        let is_ordered = gaps.chain([self.active_first()]).is_sorted();
        assert!(is_ordered, "gaps {:?} in the offsets {order:?}", self.gaps);
        for item in self.active.first().into_iter().chain(self.active.last()) {
            let at = item.position;
            assert!(segment.contains(&at), "message at {at} outside {segment:?}");
        }
    }

    pub(crate) fn push(&mut self, item: IndexEntry) {
        let order = [self.positions.1, item.position];
        debug_assert!(order.is_sorted(), "messages out of log order: {order:?}");
        if self.min == self.next {
            self.positions.0 = item.position;
        }
        self.positions.1 = item.position;
        self.active.push(item);
        self.next += 1;
    }

    /// Records the store time of the message that is pushed next.
    pub(crate) fn note_store_time(&mut self, store_ms: i64) {
        let latest_ms = self.latest_ms;
        let fall_ms = latest_ms.saturating_sub(store_ms);
        if fall_ms < FALL_MIN_MS {
            self.latest_ms = latest_ms.max(store_ms);
            return;
        }
        self.latest_ms = store_ms;
        let last = self.last_before(self.next);
        self.runs.extend(last.map(|last| RunEnd {
            last,
            latest_ms,
            fall_ms,
        }));
        if self.runs.len() > RUNS_MAX
            && let Some(smallest) = (0..self.runs.len()).min_by_key(|at| self.runs[*at].fall_ms)
        {
            self.runs.remove(smallest);
        }
    }

    /// Returns the latest store time in the current run, or `None` if no message is retained.
    pub(crate) fn latest_store_time(&self) -> Option<i64> {
        (self.count_from(self.min) > 0).then_some(self.latest_ms)
    }

    /// Returns the offsets of the first run that reaches `time_ms`, or else of the current run. All
    /// messages before this range were stored before `time_ms`.
    pub(crate) fn search_range(&self, time_ms: i64) -> Range<i64> {
        let mut start = self.min;
        for run in &self.runs {
            if run.latest_ms >= time_ms {
                return start..run.last + 1;
            }
            start = run.last + 1;
        }
        start..self.next
    }

    fn gap_at(&self, offset: i64) -> Option<&Range<i64>> {
        self.gaps.iter().find(|gap| gap.contains(&offset))
    }

    /// Returns `from`, or the end of the gap if `from` is in a gap.
    pub(crate) fn skip_gap(&self, from: i64) -> i64 {
        self.gap_at(from).map_or(from, |gap| gap.end)
    }

    /// Returns the number of retained messages at or after `from`.
    pub(crate) fn count_from(&self, from: i64) -> i64 {
        let from = from.clamp(self.min, self.next);
        let gaps = self
            .gaps
            .iter()
            .map(|gap| (gap.end - gap.start.max(from)).max(0));
        self.next - from - gaps.sum::<i64>()
    }

    /// Returns the number of retained messages in a range of offsets.
    pub(crate) fn count_in(&self, offsets: Range<i64>) -> i64 {
        (self.count_from(offsets.start) - self.count_from(offsets.end)).max(0)
    }

    /// Returns the offset of the last retained message before `offset`.
    pub(crate) fn last_before(&self, offset: i64) -> Option<i64> {
        let last = self.gap_at(offset - 1).map_or(offset, |gap| gap.start) - 1;
        (last >= self.min).then_some(last)
    }

    /// Returns the gap after the last message, or an empty range if there is none.
    pub(crate) fn last_gap(&self) -> Range<i64> {
        self.gap_at(self.next - 1).cloned().unwrap_or_default()
    }

    /// Continues the queue at offset `first` of a new epoch.
    ///
    /// # Panics
    ///
    /// Panics if the queue has a message in the active segment, or ends after `first`.
    pub(crate) fn continue_at(&mut self, first: i64) {
        assert!(
            self.active.is_empty(),
            "an epoch must begin before any message of its segment"
        );
        assert!(self.next <= first, "epoch {first} precedes {}", self.next);
        let touching = self.gaps.pop_if(|gap| gap.end == self.next);
        self.gaps
            .push(touching.map_or(self.next, |gap| gap.start)..first);
        self.next = first;
    }

    /// Drops the messages below offset `min`, which are the messages before `position`.
    pub(crate) fn trim(&mut self, min: i64, position: Position) {
        self.min = min.clamp(self.min, self.next);
        self.positions.0 = self.positions.0.max(position);
        self.gaps.retain(|gap| gap.end > self.min);
        self.runs.retain(|run| run.last >= self.min);
    }

    pub(crate) fn start(&self) -> QueueStart {
        QueueStart {
            offset: self.min,
            bytes: self.bytes.start,
            position: self.positions.0,
        }
    }

    /// Drops the messages before `start`.
    pub(crate) fn expire(&mut self, start: QueueStart) {
        self.trim(start.offset, start.position);
        self.bytes.start = start.bytes.min(self.bytes.end);
    }

    /// Returns the position of the message at `offset`. For a sealed segment the position is
    /// interpolated, assuming that the queue grew at a constant rate.
    pub(crate) fn estimated_position(&self, offset: i64) -> Option<Position> {
        let offset = self.skip_gap(offset);
        if offset < self.min || offset >= self.next {
            return None;
        }
        if let Ok(active) = usize::try_from(offset - self.active_first()) {
            return Some(self.active[active].position);
        }
        let (first, last) = self.positions;
        let all = self.count_from(self.min);
        let part = (all - self.count_from(offset)) as f64 / (all - 1).max(1) as f64;
        Some(first + (last.saturating_sub(first) as f64 * part) as u64)
    }
}
