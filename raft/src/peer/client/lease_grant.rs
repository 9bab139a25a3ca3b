//! What another node promises this one, its leader, with an answer: not to vote for anybody else for a while.

use std::time::Duration;

use openraft::raft::{StreamAppendError, StreamAppendResult};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::storage::entry::TypeConfig;

/// One answer of another node to this one as the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseGrant {
    pub term: u64,
    /// When the request was sent that was answered. The promise was given later.
    pub sent: Instant,
    /// How long it lasts, by the other node's clock.
    pub lease: Duration,
}

/// Whether whoever gives this answer has renewed its promise. It does so when it finds that nobody has a newer vote
/// of it, before it looks at its log.
fn grants_lease(answer: &StreamAppendResult<TypeConfig>) -> bool {
    match answer {
        Ok(_) | Err(StreamAppendError::Conflict(_)) => true,
        Err(StreamAppendError::HigherVote(_)) => false,
    }
}

/// The newest promise of one node. Answers to heartbeats and to entries overtake each other.
#[derive(Default)]
pub(crate) struct LatestGrant(Mutex<Option<LeaseGrant>>);

impl LatestGrant {
    pub(crate) fn hear(&self, promise: LeaseGrant, answer: &StreamAppendResult<TypeConfig>) {
        if !grants_lease(answer) {
            return;
        }
        let mut newest = self.0.lock();
        if newest.is_none_or(|newest| (newest.term, newest.sent) < (promise.term, promise.sent)) {
            *newest = Some(promise);
        }
    }

    pub(crate) fn newest(&self) -> Option<LeaseGrant> {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::{RaftLeaderId, RaftVote as _};

    use super::*;
    use crate::storage::entry::{RaftVote, raft_log_id};
    use crate::types::EntryId;

    #[test]
    fn the_newest_promise_counts_and_an_answer_that_names_another_vote_is_none() {
        let begun = Instant::now();
        let lease_grant = |term, ms| LeaseGrant {
            term,
            sent: begun + Duration::from_millis(ms),
            lease: Duration::from_millis(300),
        };
        let at = raft_log_id(EntryId { term: 1, index: 9 });
        let vote = RaftVote::from_leader_id(RaftLeaderId::new(9, 2), false);
        let (matched, conflict) = (Ok(Some(at)), Err(StreamAppendError::Conflict(at)));
        let higher = Err(StreamAppendError::HigherVote(vote));
        let latest_grant = LatestGrant::default();
        assert_eq!(latest_grant.newest(), None);
        for (heard, answer, newest) in [
            (lease_grant(4, 20), &matched, lease_grant(4, 20)),
            (lease_grant(4, 10), &matched, lease_grant(4, 20)),
            (lease_grant(4, 30), &conflict, lease_grant(4, 30)),
            (lease_grant(4, 40), &higher, lease_grant(4, 30)),
            (lease_grant(6, 50), &matched, lease_grant(6, 50)),
            (lease_grant(4, 60), &matched, lease_grant(6, 50)),
        ] {
            latest_grant.hear(heard, answer);
            assert_eq!(latest_grant.newest(), Some(newest), "{heard:?} {answer:?}");
        }
    }
}
