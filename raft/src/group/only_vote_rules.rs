//! Rules for a node that has the only vote, is to get it, or is to share it. Pure functions.

use std::collections::BTreeSet;

use super::lost_data_rules::Others;
use crate::log::Vote;
use crate::peer::{ConfigChecksum, PeerStatus};
use crate::types::{EntryId, Members, NodeId, NodeName, epoch_of};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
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
pub(super) fn next_step(own: NodeId, last: Option<EntryId>, others: &Others) -> Step {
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
    match silent.is_empty() {
        true => Step::Lead,
        false => Step::Wait(silent),
    }
}

/// The next epoch that is this node's: no two nodes begin the same.
pub(super) fn next_epoch(epoch: u64, node: NodeId) -> u64 {
    const NODES: u64 = 16;
    let next = epoch + 1;
    next + (node % NODES + NODES - next % NODES) % NODES
}

/// Whether the log names this node as the only voter, and it has given its vote to no successor since.
pub(super) fn has_only_vote(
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
pub(super) enum CannotGrow {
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
pub(super) fn may_grow(
    last: Option<EntryId>,
    slaves: &BTreeSet<NodeId>,
    others: &Others,
    config: ConfigChecksum,
) -> Result<(), CannotGrow> {
    if let Some(slave) = slaves.iter().find(|slave| !others.contains_key(slave)) {
        return Err(CannotGrow::LeftOut(*slave));
    }
    let mut copies = 1;
    for (node, said) in others {
        let said = said.filter(|said| said.config.same_nodes(config));
        let said = said.ok_or(CannotGrow::Absent(*node))?;
        if said.last.is_none() {
            continue;
        }
        if !slaves.contains(node) {
            return Err(CannotGrow::Stranger(*node));
        }
        let voted = said.voted.map_or(0, |(term, _)| epoch_of(term));
        if said.last > last || epoch_at(said.last) != epoch_at(last) || voted > epoch_at(last) {
            return Err(CannotGrow::Differs(*node));
        }
        copies += usize::from(!said.needs_resync);
    }
    match 2 * copies > others.len() + 1 {
        true => Ok(()),
        false => Err(CannotGrow::TooFewCopies),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::first_term_of;

    fn id(term: u64, index: u64) -> Option<EntryId> {
        Some(EntryId { term, index })
    }

    fn said(voted: (u64, NodeId), last: Option<EntryId>) -> Option<PeerStatus> {
        Some(PeerStatus {
            incarnation: 1,
            needs_resync: false,
            voted: Some(voted),
            last,
            leads: None,
            disk_percent: 0,
            accepts: None,
            config: ConfigChecksum::of(&BTreeMap::new(), &[]),
        })
    }

    #[test]
    fn the_vote_is_used_only_where_nobody_else_got_it() {
        let second = first_term_of(1);
        // The log of node 1 ends with 5/90.
        type Said = (NodeId, Option<PeerStatus>);
        let table: [(&[Said], Step); 10] = [
            (&[(2, said((second, 1), id(5, 90)))], Step::Lead),
            (&[], Step::Lead),
            (&[(2, None)], Step::Wait(vec![2])),
            (&[(2, said((5, 1), id(5, 90)))], Step::Lead),
            (
                &[(2, said((5, 1), id(5, 80))), (3, None)],
                Step::Wait(vec![3]),
            ),
            // What others have more may have been acknowledged.
            (&[(2, said((5, 1), id(5, 91))), (3, None)], Step::Fetch(2)),
            (
                &[(2, said((5, 1), id(5, 91))), (3, said((5, 1), id(5, 92)))],
                Step::Fetch(3),
            ),
            (&[(2, said((second, 2), id(second, 70)))], Step::Follow(2)),
            // Whoever has entries of the new epoch will do.
            (
                &[(2, None), (3, said((second, 2), id(second, 70)))],
                Step::Follow(3),
            ),
            (
                &[(2, None), (3, said((second, 2), id(5, 95)))],
                Step::Find(2),
            ),
        ];
        for (others, expected) in table {
            let others = others.iter().copied().collect();
            assert_eq!(next_step(1, id(5, 90), &others), expected, "{others:?}");
        }
    }

    #[test]
    fn a_log_is_compared_with_the_masters_rather_than_a_slaves() {
        let second = first_term_of(1);
        for master in [2, 3] {
            let both = said((second, master), id(second, 70));
            let others = Others::from([(2, both), (3, both)]);
            assert_eq!(next_step(1, id(5, 90), &others), Step::Follow(master));
        }
    }

    #[test]
    fn a_vote_that_was_given_to_a_successor_is_gone() {
        let second = first_term_of(1);
        for (voters, (term, voted_for), expected) in [
            (vec![1], (5, 1), true),
            (vec![1], (second, 1), true),
            (vec![1], (second, 2), false),
            (vec![2], (5, 2), false),
            (vec![1, 2, 3], (5, 1), false),
        ] {
            let members = Members {
                voters: vec![voters],
                ..Members::default()
            };
            let vote = Some(Vote {
                term,
                voted_for,
                committed: false,
            });
            assert_eq!(
                has_only_vote(1, &members, vote, id(5, 90)),
                expected,
                "{members:?} {vote:?}"
            );
        }
    }

    #[test]
    fn the_vote_is_shared_only_with_nodes_that_have_the_beginning_of_this_log() {
        use CannotGrow::*;
        let (term, later) = (first_term_of(1), first_term_of(2));
        let (slave, empty) = (said((term, 1), id(term, 80)), said((0, 0), None));
        let unfilled = slave.map(|said| PeerStatus {
            needs_resync: true,
            ..said
        });
        let config = ConfigChecksum::of(&BTreeMap::from([(2, String::new())]), &[]);
        let with_old_keys = slave.map(|said| PeerStatus { config, ..said });
        // The master's slave, and what nodes 2 and 3 say.
        for (known, second, third, expected) in [
            (2, slave, empty, Ok(())),
            (4, slave, empty, Err(LeftOut(4))),
            (2, slave, None, Err(Absent(3))),
            (2, with_old_keys, empty, Err(Absent(2))),
            (2, slave, slave, Err(Stranger(3))),
            (2, said((term, 1), id(term, 91)), empty, Err(Differs(2))),
            (2, said((5, 2), id(5, 80)), empty, Err(Differs(2))),
            (2, said((later, 2), id(term, 80)), empty, Err(Differs(2))),
            (2, unfilled, empty, Err(TooFewCopies)),
            (2, empty, empty, Err(TooFewCopies)),
        ] {
            let others = Others::from([(2, second), (3, third)]);
            let config = ConfigChecksum::of(&BTreeMap::new(), &[]);
            assert_eq!(
                may_grow(id(term, 90), &[known].into(), &others, config),
                expected,
                "{others:?}"
            );
        }
    }

    #[test]
    fn no_two_nodes_begin_the_same_epoch() {
        for epoch in 0..40 {
            let next: Vec<u64> = (1..=16).map(|node| next_epoch(epoch, node)).collect();
            assert!(next.iter().all(|next| *next > epoch && *next <= epoch + 16));
            assert_eq!(BTreeSet::from_iter(next).len(), 16);
        }
    }
}
