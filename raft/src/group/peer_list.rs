//! Changes the configured voters of a running node.
//!
//! The list gives a node its links. Only the membership in the log decides about the majority
//! of a vote. A change therefore has the effect of a restart with the new list. An omitted
//! member looks like a member behind a partition, which Raft tolerates at any time.
//!
//! A replacement has these steps, and the old machine may return at each of them:
//!
//! 1. The survivors list the new node. They omit the old node if it is dead, because an empty node
//!    waits for every node of its list, and a voter must have the leader's list.
//! 2. The new node starts empty, under an id that the group has never had.
//! 3. The leader adds the new voter, and then removes the old voter.
//! 4. All nodes omit the old node, and reject its connections from then on.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::Group;
use super::inbound::member_addresses;
use super::voters::VOTERS_MIN;
use crate::types::{NodeId, NodeName};

/// The reason why a running node keeps its list of peers.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerListError {
    /// The node or the list does not have the shape of a group with elections.
    #[error(
        "only a voter among at least {VOTERS_MIN} nodes can change its peers without a restart"
    )]
    NoGroup,
    /// A listed id has another address, or this node is omitted.
    #[error(
        "the entry of {} has changed. Give a new machine a new id, or restart this node",
        NodeName(*.0)
    )]
    Moved(NodeId),
    /// The listed nodes could not elect a leader.
    #[error("the list lacks a majority of the voters. Run `quorumlog voter remove` first")]
    NoMajority,
    /// The rules of a resync depend on the peers with which it began.
    #[error("this node is still copying the log. Wait until it has finished, or restart it")]
    Resyncing,
}

type Peers = BTreeMap<NodeId, String>;

/// Decides whether the node `own` may replace the list `old` by `new`.
fn check(own: NodeId, voters: &[NodeId], old: &Peers, new: &Peers) -> Result<(), PeerListError> {
    if old.len().min(new.len()) < VOTERS_MIN {
        return Err(PeerListError::NoGroup);
    }
    for (node, address) in old {
        if new.get(node).map_or(*node == own, |other| other != address) {
            return Err(PeerListError::Moved(*node));
        }
    }
    let listed = voters.iter().filter(|voter| new.contains_key(voter));
    if listed.count() <= voters.len() / 2 && !sabotage::on(Sabotage::MajorityUnlisted) {
        return Err(PeerListError::NoMajority);
    }
    Ok(())
}

impl Group {
    /// Returns the ids of the configured voters, including this node.
    pub fn configured_peers(&self) -> Vec<NodeId> {
        self.inner.links.configured().keys().copied().collect()
    }

    /// Replaces [`RaftConfig::peers`](super::RaftConfig::peers). It connects to the added peers,
    /// and closes all connections with the omitted peers. Must be called within the node's runtime.
    ///
    /// # Errors
    ///
    /// Fails without any effect if the change needs a restart, or would cost the majority.
    pub fn set_peers(&self, peers: &Peers) -> Result<(), PeerListError> {
        let old = self.inner.links.configured();
        if *old == *peers {
            return Ok(());
        }
        if self.needs_resync() {
            return Err(PeerListError::Resyncing);
        }
        check(self.node(), &self.expected_voters(), &old, peers)?;
        self.inner.links.configure(peers);
        Ok(())
    }

    /// Replaces the whitelist of the peer port, for new connections.
    pub fn set_peer_whitelist(&self, networks: Vec<IpNet>) {
        self.inner.links.filter().set_whitelist(networks);
    }

    /// Returns whether the peer port knows a member at the canonical address `ip`. A miss can wait
    /// for DNS, for a few seconds.
    pub async fn has_member_at(&self, ip: IpAddr) -> bool {
        let links = &self.inner.links;
        let mut members = member_addresses(&self.inner.raft);
        members.extend(links.all().values().map(|link| link.address()));
        links.filter().finds_member(ip, &members).await
    }
}

#[cfg(test)]
mod tests {
    use super::PeerListError::{Moved, NoGroup, NoMajority};
    use super::*;

    /// Returns a peer for each letter, which is its address. Its id is its place.
    fn peers(letters: &str) -> Peers {
        let listed = (1..).zip(letters.chars()).filter(|(_, host)| *host != '-');
        listed.map(|(node, host)| (node, host.into())).collect()
    }

    #[test]
    fn peers_come_and_go_while_a_majority_stays_at_its_addresses() {
        for (voters, old, new, expected) in [
            (&[1, 2, 3][..], "abc", "abcde", Ok(())),
            (&[1, 2, 3], "abc", "ab-d", Ok(())),
            (&[1, 2, 3], "abc", "a--de", Err(NoMajority)),
            (&[1, 2, 3, 4], "abcd", "ab--e", Err(NoMajority)),
            (&[1, 2, 3], "abc", "abd", Err(Moved(3))),
            (&[1, 2, 3], "abc", "-bcd", Err(Moved(1))),
            (&[1, 2, 3], "abc", "ab", Err(NoGroup)),
            (&[1], "a", "abc", Err(NoGroup)),
        ] {
            assert_eq!(
                check(1, voters, &peers(old), &peers(new)),
                expected,
                "{new}"
            );
        }
    }
}
