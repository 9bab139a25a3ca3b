//! Votes that override a leader's lease: those of a transfer, a takeover and a resignation.
//!
//! openraft overrides a lease only for a request that names the voter's current vote. The peer
//! format has only a flag, so the voter supplies that vote itself.
//!
//! # Safety
//!
//! A term has at most one leader, and the successor of the leader of term T campaigns in T + 1.
//! A voter that follows the leader of T was therefore released by that leader. The leader of an
//! earlier term lost its lease before T began. A voter that follows the leader of a later term
//! rejects the request, because its vote is not lower. A delayed request thus breaks no lease.

use openraft::errors::RaftError;
use openraft::vote::{RaftLeaderId, RaftVote as _};

use super::RaftNode;
use super::entry::{RaftVote, TypeConfig, VoteRequest, VoteResponse, raft_log_id};
use crate::types::{EntryId, NodeId, UNKNOWN_CANDIDATE};

/// Returns `request` with the flag of a transfer. Only [`vote_despite_lease`] honours that flag.
pub(crate) fn forced(request: VoteRequest) -> VoteRequest {
    VoteRequest {
        leadership_transfer_from: Some(request.vote),
        ..request
    }
}

/// Returns whether `request` may override a lease.
pub(crate) fn is_forced(request: &VoteRequest) -> bool {
    request.leadership_transfer_from.is_some()
}

/// Returns a forced request that is granted for its term alone, whatever the voter's log is.
pub(crate) fn promise_request(term: u64, candidate: NodeId) -> VoteRequest {
    let vote = RaftVote::from_leader_id(RaftLeaderId::new(term, candidate), false);
    let last = raft_log_id(EntryId { term, index: 0 });
    forced(VoteRequest::new(vote, Some(last)))
}

/// Gives up the leadership of `term`. Has no effect if this node has voted in a later term.
pub(crate) async fn resign(raft: &RaftNode, term: u64) {
    let _ = vote_despite_lease(raft, promise_request(term + 1, UNKNOWN_CANDIDATE)).await;
}

/// Handles a vote request as if this node had granted no lease.
pub(crate) async fn vote_despite_lease(
    raft: &RaftNode,
    mut request: VoteRequest,
) -> Result<VoteResponse, RaftError<TypeConfig>> {
    let mut current = raft.with_raft_state(|state| *state.vote_ref()).await?;
    loop {
        request.leadership_transfer_from = Some(current);
        let response = raft.vote(request.clone()).await?;
        // If the vote has changed in between, the lease of the new vote may be the only obstacle.
        if response.vote_granted || response.vote == current {
            return Ok(response);
        }
        current = response.vote;
    }
}
