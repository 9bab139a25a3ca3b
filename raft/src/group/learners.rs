//! Management of learners: members that replicate the log but do not vote, such as slaves. Also the
//! broker's interface to the master/slave protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use tokio::sync::watch;

use super::Group;
use super::promotion::replica::Standing;
use super::roster::{Process, Roster};
use crate::storage::entry;
use crate::types::{BoxError, NodeId, Peer, REMOTE_IDS, Role, epoch_of, is_remote};

/// Each epoch allocates node ids from its own range of this size, because a promoted slave may not
/// know the ids that the old master allocated last.
const IDS_PER_EPOCH: u64 = 100;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Reason why a learner was not added or removed.
#[derive(Debug, thiserror::Error)]
pub enum LearnerError {
    /// Only [`Group::set_voter`] removes a voter.
    #[error("the node is a voter")]
    IsVoter,
    /// Only the leader changes the membership.
    #[error("this node is not the leader")]
    NotLeader,
    /// Another membership change is in progress, or the Raft core has stopped.
    #[error(transparent)]
    Raft(BoxError),
}

impl Group {
    /// Allocates a node id that is higher than `known`, than every member's id, and than every id
    /// that this process has allocated before. The ids of remote replicas are ignored.
    pub fn new_id(&self, known: NodeId) -> NodeId {
        let view = self.inner.view.borrow();
        let first = IDS_PER_EPOCH * epoch_of(view.term);
        let used = view.members.iter().copied().chain([view.node, known]);
        let used = used.filter(|node| !is_remote(*node));
        let given = &self.inner.last_id;
        given.fetch_max(used.fold(first, NodeId::max), Ordering::Relaxed);
        given.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Like [`Group::new_id`], for a remote replica.
    pub fn new_remote_id(&self, known: NodeId) -> NodeId {
        let members = self.inner.view.borrow().members.clone();
        let highest = members.into_iter().fold(known, NodeId::max);
        REMOTE_IDS.start + self.new_id(highest.saturating_sub(REMOTE_IDS.start))
    }

    /// Sets the address of a peer's listener, and connects to the peer if there is no link yet.
    pub fn set_peer_address(&self, node: NodeId, address: &str) {
        self.inner.links.set_peer_address(node, address);
    }

    /// Returns the peer address at which `node` responds now, or `None` if it does not respond.
    pub async fn responding_at(&self, node: NodeId) -> Option<String> {
        let link = self.inner.links.get(node)?;
        link.peer_status(STATUS_TIMEOUT)
            .await
            .map(|_| link.address())
    }

    /// Adds `node`, whose peer listener is at `address`, as a learner, or updates the address of an
    /// existing member. Another learner with the same address is removed. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader or the membership change fails. A retry is safe.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), LearnerError> {
        let inner = &self.inner;
        let _alone = inner.changing_voters.lock().await;
        let mut wanted = BTreeMap::from([(node, Peer::at(address))]);
        if inner.config.is_sole_voter() {
            // Record the master's own address too, so that its successor can contact it.
            wanted.insert(self.node(), Peer::at(&inner.config.peers[&self.node()]));
        }
        // The change may replace every record, and the metrics may lack the latest level.
        let level = inner.raft.with_raft_state(|state| {
            entry::members(state.membership_state.effective().membership()).level()
        });
        let level = level
            .await
            .map_err(|error| LearnerError::Raft(error.into()))?;
        wanted.values_mut().for_each(|peer| peer.level = level);
        let (is_known, replaced) = {
            let metrics = inner.metrics.borrow_watched();
            let members = metrics.membership_config.membership();
            let is_known = |(node, peer)| members.get_node(node) == Some(peer);
            let voters: BTreeSet<NodeId> = members.voter_ids().collect();
            // A slave whose data directory was wiped rejoins with a new id at its old address.
            let replaced = members.nodes().filter(|(id, peer)| {
                **id != node && peer.address == address && !voters.contains(id)
            });
            let replaced: BTreeSet<NodeId> = replaced.map(|(id, _)| *id).collect();
            (wanted.iter().all(is_known), replaced)
        };
        self.set_peer_address(node, address);
        if !is_known {
            self.change(ChangeMembers::SetNodes(wanted)).await?;
        }
        self.remove(replaced).await
    }

    /// Removes a learner, so that takeovers no longer wait for it. It can join again.
    ///
    /// # Errors
    ///
    /// Fails if `node` is a voter, if this node is not the leader, or if the membership change
    /// fails.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), LearnerError> {
        let _alone = self.inner.changing_voters.lock().await;
        if self.inner.view.borrow().voters.contains(&node) {
            return Err(LearnerError::IsVoter);
        }
        self.remove(BTreeSet::from([node])).await
    }

    async fn remove(&self, learners: BTreeSet<NodeId>) -> Result<(), LearnerError> {
        if !learners.is_empty() {
            self.change(ChangeMembers::RemoveNodes(learners.clone()))
                .await?;
            self.inner.links.retain(|node| !learners.contains(&node));
        }
        Ok(())
    }

    async fn change(&self, change: ChangeMembers<NodeId, Peer>) -> Result<(), LearnerError> {
        match self.inner.raft.change_membership(change, true).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(LearnerError::NotLeader)
            }
            Err(error) => Err(LearnerError::Raft(error.into())),
        }
    }

    /// Returns whether this node's log has an entry.
    pub fn has_data(&self) -> bool {
        self.inner.log.appended().is_some()
    }

    /// Describes this process for the rosters of the other brokers.
    pub fn process(&self) -> Process {
        let config = &self.inner.config;
        let view = self.inner.view.borrow();
        Process {
            group: config.group.clone(),
            node: config.node,
            incarnation: self.incarnation(),
            peer_address: config.peers[&config.node].clone(),
            term: view.term,
            leads: view.role == Role::Leader,
        }
    }

    /// Passes the result of a lookup at the name servers to the master/slave protocol. A takeover
    /// begins only after the first call.
    pub fn set_roster(&self, roster: Roster) {
        if let Some(replica) = &self.inner.replica {
            let roster = Some(roster);
            replica
                .roster
                .send_if_modified(|known| std::mem::replace(known, roster.clone()) != roster);
        }
    }

    /// Subscribes to this node's standing. Returns `None` unless it runs as a master or a slave.
    pub fn standing(&self) -> Option<watch::Receiver<Standing>> {
        Some(self.inner.replica.as_ref()?.standing.subscribe())
    }
}
