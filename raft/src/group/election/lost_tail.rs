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

use std::collections::BTreeSet;

use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use super::rules::Restart;
use crate::group::config::RaftConfig;
use crate::group::membership::lost_data_rules::{self, Others};
use crate::log::Log;
use crate::peer::PeerStatus;
use crate::types::{EntryId, NodeId};

/// The observations of a voter that has not caught up since its start.
pub(super) struct LostTail {
    has_truncated: bool,
    /// The term of this node's vote at its start. No lost entry has a later term.
    term: u64,
    /// The end of the log of that term's leader, at its first response.
    target: Option<EntryId>,
    responded: BTreeSet<NodeId>,
    new_voter_at: Instant,
    leader_at: Instant,
}

impl LostTail {
    /// Returns `None` if the steps do not apply to this node.
    pub fn new(config: &RaftConfig, log: &Log) -> Option<LostTail> {
        let has_rivals = config.campaigns() && config.peers.len() > 1;
        // A node that needs a resync follows the stricter rules of `lost_data`.
        let applies = has_rivals && !log.needs_resync() && !sabotage::on(Sabotage::LostTailVotes);
        applies.then(|| LostTail {
            has_truncated: log.has_truncated_tail(),
            term: log.vote().map_or(0, |vote| vote.term),
            target: None,
            responded: BTreeSet::new(),
            new_voter_at: Instant::now(),
            leader_at: Instant::now(),
        })
    }

    /// Records a response of the voter `node`.
    pub fn record(&mut self, node: NodeId, status: PeerStatus) {
        if self.responded.insert(node) {
            self.new_voter_at = Instant::now();
        }
        if status.contacts.active_leader == Some(node) {
            self.leader_at = Instant::now();
        }
        let responses = Others::from([(node, Some(status))]);
        self.target = self
            .target
            .or(lost_data_rules::target(&responses, self.term));
    }

    /// Returns whether a log that is durable up to `durable` has every entry that it may have lost.
    pub fn has_caught_up(&self, durable: Option<EntryId>) -> bool {
        let has_later_term = durable.is_some_and(|last| last.term > self.term);
        has_later_term || (self.target.is_some() && durable >= self.target)
    }

    pub fn facts(&self) -> Restart {
        Restart {
            has_truncated: self.has_truncated,
            since_new_voter: self.new_voter_at.elapsed(),
            since_leader: self.leader_at.elapsed(),
        }
    }
}
