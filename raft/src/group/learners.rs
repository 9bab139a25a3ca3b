//! Nodes that join without a vote.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};

use super::Group;
use crate::types::{NodeId, Peer};

impl Group {
    /// An id above `known` that no member has, another one at each call.
    pub fn new_id(&self, known: NodeId) -> NodeId {
        let members = self.inner.view.borrow().members.iter().copied().max();
        let last = members.unwrap_or_default().max(self.node()).max(known);
        let given = &self.inner.last_id;
        given.fetch_max(last, Ordering::Relaxed);
        given.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Another node is at this address.
    pub fn set_peer_address(&self, node: NodeId, address: &str) {
        self.inner.links.set_peer_address(node, address);
    }

    /// Has this node, the leader, send its log to another one, which listens for peers at `address`. For one that is a member
    /// already, its new address. The error says why not; asking again does no harm.
    pub async fn add_learner(&self, node: NodeId, address: &str) -> Result<(), String> {
        let inner = &self.inner;
        let peer = |address: &str| Peer {
            address: address.to_string(),
        };
        let mut wanted = BTreeMap::from([(node, peer(address))]);
        if inner.config.is_alone() {
            // The next master must find this one.
            wanted.insert(self.node(), peer(&inner.config.peers[&self.node()]));
        }
        let (is_known, replaced) = {
            let metrics = inner.metrics.borrow_watched();
            let members = metrics.membership_config.membership();
            let is_known = |(node, peer)| members.get_node(node) == Some(peer);
            let voters: BTreeSet<NodeId> = members.voter_ids().collect();
            // An emptied node has a new id at its old address.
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

    /// Forgets a learner that is gone for good: nobody waits for a word of it any more.
    pub async fn remove_learner(&self, node: NodeId) -> Result<(), String> {
        if self.inner.view.borrow().voters.contains(&node) {
            return Err("it has a vote".to_string());
        }
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([node])))
            .await
    }

    async fn change(&self, change: ChangeMembers<NodeId, Peer>) -> Result<(), String> {
        match self.inner.raft.change_membership(change, true).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err("this node does not lead".to_string())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}
