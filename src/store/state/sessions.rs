//! The outcomes of numbered sends, so that one that is written twice is stored once.
//!
//! Each node has one session at a time, in which it numbers the sends of its clients. Of each session the outcomes are kept from
//! the lowest number on that still waits for its own.

use std::collections::{BTreeMap, VecDeque};

use quorumlog_raft::NodeId;
use quorumlog_raft::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::store::format::entry::WriteOutcome;
use crate::store::format::send_id::SendId;

/// Numbers of a session that may wait for their outcome at a time.
pub const OPEN_NUMBERS_MAX: u64 = 65_536;

/// An outcome as it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Kept {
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
    /// From `lowest` on.
    outcomes: VecDeque<Option<Kept>>,
}

/// The open session of each node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions(BTreeMap<NodeId, Session>);

impl Sessions {
    pub(crate) fn open_of(&self, node: NodeId) -> Option<u64> {
        self.0.get(&node).map(|session| session.id)
    }

    /// Opens a session in place of the one that the node names. One that comes late, after another, opens nothing.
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

    /// What is known of a send before it is stored; `None`: it may be.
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

    /// Keeps the outcome of a send that [`Sessions::outcome_of`] knew nothing of.
    pub(crate) fn keep(&mut self, send: &SendId, outcome: &WriteOutcome) {
        let session = self.find(send.session).expect("it was looked up before");
        let at = (send.number - session.lowest) as usize;
        if session.outcomes.len() <= at {
            session.outcomes.resize(at + 1, None);
        }
        session.outcomes[at] = Some(Kept::of(outcome));
    }
}

impl Kept {
    fn of(outcome: &WriteOutcome) -> Kept {
        match *outcome {
            WriteOutcome::Stored {
                queue,
                queue_offset,
                position,
                ..
            } => Kept::Stored {
                queue,
                queue_offset,
                position,
            },
            WriteOutcome::NoSuchTopic => Kept::NoSuchTopic,
            WriteOutcome::NoSuchQueue => Kept::NoSuchQueue,
            ref other => unreachable!("a send ended as {other:?}"),
        }
    }
}

impl From<Kept> for WriteOutcome {
    fn from(kept: Kept) -> WriteOutcome {
        match kept {
            Kept::Stored {
                queue,
                queue_offset,
                position,
            } => WriteOutcome::Stored {
                queue,
                queue_offset,
                position,
                duplicate: true,
            },
            Kept::NoSuchTopic => WriteOutcome::NoSuchTopic,
            Kept::NoSuchQueue => WriteOutcome::NoSuchQueue,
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
                sessions.keep(&send, &outcome);
                outcome
            })
        };
        let table = [
            // The second copy of 1 gets the first one's place, a later number does not hide it.
            (send(10, 1, 0), 500, stored(0, false)),
            (send(10, 3, 1), 500, stored(1, false)),
            (send(10, 1, 0), 900, stored(0, true)),
            (send(20, 1, 0), 500, stored(3, false)),
            // Nobody waits for what is below the lowest number, or of another session.
            (send(10, 70_000, 2), 500, WriteOutcome::TooLate),
            (send(10, 1, 0), 500, WriteOutcome::Settled),
            (send(30, 1, 0), 500, WriteOutcome::Settled),
            // What came too late was not stored, and will not be.
            (send(10, 2, 2), 1_001, WriteOutcome::TooLate),
            (send(10, 3, 2), 1_001, stored(1, true)),
            (send(10, 2, 2), 1_000, stored(9, false)),
            // All numbers before have ended.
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
    fn a_session_that_comes_late_opens_nothing() {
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
