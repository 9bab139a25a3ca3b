//! The links of the group, as far as this node and the peers that it can dial know them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::contact::LeaderContact;
use crate::group::config::RaftConfig;
use crate::group::gate::quorum::{Quorum, read_lease};
use crate::peer::{Contacts, Link, Links, PeerStatus};
use crate::storage::RaftNode;
use crate::thresholds::{
    CONGESTED_AFTER, MISSING_AFTER, SILENT_AFTER, STALL_HOLD_DOWN, STATUS_AGE_MAX,
};
use crate::types::{NodeId, Role, View, is_remote};

/// Interval between the status requests of a leader, which must notice a full disk early.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between the status requests of other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of a status request. It ends before the next round, which would otherwise skip the peer.
const POLL_TIMEOUT: Duration = POLL_INTERVAL.saturating_sub(Duration::from_millis(10));

// One lost response must not make a status too old, and a status must expire before its sender
// counts as cut off.
const _: () = assert!(2 * POLL_INTERVAL.as_millis() < STATUS_AGE_MAX.as_millis());
const _: () = assert!(STATUS_AGE_MAX.as_millis() < SILENT_AFTER.as_millis());

/// The conclusions that outlast the observations on which they are based.
#[derive(Default)]
pub(crate) struct Findings {
    /// The value of [`Connectivity::announce`].
    is_ready: bool,
    /// See [`Connectivity::cut_off`].
    cut_off: BTreeSet<NodeId>,
    /// The last leader whose link has stalled while that leader worked, and the time.
    stalled: Option<(NodeId, Instant)>,
}

/// Queries about the links between the nodes. They are cheap, and do no I/O. Their results lag
/// behind the network, so safety must not depend on them.
pub struct Connectivity {
    pub(crate) config: RaftConfig,
    pub(crate) raft: RaftNode,
    pub(crate) links: Links,
    pub(crate) view: watch::Receiver<View>,
    pub(crate) leader_contact: Arc<LeaderContact>,
    pub(crate) findings: Mutex<Findings>,
}

impl Connectivity {
    /// Requests the status of all peers periodically, and passes each status to `report`.
    /// `interval_max` can shorten the interval. Never returns.
    pub(crate) async fn poll(
        &self,
        interval_max: impl Fn() -> Option<Duration>,
        report: impl Fn(NodeId, PeerStatus),
    ) {
        let mut requests = FuturesUnordered::new();
        // Each peer has its own request, so that an unresponsive peer delays no other peer.
        let mut asked = BTreeSet::new();
        loop {
            for link in self.links.all().values() {
                if asked.insert(link.target) {
                    let link = link.clone();
                    requests.push(async move { (link.target, self.poll_peer(&link).await) });
                }
            }
            let interval = match self.view.borrow().role {
                Role::Leader => LEADER_POLL_INTERVAL,
                _ => POLL_INTERVAL,
            };
            let next_round = Instant::now() + interval.min(interval_max().unwrap_or(interval));
            while let Ok(Some((node, status))) = timeout_at(next_round, requests.next()).await {
                asked.remove(&node);
                if let Some(status) = status {
                    report(node, status);
                }
            }
            sleep_until(next_round).await;
        }
    }

    /// Requests the status of one peer, and records its consequences.
    async fn poll_peer(&self, link: &Link) -> Option<PeerStatus> {
        // A follower forwards on its main connection, so it must notice a stall of that connection.
        let leads = self.view.borrow().role == Role::Leader;
        let status = match leads {
            true => link.hedged_status(POLL_TIMEOUT).await,
            false => link.peer_status(POLL_TIMEOUT).await,
        };
        let with_leader = status.filter(|status| status.contacts.active_leader.is_some());
        if let Some(index) = with_leader.and_then(|status| status.stored) {
            let commits = &self.leader_contact.commits;
            commits.lock().record(index, Instant::now());
        }
        let is_stalled = status.is_none() && link.down_for().is_zero() && !link.responds();
        if is_stalled && self.active_leader() == Some(link.target) {
            self.findings.lock().stalled = Some((link.target, Instant::now()));
        }
        if status.is_some() || link.recent_status(SILENT_AFTER).is_none() {
            let writes_to = status.and_then(|status| status.contacts.writes_to);
            self.update_cut_off(link.target, writes_to);
        }
        status
    }

    /// Records whether `node`, whose writes go to `writes_to`, is cut off from the working leader.
    fn update_cut_off(&self, node: NodeId, writes_to: Option<NodeId>) {
        let Some(leader) = self.active_leader() else {
            return;
        };
        // Every node needs a moment to find a new leader.
        let is_settled = self.view.borrow().led_since.elapsed() >= MISSING_AFTER;
        if writes_to == Some(leader) {
            self.findings.lock().cut_off.remove(&node);
        } else if is_settled && !sabotage::on(Sabotage::CutOffFront) {
            self.findings.lock().cut_off.insert(node);
        }
    }

    /// Sets whether this node is ready for the writes of clients. Its status carries the value to
    /// the peers. The application must repeat the call periodically.
    pub fn announce(&self, is_ready: bool) {
        self.findings.lock().is_ready = is_ready || sabotage::on(Sabotage::VerdictNotAnnounced);
        self.update_cut_off(self.config.node, self.contacts().writes_to);
    }

    /// Returns the nodes that are not ready for writes or do not respond. They can include this
    /// node. An election leaves the set unchanged.
    pub fn cut_off(&self) -> BTreeSet<NodeId> {
        self.findings.lock().cut_off.clone()
    }

