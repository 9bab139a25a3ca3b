//! Derives the node's [`View`] from openraft's metrics and publishes every change.

use std::sync::Arc;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::type_config::alias::{StoredMembershipOf, WatchReceiverOf};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::storage::entry::{RaftVote, TypeConfig};
use crate::storage::{AppliedAt, RaftNode};
use crate::types::{EntryId, NodeId, NodeName, Role, View, candidate_of, epoch_of};

/// The commit index in the first request that this process received from the leader of `term`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LeaderCommitIndex {
    pub term: u64,
    pub committed: Option<u64>,
}

/// This node's role and membership, from one consistent reading of openraft's metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RoleState {
    pub role: Role,
    pub term: u64,
    pub leader: Option<NodeId>,
    pub voters: Vec<NodeId>,
    pub members: Vec<NodeId>,
    pub witnesses: Vec<NodeId>,
}

/// Returns this node's role and the current leader.
pub(crate) fn role_and_leader(metrics: &RaftMetrics<TypeConfig>) -> (Role, Option<NodeId>) {
    let role = match metrics.state {
        ServerState::Leader => Role::Leader,
        ServerState::Candidate => Role::Candidate,
        ServerState::Follower => Role::Follower,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    };
    // A restarted leader still has its own committed vote, but is leader only after a new election.
    // Term 0 has no leader, only the vote under which the first membership was written.
    // The proxy that a slave follows during its own takeover is not a leader either.
    let leader = metrics
        .current_leader
        .filter(|leader| (*leader == metrics.id) == (role == Role::Leader))
        .filter(|leader| candidate_of(*leader) == *leader)
        .filter(|_| metrics.current_term > 0 && role != Role::Stopped);
    (role, leader)
}

impl RoleState {
    pub(crate) fn of(metrics: &RaftMetrics<TypeConfig>) -> RoleState {
        let (role, leader) = role_and_leader(metrics);
        let membership = metrics.membership_config.membership();
        let witnesses = membership.nodes().filter(|(_, peer)| peer.is_witness);
        RoleState {
            role,
            term: metrics.current_term,
            leader,
            voters: membership.voter_ids().collect(),
            members: membership.nodes().map(|(node, _)| *node).collect(),
            witnesses: witnesses.map(|(node, _)| *node).collect(),
        }
    }

    /// Returns the state without its leader if that leader is a witness. `is_witness` is the role
    /// of this node.
    fn without_leading_witness(mut self, is_witness: bool) -> RoleState {
        match self.role {
            Role::Leader if is_witness => (self.role, self.leader) = (Role::Follower, None),
            Role::Leader => {}
            _ => self.leader = self.leader.filter(|node| !self.witnesses.contains(node)),
        }
        self
    }

    /// Returns the state after the node has stored a vote of `term`.
    ///
    /// openraft publishes its metrics only after it has stored the vote and changed the log for the
    /// new leader. Until then, the metrics describe a term that has ended.
    pub(crate) fn after_vote(self, term: u64) -> RoleState {
        if term <= self.term {
            return self;
        }
        RoleState {
            role: match self.role {
                Role::Leader => Role::Follower,
                role => role,
            },
            term,
            leader: None,
            ..self
        }
    }
}

/// Returns whether the applied state includes every write that was acknowledged before this process
/// started or the current leader took over.
///
/// A leader's first entry follows everything committed in earlier terms, so applying any entry of
/// the current term covers those (Raft thesis section 6.4). A restarted follower may also have
/// served entries of the current term that it has not reapplied yet. Those were committed, so they
/// are not above the first commit index that it receives from the leader.
pub(crate) fn ready(
    role_state: &RoleState,
    applied: Option<EntryId>,
    leader_commit: Option<LeaderCommitIndex>,
) -> bool {
    let Some(applied) = applied.filter(|applied| applied.term == role_state.term) else {
        return false;
    };
    match role_state.role {
        Role::Leader => true,
        Role::Follower | Role::Learner => {
            role_state.leader.is_some()
                && leader_commit.is_some_and(|leader_commit| {
                    leader_commit.term == role_state.term
                        && leader_commit
                            .committed
                            .is_none_or(|index| applied.index >= index)
                })
        }
        Role::Candidate | Role::Stopped => false,
    }
}

/// Returns the view of the group that replaces the previous view, `last`.
fn next_view(node: NodeId, last: &View, role_state: &RoleState, ready: bool) -> View {
    let last_leader = role_state.leader.or(last.last_leader);
    View {
        node,
        role: role_state.role,
        term: role_state.term,
        leader: role_state.leader,
        last_leader,
        led_since: if last_leader == last.last_leader {
            last.led_since
        } else {
            Instant::now()
        },
        leader_changed: last.leader_changed
            || (last.last_leader.is_some() && last_leader != last.last_leader),
        ready,
        replayed: last.replayed || ready,
        voters: role_state.voters.clone(),
        members: role_state.members.clone(),
        witnesses: role_state.witnesses.clone(),
    }
}

