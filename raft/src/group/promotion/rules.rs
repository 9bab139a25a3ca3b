//! The decisions of a takeover, as pure functions. The parent module describes the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::group::config::MasterClaim;
use crate::group::roster::Roster;
use crate::peer::Report;
use crate::types::{EntryId, Members, NodeId, epoch_of, first_term_of};

/// Time for which a candidate tries to reach a replica before it may skip that replica.
pub(super) const SKIP_AFTER: Duration = Duration::from_secs(3);

/// Reason why a node cannot become the master now.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocker {
    /// The replicas at these addresses do not respond.
    #[error("no response from {}, which may hold acknowledged messages", .0.join(" and "))]
    Unreachable(Vec<String>),
    /// The old master at this address does not respond, and no slave saw it fail.
    #[error(
        "no response from the old master at {0}, and no running slave was in sync when it failed \
         and has kept running since"
    )]
    NoLossRecord(String),
    /// No name server has confirmed the list of replicas.
    #[error("no name server has confirmed which replicas exist")]
    NoNameServer,
    /// The master is running, and this node is too far behind it for a handover.
    #[error("this broker has not caught up with the running master. Wait, or stop that master")]
    CatchingUp,
    /// Two other processes run on copies of one data directory.
    #[error("the broker at {0} runs on a copy of another slave's data directory")]
    CopiedReplica(String),
    /// Another process runs on a copy of this node's data directory, or on its original.
    #[error(
        "the broker at {0} has the same identity as this broker, because a data directory was \
         copied. Stop the broker that runs on the copy"
    )]
    Duplicate(String),
    /// The master at this address has the same broker name and an unrelated log.
    #[error(
        "the master at {0} has the same brokerName and a different log. Correct this broker's \
         brokerName, or stop that master"
    )]
    ForeignMaster(String),
    /// The replica at this address has deleted entries that this node lacks.
    #[error("the replica at {0} has deleted messages that this broker never received")]
    TooFarBehind(String),
    /// The replica at this address has a damaged log that the takeover depends on.
    #[error(
        "the log of the replica at {0} is damaged. Repair it \
         (docs/guides/runbooks.md#restore-a-lost-segment), or stop that replica and promote \
         another one"
    )]
    Damaged(String),
    /// This node cannot append the entries of a promotion.
    #[error("this broker's disk is full. Free disk space, or promote another broker")]
    DiskFull,
    /// No responding replica has a log.
    #[error(
        "this broker has not received any data. If no other broker has data either, start the \
         master with a new, empty directory, and then the slaves"
    )]
    NoData,
    /// The log belongs to a group with several voters.
    #[error(
        "the log belongs to a group that elects its leader. Start this broker with that group's \
         configuration"
    )]
    ElectedGroup,
}

impl Blocker {
    /// Returns whether an operator can override this blocker by accepting a loss of messages.
    pub fn can_be_accepted(&self) -> bool {
        use Blocker::*;
        matches!(
            self,
            Unreachable(_) | NoLossRecord(_) | NoNameServer | CopiedReplica(_)
        )
    }
}

/// The progress of one takeover.
#[derive(Clone, Debug, Default)]
pub(super) struct TakeoverAttempt {
    pub claim: MasterClaim,
    /// The last entry of the candidate's log before it fetched anything, if that is known.
    pub began_with: Option<EntryId>,
    /// The term that the replicas are asked to promise, once the candidate has chosen it.
    pub ballot: Option<u64>,
    /// The replicas that have responded at any time during this attempt.
    pub responded: BTreeSet<NodeId>,
    /// The address in the latest [`Blocker::ForeignMaster`] of this attempt.
    pub foreign_master: Option<String>,
}

/// Everything that a candidate knows after one poll.
#[derive(Clone, Copy, Debug)]
pub(super) struct Situation<'a> {
    pub group: &'a str,
    pub node: NodeId,
    /// The reports of the responding replicas. They include the candidate's own report.
    pub reports: &'a BTreeMap<NodeId, Report>,
    pub roster: &'a Roster,
    pub attempt: &'a TakeoverAttempt,
    /// Time since the attempt began, or since a replica last stopped responding.
    pub elapsed: Duration,
}

