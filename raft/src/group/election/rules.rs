//! Decides which candidates a node supports, and when it campaigns. Pure functions, without I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::group::membership::lost_data_rules::{self, Blocked, Resync};
use crate::peer::PeerStatus;
use crate::types::{EntryId, NodeId, NodeName, Role, View};

/// Delay between the campaigns of successive followers after the leader disconnects. It lets the
/// first candidate collect durable votes before the next one starts.
const CAMPAIGN_STEP: Duration = Duration::from_millis(60);
/// Number of leases after which openraft's timer has expired, even if the node has seen a longer
/// log: the lease itself, an election timeout, and a penalty of two leases.
const TIMER_LEASES_MAX: u32 = 4;
/// Number of leases for which a node that has truncated its log waits for an unresponsive voter.
const UNRESPONSIVE_LEASES: u32 = 4;
/// Number of leases for which a witness does not campaign after it has resigned.
const PAUSED_LEASES: u32 = 8;
/// The same pause for a slow leader. It has only one attempt, and its slow links delay the
/// election.
pub(super) const GIVING_WAY_LEASES: u32 = 16;
/// The time for which a data voter has the mark of `slow_leader` after it has resigned.
pub(super) const MARKED_FOR: Duration = Duration::from_secs(30 * 60);
/// Number of leases for which a node does not yield twice in one term.
const YIELDED_LEASES: u32 = 16;
/// Number of leases for which a voter with a more recent log has precedence.
const AHEAD_LEASES: u32 = 10;
/// Replaces [`AHEAD_LEASES`] after a truncation, if the voter can dial a majority. With the default
/// lease, it equals the time after which the watchdog stops a node that hangs.
const ELECTABLE_LEASES: u32 = 200;

// A wait that gives another node its turn must outlast that node's timer.
const _: () = assert!(TIMER_LEASES_MAX < PAUSED_LEASES && TIMER_LEASES_MAX < AHEAD_LEASES);
const _: () = assert!(UNRESPONSIVE_LEASES < AHEAD_LEASES && AHEAD_LEASES < ELECTABLE_LEASES);

/// The state of a node on which its votes and campaigns depend. The time since an event that has
/// not occurred is [`Duration::MAX`].
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    pub view: View,
    pub is_witness: bool,
    pub lease: Duration,
    /// The last entry of the log.
    pub last: Option<EntryId>,
    /// The last entry that was deleted from the start of the log.
    pub purged: Option<EntryId>,
    /// The other configured voters, each with its status if that is at most one lease old.
    pub peers: BTreeMap<NodeId, Option<PeerStatus>>,
    /// Set while the node is a voter that may have lost entries or votes.
    pub resync: Option<Resync>,
    /// Set until the node has caught up with a leader after its start.
    pub restart: Option<Restart>,
    pub since_start: Duration,
    /// The time since the last request of a leader, or since the start.
    pub since_contact: Duration,
    /// The time since the leader's last connection to this node closed.
    pub since_disconnect: Duration,
    /// The time since the last campaign that [`Campaign::After`] has started.
    pub since_campaign: Duration,
    /// The time since this node last asked for a vote or a pre-vote, or was asked for a vote.
    pub since_election: Duration,
    /// The time since this node resigned for lack of progress.
    pub since_resignation: Duration,
    /// The time since this node abandoned a pre-vote, until it [may do so again](may_yield_again).
    pub since_yield: Duration,
    /// The time since this node last granted a pre-vote to each node.
    pub since_support: BTreeMap<NodeId, Duration>,
}

/// The state of the protocol in `lost_tail`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restart {
    /// Whether the start has removed invalid data from the end of the log.
    pub has_truncated: bool,
    /// The time since a voter last responded for the first time, or since the start.
    pub since_new_voter: Duration,
    /// The time since a voter last responded as an active leader, or since the start.
    pub since_leader: Duration,
}

/// A node that asks for a vote or a pre-vote. It can be the deciding node itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate {
    pub node: NodeId,
    /// The term of a real vote, or `None` for a pre-vote.
    pub term: Option<u64>,
    pub last: Option<EntryId>,
    /// Whether the leader has asked the candidate to succeed it.
    pub is_successor: bool,
}

/// The reason why a node withholds a vote, or does not campaign. "It" is that node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Objection {
    #[error("it has just started, and a lease that it granted before may still be valid")]
    LeaseMayHold,
    #[error("it has not finished its resync")]
    Resyncing,
    #[error("it has not finished its resync, and {0}")]
    LostData(#[from] Blocked),
    #[error(
        "it has restarted, and waits up to {left:.1?} for {}, which may have a more recent log",
        NodeName(*.node)
    )]
    BetterLog { node: NodeId, left: Duration },
    #[error("it is a witness, and its tail completes the log of no responding data node")]
    TailNotNeeded,
    #[error("it is a witness, and has resigned because no data node stored its tail")]
    Resigned,
    #[error("its links were too slow while it led, so the other voters have the first turn")]
    GaveWay,
}

