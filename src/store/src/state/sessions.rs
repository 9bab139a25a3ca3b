//! Sessions, which apply each write of a node at most once and in order, although the log can
//! contain several attempts of it. `routing::stream` describes the sending side.
//!
//! Each process opens a session for its node, and gives each write a [`WriteId`]. Before apply
//! looks at a numbered operation, it takes the first row of this table that matches:
//!
//! | Condition | Outcome |
//! | --- | --- |
//! | The session is unknown, or the number is below its lowest open number | `Settled` |
//! | An outcome is recorded | `Repeated`, with that outcome |
//! | The leader proposed an open write before this attempt, and apply has not seen it | `Skipped` |
//! | The deadline has passed | `TooLate`, which is recorded |
//! | The write is ordered, and a later ordered write was applied | `Overtaken` |
//! | Otherwise | The operation's outcome, which is recorded |
//!
//! # Safety
//!
//! *At most once.* An outcome is dropped only when the lowest open number passes it or the session
//! ends, and either event rejects all later attempts.
//!
//! *In order.* Ordered writes take effect only with rising numbers. Numbers may have gaps, so a
//! refused write needs no entry. `Skipped` is not needed for safety. It keeps a write that the log
//! lost from being overtaken by its successors, which the node then sends again behind it.
//!
//! *Never late.* Log time does not decrease within a generation, and a deadline holds only in its
//! generation. The time of an entry can precede the arrival of its later writes, so the leader also
//! queues no attempt after its deadline. The node reports an unknown outcome only after the
//! deadline.
//!
//! The scheme assumes that session ids are never reused.

pub(crate) mod replacements;

use std::collections::{BTreeMap, VecDeque};

use quorumlog_raft::NodeId;
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::clock::ClockState;
use crate::format::entry::WriteOutcome;
use crate::format::write_id::{Deadline, ForwardedId, Numbered, OPEN_NUMBERS_MAX, WriteId};

/// Log time in ms without a write after which a session may be dropped. Its node has probably left
/// the group, and otherwise opens another session.
const IDLE_MAX_MS: i64 = 24 * 3_600_000;
/// Maximum number of repeated pops that the state tracks.
const REPEATED_POPS_MAX: usize = 16_384;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    id: u64,
    lowest: u64,
    /// The highest number of an ordered write that has a recorded outcome or had one.
    last: u64,
    /// Log time in ms of the latest write.
    used_ms: i64,
    /// Outcomes by number, starting at `lowest`.
    outcomes: VecDeque<Option<WriteOutcome>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    by_node: BTreeMap<NodeId, Session>,
    /// The latest attempt of each pop that was forwarded more than once, by deadline and request
    /// id.
    repeated_pops: BTreeMap<(i64, u64), u32>,
}

fn has_passed(deadline: Deadline, clock: &ClockState) -> bool {
    // Fault injections: each revives a write whose outcome was reported as unknown.
    let is_old = deadline.generation != clock.generation as u32;
    (is_old && !sabotage::on(Sabotage::GenerationIgnored))
        || (clock.log_time_ms > deadline.ms && !sabotage::on(Sabotage::LateApplied))
}

impl Session {
    /// Returns the outcome of an attempt that must not be applied. See the table of this module.
    fn verdict(&self, attempt: &Numbered, clock: &ClockState) -> Option<WriteOutcome> {
        let Numbered { id, after } = *attempt;
        let Some(at) = id.number.checked_sub(self.lowest) else {
            return (!sabotage::on(Sabotage::SettledApplied)).then_some(WriteOutcome::Settled);
        };
        let recorded = self.outcomes.get(at as usize).cloned().flatten();
        if let Some(outcome) = recorded.filter(|_| !sabotage::on(Sabotage::NumbersForgotten)) {
            return Some(WriteOutcome::Repeated(Box::new(outcome)));
        }
        let is_missing = |before: u64| before > self.last && before >= self.lowest;
        if after.is_some_and(is_missing) && !sabotage::on(Sabotage::PredecessorUnchecked) {
            return Some(WriteOutcome::Skipped);
        }
        if has_passed(id.deadline, clock) {
            return Some(WriteOutcome::TooLate);
        }
        let is_overtaken = after.is_some() && id.number <= self.last;
        (is_overtaken && !sabotage::on(Sabotage::OrderUnchecked)).then_some(WriteOutcome::Overtaken)
    }