/// The next action of a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PromotionStep {
    /// Give up, because another node has begun this term.
    Yield(u64),
    Wait(Blocker),
    /// Choose a ballot above this term.
    ChooseBallot(u64),
    /// Ask this replica, which may be the candidate itself, to promise the ballot.
    RequestPromise(NodeId),
    /// Copy the log of this replica.
    Fetch(NodeId),
    Lead(Takeover),
}

/// The conditions under which a candidate becomes the master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Takeover {
    /// The members that were not consulted.
    pub skipped: Vec<NodeId>,
    /// Whether consumers may have seen entries that the new master lacks.
    pub may_lose: bool,
}

/// Returns the next step of a takeover.
pub(super) fn next_step(now: Situation<'_>) -> PromotionStep {
    // The terms of unrelated logs must not decide which group keeps a broker name.
    if now.attempt.ballot.is_none()
        && !sabotage::on(Sabotage::ForeignMasterIgnored)
        && let Some(blocker) = now.foreign_master()
    {
        return PromotionStep::Wait(blocker);
    }
    if let Some(term) = now.superseded_by() {
        return PromotionStep::Yield(term);
    }
    let (source, best) = now.best();
    let waived = now.may_skip_anything();
    let blockers = now.blockers(best);
    let blocks = |blocker: &&Blocker| !(waived && blocker.can_be_accepted());
    if let Some(blocker) = blockers.iter().find(blocks) {
        return PromotionStep::Wait(blocker.clone());
    }
    let Some(ballot) = now.attempt.ballot else {
        return PromotionStep::ChooseBallot(now.highest_term());
    };
    // A running master goes first. If it learned of the ballot from a slave, it could not finish
    // its writes. The candidate is next, so that its vote covers all ballots that it has used.
    let unpromised = now
        .reports
        .iter()
        .filter(|(_, report)| report.term < ballot);
    let next = unpromised.min_by_key(|(node, report)| (!report.leads, **node != now.node));
    if let Some((node, _)) = next {
        return PromotionStep::RequestPromise(*node);
    }
    if source != now.node && !sabotage::on(Sabotage::FetchSkipped) {
        return PromotionStep::Fetch(source);
    }
    PromotionStep::Lead(Takeover {
        skipped: now.missing_members(best).collect(),
        may_lose: !blockers.is_empty() || !now.master_vouches_for(best) || now.has_rival_log(best),
    })
}

/// Returns the only voter of a membership, or `None` if it has no voter or several.
pub(super) fn master_of(members: &Members) -> Option<NodeId> {
    let mut voters = members.voters.iter().flatten();
    voters.next().copied().filter(|_| voters.next().is_none())
}

/// Returns an even term above `highest`. The new master leads in the odd term that follows.
///
/// A promotion starts the next epoch. A restart stays in its epoch, so that a master which restarts
/// in a partition never outranks a slave that an operator has promoted.
pub(super) fn ballot_above(highest: u64, is_promotion: bool, random: u64) -> u64 {
    let (floor, spread) = if is_promotion {
        (first_term_of(epoch_of(highest) + 1), 1 << 40)
    } else {
        (highest.saturating_add(2), 1 << 20)
    };
    floor.saturating_add(random % spread) & !1
}