/// The time of a node's next campaign. Every campaign begins with a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Campaign {
    /// The node campaigns when openraft's election timer expires.
    OnTimeout,
    /// The node campaigns after this delay, unless the facts change.
    After(Duration),
}

/// Decides whether a node that has yielded `since_yield` ago has a new election before it.
///
/// A leader without a majority resumes its heartbeats about every five leases, and leaves time for only one
/// round between them. Its contact therefore counts only after several of those attempts.
pub(super) fn may_yield_again(
    since_yield: Duration,
    since_contact: Duration,
    is_later_term: bool,
    lease: Duration,
) -> bool {
    since_contact < since_yield && (is_later_term || since_yield > lease * YIELDED_LEASES)
}

impl Facts {
    /// Decides whether this node may vote for `candidate`. openraft then applies Raft's own rules.
    pub fn may_support(&self, candidate: Candidate) -> Result<(), Objection> {
        self.check_resync(candidate)?;
        // The leader has given up its lease, and its successor has its whole log.
        if candidate.is_successor {
            return Ok(());
        }
        // A leader may serve reads on a grant of the previous process. openraft renews that grant
        // from the stored vote, which a wiped or rolled-back directory lacks.
        if self.since_start <= self.lease && !sabotage::on(Sabotage::NoRestartLease) {
            return Err(Objection::LeaseMayHold);
        }
        if self.is_giving_way(candidate) {
            return Err(Objection::GaveWay);
        }
        self.check_restart(candidate)
    }

    /// Applies the steps 3 and 4 of `slow_leader`.
    fn is_giving_way(&self, candidate: Candidate) -> bool {
        if self.is_witness || self.since_resignation >= MARKED_FOR {
            return false;
        }
        let has_successor = self.since_contact < self.since_resignation;
        let is_paused = !has_successor && self.since_resignation < self.lease * GIVING_WAY_LEASES;
        if candidate.node != self.view.node {
            // Raft would reject this candidate too. Its timer would then wait for the longer log.
            return is_paused && candidate.last < self.last;
        }
        // The timer of another voter expires within two leases.
        let is_early = self.since_contact < 2 * self.lease + CAMPAIGN_STEP;
        is_paused || (is_early && self.successors().any(|voter| voter != self.view.node))
    }

    /// Returns the data voters other than the known leader.
    fn successors(&self) -> impl Iterator<Item = NodeId> {
        let view = &self.view;
        let voters = view.voters.iter().copied();
        voters.filter(|voter| Some(*voter) != view.leader && !view.witnesses.contains(voter))
    }

    /// Decides when this voter campaigns if no leader contacts it.
    pub fn next_campaign(&self) -> Result<Campaign, Objection> {
        self.may_support(self.own_candidacy())?;
        if self.is_witness {
            return self.witness_delay().map(Campaign::After);
        }
        let early = self.delay_after_disconnect();
        Ok(early.map_or(Campaign::OnTimeout, Campaign::After))
    }

    /// Decides whether this node abandons its pre-vote, which began `since_pre_vote` ago. If both
    /// of two crossing pre-votes succeeded, the candidates would split the vote. The candidate with
    /// the higher id therefore yields. Its grant shows that the other log is at least as recent.
    ///
    /// A node yields in only one round, because the other candidates may reach no majority.
    pub fn yields(&self, since_pre_vote: Duration) -> bool {
        let has_yielded = since_pre_vote < self.since_yield && self.since_yield < Duration::MAX;
        let mut lower = self.since_support.range(..self.view.node);
        lower.any(|(_, since)| *since <= since_pre_vote)
            && (!has_yielded || sabotage::on(Sabotage::YieldsAgain))
            && !sabotage::on(Sabotage::CrossingPreVotesSucceed)
    }

    /// Returns this node as the candidate of a pre-vote.
    pub fn own_candidacy(&self) -> Candidate {
        Candidate {
            node: self.view.node,
            term: None,
            last: self.last,
            is_successor: false,
        }
    }

    /// Returns the intact peer with the most recent log, as the candidate of a pre-vote.
    pub fn best_peer(&self) -> Option<Candidate> {
        let responding = self
            .peers
            .iter()
            .filter_map(|(node, status)| Some((*node, (*status)?)));
        let intact = responding.filter(|(_, status)| !status.needs_resync);
        let (node, status) = intact.max_by_key(|(_, status)| (status.last, !status.is_witness))?;
        Some(Candidate {
            node,
            term: None,
            last: status.last,
            is_successor: false,
        })
    }