    /// Drops the outcomes that the node no longer awaited when it numbered `id`.
    fn close_before(&mut self, id: &WriteId) {
        // The encoding of an id in the log cannot express any other distance.
        let distance = id.number.wrapping_sub(id.lowest);
        assert!(distance < OPEN_NUMBERS_MAX, "too many open numbers: {id:?}");
        let closed = id.lowest.saturating_sub(self.lowest);
        let kept = self.outcomes.len() as u64;
        self.outcomes.drain(..closed.min(kept) as usize);
        self.lowest += closed;
    }
}

impl Sessions {
    pub(crate) fn open_of(&self, node: NodeId) -> Option<u64> {
        self.by_node.get(&node).map(|session| session.id)
    }

    /// Opens a session at log time `now_ms` if `replaces` is the node's current session. A delayed
    /// or repeated command therefore cannot replace a newer session.
    pub(crate) fn open(&mut self, node: NodeId, id: u64, replaces: Option<u64>, now_ms: i64) {
        if self.open_of(node) != replaces || self.find(id).is_some() {
            return;
        }
        self.by_node
            .retain(|_, session| now_ms - session.used_ms < IDLE_MAX_MS);
        let session = Session {
            id,
            used_ms: now_ms,
            ..Session::default()
        };
        self.by_node.insert(node, session);
    }

    fn find(&mut self, id: u64) -> Option<&mut Session> {
        self.by_node.values_mut().find(|session| session.id == id)
    }

    /// Returns the outcome of an attempt that must not be applied. After `None`, the caller must
    /// apply the operation and call [`Sessions::record`].
    pub(crate) fn admit(&mut self, attempt: &Numbered, clock: &ClockState) -> Option<WriteOutcome> {
        let Some(session) = self.find(attempt.id.session) else {
            return Some(WriteOutcome::Settled);
        };
        session.close_before(&attempt.id);
        session.used_ms = clock.log_time_ms;
        let verdict = session.verdict(attempt, clock);
        if let Some(late @ WriteOutcome::TooLate) = &verdict {
            self.record(attempt, late);
        }
        verdict
    }

    /// Records the outcome of an attempt, unless its operation has ended the session.
    pub(crate) fn record(&mut self, attempt: &Numbered, outcome: &WriteOutcome) {
        let number = attempt.id.number;
        let session = self.find(attempt.id.session);
        let Some(session) = session.filter(|session| number >= session.lowest) else {
            return;
        };
        debug_assert!(
            attempt.id.lowest <= session.lowest,
            "not admitted: {attempt:?}"
        );
        // The encoding of an id bounds this distance.
        let at = (number - session.lowest) as usize;
        if session.outcomes.len() <= at {
            session.outcomes.resize(at + 1, None);
        }
        let earlier = session.outcomes[at].replace(outcome.clone());
        let is_first = earlier.is_none() || sabotage::on(Sabotage::NumbersForgotten);
        debug_assert!(is_first, "{attempt:?} already had the outcome {earlier:?}");
        if attempt.after.is_some() {
            session.last = session.last.max(number);
        }
    }

    /// Returns whether an attempt of a forwarded pop may take messages: its node still awaits a
    /// response, and no later attempt has been applied.
    pub(crate) fn admit_pop(&mut self, id: &ForwardedId, clock: &ClockState) -> bool {
        let key = (id.deadline.ms, id.request);
        let latest = self.repeated_pops.get(&key).copied().unwrap_or(0);
        let is_awaited = id.repeats >= latest && !has_passed(id.deadline, clock);
        if is_awaited && id.repeats > 0 {
            self.repeated_pops.insert(key, id.repeats);
        }
        is_awaited || sabotage::on(Sabotage::StalePopApplied)
    }

