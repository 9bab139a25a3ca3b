//! Lease grants. By accepting an AppendEntries request, a follower promises not to vote for another
//! candidate for one lease duration.
//!
//! `group::gate::quorum` combines the grants into the leader lease.

use std::time::Duration;

use openraft::raft::StreamAppendError;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::storage::entry::StreamAppendResult;

/// A follower's grant to this node as the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaseGrant {
    pub term: u64,
    /// Time at which the acknowledged request was sent. The follower's lease started later.
    pub sent: Instant,
    /// Duration of the lease that the follower granted, by the follower's clock.
    pub lease: Duration,
}

/// Returns whether a response renews the follower's grant. A follower renews it after checking the
/// term and before checking its log, so a conflict also counts.
fn grants_lease(answer: &StreamAppendResult) -> bool {
    match answer {
        Ok(_) | Err(StreamAppendError::Conflict(_)) => true,
        Err(StreamAppendError::HigherVote(_)) => false,
    }
}

/// The newest grant from one follower. Responses to heartbeats and to entries can arrive out of
/// order.
#[derive(Default)]
pub(crate) struct LatestGrant(Mutex<Option<LeaseGrant>>);

impl LatestGrant {
    pub(crate) fn record(&self, grant: LeaseGrant, answer: &StreamAppendResult) {
        if !grants_lease(answer) {
            return;
        }
        let mut newest = self.0.lock();
        if newest.is_none_or(|newest| (newest.term, newest.sent) < (grant.term, grant.sent)) {
            *newest = Some(grant);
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
    fn the_newest_grant_is_kept_and_a_higher_vote_grants_nothing() {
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
            latest_grant.record(heard, answer);
            assert_eq!(latest_grant.newest(), Some(newest), "{heard:?} {answer:?}");
        }
    }
}
