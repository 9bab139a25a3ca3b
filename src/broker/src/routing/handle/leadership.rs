//! This node's knowledge of the leader, and the detection of a lost master or majority.

use std::collections::BTreeSet;

use quorumlog_raft::thresholds::MISSING_AFTER;
use quorumlog_raft::{NodeId, Role};

use crate::routing::Routing;

/// This node's knowledge of the group's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leadership {
    /// This node is the leader, or is connected to it.
    Known(NodeId),
    /// A leader is expected soon.
    Electing,
    /// See [`Routing::has_no_master`]. `is_certain` states whether the master is known to be
    /// stopped.
    NoMaster { is_certain: bool },
    /// This node has not reached a majority for a second. `is_certain` states whether so many
    /// voters are known to be stopped that no leader can exist. A partitioned node cannot know
    /// that.
    NoQuorum { is_certain: bool },
}

impl Leadership {
    pub fn leader(self) -> Option<NodeId> {
        match self {
            Leadership::Known(leader) => Some(leader),
            _ => None,
        }
    }

    /// Returns whether a request should stop waiting for a leader.
    pub fn is_lost(self) -> bool {
        matches!(
            self,
            Leadership::NoMaster { .. } | Leadership::NoQuorum { .. }
        )
    }

    /// Returns whether no leader can exist anywhere.
    pub fn is_certainly_lost(self) -> bool {
        use Leadership::{NoMaster, NoQuorum};
        matches!(
            self,
            NoMaster { is_certain: true } | NoQuorum { is_certain: true }
        )
    }
}

impl Routing {
    /// Returns this node's knowledge of the leader.
    pub(crate) fn leadership(&self) -> Leadership {
        let is_certain = || {
            let stopped = self.group.stopped(MISSING_AFTER);
            leave_no_majority(&stopped, &self.group.view().borrow().voters)
        };
        if self.has_no_master() {
            return Leadership::NoMaster {
                is_certain: is_certain(),
            };
        }
        if self.reads.master_timeout.is_none() && self.has_lost_majority() {
            return Leadership::NoQuorum {
                is_certain: is_certain(),
            };
        }
        let leader = self.group.view().borrow().leader;
        let leader = leader.filter(|leader| !self.group.disconnected_peers().contains(leader));
        leader.map_or(Leadership::Electing, Leadership::Known)
    }

    /// Returns whether this node is a slave, or a master that does not lead, and has had no request
    /// from a master for a second. Such a node serves reads from its own state.
    ///
    /// The silence covers every cause alike: the master is stopped, unreachable or paused, or it
    /// runs but does not lead. Always false for an empty node, and for a slave that can still
    /// forward requests to a working master.
    ///
    /// A leader that [a full witness blocks](quorumlog_raft::Group::is_blocked_by_witness) serves
    /// reads by the same rules, because no election ends that state either.
    pub(crate) fn has_no_master(&self) -> bool {
        if self.group.is_blocked_by_witness() {
            return true;
        }
        let connectivity = self.group.connectivity();
        self.reads.master_timeout.is_some_and(|limit| {
            let view = self.group.view();
            let view = view.borrow();
            view.voters.len() == 1
                && !matches!(view.role, Role::Leader | Role::Stopped)
                && self.group.leader_silence() >= limit
        }) && !(connectivity.bypassing_leader().is_some() && connectivity.reaches_leader())
    }

    /// Returns whether this node has been unable to reach a majority of the voters for a second,
    /// and reaches no working leader either.
    pub(in crate::routing) fn has_lost_majority(&self) -> bool {
        let unreachable = self.group.unreachable_peers(MISSING_AFTER);
        let is_lost = leave_no_majority(&unreachable, &self.group.expected_voters());
        is_lost && !self.group.connectivity().reaches_leader()
    }
}

fn leave_no_majority(nodes: &BTreeSet<NodeId>, voters: &[NodeId]) -> bool {
    let among = voters.iter().filter(|voter| nodes.contains(voter));
    !voters.is_empty() && among.count() >= voters.len().div_ceil(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_is_lost_with_half_of_the_voters() {
        // Columns: number of voters, unreachable nodes, expected result. Node 9 is a learner.
        for (count, gone, expected) in [
            (0, vec![], false),
            (1, vec![9], false),
            (2, vec![2], true),
            (3, vec![2, 9], false),
            (3, vec![2, 3], true),
            (4, vec![2], false),
            (4, vec![2, 3], true),
            (5, vec![2, 3], false),
            (5, vec![2, 3, 4], true),
        ] {
            let gone = BTreeSet::from_iter(gone);
            let voters = Vec::from_iter(1..=count);
            assert_eq!(
                leave_no_majority(&gone, &voters),
                expected,
                "{gone:?} of {count}"
            );
        }
    }
}