    /// Drops the repeated pops whose deadlines are before log time `now_ms`.
    pub(crate) fn expire_pops(&mut self, now_ms: i64) {
        while let Some(((deadline_ms, _), _)) = self.repeated_pops.first_key_value()
            && (*deadline_ms < now_ms || self.repeated_pops.len() > REPEATED_POPS_MAX)
        {
            self.repeated_pops.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WriteOutcome::{Overtaken, Repeated, Settled, Skipped, TooLate};
    use super::*;

    const DEADLINE: Deadline = Deadline {
        generation: 1,
        ms: 1_000,
    };

    fn clock(generation: u64, log_time_ms: i64) -> ClockState {
        ClockState {
            generation,
            log_time_ms,
            ..ClockState::default()
        }
    }

    fn stored(number: u64) -> WriteOutcome {
        WriteOutcome::Stored {
            queue: 0,
            queue_offset: number as i64,
            position: 0,
            duplicate: false,
        }
    }

    /// Applies attempts of the writes of session 10 at one time. The columns are the number, the
    /// lowest open number, the predecessor and the expected outcome.
    #[track_caller]
    fn check(
        sessions: &mut Sessions,
        at: ClockState,
        table: &[(u64, u64, Option<u64>, WriteOutcome)],
    ) {
        for &(number, lowest, after, ref expected) in table {
            let (session, deadline) = (10, DEADLINE);
            let id = WriteId {
                session,
                number,
                lowest,
                deadline,
            };
            let attempt = Numbered { id, after };
            let outcome = sessions.admit(&attempt, &at).unwrap_or_else(|| {
                sessions.record(&attempt, &stored(number));
                stored(number)
            });
            assert_eq!(outcome, *expected, "wrong outcome of {attempt:?}");
        }
    }

    fn opened() -> Sessions {
        let mut sessions = Sessions::default();
        sessions.open(1, 10, None, 0);
        sessions
    }

    #[test]
    fn an_attempt_gets_the_recorded_outcome_until_its_number_is_closed() {
        let table = [
            (1, 1, Some(0), stored(1)),
            (2, 1, None, stored(2)),
            (1, 1, Some(0), Repeated(stored(1).into())),
            (2, 1, None, Repeated(stored(2).into())),
            (90_000, 90_000, Some(1), stored(90_000)),
            (2, 1, None, Settled),
        ];
        let mut sessions = opened();
        check(&mut sessions, clock(1, 0), &table);
        sessions.open(1, 11, Some(10), 0);
        check(
            &mut sessions,
            clock(1, 0),
            &[(90_001, 90_001, None, Settled)],
        );
    }

    #[test]
    fn ordered_writes_take_effect_with_rising_numbers_and_behind_their_predecessors() {
        let table = [
            (3, 1, Some(0), stored(3)),
            (2, 1, Some(0), Overtaken),
            // An unordered write neither is overtaken nor overtakes.
            (1, 1, None, stored(1)),
            (9, 1, None, stored(9)),
            // The log has lost number 4.
            (5, 1, Some(4), Skipped),
            (6, 1, Some(5), Skipped),
            (4, 1, Some(0), stored(4)),
            (5, 1, Some(4), stored(5)),
            // The node has given up number 7.
            (8, 8, Some(7), stored(8)),
        ];
        check(&mut opened(), clock(1, 0), &table);
    }

    #[test]
    fn a_write_is_refused_after_its_deadline_and_in_another_generation() {
        let mut sessions = opened();
        check(
            &mut sessions,
            clock(1, 1_000),
            &[(1, 1, Some(0), stored(1))],
        );
        let table = [
            (1, 1, Some(0), Repeated(stored(1).into())),
            (2, 1, Some(1), TooLate),
            (3, 1, Some(2), TooLate),
        ];
        check(&mut sessions, clock(1, 1_001), &table);
        let table = [
            (2, 1, Some(1), Repeated(TooLate.into())),
            (4, 1, None, TooLate),
        ];
        check(&mut sessions, clock(2, 500), &table);
    }

    #[test]
    fn only_the_latest_attempt_of_a_pop_takes_messages_and_only_in_time() {
        let mut sessions = Sessions::default();
        for (request, repeats, now_ms, expected) in [
            (1, 0, 0, true),
            (1, 2, 0, true),
            (1, 2, 0, true),
            (1, 1, 0, false),
            (2, 0, 1_000, true),
            (1, 0, 1_000, false),
            (3, 0, 1_001, false),
        ] {
            let id = ForwardedId {
                request,
                repeats,
                deadline: DEADLINE,
            };
            sessions.expire_pops(now_ms);
            assert_eq!(
                sessions.admit_pop(&id, &clock(1, now_ms)),
                expected,
                "{id:?}"
            );
        }
        assert_eq!(sessions, Sessions::default());
    }

    #[test]
    fn a_session_ends_when_its_node_opens_the_next_one_or_has_been_idle_for_a_day() {
        let mut sessions = Sessions::default();
        for (id, replaces, open) in [
            (10, None, 10),
            (11, Some(10), 11),
            (10, None, 11),
            (12, Some(10), 11),
            (13, Some(11), 13),
        ] {
            sessions.open(1, id, replaces, 0);
            assert_eq!(sessions.open_of(1), Some(open), "{id} for {replaces:?}");
        }
        sessions.open(2, 20, None, IDLE_MAX_MS - 1);
        assert_eq!(sessions.open_of(1), Some(13));
        sessions.open(3, 30, None, IDLE_MAX_MS);
        assert_eq!([1, 2].map(|node| sessions.open_of(node)), [None, Some(20)]);
    }
}
