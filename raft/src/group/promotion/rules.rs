//! Pure rules for the startup role check, for promotion, and for expanding a master and its slaves
//! into a group of voters.

use std::collections::BTreeSet;

use crate::group::membership::lost_data_rules::Others;
use crate::log::Vote;
use crate::peer::{ConfigChecksum, PeerStatus};
use crate::types::{EntryId, Members, NodeId, NodeName, epoch_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Lead,
    /// Fetch entries from the given peer, which has entries that the local log lacks.
    Fetch(NodeId),
    /// Another node was promoted in a later epoch, and the given peer has entries from that epoch.
    Follow(NodeId),
    /// The given node was promoted in a later epoch, but no responding peer has entries from that
    /// epoch.
    Find(NodeId),
    /// Wait for the given peers, which have not responded.
    Wait(Vec<NodeId>),
}

/// Returns the next startup step for the node `own`, whose log ends with `last`.
pub(crate) fn next_step(own: NodeId, last: Option<EntryId>, others: &Others) -> Step {
    let status = || {
        others
            .iter()
            .filter_map(|(node, status)| Some((*node, (*status)?)))
    };
    let epoch = epoch_at(last);
    let newest = status().filter_map(|(_, status)| status.voted).max();
    if let Some((newest, of)) = newest.filter(|(newest, _)| epoch_of(*newest) > epoch) {
        let has_entries = |status: &PeerStatus| epoch_at(status.last) == epoch_of(newest);
        // Prefer the master, because a slave may have purged more of its log.
        match status()
            .filter(|(_, status)| has_entries(status))
            .min_by_key(|(node, _)| *node != of)
        {
            Some((node, _)) => return Step::Follow(node),
            None if of != own => return Step::Find(of),
            // The vote is from an interrupted promotion of this node.
            None => {}
        }
    }
    let furthest = status().max_by_key(|(_, status)| status.last);
    if let Some((node, _)) = furthest.filter(|(_, status)| status.last > last) {
        return Step::Fetch(node);
    }
    let unreachable = others.iter().filter(|(_, status)| status.is_none());
    let unreachable: Vec<NodeId> = unreachable.map(|(node, _)| *node).collect();
    if unreachable.is_empty() {
        Step::Lead
    } else {
        Step::Wait(unreachable)
    }
}

/// Returns the first epoch after `epoch` that is congruent to `node` modulo 16. Nodes whose ids
/// differ modulo 16 never start the same epoch.
pub(crate) fn next_epoch(epoch: u64, node: NodeId) -> u64 {
    const NODES: u64 = 16;
    let next = epoch + 1;
    next + (node % NODES + NODES - next % NODES) % NODES
}

/// Returns whether the membership lists `node` as the only voter, and the node has not since voted
/// for a successor.
pub(crate) fn is_sole_voter(
    node: NodeId,
    members: &Members,
    vote: Option<Vote>,
    last: Option<EntryId>,
) -> bool {
    let is_given = |vote: Vote| vote.voted_for != node && epoch_of(vote.term) > epoch_at(last);
    members.voters.iter().flatten().eq([&node]) && !vote.is_some_and(is_given)
}

fn epoch_at(last: Option<EntryId>) -> u64 {
    last.map_or(0, |last| epoch_of(last.term))
}

/// Reason why a master cannot turn the nodes of `dLegerPeers` into voters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CannotExpand {
    #[error("{} is not running with the same dLegerGroup and dLegerPeers", NodeName(*.0))]
    Absent(NodeId),
    #[error("slave {} is not in dLegerPeers: add it there, or remove it from the master (mqadmin \
         cleanBrokerMetadata)", NodeName(*.0))]
    LeftOut(NodeId),
    #[error("{} has a log but is not a slave of this master: wipe its data directory", NodeName(*.0))]
    NotASlave(NodeId),
    #[error("the log of {} is not a prefix of this master's log: run master and slaves with their \
         previous configuration until all are in sync", NodeName(*.0))]
    Differs(NodeId),
    #[error(
        "the messages are not on a majority of dLegerPeers: run this node as a master and add \
         slaves first"
    )]
    TooFewCopies,
}

/// Decides whether a master whose log ends with `last` may make all `others` voters.
///
/// Every non-empty log must be a prefix of the master's from the same epoch, because a group of
/// voters does not compare logs across epochs. A majority must be intact, or the empty nodes could
/// not resync.
pub(crate) fn may_expand(
    last: Option<EntryId>,
    slaves: &BTreeSet<NodeId>,
    others: &Others,
    config: ConfigChecksum,
) -> Result<(), CannotExpand> {
    if let Some(slave) = slaves.iter().find(|slave| !others.contains_key(slave)) {
        return Err(CannotExpand::LeftOut(*slave));
    }
    let mut copies = 1;
    for (node, status) in others {
        let status = status.filter(|status| status.config.same_nodes(config));
        let status = status.ok_or(CannotExpand::Absent(*node))?;
        if status.last.is_none() {
            continue;
        }
        if !slaves.contains(node) {
            return Err(CannotExpand::NotASlave(*node));
        }
        let voted = status.voted.map_or(0, |(term, _)| epoch_of(term));
        if status.last > last || epoch_at(status.last) != epoch_at(last) || voted > epoch_at(last) {
            return Err(CannotExpand::Differs(*node));
        }
        copies += usize::from(!status.needs_resync);
    }
    if 2 * copies > others.len() + 1 {
        Ok(())
    } else {
        Err(CannotExpand::TooFewCopies)
    }
}

#[cfg(test)]
mod tests;
