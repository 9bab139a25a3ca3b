//! Tracking of the match index: how much of the leader's log a replica has acknowledged.

use openraft::raft::StreamAppendError;

use crate::storage::entry::{StreamAppendResult, entry_id};
use crate::types::Position;

/// The last entry that a replica has acknowledged to the leader of `term`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Matched {
    pub term: u64,
    pub index: u64,
    /// End position of the last entry that the replica acknowledged; 0 if the entry was
    /// acknowledged by a request without entries.
    pub end: Position,
    /// Index of the last entry of the latest request that the replica rejected, or 0.
    pub rejected: u64,
}

impl Matched {
    /// Returns the state after the replica has rejected a request from the leader of `term`, whose
    /// last entry has this index.
    pub(crate) fn after_rejection(self, term: u64, index: u64) -> Matched {
        if term < self.term {
            return self;
        }
        Matched {
            rejected: index,
            ..self.after(term, 0, &Ok(None))
        }
    }

    /// Returns the state after a response to the leader of `term`. `end` is the end position of the
    /// request's last entry, or 0.
    pub(crate) fn after(self, term: u64, end: Position, answer: &StreamAppendResult) -> Matched {
        let before = if term > self.term {
            Matched {
                term,
                ..Matched::default()
            }
        } else {
            self
        };
        match answer {
            _ if term < self.term => self,
            Ok(Some(id)) if entry_id(id).index > before.index => Matched {
                index: entry_id(id).index,
                end,
                ..before
            },
            // A conflict at an acknowledged index means that the replica has lost data.
            Err(StreamAppendError::Conflict(id)) if entry_id(id).index <= before.index => Matched {
                index: 0,
                end: 0,
                ..before
            },
            _ => before,
        }
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::{RaftLeaderId, RaftVote as _};

    use super::*;
    use crate::storage::entry::{RaftVote, raft_log_id};
    use crate::types::EntryId;

    #[test]
    fn only_responses_in_the_newest_term_count() {
        let id = |index| raft_log_id(EntryId { term: 1, index });
        let vote = RaftVote::from_leader_id(RaftLeaderId::new(9, 2), false);
        let at = |term, index, end| Matched {
            term,
            index,
            end,
            rejected: 0,
        };
        let mut matched = Matched::default();
        for (term, end, answer, expected) in [
            (4, 700, Ok(Some(id(7))), at(4, 7, 700)),
            // Reordered responses and responses to empty requests never lower the match index.
            (4, 500, Ok(Some(id(5))), at(4, 7, 700)),
            (4, 0, Ok(Some(id(7))), at(4, 7, 700)),
            (4, 0, Ok(Some(id(8))), at(4, 8, 0)),
            (4, 0, Ok(None), at(4, 8, 0)),
            (4, 0, Err(StreamAppendError::HigherVote(vote)), at(4, 8, 0)),
            // The leader probes for the last entry that both logs share.
            (4, 0, Err(StreamAppendError::Conflict(id(9))), at(4, 8, 0)),
            (4, 0, Err(StreamAppendError::Conflict(id(8))), at(4, 0, 0)),
            (5, 900, Ok(Some(id(3))), at(5, 3, 900)),
            (4, 999, Ok(Some(id(9))), at(5, 3, 900)),
        ] {
            matched = matched.after(term, end, &answer);
            assert_eq!(matched, expected, "{term} {end} {answer:?}");
        }
        assert_eq!(matched.after_rejection(4, 9), matched);
        let rejected = matched.after_rejection(5, 9);
        assert_eq!((rejected.index, rejected.rejected), (3, 9));
        assert_eq!(rejected.after(6, 0, &Ok(None)), at(6, 0, 0));
    }
}
