//! The status of this node, for operators.

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use crate::group::gate::quorum::Quorum;
use crate::group::view::RoleState;
use crate::group::{Group, status};
use crate::types::{EntryId, Role, Status, WriteKind, candidate_of};

impl Group {
    /// Returns this node's current status. Unlike [`Group::view`], it shows a leading witness.
    pub async fn status(&self) -> Status {
        let inner = &self.inner;
        let metrics = inner.metrics.borrow_watched().clone();
        // A later read could find the log purged beyond the applied position.
        let first_position = inner.log.reader().first_position();
        let ready = inner.view.borrow().ready;
        let (applied, ends) = status::applied_and_ends(&inner.applied, &inner.log);
        // The vote is read after the log's end, so a truncated log is never reported in the old
        // term. openraft can publish a new term before the vote of that term.
        let published = &metrics.vote.leader_id;
        let (vote_term, voted_for) = match inner.log.vote() {
            Some(vote) if vote.term > published.term => (vote.term, vote.voted_for),
            _ => (published.term, published.voted_for),
        };
        let role_state = RoleState::of(&metrics).after_vote(vote_term);
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        Status {
            node: inner.config.node,
            group: self.name(),
            role: role_state.role,
            term: role_state.term,
            // Term 0 has no real vote, only the one under which the first membership was written.
            voted_for: (vote_term > 0).then_some(candidate_of(voted_for)),
            leader: role_state.leader,
            ready,
            appended: index(ends.appended),
            durable: index(ends.durable),
            committed: metrics.local_committed.as_ref().map(|id| id.index()),
            applied: index(applied.id),
            first_position,
            end_position: ends.position,
            applied_position: applied.position,
            durable_position: ends.durable_position,
            disk_free: inner.disk_space.free(),
            disk_bytes: inner.disk_space.size(),
            disk_full: inner.disk_space.accepts() < Some(WriteKind::Messages),
            since_quorum: match (role_state.role, role_state.voters.len()) {
                (Role::Leader, 1) => Some(Duration::ZERO),
                (Role::Leader, _) => {
                    Quorum::now(&inner.config, &inner.links, &metrics, &role_state.voters).since
                }
                _ => None,
            },
            lease: inner.config.timers.election_max,
            replicas: status::replicas(&metrics, &inner.links),
        }
    }

    /// Describes the rule by which this voter delays an election, if no leader contacts it. The
    /// text follows the node's name, as in "n2 does not vote for n1: ...".
    pub fn election_obstacle(&self) -> Option<String> {
        let config = &self.inner.config;
        let leads = self.inner.view.borrow().role == Role::Leader;
        if leads || !config.campaigns() || self.connectivity().active_leader().is_some() {
            return None;
        }
        self.inner.election.obstacle()
    }
}
