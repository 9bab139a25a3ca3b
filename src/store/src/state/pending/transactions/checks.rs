//! Back-pressure for the transaction checks of one producer group and user.
//!
//! Producers queue their checks, and some send nothing if an outcome is unknown. Silence about one
//! check therefore means little while answers to earlier checks still arrive. Such a check stays
//! *awaited*: it is not repeated, its transaction is not abandoned, and it occupies a place in a
//! window. Each earlier check is answered at most once, so every wait ends.
//!
//! The queue is replicated, because all nodes send checks to the same producers.

use std::collections::BTreeMap;

use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

/// The most awaited checks. The Java remoting client drops checks once it has queued 2,000.
const WINDOW: usize = 1024;
/// The least wait in ms for each unanswered check. Silent producers get 40 checks per second.
const WAIT_PER_CHECK_MS: i64 = 25;
/// The least wait in ms after an answer to an earlier check. It outlasts an election.
const WAIT_AFTER_ANSWER_MS: i64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Check {
    /// The place of the first copy in the order of the checks. An answer may refer to that copy.
    first_turn: u64,
    /// The place of the latest copy. The producer may have only that copy queued.
    last_turn: u64,
    /// Log time, in ms, of the check or of the latest answer to an earlier check.
    since_ms: i64,
    /// Whether `since_ms` is the time of an answer.
    follows_answer: bool,
}

/// The latest unanswered checks of one producer group and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckQueue {
    by_id: BTreeMap<i64, Check>,
    turns: u64,
    /// Log time, in ms, of the latest check or answer.
    active_ms: Option<i64>,
}

impl CheckQueue {
    /// Returns whether the producers still have time to answer a check of transaction `id`.
    pub fn awaits(&self, id: i64, interval_ms: i64, now_ms: i64) -> bool {
        self.by_id
            .get(&id)
            .is_some_and(|check| self.is_awaited(check, interval_ms, now_ms))
    }

    /// Returns the number of further checks that the producers may receive now.
    pub fn room(&self, interval_ms: i64, now_ms: i64) -> usize {
        let is_awaited = |check: &&Check| self.is_awaited(check, interval_ms, now_ms);
        WINDOW.saturating_sub(self.by_id.values().filter(is_awaited).count())
    }

    /// Returns whether the producers have been without checks for too long to have a full window.
    pub fn is_idle(&self, interval_ms: i64, now_ms: i64) -> bool {
        self.active_ms
            .is_none_or(|active_ms| now_ms - active_ms > self.wait_ms(interval_ms, true))
    }

    fn is_awaited(&self, check: &Check, interval_ms: i64, now_ms: i64) -> bool {
        now_ms - check.since_ms <= self.wait_ms(interval_ms, check.follows_answer)
    }

    fn wait_ms(&self, interval_ms: i64, follows_answer: bool) -> i64 {
        let least_ms = if follows_answer {
            WAIT_AFTER_ANSWER_MS
        } else {
            0
        };
        interval_ms
            .max(least_ms)
            .max(WAIT_PER_CHECK_MS * self.by_id.len() as i64)
    }

    /// Returns whether a check of the transaction `id` is in the queue.
    pub fn contains(&self, id: i64) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Records a check. In a full queue it replaces the check that has waited longest.
    pub(super) fn push(&mut self, id: i64, now_ms: i64) {
        let first_turn = self
            .by_id
            .remove(&id)
            .map_or(self.turns, |check| check.first_turn);
        if self.by_id.len() >= WINDOW
            && let Some((&oldest, _)) = self.by_id.iter().min_by_key(|(_, check)| check.since_ms)
        {
            self.remove(oldest);
        }
        self.by_id.insert(
            id,
            Check {
                first_turn,
                last_turn: self.turns,
                since_ms: now_ms,
                follows_answer: false,
            },
        );
        self.turns += 1;
        self.active_ms = Some(now_ms);
    }

    /// Records an answer, which restarts the wait of all later checks.
    pub(super) fn answer(&mut self, id: i64, now_ms: i64) {
        let Some(answered) = self.by_id.remove(&id) else {
            return;
        };
        self.active_ms = Some(now_ms);
        // Fault injection: a slow producer then uses up the checks of its transactions.
        if sabotage::on(Sabotage::QueuedCheckRepeated) {
            return;
        }
        for later in self
            .by_id
            .values_mut()
            .filter(|check| check.last_turn > answered.first_turn)
        {
            (later.since_ms, later.follows_answer) = (now_ms, true);
        }
    }

    pub(super) fn remove(&mut self, id: i64) {
        self.by_id.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_answer_to_an_earlier_check_extends_a_wait() {
        let mut queue = CheckQueue::default();
        for id in [7, 5, 3, 5] {
            queue.push(id, 0);
        }
        queue.answer(5, 900);
        queue.answer(5, 950);
        for (id, now_ms, is_awaited) in [
            (7, 1_000, true),
            (7, 1_001, false),
            (5, 901, false),
            (3, 10_900, true),
            (3, 10_901, false),
        ] {
            assert_eq!(
                queue.awaits(id, 1_000, now_ms),
                is_awaited,
                "{id} at {now_ms}"
            );
        }
    }

    #[test]
    fn a_repeated_check_waits_for_the_checks_that_precede_its_latest_copy() {
        let mut queue = CheckQueue::default();
        for (id, now_ms) in [(1, 0), (2, 500), (1, 1_001), (3, 1_002)] {
            queue.push(id, now_ms);
        }
        queue.answer(2, 1_500);
        queue.answer(3, 2_000);
        assert!(queue.awaits(1, 1_000, 11_500));
        assert!(!queue.awaits(1, 1_000, 11_501));
    }

    #[test]
    fn a_full_window_opens_with_an_answer_or_with_time() {
        let mut queue = CheckQueue::default();
        (0..1_100).for_each(|id| queue.push(id, 0));
        assert_eq!(
            [25_600, 25_601].map(|now_ms| queue.room(1, now_ms)),
            [0, WINDOW]
        );
        assert_eq!(
            [25_600, 25_601].map(|now_ms| queue.is_idle(1, now_ms)),
            [false, true]
        );
        queue.answer(500, 1);
        assert_eq!(queue.room(1, 2), 1);
    }
}
