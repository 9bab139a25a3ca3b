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
//! 3. After a truncation of invalid data, it supports no candidate while a voter is unresponsive.
//!
//! # Safety
//!
//! The steps only withhold votes. A log that is as recent as an intact copy of a committed entry
//! contains that entry. Steps 2 and 3 expire, because a power failure can affect all nodes, and the
//! node with the best log may be unable to win. Each voter's first response restarts their time.
//! A voter that can dial a majority may only be slow. Its time begins again while a leader is
//! active, and is much longer after a truncation. An ordinary restart keeps the short time, so that
//! a voter with a stalled disk cannot stop the group for long.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::lost_data_rules::{self as rules, Others};
use crate::group::config::RaftConfig;
use crate::log::Log;
use crate::peer::Links;
use crate::sabotage::{self, Sabotage};
use crate::storage::entry::{VoteRequest, entry_id};
use crate::storage::forced_vote::is_forced;
use crate::types::{EntryId, NodeId};

/// Number of leases for which a voter with a more recent log has precedence.
const AHEAD_LEASES: u32 = 10;
/// Replaces [`AHEAD_LEASES`] after a truncation, if the voter can dial a majority. With the default
/// lease, it equals the time after which the watchdog stops a node that hangs.
const ELECTABLE_LEASES: u32 = 200;
/// Number of leases for which a node that has truncated its log waits for an unresponsive voter.
const UNRESPONSIVE_LEASES: u32 = 4;

/// The state of another voter, compared with a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rival {
    Unresponsive,
    /// The voter has no more recent log, or does not campaign because it needs a resync.
    NotAhead,
    /// The voter has a more recent log, and cannot dial a majority.
    Ahead,
    /// The voter has a more recent log, and can dial a majority.
    Electable,
}

/// Returns the number of leases for which `rival` delays the election of another node.
fn leases_to_wait(rival: Rival, has_truncated: bool) -> u32 {
    match rival {
        Rival::Electable if has_truncated => ELECTABLE_LEASES,
        Rival::Electable | Rival::Ahead => AHEAD_LEASES,
        Rival::Unresponsive if has_truncated => UNRESPONSIVE_LEASES,
        Rival::Unresponsive | Rival::NotAhead => 0,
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
    /// The last time at which a voter responded as an active leader, or the time of the start.
    led_at: Mutex<Instant>,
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
            led_at: Mutex::new(Instant::now()),
            has_caught_up: AtomicBool::new(false),
        }
    }

    /// Returns whether this node may send or grant `request`, which is a vote or a pre-vote.
    pub fn allows(&self, request: &VoteRequest) -> bool {
        // The successor in a transfer has the leader's log.
        if is_forced(request) || self.has_caught_up.load(Ordering::Acquire) {
            return true;
        }
        let candidate = request.vote.leader_id.voted_for;
        let last = request.last_log_id.as_ref().map(entry_id);
        let since = *self.since.lock();
        let led_at = *self.led_at.lock();
        let has_truncated = self.log.has_truncated_tail();
        let mut others = self.voters.iter().filter(|node| **node != candidate);
        others.all(|node| {
            let rival = self.rival(*node, last);
            let began = match rival {
                Rival::Electable => since.max(led_at),
                _ => since,
            };
            began.elapsed() >= self.lease * leases_to_wait(rival, has_truncated)
        })
    }

    /// Compares the voter `node` with a candidate whose log ends with `last`.
    fn rival(&self, node: NodeId, last: Option<EntryId>) -> Rival {
        let group_size = self.voters.len() as u32 + 1;
        let link = self.links.get(node);
        let Some(status) = link.and_then(|link| link.recent_status(self.lease)) else {
            return Rival::Unresponsive;
        };
        if status.needs_resync || status.last <= last {
            Rival::NotAhead
        } else if status.contacts.reached_voters.count_ones() > group_size / 2 {
            Rival::Electable
        } else {
            Rival::Ahead
        }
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
            if status.is_some_and(|status| status.contacts.active_leader == Some(node)) {
                *self.led_at.lock() = Instant::now();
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
    fn only_a_better_log_or_no_response_after_a_truncation_delays_an_election() {
        for (rival, has_truncated, leases) in [
            (Rival::Electable, true, ELECTABLE_LEASES),
            (Rival::Electable, false, AHEAD_LEASES),
            (Rival::Ahead, true, AHEAD_LEASES),
            (Rival::Ahead, false, AHEAD_LEASES),
            (Rival::NotAhead, true, 0),
            (Rival::NotAhead, false, 0),
            (Rival::Unresponsive, true, UNRESPONSIVE_LEASES),
            (Rival::Unresponsive, false, 0),
        ] {
            assert_eq!(leases_to_wait(rival, has_truncated), leases);
        }
    }
}
