//! Rules for a node that has the only vote, is to get it, or is to share it. Pure functions.

use std::collections::BTreeSet;

use crate::group::membership::lost_data_rules::Others;
use crate::log::Vote;
use crate::peer::{ConfigChecksum, PeerStatus};
use crate::types::{EntryId, Members, NodeId, NodeName, epoch_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Lead,
    /// That node has entries that this one lacks.
    Fetch(NodeId),
    /// Another node got the vote in a later epoch, and this one has entries of it.
    Follow(NodeId),
    /// Another node got the vote in a later epoch, and nobody who answers has entries of it.
    Find(NodeId),
    /// These have not answered.
    Wait(Vec<NodeId>),
}

/// The next step of a node whose log ends with `last`.
pub(crate) fn next_step(own: NodeId, last: Option<EntryId>, others: &Others) -> Step {
    let said = || {
        others
            .iter()
            .filter_map(|(node, said)| Some((*node, (*said)?)))
    };
    let epoch = epoch_at(last);
    let newest = said().filter_map(|(_, said)| said.voted).max();
    if let Some((newest, of)) = newest.filter(|(newest, _)| epoch_of(*newest) > epoch) {
        let has_entries = |said: &PeerStatus| epoch_at(said.last) == epoch_of(newest);
        // The master itself if it answers: a slave may have purged more.
        match said()
            .filter(|(_, said)| has_entries(said))
            .min_by_key(|(node, _)| *node != of)
        {
            Some((node, _)) => return Step::Follow(node),
            None if of != own => return Step::Find(of),
            // A promotion of this node that was not finished.
            None => {}
        }
    }
    let furthest = said().max_by_key(|(_, said)| said.last);
    if let Some((node, _)) = furthest.filter(|(_, said)| said.last > last) {
        return Step::Fetch(node);
    }
    let silent = others.iter().filter(|(_, said)| said.is_none());
    let silent: Vec<NodeId> = silent.map(|(node, _)| *node).collect();
    if silent.is_empty() {
        Step::Lead
    } else {
        Step::Wait(silent)
    }
}

/// The next epoch that is this node's: no two nodes begin the same.
pub(crate) fn next_epoch(epoch: u64, node: NodeId) -> u64 {
    const NODES: u64 = 16;
    let next = epoch + 1;
    next + (node % NODES + NODES - next % NODES) % NODES
}

/// Whether the log names this node as the only voter, and it has given its vote to no successor since.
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

/// Why a master does not share its vote with the nodes of `dLegerPeers`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CannotExpand {
    #[error("{} does not run with the same dLegerGroup and dLegerPeers", NodeName(*.0))]
    Absent(NodeId),
    #[error("its slave {} is not in dLegerPeers: name it there, or have the master forget it (mqadmin cleanBrokerMetadata)", NodeName(*.0))]
    LeftOut(NodeId),
    #[error("{} has a log and is no slave of this master: empty its directory", NodeName(*.0))]
    Stranger(NodeId),
    #[error("the log of {} is not the beginning of this one: run master and slaves with their old files until all are in sync", NodeName(*.0))]
    Differs(NodeId),
    #[error(
        "no majority of dLegerPeers has the messages: run this node as a master, and give it slaves first"
    )]
    TooFewCopies,
}

/// May a master whose log ends with `last` make all `others` voters? Groups of several voters compare no logs across epochs, and an
/// empty node follows only where enough others have everything.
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
    for (node, said) in others {
        let said = said.filter(|said| said.config.same_nodes(config));
        let said = said.ok_or(CannotExpand::Absent(*node))?;
        if said.last.is_none() {
            continue;
        }
        if !slaves.contains(node) {
            return Err(CannotExpand::Stranger(*node));
        }
        let voted = said.voted.map_or(0, |(term, _)| epoch_of(term));
        if said.last > last || epoch_at(said.last) != epoch_at(last) || voted > epoch_at(last) {
            return Err(CannotExpand::Differs(*node));
        }
        copies += usize::from(!said.needs_resync);
    }
    if 2 * copies > others.len() + 1 {
        Ok(())
    } else {
        Err(CannotExpand::TooFewCopies)
    }
}

#[cfg(test)]
mod tests;