    /// Applies the steps 1 to 3 of `membership::lost_data`.
    fn check_resync(&self, candidate: Candidate) -> Result<(), Objection> {
        let Some(resync) = &self.resync else {
            return Ok(());
        };
        if candidate.node == self.view.node {
            return Err(Objection::Resyncing);
        }
        let others = resync.deciding_peers(candidate.node)?;
        // A pre-vote conflicts with no vote. A candidate that reaches only this node learns no
        // later term, so it could otherwise never pass the term of another voter.
        let term = candidate.term.unwrap_or(u64::MAX);
        lost_data_rules::vote(&others, candidate.node, term, candidate.last)?;
        Ok(())
    }

    /// Applies the steps 2 and 3 of `lost_tail`.
    fn check_restart(&self, candidate: Candidate) -> Result<(), Objection> {
        let Some(restart) = self.restart else {
            return Ok(());
        };
        for (&node, &status) in &self.peers {
            let left = self.precedence(restart, status, candidate.last);
            if node != candidate.node && !left.is_zero() {
                return Err(Objection::BetterLog { node, left });
            }
        }
        Ok(())
    }

    /// Returns how much longer a voter has precedence over a candidate whose log ends with `last`.
    fn precedence(
        &self,
        restart: Restart,
        voter: Option<PeerStatus>,
        last: Option<EntryId>,
    ) -> Duration {
        let majority = self.peers.len().div_ceil(2) as u32 + 1;
        let mut elapsed = restart.since_new_voter;
        let leases = match voter {
            None if restart.has_truncated => UNRESPONSIVE_LEASES,
            None => 0,
            Some(voter) if voter.needs_resync || voter.last <= last => 0,
            Some(voter) if voter.contacts.reached_voters.count_ones() < majority => AHEAD_LEASES,
            Some(_) => {
                // The time would otherwise expire under a leader that cannot replicate.
                elapsed = elapsed.min(restart.since_leader);
                if restart.has_truncated {
                    ELECTABLE_LEASES
                } else {
                    AHEAD_LEASES
                }
            }
        };
        (self.lease * leases).saturating_sub(elapsed)
    }

    /// Followers of a disconnected leader wait for the lease to expire, and then campaign once, in
    /// the order of their ids. openraft's timer would take another election timeout.
    fn delay_after_disconnect(&self) -> Option<Duration> {
        let view = &self.view;
        view.leader.filter(|_| view.role == Role::Follower)?;
        // Requests that were queued at the disconnect can be recorded shortly after it.
        let has_returned = self.since_contact + CAMPAIGN_STEP < self.since_disconnect;
        // The view shows a vote only after its fsync. A campaign would end that election's term.
        let has_begun = self.since_election <= self.since_disconnect
            && !sabotage::on(Sabotage::ElectionRestarted);
        if has_returned || has_begun || self.since_campaign <= self.since_disconnect {
            return None;
        }
        let place = self.successors().position(|voter| voter == view.node)?;
        let delay = self.lease + CAMPAIGN_STEP * (place as u32 + 1);
        Some(delay.saturating_sub(self.since_disconnect))
    }

    /// Applies the steps 1, 2 and 4 of `witness`.
    fn witness_delay(&self) -> Result<Duration, Objection> {
        if self.since_resignation < self.lease * PAUSED_LEASES {
            return Err(Objection::Resigned);
        }
        let mut responding = self.peers.values().flatten();
        if !responding.any(|peer| !peer.is_witness && self.tail_completes(peer.last)) {
            return Err(Objection::TailNotNeeded);
        }
        // Witnesses with equal timers would split the votes in every round.
        let place = self
            .view
            .witnesses
            .partition_point(|node| *node < self.view.node);
        let round = self.lease + self.lease / 3 * place as u32;
        let turn_of_data_nodes = (round + self.lease / 2).saturating_sub(self.since_contact);
        Ok(turn_of_data_nodes.max(round.saturating_sub(self.since_campaign)))
    }

    /// Returns whether a log that ends with `theirs` lacks entries of this log, and none before it.
    fn tail_completes(&self, theirs: Option<EntryId>) -> bool {
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        let connects = theirs >= self.purged && index(theirs) >= index(self.purged);
        theirs < self.last && (connects || sabotage::on(Sabotage::WitnessSendsSnapshot))
    }
}

#[cfg(test)]
mod tests;
