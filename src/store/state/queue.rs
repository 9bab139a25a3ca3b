//! One queue: its offsets, and where its messages of the active segment are. Its size does not depend on the length of the log:
//! messages of sealed segments are found by `locate`.

use std::ops::Range;

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

use crate::store::index::queue_item::IndexEntry;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    /// Queue offset of the first message that it ever held: not 0 where a topic of the same name was deleted before.
    pub begin: i64,
    /// First queue offset still there.
    pub min: i64,
    next: i64,
    /// Offsets that no message has, before the first of each epoch. Oldest first, and no two touch.
    gaps: Vec<Range<i64>>,
    /// Where its first message is at the earliest, and where its last one is.
    positions: (Position, Position),
    /// Items of the active segment. Checkpoints are taken where there are none.
    #[serde(skip)]
    pub active: Vec<IndexEntry>,
    /// Last entry that made the queue grow, and its place in that entry's list of arrivals.
    #[serde(skip)]
    pub grown_by: (u64, usize),
}

impl Queue {
    /// A queue without messages, whose first one gets the offset `begin`.
    pub(crate) fn beginning_at(begin: i64) -> Queue {
        Queue {
            begin,
            min: begin,
            next: begin,
            ..Queue::default()
        }
    }

    /// The next queue offset to be assigned.
    pub(crate) fn next(&self) -> i64 {
        self.next
    }

    /// Queue offset of the first active item.
    pub(crate) fn active_first(&self) -> i64 {
        self.next - self.active.len() as i64
    }

    pub(crate) fn push(&mut self, item: IndexEntry) {
        if self.min == self.next {
            self.positions.0 = item.position;
        }
        self.positions.1 = item.position;
        self.active.push(item);
        self.next += 1;
    }

    fn gap_at(&self, offset: i64) -> Option<&Range<i64>> {
        self.gaps.iter().find(|gap| gap.contains(&offset))
    }

    /// The first offset from `from` on that a message has, or the next one gets: none has one in a gap.
    pub(crate) fn skip_gap(&self, from: i64) -> i64 {
        self.gap_at(from).map_or(from, |gap| gap.end)
    }

    /// Messages from an offset on; gaps do not count.
    pub(crate) fn count_from(&self, from: i64) -> i64 {
        let from = from.clamp(self.min, self.next);
        let gaps = self
            .gaps
            .iter()
            .map(|gap| (gap.end - gap.start.max(from)).max(0));
        self.next - from - gaps.sum::<i64>()
    }

    /// The last offset before this one that a message has.
    pub(crate) fn last_before(&self, offset: i64) -> Option<i64> {
        let last = self.gap_at(offset - 1).map_or(offset, |gap| gap.start) - 1;
        (last >= self.min).then_some(last)
    }

    /// Offsets behind the last message that the next one will not get.
    pub(crate) fn last_gap(&self) -> Range<i64> {
        self.gap_at(self.next - 1).cloned().unwrap_or_default()
    }

    /// Its next message gets an offset of a later epoch. Nothing may be in the active segment.
    pub(crate) fn go_on_at(&mut self, first: i64) {
        assert!(self.active.is_empty(), "an epoch begins within a segment");
        let touching = self.gaps.pop_if(|gap| gap.end == self.next);
        self.gaps
            .push(touching.map_or(self.next, |gap| gap.start)..first);
        self.next = first;
    }

    /// Forgets the messages below `min`, which are those before `position`.
    pub(crate) fn trim(&mut self, min: i64, position: Position) {
        self.min = min.clamp(self.min, self.next);
        self.positions.0 = self.positions.0.max(position);
        self.gaps.retain(|gap| gap.end > self.min);
    }

    /// The position of the message at `offset`; of one in a sealed segment as if the queue had grown evenly.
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
