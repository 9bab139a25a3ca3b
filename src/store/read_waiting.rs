//! What readers ask about timer messages and half messages.

use super::queue_item::TimerItem;
use super::waiting::{Half, Waiting};
use super::{Store, StoreError};

impl Store {
    /// Whether the message was neither delivered nor discarded.
    pub fn is_waiting(&self, waiting: Waiting) -> bool {
        self.shared.read().is_waiting(waiting)
    }

    pub fn waiting_timers(&self) -> u64 {
        self.shared.read().small.timers.len()
    }

    /// Queue offsets of the first `limit` timer messages whose time has passed, the earliest first. May block.
    pub fn due_timers(&self, now_ms: i64, limit: usize) -> Result<Vec<i64>, StoreError> {
        let (mut due, sealed): (Vec<TimerItem>, Vec<_>) = {
            let state = self.shared.read();
            let index = &state.timer_index;
            let active = index
                .active
                .iter()
                .take_while(|timer| timer.due_ms < now_ms);
            let active = active.filter(|timer| state.small.timers.contains(timer.offset));
            let sealed = index
                .sealed
                .values()
                .filter(|sealed| sealed.may_be_due(now_ms));
            (
                active.take(limit).copied().collect(),
                sealed.cloned().collect(),
            )
        };
        let keep_waiting = |timers: &mut Vec<TimerItem>| {
            let state = self.shared.read();
            timers.retain(|timer| state.small.timers.contains(timer.offset));
        };
        for segment in sealed {
            // Once there are enough, only earlier ones matter.
            let last = due.last().filter(|_| due.len() == limit);
            let before_ms = last.map_or(now_ms, |last| last.due_ms + 1);
            if segment.may_be_due(before_ms) {
                due.extend(segment.due(&*self.shared.files, before_ms, limit, keep_waiting)?);
                due.sort();
                due.truncate(limit);
            }
        }
        Ok(due.iter().map(|timer| timer.offset).collect())
    }

    /// The open transaction of the half message at a queue offset.
    pub fn half(&self, offset: i64) -> Option<Half> {
        self.shared.read().small.halves.all().get(&offset).cloned()
    }

    /// The first `limit` open transactions from a queue offset on.
    pub fn halves(&self, from: i64, limit: usize) -> Vec<(i64, Half)> {
        let state = self.shared.read();
        let halves = state.small.halves.all().range(from..).take(limit);
        halves
            .map(|(offset, half)| (*offset, half.clone()))
            .collect()
    }

    /// How many transactions are open: of a producer group, and of all.
    pub fn open_transactions(&self, group: &str) -> (usize, usize) {
        let halves = &self.shared.read().small.halves;
        (halves.count_of(group), halves.all().len())
    }
}
