//! Pure rules that decide when a node that needs a resync may vote, follow a leader or bootstrap.
//!
//! The `lost_data` module describes the protocol and why it is safe. A node is *intact* if it does
//! not need a resync.

use std::collections::BTreeMap;

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::peer::{ConfigChecksum, PeerStatus};
use crate::types::{EntryId, NodeId, NodeName};

/// The latest status of each peer; `None` if the peer has not responded.
pub(crate) type Others = BTreeMap<NodeId, Option<PeerStatus>>;

/// Reason why a node that needs a resync rejects a vote request or an append request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Blocked {
    #[error("node {name} has not responded", name = NodeName(*.0))]
    Unreachable(NodeId),
    #[error(
        "node {name} has entries up to {last}, which the candidate lacks",
        name = NodeName(*.node)
    )]
    Ahead { node: NodeId, last: EntryId },
    #[error("node {name} has voted in term {term}", name = NodeName(*.node))]
    Voted { node: NodeId, term: u64 },
    #[error("the logs of the other nodes have different histories")]
    Forked,
    #[error("only {intact} of the other nodes have intact data, {needed} are required")]
    TooManyNeedResync { intact: usize, needed: usize },
}

/// The knowledge of a voter that needs a resync.
#[derive(Clone, Debug)]
pub(crate) struct Resync {
    pub others: Others,
    /// Whether two of the peers have logs with different histories.
    pub is_forked: bool,
}

impl Resync {
    /// Like [`deciding_peers`], but fails if those peers have different histories. This node would
    /// give one of them a majority, although it may have acknowledged entries of the other.
    pub fn deciding_peers(&self, sender: NodeId) -> Result<Others, Blocked> {
        let peers = deciding_peers(&self.others, sender);
        if self.is_forked && peers.len() > 1 && !sabotage::on(Sabotage::EmptyNodeChooses) {
            return Err(Blocked::Forked);
        }
        Ok(peers)
    }
}

/// Returns the minimum number of intact nodes that intersects every majority of `nodes`. Together,
/// that many nodes hold every committed entry.
fn needed(nodes: usize) -> usize {
    let majority = crate::majority(nodes);
    nodes - majority + 1
}

/// Returns the peers whose status decides whether this node may vote for `sender` or follow it.
/// The founder of a recovered group has every committed entry, so no other peer matters then.
pub(crate) fn deciding_peers(others: &Others, sender: NodeId) -> Others {
    match others.get(&sender) {
        Some(Some(status)) if status.is_founder => Others::from([(sender, Some(*status))]),
        _ => others.clone(),
    }
}

/// Returns whether a voter could resync from `leader` after it has given up the end of its log.
///
/// A leader keeps its role when it loses its majority. If that majority gave up its logs, none of
/// its nodes could [`follow`] any leader again, although their files may become readable.
pub(crate) fn can_resync(others: &Others, leader: NodeId) -> bool {
    let status = others.get(&leader).copied().flatten();
    let suffices_alone = status
        .is_some_and(|status| status.is_founder || status.contacts.active_leader == Some(leader));
    let intact = others
        .values()
        .flatten()
        .filter(|status| !status.needs_resync);
    suffices_alone || intact.count() >= needed(others.len() + 1)
}

/// Returns the peers that also need a resync, if too few intact nodes are left for any election.
/// Returns no peers while no node has data, as before bootstrap.
pub(crate) fn also_without_data(others: &Others) -> Vec<NodeId> {
    let needs_resync =
        |status: &Option<PeerStatus>| status.is_none_or(|status| status.needs_resync);
    let wiped: Vec<NodeId> = others
        .iter()
        .filter_map(|(node, status)| needs_resync(status).then_some(*node))
        .collect();
    let intact = others.len() - wiped.len();
    let has_data = |status: &PeerStatus| !without_data(status.last);
    let bootstrapped = others.values().flatten().any(has_data);
    if bootstrapped && intact < needed(others.len() + 1) {
        wiped
    } else {
        Vec::new()
    }
}

