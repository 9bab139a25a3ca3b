//! Management of learners: members that replicate the log but do not vote, such as slaves.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};

use super::Group;
use crate::types::{NodeId, Peer};

impl Group {
    /// Allocates a node id that is higher than `known`, than every member's id, and than every id
    /// that this process has allocated before.
    pub fn new_id(&self, known: NodeId) -> NodeId {
        let members = self.inner.view.borrow().members.iter().copied().max();
        let last = members.unwrap_or_default().max(self.node()).max(known);
        let given = &self.inner.last_id;
        given.fetch_max(last, Ordering::Relaxed);
        given.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sets the address of a peer's listener, and connects to the peer if there is no link yet.
    pub fn set_peer_address(&self, node: NodeId, address: &str) {
        self.inner.links.set_peer_address(node, address);
    }

    /// Adds `node`, whose peer listener is at `address`, as a learner, or updates the address of an
    /// existing member. Another learner with the same address is removed. Idempotent.
    ///
    /// # Errors
    ///
    /// Fails if this node is not the leader or the membership change fails. A retry is safe.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), String> {
        let inner = &self.inner;
        let peer = |address: &str| Peer {
            address: address.to_string(),
        };
        let mut wanted = BTreeMap::from([(node, peer(address))]);
        if inner.config.is_sole_voter() {
            // Record the master's own address too, so that its successor can contact it.
            wanted.insert(self.node(), peer(&inner.config.peers[&self.node()]));
        }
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
        if !replaced.is_empty() {
            self.change(ChangeMembers::RemoveNodes(replaced)).await?;
        }
        if is_known {
            Ok(())
        } else {
            self.change(ChangeMembers::SetNodes(wanted)).await
        }
    }

    /// Removes a learner permanently, so that promotions and restarts no longer wait for it.
    ///
    /// # Errors
    ///
    /// Fails if `node` is a voter, if this node is not the leader, or if the membership change
    /// fails.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), String> {
        if self.inner.view.borrow().voters.contains(&node) {
            return Err("the node is a voter".to_string());
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])))
            .await
    }

    async fn change(&self, change: ChangeMembers<NodeId, Peer>) -> Result<(), String> {
        match self.inner.raft.change_membership(change, true).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err("this node is not the leader".to_string())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}
