//! Lost-data recovery: restricts a node that may have lost acknowledged entries or votes until it
//! has resynced.
//!
//! Raft assumes that a node never loses persistent state, and advises that a node which has lost it
//! rejoin under a new id (Raft thesis section 3.8). Here a node keeps its id, so it must not let
//! its empty state contradict its earlier promises. `lost_data_rules` has the rules as pure
//! functions.
//!
//! # Steps
//!
//! 1. A new data directory, or one whose vote was lost, gets the durable resync marker. While the
//!    marker exists, the node does not campaign and polls all other voters for their status.
//! 2. The node grants a vote or accepts entries only after every other voter has responded, and
//!    only if the intact voters intersect every majority.
//! 3. It grants a vote only if no voter has a more recent log than the candidate, or a conflicting
//!    vote. It accepts entries only if no voter has voted in a later term.
//! 4. It removes the marker once it has durably stored the log that the leader had when polled, and
//!    no voter has voted in a later term.
//! 5. If instead two consecutive polls show that no voter has data or a vote, and no voter
//!    restarted in between, the group is new. The node removes the marker and may bootstrap.
//!    With `--bootstrap`, the operator vouches for the unreachable voters.
//!
//! # Safety
//!
//! Every committed entry is on a majority, so some intact voter has it. Requiring the candidate's
//! log to be as recent as every voter's therefore preserves Leader Completeness (section 3.6.1).
//! Every lost vote is known to the candidate that received it. Because all voters must respond, the
//! node cannot vote twice in a term, or help a deposed leader commit.
//!
//! # Assumptions
//!
//! The loss is detectable: a directory that was rolled back by hand has no marker. In a recovered
//! group the founder replaces the other voters; see `generation`. A learner has no vote, so its
//! marker only blocks its promotion until it has caught up.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;
use tokio::time::sleep;

use super::lost_data_rules::{self as rules, Others, Resync};
use crate::group::config::RaftConfig;
use crate::log::Log;
use crate::peer::{ConfigChecksum, InboundError, Links, PeerStatus};
use crate::storage::entry::AppendEntriesRequest;
use crate::types::{EntryId, NodeId, NodeName};

/// Interval between two rounds of status requests to the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of one status request to a peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which unreachable peers are logged. The delay allows for nodes that start a little
/// later.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// Tracks whether this node needs a resync, and enforces the restrictions while it does.
pub(crate) struct LostDataGuard {
    node: NodeId,
    /// See [`RaftConfig::bootstraps`].
    bootstraps: bool,
    log: Log,
    links: Links,
    /// This node's configuration checksums if it is a voter; `None` if it is a learner.
    peers: Option<ConfigChecksum>,
    /// The latest status that this process has received from each peer.
    others: Mutex<Others>,
    needs_resync: watch::Sender<bool>,
}

impl LostDataGuard {
    pub fn new(config: &RaftConfig, log: Log, links: Links) -> LostDataGuard {
        let checksum = ConfigChecksum::of(&config.peers, &config.must_match);
        let others = links.all();
        let others = others.keys().map(|node| (*node, None)).collect();
        let (needs_resync, _) = watch::channel(log.needs_resync());
        LostDataGuard {
            node: config.node,
            bootstraps: config.bootstraps,
            log,
            links,
            peers: config.campaigns().then_some(checksum),
            others: Mutex::new(others),
            needs_resync,
        }
    }

    fn is_resynced(&self) -> bool {
        !*self.needs_resync.borrow()
    }

    /// Waits until this node has resynced, or has established that the group is new.
    pub async fn wait_until_resynced(&self) {
        let mut needs_resync = self.needs_resync.subscribe();
        // Cannot fail: the sender lives as long as this guard.
        let _ = needs_resync.wait_for(|needs_resync| !needs_resync).await;
    }

    /// Returns the facts for the restrictions, or `None` if this node has none. Learners are not
    /// restricted, because they count neither in an election nor towards a commit.
    pub fn resync(&self) -> Option<Resync> {
        if self.is_resynced() || self.peers.is_none() || sabotage::on(Sabotage::WipedNodeVotes) {
            return None;
        }
        let others = self.others();
        let history = self.links.history();
        let summaries: Vec<_> = others.keys().map(|node| history.of_peer(*node)).collect();
        let is_forked = summaries
            .iter()
            .any(|one| summaries.iter().any(|other| one.fork_from(other).is_some()));
        Some(Resync { others, is_forked })
    }

    /// Checks an append request before openraft sees it.
    pub fn check_append(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        let Some(resync) = self.resync() else {
            return Ok(());
        };
        let leader = request.vote.leader_id;
        resync
            .deciding_peers(leader.voted_for)
            .and_then(|others| rules::follow(&others, leader.voted_for, leader.term))
            .map_err(|why| InboundError::LostData(NodeName(self.node), why.into()))
    }

    fn others(&self) -> Others {
        self.others.lock().clone()
    }

    /// Discards the statuses received so far, which describe another generation of the group.
    pub fn forget_responses(&self) {
        self.others
            .lock()
            .values_mut()
            .for_each(|status| *status = None);
    }

