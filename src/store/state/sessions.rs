//! Send sessions, which store a send at most once although nodes retry it across leader changes.
//!
//! 1. Each process opens a session for its node with an `OpenSession` command.
//! 2. The node gives each client send a [`SendId`]: the session, a sequence number, the lowest
//!    sequence number still awaiting an outcome, and a deadline in log time.
//! 3. If the leader is lost before the outcome is known, the node proposes the send again under the
//!    same sequence number. The log may then contain several copies.
//! 4. Apply stores the first copy and records its outcome. Later copies get the recorded outcome.
//! 5. Apply drops the outcomes below the lowest awaited number, which bounds the state.
//!
//! A copy is stored only if its session is open, its number is at least the lowest awaited number,
//! and no outcome is recorded. An outcome is dropped only when the lowest awaited number passes it
//! or the session is replaced, and either event rejects all later copies. So no send is stored
//! twice. Log time never decreases, so after a copy is rejected for its deadline, no later copy can
//! be stored, and the refusal is definite. Sessions are part of the replicated state and of
//! checkpoints, so every replica decides alike. The scheme assumes that session ids are never
//! reused.

use std::collections::{BTreeMap, VecDeque};

use quorumlog_raft::NodeId;
use quorumlog_raft::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::store::format::entry::WriteOutcome;
use crate::store::format::send_id::SendId;

/// Maximum distance between a session's lowest awaited sequence number and its next number.
pub const OPEN_NUMBERS_MAX: u64 = 65_536;

/// The recorded outcome of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum RecordedOutcome {
    Stored {
        queue: i32,
        queue_offset: i64,
        position: u64,
    },
    NoSuchTopic,
    NoSuchQueue,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Session {
    id: u64,
    lowest: u64,
    /// Outcomes by sequence number, starting at `lowest`.
    outcomes: VecDeque<Option<RecordedOutcome>>,
}

/// The open session of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions(BTreeMap<NodeId, Session>);

impl Sessions {
    pub(crate) fn open_of(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node).map(|session| session.id)
    }

    /// Opens a session if `replaces` is the node's current session. A delayed or repeated command
    /// therefore cannot replace a newer session.
    pub(crate) fn open(&mut self, node: NodeId, id: u64, replaces: Option<u64>) {
        if self.open_of(node) == replaces {
            let session = Session {
                id,
                ..Session::default()
            };
            self.0.insert(node, session);
        }
    }

    fn find(&mut self, id: u64) -> Option<&mut Session> {
        self.0.values_mut().find(|session| session.id == id)
    }

    /// Drops the outcomes that `send` marks as no longer awaited. Then returns the outcome of
    /// `send` if it must not be stored, or `None` if apply should store it.
    pub(crate) fn outcome_of(&mut self, send: &SendId, now_ms: i64) -> Option<WriteOutcome> {
        let Some(session) = self.find(send.session) else {
            return Some(WriteOutcome::Settled);
        };
        let closed = send.lowest.saturating_sub(session.lowest);
        let kept = session.outcomes.len() as u64;
        session.outcomes.drain(..closed.min(kept) as usize);
        session.lowest += closed;
        let Some(at) = send.number.checked_sub(session.lowest) else {
            return Some(WriteOutcome::Settled);
        };
        if let Some(Some(kept)) = session.outcomes.get(at as usize)
            && !sabotage::on(Sabotage::NumbersForgotten)
        {
            return Some((*kept).into());
        }
        let is_late = now_ms > send.latest_ms || at >= OPEN_NUMBERS_MAX;
        is_late.then_some(WriteOutcome::TooLate)
    }

    /// Records the outcome of a send for which [`Sessions::outcome_of`] returned `None`.
    pub(crate) fn record(&mut self, send: &SendId, outcome: &WriteOutcome) {
        let session = self
            .find(send.session)
            .expect("outcome_of found the session");
        let at = (send.number - session.lowest) as usize;
        if session.outcomes.len() <= at {
            session.outcomes.resize(at + 1, None);
        }
        session.outcomes[at] = Some(RecordedOutcome::of(outcome));
    }
}

impl RecordedOutcome {
    fn of(outcome: &WriteOutcome) -> RecordedOutcome {
        match *outcome {
            WriteOutcome::Stored {
                queue,
                queue_offset,
                position,
                ..
            } => RecordedOutcome::Stored {
                queue,
                queue_offset,
                position,
            },
            WriteOutcome::NoSuchTopic => RecordedOutcome::NoSuchTopic,
            WriteOutcome::NoSuchQueue => RecordedOutcome::NoSuchQueue,
            ref other => unreachable!("unexpected outcome of a send: {other:?}"),
        }
    }
}

impl From<RecordedOutcome> for WriteOutcome {
    fn from(kept: RecordedOutcome) -> WriteOutcome {
        match kept {
            RecordedOutcome::Stored {
                queue,
                queue_offset,
                position,
            } => WriteOutcome::Stored {
                queue,
                queue_offset,
                position,
                duplicate: true,
            },
            RecordedOutcome::NoSuchTopic => WriteOutcome::NoSuchTopic,
            RecordedOutcome::NoSuchQueue => WriteOutcome::NoSuchQueue,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(session: u64, number: u64, lowest: u64) -> SendId {
        SendId {
            session,
            number,
            lowest,
            latest_ms: 1_000,
        }
    }

    fn stored(queue_offset: i64, duplicate: bool) -> WriteOutcome {
        WriteOutcome::Stored {
            queue: 3,
            queue_offset,
            position: 77,
            duplicate,
        }
    }

    #[test]
    fn a_send_has_one_outcome() {
        let mut sessions = Sessions::default();
        sessions.open(1, 10, None);
        sessions.open(2, 20, None);
        let mut write = |send: SendId, offset, now_ms| {
            let known = sessions.outcome_of(&send, now_ms);
            known.unwrap_or_else(|| {
                let outcome = stored(offset, false);
                sessions.record(&send, &outcome);
                outcome
            })
        };
        let table = [
            // The second copy of number 1 gets the first copy's offset, also after a later number.
            (send(10, 1, 0), 500, stored(0, false)),
            (send(10, 3, 1), 500, stored(1, false)),
            (send(10, 1, 0), 900, stored(0, true)),
            (send(20, 1, 0), 500, stored(3, false)),
            // Numbers below the lowest awaited number, and unknown sessions, are settled.
            (send(10, 70_000, 2), 500, WriteOutcome::TooLate),
            (send(10, 1, 0), 500, WriteOutcome::Settled),
            (send(30, 1, 0), 500, WriteOutcome::Settled),
            // A send after its deadline is not stored, but a recorded outcome is still returned.
            (send(10, 2, 2), 1_001, WriteOutcome::TooLate),
            (send(10, 3, 2), 1_001, stored(1, true)),
            (send(10, 2, 2), 1_000, stored(9, false)),
            // All earlier numbers have ended.
            (send(10, 90_000, 90_000), 1_000, stored(10, false)),
        ];
        for (number, (send, now_ms, outcome)) in table.into_iter().enumerate() {
            assert_eq!(
                write(send, number as i64, now_ms),
                outcome,
                "{number}: {send:?}"
            );
        }
    }

    #[test]
    fn a_stale_open_session_command_is_ignored() {
        let mut sessions = Sessions::default();
        for (id, replaces, open) in [
            (10, None, 10),
            (11, Some(10), 11),
            (10, None, 11),
            (12, Some(10), 11),
            (13, Some(11), 13),
        ] {
            sessions.open(1, id, replaces);
            assert_eq!(sessions.open_of(1), Some(open), "{id} for {replaces:?}");
        }
    }
}