/// Returns the initial view of the group, before openraft has reported anything.
pub(crate) fn unknown(node: NodeId) -> View {
    View {
        node,
        role: Role::Follower,
        term: 0,
        leader: None,
        last_leader: None,
        led_since: Instant::now(),
        leader_changed: false,
        ready: false,
        replayed: false,
        voters: Vec::new(),
        members: Vec::new(),
        witnesses: Vec::new(),
    }
}

/// The publisher of a node's views.
pub(crate) struct Views {
    /// The view of the Raft core.
    pub core: watch::Sender<View>,
    /// The view of the application, for which a group that a witness leads has no leader.
    pub public: watch::Sender<View>,
    /// Signals each change of the membership, also of an address.
    pub membership: watch::Sender<()>,
    is_witness: bool,
}

impl Views {
    pub fn new(node: NodeId, is_witness: bool) -> Views {
        Views {
            core: watch::Sender::new(unknown(node)),
            public: watch::Sender::new(unknown(node)),
            membership: watch::Sender::default(),
            is_witness,
        }
    }

    fn publish(&self, role_state: &RoleState, ready: bool) {
        let last = self.core.borrow().clone();
        let next = next_view(last.node, &last, role_state, ready);
        if next == last {
            return;
        }
        log_change(&last, &next);
        self.core.send_replace(next);
        let shown = role_state.clone().without_leading_witness(self.is_witness);
        self.public.send_if_modified(|view| {
            let next = next_view(view.node, view, &shown, ready && shown.leader.is_some());
            std::mem::replace(view, next) != *view
        });
    }
}

/// The part of openraft's server metrics on which a view depends.
#[derive(PartialEq)]
struct Server {
    state: ServerState,
    vote: RaftVote,
    leader: Option<NodeId>,
    membership: Arc<StoredMembershipOf<TypeConfig>>,
}

impl Server {
    fn of(metrics: &RaftServerMetrics<TypeConfig>) -> Server {
        Server {
            state: metrics.state,
            vote: metrics.vote,
            leader: metrics.current_leader,
            membership: metrics.membership_config.clone(),
        }
    }

    fn agrees_with(&self, all: &RaftMetrics<TypeConfig>) -> bool {
        all.state == self.state
            && all.vote == self.vote
            && all.current_leader == self.leader
            && all.membership_config == self.membership
    }

    /// Waits until `metrics` differ from `self`. Returns false if the Raft core has stopped.
    async fn changes(&self, metrics: &mut ServerMetrics) -> bool {
        while metrics.changed().await.is_ok() {
            if Server::of(&metrics.borrow_and_update()) != *self {
                return true;
            }
        }
        false
    }
}

type ServerMetrics = WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>;

/// Keeps `views` up to date until the Raft core stops.
///
/// The server metrics of a follower change with each request of its leader. Other tasks therefore
/// wait for `views`, and not for those metrics.
pub(crate) async fn follow(
    raft: RaftNode,
    mut applied: watch::Receiver<AppliedAt>,
    mut leader_commit: watch::Receiver<Option<LeaderCommitIndex>>,
    views: Views,
) {
    let mut all = raft.metrics();
    let mut server = raft.server_metrics();
    let mut membership = None;
    loop {
        let (role_state, known, consistent) = {
            let server = server.borrow_and_update();
            let all = all.borrow_and_update();
            let known = Server::of(&server);
            let consistent = known.agrees_with(&all);
            (RoleState::of(&all), known, consistent)
        };
        if membership.replace(known.membership.clone()).as_ref() != Some(&known.membership) {
            views.membership.send_replace(());
        }
        let at = applied.borrow_and_update().id;
        let first_commit = *leader_commit.borrow_and_update();
        views.publish(&role_state, ready(&role_state, at, first_commit));
        let done = ready(&role_state, at, first_commit);
        // `all` changes on every iteration of the core, so wait for it only while it lags behind
        // `server`, which openraft publishes first.
        let ended = tokio::select! {
            runs = known.changes(&mut server) => !runs,
            changed = all.changed(), if !consistent => changed.is_err(),
            changed = applied.changed(), if !done => changed.is_err(),
            changed = leader_commit.changed() => changed.is_err(),
        };
        if ended {
            let mut role_state = role_state;
            role_state.role = Role::Stopped;
            role_state.leader = None;
            views.publish(&role_state, false);
            return;
        }
    }
}

