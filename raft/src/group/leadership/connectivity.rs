//! The links of the group, as far as this node and the peers that it can dial know them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;
use tokio::time::sleep;

use super::contact::LeaderContact;
use crate::group::config::RaftConfig;
use crate::group::gate::quorum::Quorum;
use crate::peer::{Contacts, Link, Links};
use crate::sabotage::{self, Sabotage};
use crate::storage::RaftNode;
use crate::types::{NodeId, Role, View, is_remote};

/// Interval between the status requests of a leader, which must notice a full disk early.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the status requests of other nodes, and the timeout of every such request.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum age at which a peer's status is still used.
const STATUS_AGE_MAX: Duration = Duration::from_millis(1200);
/// Time after which a link that is down or silent counts as missing. A reconnect takes less.
const MISSING_AFTER: Duration = Duration::from_secs(1);

/// Queries about the links between the nodes. They are cheap, and do no I/O. Their results lag
/// behind the network, so safety must not depend on them.
pub struct Connectivity {
    pub(crate) config: RaftConfig,
    pub(crate) raft: RaftNode,
    pub(crate) links: Links,
    pub(crate) view: watch::Receiver<View>,
    pub(crate) leader_contact: Arc<LeaderContact>,
}

impl Connectivity {
    /// Requests the status of all peers periodically. Never returns.
    pub(crate) async fn poll(self: Arc<Self>) {
        loop {
            let (leads, links) = (self.view.borrow().role == Role::Leader, self.links.all());
            let asked = links.values().map(|link| link.peer_status(POLL_INTERVAL));
            let interval = if leads {
                LEADER_POLL_INTERVAL
            } else {
                POLL_INTERVAL
            };
            join(join_all(asked), sleep(interval)).await;
        }
    }

    /// Returns this node's connections, as it reports them to its peers.
    pub(crate) fn contacts(&self) -> Contacts {
        let (view, lease) = (self.view.borrow().clone(), self.config.timers.election_max);
        let is_active = if view.role == Role::Leader {
            let metrics = self.raft.metrics();
            let quorum = Quorum::now(
                &self.config,
                &self.links,
                &metrics.borrow_watched(),
                &view.voters,
            );
            view.voters.len() == 1 || quorum.since.is_some_and(|since| since < lease)
        } else {
            self.leader_contact.leader_commit.borrow().is_some()
                && self.leader_contact.silence() < lease
        };
        let holds = |node: NodeId, test: fn(&Link) -> bool| {
            self.links
                .get(node)
                .map_or(node == view.node, |link| test(&link))
        };
        let bits = (0..u64::BITS).zip(&view.voters);
        Contacts {
            active_leader: view
                .leader
                .filter(|leader| is_active && !view.witnesses.contains(leader)),
            writes_to: view
                .leader
                .filter(|leader| holds(*leader, |link| link.down_for() < MISSING_AFTER))
                .filter(|_| self.bypassing_leader().is_none()),
            reached_voters: bits
                .map(|(bit, voter)| u64::from(holds(*voter, Link::responds)) << bit)
                .sum(),
        }
    }

    fn peers_where(&self, test: impl Fn(&Link) -> bool) -> BTreeSet<NodeId> {
        let links = self.links.all();
        links
            .values()
            .filter(|link| test(link))
            .map(|link| link.target)
            .collect()
    }

    /// Returns the peers that respond on this node's connections.
    pub fn reached_peers(&self) -> BTreeSet<NodeId> {
        self.peers_where(Link::responds)
    }

    /// Returns the peers that have a connection to this node.
    pub fn callers(&self) -> BTreeSet<NodeId> {
        self.peers_where(Link::is_calling)
    }

    /// Returns the leader that was active at a peer long after any leader last contacted this node.
    /// This node's state then falls behind, although the group works.
    pub fn bypassing_leader(&self) -> Option<NodeId> {
        let limit = MISSING_AFTER.max(2 * self.config.timers.election_max);
        let age_max = self
            .leader_contact
            .silence()
            .checked_sub(limit)?
            .min(STATUS_AGE_MAX);
        if self.view.borrow().role == Role::Leader || sabotage::on(Sabotage::BypassedReads) {
            return None;
        }
        let links = self.links.all();
        let statuses = links
            .values()
            .filter_map(|link| link.recent_status(age_max));
        let leaders =
            statuses.filter_map(|status| Some((status.voted, status.contacts.active_leader?)));
        leaders
            .max()
            .map(|(_, leader)| leader)
            .filter(|leader| *leader != self.config.node)
    }

    /// If a leader bypasses this node, returns that leader or else a peer that it replicates to.
    pub fn informed_peer(&self) -> Option<NodeId> {
        let leader = self.bypassing_leader()?;
        let peers = self.peers_where(|link| {
            link.recent_status(STATUS_AGE_MAX)
                .is_some_and(|status| status.contacts.active_leader == Some(leader))
        });
        let local = peers.iter().find(|peer| !is_remote(**peer));
        peers.get(&leader).or(local).copied()
    }

    /// Returns a leader that is known to work, even if this node cannot dial it.
    pub fn active_leader(&self) -> Option<NodeId> {
        self.contacts()
            .active_leader
            .or_else(|| self.bypassing_leader())
    }

    /// Returns whether this node is connected to the peer that it follows, and that peer has a
    /// lease.
    pub fn reaches_leader(&self) -> bool {
        let leader = self.view.borrow().leader;
        let link = leader
            .and_then(|leader| self.links.get(leader))
            .filter(|link| link.responds());
        let status = link.and_then(|link| link.recent_status(STATUS_AGE_MAX));
        status.is_some_and(|status| status.contacts.active_leader == leader)
    }

    /// Returns the nodes that are known to be unable to send writes to `leader`. They can include
    /// this node.
    pub fn cut_off_from(&self, leader: NodeId) -> BTreeSet<NodeId> {
        // A status from before the election says nothing about this leader.
        let led_for = self.view.borrow().led_since.elapsed();
        let Some(age_max) = led_for
            .checked_sub(MISSING_AFTER)
            .filter(|_| !sabotage::on(Sabotage::CutOffFront))
        else {
            return BTreeSet::new();
        };
        let is_cut_off = |contacts: Contacts| contacts.writes_to != Some(leader);
        let mut nodes = self.peers_where(|link| {
            let status = link.recent_status(age_max.min(STATUS_AGE_MAX));
            status.is_some_and(|status| is_cut_off(status.contacts))
        });
        nodes.extend(is_cut_off(self.contacts()).then_some(self.config.node));
        nodes
    }
}
