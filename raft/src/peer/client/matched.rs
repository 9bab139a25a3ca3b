//! How far another node's log is known to be the same as its leader's, and durable there.

use openraft::raft::{StreamAppendError, StreamAppendResult};

use crate::storage::entry::{TypeConfig, entry_id};
use crate::types::Position;

/// What the answers to the leader of `term` have shown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Matched {
    pub term: u64,
    pub index: u64,
    /// Where that entry ends; 0 where the answer was to a request without entries.
    pub end: Position,
}

impl Matched {
    /// After an answer to the leader of `term`. `end`: of the last entry in the request, if there was one.
    pub(crate) fn after(
        self,
        term: u64,
        end: Position,
        answer: &StreamAppendResult<TypeConfig>,
    ) -> Matched {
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
            // It lost what it had confirmed: its disk was emptied.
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
    fn only_what_the_newest_leader_was_told_counts() {
        let id = |index| raft_log_id(EntryId { term: 1, index });
        let vote = RaftVote::from_leader_id(RaftLeaderId::new(9, 2), false);
        let at = |term, index, end| Matched { term, index, end };
        let mut matched = Matched::default();
        for (term, end, answer, expected) in [
            (4, 700, Ok(Some(id(7))), at(4, 7, 700)),
            // Answers overtake each other, and one without entries moves nothing back.
            (4, 500, Ok(Some(id(5))), at(4, 7, 700)),
            (4, 0, Ok(Some(id(7))), at(4, 7, 700)),
            (4, 0, Ok(Some(id(8))), at(4, 8, 0)),
            (4, 0, Ok(None), at(4, 8, 0)),
            (4, 0, Err(StreamAppendError::HigherVote(vote)), at(4, 8, 0)),
            // The leader looks for the place where both logs are the same.
            (4, 0, Err(StreamAppendError::Conflict(id(9))), at(4, 8, 0)),
            (4, 0, Err(StreamAppendError::Conflict(id(8))), at(4, 0, 0)),
            (5, 900, Ok(Some(id(3))), at(5, 3, 900)),
            (4, 999, Ok(Some(id(9))), at(5, 3, 900)),
        ] {
            matched = matched.after(term, end, &answer);
            assert_eq!(matched, expected, "{term} {end} {answer:?}");
        }
    }
}