/// Logs a line whenever this node's role, the term or the leader changes, once the node knows its
/// group's voters.
fn log_change(last: &View, next: &View) {
    match next.voters.len() {
        0 => {}
        1 => log_master_slave_change(last, next),
        _ => log_election(last, next),
    }
}

/// Logs a change in the terms of master/slave mode. A sole voter is the master.
fn log_master_slave_change(last: &View, next: &View) {
    let describe = |view: &View| {
        let (role, state) = match (view.role, view.leader) {
            (Role::Leader, _) => ("master", "serving"),
            (Role::Stopped, _) => ("stopped", "stopping"),
            (_, Some(_)) => ("slave", "following the master"),
            (_, None) => ("standby", "no master is known"),
        };
        (role, epoch_of(view.term), state)
    };
    let (role, epoch, state) = describe(next);
    if last.voters.is_empty() || describe(last) != (role, epoch, state) {
        tracing::info!(%role, epoch, state, "role");
    }
}

fn log_election(last: &View, next: &View) {
    let is_same = (last.role, last.term, last.leader) == (next.role, next.term, next.leader);
    if is_same && !last.voters.is_empty() {
        return;
    }
    let reason = match (next.role, next.leader) {
        (Role::Leader, _) => "elected by a majority",
        (Role::Follower | Role::Learner, Some(_)) => "following the leader",
        (Role::Follower | Role::Learner, None) => "no leader is known",
        (Role::Candidate, _) => "the election timeout expired",
        (Role::Stopped, _) => "the node is stopping",
    };
    tracing::info!(
        node = %NodeName(next.node),
        role = ?next.role,
        term = next.term,
        leader = next.leader.map(|leader| display(NodeName(leader))),
        was = ?last.role,
        reason,
        "role"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(role: Role, term: u64, leader: Option<NodeId>) -> RoleState {
        RoleState {
            role,
            term,
            leader,
            voters: vec![1, 2, 3],
            members: vec![1, 2, 3],
            witnesses: Vec::new(),
        }
    }

    #[test]
    fn a_stored_vote_of_a_later_term_ends_the_published_term() {
        let leader = part(Role::Leader, 5, Some(1));
        let follower = part(Role::Follower, 5, Some(2));
        let stopped = part(Role::Stopped, 5, None);
        for (published, stored_term, expected) in [
            (&leader, 4, leader.clone()),
            (&leader, 5, leader.clone()),
            (&leader, 6, part(Role::Follower, 6, None)),
            (&follower, 6, part(Role::Follower, 6, None)),
            (&stopped, 6, part(Role::Stopped, 6, None)),
        ] {
            assert_eq!(published.clone().after_vote(stored_term), expected);
        }
    }

    #[test]
    fn a_node_is_ready_once_it_has_applied_all_earlier_acknowledged_writes() {
        let id = |term, index| Some(EntryId { term, index });
        let first_commit = |term, committed| Some(LeaderCommitIndex { term, committed });
        let leader = part(Role::Leader, 5, Some(1));
        let follower = part(Role::Follower, 5, Some(2));
        let orphan = part(Role::Follower, 5, None);
        let candidate = part(Role::Candidate, 6, None);
        let table = [
            // A leader is ready once the first entry of its term is applied.
            (&leader, None, None, false),
            (&leader, id(4, 90), None, false),
            (&leader, id(5, 91), None, true),
            // A follower must also reach the first commit index that this leader sent.
            (&follower, None, first_commit(5, Some(91)), false),
            (&follower, id(4, 90), first_commit(5, Some(90)), false),
            (&follower, id(5, 91), None, false),
            (&follower, id(5, 91), first_commit(4, Some(80)), false),
            (&follower, id(5, 91), first_commit(5, Some(91)), true),
            (&follower, id(5, 91), first_commit(5, Some(120)), false),
            (&follower, id(5, 120), first_commit(5, Some(120)), true),
            (&follower, id(5, 91), first_commit(5, None), true),
            // A node without a leader is never ready.
            (&orphan, id(5, 91), first_commit(5, Some(91)), false),
            (&candidate, id(6, 91), first_commit(6, Some(91)), false),
        ];
        for (role_state, applied, leader_commit, expected) in table {
            assert_eq!(
                ready(role_state, applied, leader_commit),
                expected,
                "{role_state:?} {applied:?} {leader_commit:?}"
            );
        }
    }

    #[test]
    fn the_last_leader_is_kept_while_an_election_runs() {
        let mut view = unknown(1);
        for (leader, last) in [
            (None, None),
            (Some(2), Some(2)),
            (None, Some(2)),
            (Some(3), Some(3)),
        ] {
            view = next_view(1, &view, &part(Role::Follower, 4, leader), false);
            assert_eq!((view.leader, view.last_leader), (leader, last));
        }
    }
}