    /// Polls the peers until this node has resynced. If the resync marker cannot be removed,
    /// returns with the restrictions still in force.
    pub async fn run(&self) {
        let mut target = None;
        let mut before: Option<Others> = None;
        let mut last_warning = String::new();
        let begun = tokio::time::Instant::now();
        while !self.is_resynced() {
            let round = self.ask().await;
            let participants = self.participants(round.clone());
            let may_bootstrap = rules::without_data(self.log.appended())
                && before
                    .as_ref()
                    .zip(self.peers)
                    .is_some_and(|(before, peers)| {
                        rules::is_new_group(before, &participants, peers)
                    });
            if may_bootstrap || self.has_caught_up(&mut target) {
                match self.log.mark_resynced().await {
                    Ok(()) => self.log_resynced(may_bootstrap),
                    Err(error) => {
                        tracing::error!(
                            node = %NodeName(self.node), %error,
                            "cannot remove the resync marker (the file `unfilled`), so this \
                             node's voting stays restricted. Check the disk, then restart the \
                             node"
                        );
                    }
                }
                return;
            }
            if begun.elapsed() >= WARN_AFTER {
                self.log_waiting(&round, &mut last_warning);
            }
            before = Some(participants);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until no peer reports that it needs a resync. Bootstrap waits for this, so that no
    /// node votes while another is still establishing that the group is new.
    pub async fn wait_all_resynced(&self) {
        loop {
            let round = self.participants(self.ask().await);
            let is_intact =
                |status: &Option<PeerStatus>| status.is_some_and(|status| !status.needs_resync);
            if round.values().all(is_intact) {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the peers of `round` that must agree to create the group.
    fn participants(&self, round: Others) -> Others {
        match self.bootstraps {
            true => rules::responding_majority(round),
            false => round,
        }
    }

    /// Polls all peers once and stores their statuses. Returns only this round's responses.
    async fn ask(&self) -> Others {
        let links = self.links.all();
        // A voter polls only the voters that it was started with, not learners that joined later.
        let known = self.others();
        let asked = links
            .iter()
            .filter(|(node, _)| self.peers.is_none() || known.contains_key(node));
        let asked = asked.map(|(node, link)| async move {
            let status = link.peer_status(RESPONSE_TIMEOUT).await;
            (*node, status)
        });
        let round: BTreeMap<_, _> = join_all(asked).await.into_iter().collect();
        let mut others = self.others.lock();
        for (node, status) in &round {
            if status.is_some() {
                others.insert(*node, *status);
            }
        }
        round
    }

    fn has_caught_up(&self, target: &mut Option<EntryId>) -> bool {
        let Some(vote) = self.log.vote() else {
            return false;
        };
        let others = rules::deciding_peers(&self.others(), vote.voted_for);
        let of_this_term = target.is_some_and(|target: EntryId| target.term == vote.term);
        if !of_this_term {
            *target = rules::target(&others, vote.term);
        }
        match self.peers {
            None => target.is_some() && self.log.durable() >= *target,
            Some(_) => rules::is_resync_complete(&others, *target, self.log.durable(), vote.term),
        }
    }

    fn log_resynced(&self, bootstrapping: bool) {
        let text = match bootstrapping {
            true => "no node has data: the group can be bootstrapped",
            false => "resync complete: this node now counts as a full replica",
        };
        tracing::info!(node = %NodeName(self.node), "{text}");
        self.needs_resync.send_replace(false);
    }

    /// Logs which nodes block the resync and what an operator can do, whenever that message
    /// changes.
    fn log_waiting(&self, round: &Others, last_warning: &mut String) {
        if round.values().flatten().any(|status| status.is_founder) {
            return;
        }
        let unreachable = round.iter().filter(|(_, status)| status.is_none());
        let unreachable = self.describe_nodes(unreachable.map(|(node, _)| *node));
        let wiped = self.describe_nodes(rules::also_without_data(round));
        let text = match (unreachable.as_str(), wiped.as_str()) {
            ("", "") => String::new(),
            ("", wiped) => format!(
                "the data directory is empty, and so is that of {wiped}: too few intact nodes are \
                 left to guarantee that every acknowledged message survives, so no leader can be \
                 elected. Restore a data directory if you can. Only if the data is permanently \
                 lost, run `quorumlog recover` on a node that still has its data \
                 (docs/guides/runbooks.md#recover-from-the-last-surviving-node)"
            ),
            (unreachable, _) => format!(
                "the data directory is empty and {unreachable} is unreachable. This node will not \
                 vote, bootstrap the group or accept log entries until every other node has \
                 responded: one of them may hold the only copy of acknowledged messages. Start \
                 the unreachable node. If its data is permanently lost, start it with an empty \
                 directory. If a majority of the nodes has lost its data, see `quorumlog recover` \
                 (docs/guides/runbooks.md#recover-from-the-last-surviving-node). If no node of the \
                 group has ever had data, start a majority of the nodes with --bootstrap"
            ),
        };
        if !text.is_empty() && text != *last_warning {
            tracing::warn!(node = %NodeName(self.node), "{text}");
        }
        *last_warning = text;
    }

    /// Formats nodes for a log line: `node n1 at HOST:PORT, ...`.
    fn describe_nodes(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let describe = |node| {
            let address = self.links.get(node)?.address();
            Some(format!("node {} at {address}", NodeName(node)))
        };
        let describe_nodes: Vec<String> = nodes.into_iter().filter_map(describe).collect();
        describe_nodes.join(", ")
    }
}
