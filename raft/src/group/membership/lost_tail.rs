//! Elections after a restart, at which recovery may have truncated acknowledged entries.
//!
//! Corruption beyond the durable mark looks like a torn write (Alagappan et al., "Protocol-Aware
//! Recovery for Consensus-Based Storage"). Zeros or a second restart hide even the truncation, so
//! every restarted voter follows these steps.
//!
//! # Steps
//!
//! 1. The node polls the other voters until it has caught up with a leader.
//! 2. It supports no candidate, including itself, whose log is behind that of a responding voter.
//! 3. If recovery has truncated invalid data, it supports no candidate while a voter is silent.
//!
//! # Safety
//!
//! The steps only withhold votes. A log that is as recent as an intact copy of a committed entry
//! contains that entry. Steps 2 and 3 expire, because a power failure can affect all nodes, and the
//! node with the best log may be unable to win. Each voter's first response restarts their time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::lost_data_rules::{self as rules, Others};
use crate::group::config::RaftConfig;
use crate::log::Log;
use crate::peer::{Links, PeerStatus};
use crate::sabotage::{self, Sabotage};
use crate::storage::entry::{VoteRequest, entry_id};
use crate::types::NodeId;

/// Number of leases for which a voter with a more recent log has precedence.
const AHEAD_LEASES: u32 = 10;
/// Number of leases for which a node that has truncated its log waits for a silent voter.
const SILENT_LEASES: u32 = 4;

/// Returns the number of leases for which a voter delays the election of another node. `is_ahead`
/// is `None` if the voter is silent.
fn leases_to_wait(is_ahead: Option<bool>, has_truncated: bool) -> u32 {
    match is_ahead {
        Some(true) => AHEAD_LEASES,
        None if has_truncated => SILENT_LEASES,
        _ => 0,
    }
}

/// Restricts the votes and campaigns of a restarted voter.
pub(crate) struct LostTailGuard {
    log: Log,
    links: Links,
    /// The other voters, or none if the steps do not apply to this node.
    voters: Vec<NodeId>,
    lease: Duration,
    /// The term of this node's vote at its start. No lost entry has a later term.
    term: u64,
    /// The last time at which a voter responded for the first time, or the time of the start.
    since: Mutex<Instant>,
    has_caught_up: AtomicBool,
}

impl LostTailGuard {
    pub fn new(config: &RaftConfig, log: Log, links: Links) -> LostTailGuard {
        // A node that needs a resync follows the stricter rules of `lost_data`.
        let applies =
            config.campaigns() && !log.needs_resync() && !sabotage::on(Sabotage::LostTailVotes);
        let mut voters: Vec<NodeId> = config.peers.keys().copied().collect();
        voters.retain(|node| applies && *node != config.node);
        LostTailGuard {
            term: log.vote().map_or(0, |vote| vote.term),
            log,
            links,
            voters,
            lease: config.timers.election_max,
            since: Mutex::new(Instant::now()),
            has_caught_up: AtomicBool::new(false),
        }
    }

    /// Returns whether this node may send or grant `request`, which is a vote or a pre-vote.
    pub fn allows(&self, request: &VoteRequest) -> bool {
        // The successor in a transfer has the leader's log.
        if request.leadership_transfer || self.has_caught_up.load(Ordering::Acquire) {
            return true;
        }
        let candidate = request.vote.leader_id.voted_for;
        let last = request.last_log_id.as_ref().map(entry_id);
        // A voter that needs a resync does not campaign.
        let is_ahead = |status: PeerStatus| !status.needs_resync && status.last > last;
        let waited = self.since.lock().elapsed();
        let has_truncated = self.log.has_truncated_tail();
        let mut others = self.voters.iter().filter(|node| **node != candidate);
        others.all(|node| {
            let link = self.links.get(*node);
            let status = link.and_then(|link| link.recent_status(self.lease));
            waited >= self.lease * leases_to_wait(status.map(is_ahead), has_truncated)
        })
    }

    /// Polls the voters until this node has caught up, and then lifts the restrictions.
    pub async fn run(&self) {
        let mut polls = FuturesUnordered::new();
        for node in &self.voters {
            polls.push(self.poll_voter(*node));
        }
        polls.next().await;
        self.has_caught_up.store(true, Ordering::Release);
    }

    /// Returns when this node has an entry of a later term, or the log that `node` had as the
    /// leader of this node's term.
    async fn poll_voter(&self, node: NodeId) {
        let (mut has_responded, mut target) = (false, None);
        loop {
            let status = match self.links.get(node) {
                Some(link) => link.peer_status(self.lease).await,
                None => None,
            };
            if status.is_some() && !has_responded {
                has_responded = true;
                *self.since.lock() = Instant::now();
            }
            target = target.or(rules::target(&Others::from([(node, status)]), self.term));
            let durable = self.log.durable();
            let has_later_term = durable.is_some_and(|last| last.term > self.term);
            if has_later_term || (target.is_some() && durable >= target) {
                return;
            }
            sleep(self.lease / 4).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_better_log_or_silence_after_a_truncation_delays_an_election() {
        for (is_ahead, has_truncated, leases) in [
            (Some(true), true, AHEAD_LEASES),
            (Some(true), false, AHEAD_LEASES),
            (Some(false), true, 0),
            (Some(false), false, 0),
            (None, true, SILENT_LEASES),
            (None, false, 0),
        ] {
            assert_eq!(leases_to_wait(is_ahead, has_truncated), leases);
        }
    }
}