    fn has_stalled(&self, link: &Link) -> bool {
        let stalled = self.findings.lock().stalled;
        stalled.is_some_and(|(node, at)| {
            // If the same connection responds again, the leader was only slow.
            let has_resumed = link.responds() && link.unchanged_for() > at.elapsed();
            node == link.target && at.elapsed() < STALL_HOLD_DOWN && !has_resumed
        })
    }

    /// Returns whether this node leads, or has a working link to the leader that it follows.
    pub fn has_leader_link(&self) -> bool {
        let Some(leader) = self.view.borrow().leader else {
            return false;
        };
        match self.links.get(leader) {
            Some(link) => link.down_for() < MISSING_AFTER && !self.has_stalled(&link),
            None => leader == self.config.node,
        }
    }

    /// Returns this node's connections, as it reports them to its peers.
    pub(crate) fn contacts(&self) -> Contacts {
        let view = self.view.borrow().clone();
        let lease = self.config.timers.election_max;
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
        let responds = |node: NodeId| {
            self.links
                .get(node)
                .map_or(node == view.node, |link| link.responds())
        };
        let bits = (0..u64::BITS).zip(&view.voters);
        Contacts {
            active_leader: view
                .leader
                .filter(|leader| is_active && !view.witnesses.contains(leader)),
            writes_to: view.leader.filter(|_| self.findings.lock().is_ready),
            reached_voters: bits
                .map(|(bit, voter)| u64::from(responds(*voter)) << bit)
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
        self.peers_where(|link| link.responds() && !self.has_stalled(link))
    }

    /// Returns whether a small request to `peer` has recently waited in the network.
    pub fn is_congested(&self, peer: NodeId) -> bool {
        let link = self.links.get(peer);
        link.is_some_and(|link| link.was_congested(SILENT_AFTER))
    }

    /// Returns whether a status request to `peer` passes the main connection without a queue.
    pub(crate) async fn is_prompt(&self, peer: NodeId) -> bool {
        let Some(link) = self.links.get(peer) else {
            return false;
        };
        let bound = link.round_trip().unwrap_or_default() + CONGESTED_AFTER;
        link.peer_status(bound).await.is_some()
    }

    /// Returns whether `peer` has reported that it gave way as a slow leader within 30 minutes.
    pub fn has_given_way(&self, peer: NodeId) -> bool {
        let link = self.links.get(peer);
        let status = link.and_then(|link| link.recent_status(Duration::MAX));
        status.is_some_and(|status| status.slowness.has_given_way)
    }

    /// Returns whether the latest statuses of too many voters took longer than a read lease. An
    /// election of this node would take several rounds, and cost more than a slow leader does.
    pub(crate) fn is_distant(&self) -> bool {
        let limit = read_lease(self.config.timers.election_max);
        let view = self.view.borrow();
        let links = view
            .voters
            .iter()
            .filter_map(|voter| self.links.get(*voter));
        let distant = links.filter(|link| link.activity.lock().status_time > limit);
        !view.voters.is_empty() && distant.count() >= view.voters.len().div_ceil(2)
    }

    /// Returns whether `leader` has reported that it gave way, and has left `term`.
    pub(crate) fn has_resigned(&self, leader: NodeId, term: u64) -> bool {
        let link = self.links.get(leader);
        let status = link.and_then(|link| link.recent_status(STATUS_AGE_MAX));
        status.is_some_and(|status| {
            status.slowness.has_given_way && status.voted.is_some_and(|(voted, _)| voted > term)
        })
    }

    /// Returns the start of this node's connection to `peer`, if it has one. The peer cannot have
    /// restarted while the value stays the same.
    pub fn connected_at(&self, peer: NodeId) -> Option<Instant> {
        self.links.get(peer)?.connected_at()
    }

    /// Returns the time in which the network carries a request to a majority of the voters and
    /// back, without queues and disks. It is zero while this node reaches no majority.
    pub fn majority_round_trip(&self) -> Duration {
        let voters = self.view.borrow().voters.clone();
        let round_trip = |voter: &NodeId| match self.links.get(*voter) {
            Some(link) => link.round_trip(),
            None => (*voter == self.config.node).then_some(Duration::ZERO),
        };
        let mut times: Vec<Duration> = voters.iter().filter_map(round_trip).collect();
        times.sort_unstable();
        times.get(voters.len() / 2).copied().unwrap_or_default()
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

    /// Returns whether a responding data node of this site has committed entries after `index`.
    pub fn has_peer_beyond(&self, index: u64) -> bool {
        let recent = |link: &Link| {
            link.recent_status(STATUS_AGE_MAX)
                .filter(|_| link.responds())
        };
        self.committed_at_peers(recent) > Some(index)
    }

    /// Like [`Connectivity::has_peer_beyond`], by the last status of each node, however old it is.
    pub(crate) fn had_peer_beyond(&self, index: u64) -> bool {
        self.committed_at_peers(|link| link.recent_status(Duration::MAX)) > Some(index)
    }

    fn committed_at_peers(&self, status: impl Fn(&Link) -> Option<PeerStatus>) -> Option<u64> {
        let links = self.links.all();
        let local = links.values().filter(|link| !is_remote(link.target));
        let statuses = local.filter_map(|link| status(link));
        let of_data_nodes = statuses.filter(|status| !status.is_witness);
        of_data_nodes.filter_map(|status| status.stored).max()
    }
}