/// Returns the statuses of all peers except `speaker`, the candidate or leader. Fails unless all
/// have responded and enough are intact. `speaker` is intact, or it would not campaign or lead.
fn responses(others: &Others, sender: NodeId) -> Result<Vec<(NodeId, PeerStatus)>, Blocked> {
    let mut answers = Vec::new();
    for (node, status) in others.iter().filter(|(node, _)| **node != sender) {
        answers.push((*node, status.ok_or(Blocked::Unreachable(*node))?));
    }
    let intact = 1 + answers
        .iter()
        .filter(|(_, status)| !status.needs_resync)
        .count();
    let needed = needed(others.len() + 1);
    if intact < needed {
        return Err(Blocked::TooManyNeedResync { intact, needed });
    }
    Ok(answers)
}

/// Decides whether a node that needs a resync may vote in `term` for `candidate`, whose log ends
/// with `last`. No peer may have a more recent log or a conflicting vote.
pub(crate) fn vote(
    others: &Others,
    candidate: NodeId,
    term: u64,
    last: Option<EntryId>,
) -> Result<(), Blocked> {
    for (node, status) in responses(others, candidate)? {
        if let Some(theirs) = status.last
            && Some(theirs) > last
        {
            return Err(Blocked::Ahead { node, last: theirs });
        }
        not_voted(node, &status, term, candidate)?;
    }
    Ok(())
}

/// Decides whether a node that needs a resync may accept entries from `leader` in `term`. It may
/// not if a peer has voted in a later term, because this node may have helped to elect that term's
/// leader.
pub(crate) fn follow(others: &Others, leader: NodeId, term: u64) -> Result<(), Blocked> {
    for (node, status) in responses(others, leader)? {
        if let Some((voted, _)) = status.voted.filter(|(voted, _)| *voted > term) {
            return Err(Blocked::Voted { node, term: voted });
        }
    }
    Ok(())
}

fn not_voted(
    node: NodeId,
    status: &PeerStatus,
    term: u64,
    candidate: NodeId,
) -> Result<(), Blocked> {
    match status.voted {
        Some((voted, of)) if voted > term || (voted == term && of != candidate) => {
            Err(Blocked::Voted { node, term: voted })
        }
        _ => Ok(()),
    }
}

/// Returns whether two consecutive rounds of statuses prove that, at one instant between them, no
/// peer had data or a vote. All peers must also be configured with the same node ids. The group may
/// then be bootstrapped.
pub(crate) fn is_new_group(first: &Others, second: &Others, peers: ConfigChecksum) -> bool {
    let blank = |status: &PeerStatus| {
        status.voted.is_none() && without_data(status.last) && status.config.same_nodes(peers)
    };
    first.len() == second.len()
        && first.iter().all(|(node, before)| {
            let after = second.get(node).copied().flatten();
            matches!((before, after), (Some(before), Some(after))
                if before.incarnation == after.incarnation && blank(before) && blank(&after))
        })
}

/// Returns the peers that have responded if they are a majority together with this node, and
/// otherwise all peers.
pub(crate) fn responding_majority(mut round: Others) -> Others {
    let nodes = round.len() + 1;
    if 1 + round.values().flatten().count() > nodes / 2 {
        round.retain(|_, status| status.is_some());
    }
    round
}

/// Returns whether a log that ends with `last` has no data. Only the bootstrap membership has term
/// 0.
pub(crate) fn without_data(last: Option<EntryId>) -> bool {
    last.is_none_or(|last| last.term == 0)
}

/// Returns the entry that a node must store to complete its resync: the last entry of the leader of
/// `term`. Everything that the node acknowledged earlier to that leader precedes it.
pub(crate) fn target(others: &Others, term: u64) -> Option<EntryId> {
    let mut status = others.values().flatten();
    let leader = status.find(|status| status.leads == Some(term))?;
    leader.last.filter(|last| last.term == term)
}

/// Returns whether the resync is complete: `durable` has reached `target`, and no peer has voted
/// after `term`, the term of this node's vote. Any lost vote is then from `term` or earlier.
pub(crate) fn is_resync_complete(
    others: &Others,
    target: Option<EntryId>,
    durable: Option<EntryId>,
    term: u64,
) -> bool {
    let known = |status: &Option<PeerStatus>| {
        status.is_some_and(|status| status.voted.is_none_or(|(voted, _)| voted <= term))
    };
    target.is_some() && durable >= target && others.values().all(known)
}

#[cfg(test)]
pub(crate) mod tests;