impl<'a> Situation<'a> {
    fn own(&self) -> &'a Report {
        &self.reports[&self.node]
    }

    /// Returns the replica with the best log. The candidate is preferred, and then the master.
    fn best(&self) -> (NodeId, &'a Report) {
        let rank = |(node, report): &(&NodeId, &Report)| {
            let is_master = master_of(&report.members) == Some(**node);
            (report.last, **node == self.node, is_master)
        };
        let best = self.reports.iter().max_by_key(rank);
        best.map_or((self.node, self.own()), |(node, report)| (*node, report))
    }

    fn highest_term(&self) -> u64 {
        let votes = self.reports.values().map(|report| report.term);
        votes.fold(self.roster.highest_term(self.group), u64::max)
    }

    /// Returns a reason to wait while the master of another group may use this broker name. A pause
    /// of that master, or a restart of the name servers, does not end the wait.
    fn foreign_master(&self) -> Option<Blocker> {
        if let Some(address) = self.roster.foreign_master(self.group) {
            return Some(Blocker::ForeignMaster(address.to_string()));
        }
        let address = self.attempt.foreign_master.as_ref()?;
        let mut listed = self.roster.brokers.iter();
        if self.attempt.claim.accepts_loss {
            None
        } else if listed.any(|broker| broker.address == *address && broker.process.is_none()) {
            Some(Blocker::Unreachable(vec![address.clone()]))
        } else {
            (!self.roster.is_complete).then_some(Blocker::NoNameServer)
        }
    }

    /// Returns the term of another node's takeover, if that takeover ends this attempt.
    fn superseded_by(&self) -> Option<u64> {
        let own = self.own();
        let highest = self.highest_term();
        if let Some(ballot) = self.attempt.ballot {
            return (highest > ballot).then_some(highest);
        }
        if self.attempt.claim.is_promotion {
            return None;
        }
        // A later term of this node itself only shows that its data directory is outdated.
        let (ours, theirs): (Vec<&Report>, _) = self
            .reports
            .values()
            .partition(|report| report.voted_for == self.node);
        let latest = |reports: &[&Report]| reports.iter().map(|report| report.term).max();
        let listed = self.roster.highest_term(self.group);
        let is_replaced = latest(&theirs).max(Some(listed)) > latest(&ours);
        let was_master = master_of(&own.members) == Some(self.node) && own.voted_for == self.node;
        if was_master {
            is_replaced.then_some(highest)
        } else {
            Some(own.term)
        }
    }

    /// Returns whether the operator or the mode allows a takeover without all replicas by now.
    fn may_skip_anything(&self) -> bool {
        let claim = &self.attempt.claim;
        let accepts_loss = claim.accepts_loss && !sabotage::on(Sabotage::LossNotAccepted);
        let limit = accepts_loss.then_some(SKIP_AFTER).or(claim.patience);
        limit.is_some_and(|limit| self.elapsed >= limit)
    }

    /// Returns all reasons to wait. The reasons that an operator cannot override come first.
    fn blockers(&self, best: &Report) -> Vec<Blocker> {
        let own = self.own();
        let Some(master) = master_of(&best.members) else {
            let is_empty = best.members.voters.is_empty();
            return vec![if is_empty {
                Blocker::NoData
            } else {
                Blocker::ElectedGroup
            }];
        };
        let index = |id: Option<EntryId>| id.map(|id| id.index);
        let is_too_far_behind = index(best.purged) > index(own.last);
        // A handover stops all writes until the candidate has the whole log.
        let is_catching_up = best.leads && !own.is_in_sync && self.attempt.ballot.is_none();
        let needs_damaged_log = best.is_damaged && best.last > own.last && !own.is_in_sync;
        let unreachable = self.unreachable(best, master);
        let blockers = [
            self.duplicate(best).map(Blocker::Duplicate),
            (is_too_far_behind).then(|| Blocker::TooFarBehind(best.address.clone())),
            needs_damaged_log.then(|| Blocker::Damaged(best.address.clone())),
            (own.is_full && self.attempt.claim.is_promotion).then_some(Blocker::DiskFull),
            is_catching_up.then_some(Blocker::CatchingUp),
            self.copied_replica().map(Blocker::CopiedReplica),
            (!unreachable.is_empty()).then_some(Blocker::Unreachable(unreachable)),
            self.missing_master(best, master),
        ];
        blockers.into_iter().flatten().collect()
    }

    /// Returns the address of another process with the candidate's identity. A master that restarts
    /// at its recorded address is the original, and ignores a copy that does not lead. A master
    /// that has never had a slave has no recorded address, so it cannot prove that it is the
    /// original.
    fn duplicate(&self, best: &Report) -> Option<String> {
        let recorded = best.members.nodes.get(&self.node);
        let is_original = !self.attempt.claim.is_promotion
            && recorded.is_some_and(|peer| peer.address == self.own().address);
        let mut others = self.roster.of_group(self.group);
        let twin =
            others.find(|(_, other)| other.node == self.node && (other.leads || !is_original));
        twin.map(|(address, _)| address.to_string())
    }

    /// Returns the address of a listed process that is not the one which reported for its node id.
    fn copied_replica(&self) -> Option<String> {
        let mut others = self.roster.of_group(self.group);
        let copy = others.find(|(_, other)| {
            let report = self.reports.get(&other.node);
            other.node != self.node && report.is_some_and(|r| r.incarnation != other.incarnation)
        });
        copy.map(|(address, _)| address.to_string())
    }

    fn missing_members(&self, best: &'a Report) -> impl Iterator<Item = NodeId> + use<'a> {
        let reports = self.reports;
        let members = best.members.nodes.keys().copied();
        members.filter(move |node| !reports.contains_key(node))
    }

    /// Returns the addresses of the known replicas without a report, except an old master that
    /// shows no sign of life.
    fn unreachable(&self, best: &'a Report, master: NodeId) -> Vec<String> {
        let mut addresses = BTreeMap::new();
        for node in self.missing_members(best) {
            if node != master || self.attempt.responded.contains(&master) {
                addresses.insert(node, best.members.nodes[&node].address.clone());
            }
        }
        for (_, process) in self.roster.of_group(self.group) {
            if !self.reports.contains_key(&process.node) {
                addresses.insert(process.node, process.peer_address.clone());
            }
        }
        // A listed master is the old master or a predecessor, unless its term is later.
        let last_term = best.last.map(|last| last.term);
        let silent = self.roster.brokers.iter().filter(|broker| {
            let is_old_master = broker.master_term.is_some() && broker.master_term <= last_term;
            broker.process.is_none() && !is_old_master
        });
        let silent = silent.map(|broker| broker.address.clone());
        addresses.into_values().chain(silent).collect()
    }

    /// Returns the reason why the takeover cannot skip the old master, if it has not reported.
    fn missing_master(&self, best: &Report, master: NodeId) -> Option<Blocker> {
        if self.reports.contains_key(&master) {
            return None;
        }
        let peer = best.members.nodes.get(&master);
        let address = peer.map(|peer| peer.address.clone()).unwrap_or_default();
        let last_term = best.last.map(|last| last.term);
        let mut reports = self.reports.values();
        if !reports.any(|report| report.lost_master_of == last_term) {
            Some(Blocker::NoLossRecord(address))
        } else if self.elapsed < SKIP_AFTER {
            Some(Blocker::Unreachable(vec![address]))
        } else {
            // Only the master knew all of its slaves.
            (!self.roster.is_complete).then_some(Blocker::NoNameServer)
        }
    }

    /// Returns whether an earlier master responds with a log that it may have continued after it
    /// was replaced.
    fn has_rival_log(&self, best: &Report) -> bool {
        let term = |report: &Report| report.last.map(|last| last.term);
        let mut reports = self.reports.iter();
        reports.any(|(node, report)| {
            master_of(&report.members) == Some(*node) && term(report) < term(best)
        })
    }

    /// Returns whether the master of the best log responds with all of that log. A master at a new
    /// address may run on a copy of its directory, so it cannot vouch for the original.
    fn master_vouches_for(&self, best: &Report) -> bool {
        let master = master_of(&best.members);
        let report = master.and_then(|master| self.reports.get(&master));
        let Some((master, report)) = master.zip(report) else {
            return false;
        };
        let last = if master == self.node {
            self.attempt.began_with
        } else {
            report.last
        };
        last >= best.last && !has_moved(master, report, best)
    }
}

/// Returns whether `node`, which sent `report`, has another address in the best log.
fn has_moved(node: NodeId, report: &Report, best: &Report) -> bool {
    let recorded = best.members.nodes.get(&node);
    recorded.is_some_and(|peer| !peer.address.is_empty() && peer.address != report.address)
}

#[cfg(test)]
mod tests;
