use std::collections::BTreeMap;

use super::*;
use crate::types::first_term_of;

fn id(term: u64, index: u64) -> Option<EntryId> {
    Some(EntryId { term, index })
}

fn status(voted: (u64, NodeId), last: Option<EntryId>) -> Option<PeerStatus> {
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
fn a_node_leads_only_if_no_other_node_was_promoted() {
    let second = first_term_of(1);
    // The log of node 1 ends with 5/90.
    type Said = (NodeId, Option<PeerStatus>);
    let table: [(&[Said], Step); 10] = [
        (&[(2, status((second, 1), id(5, 90)))], Step::Lead),
        (&[], Step::Lead),
        (&[(2, None)], Step::Wait(vec![2])),
        (&[(2, status((5, 1), id(5, 90)))], Step::Lead),
        (
            &[(2, status((5, 1), id(5, 80))), (3, None)],
            Step::Wait(vec![3]),
        ),
        // Additional entries on a peer may have been acknowledged.
        (&[(2, status((5, 1), id(5, 91))), (3, None)], Step::Fetch(2)),
        (
            &[
                (2, status((5, 1), id(5, 91))),
                (3, status((5, 1), id(5, 92))),
            ],
            Step::Fetch(3),
        ),
        (&[(2, status((second, 2), id(second, 70)))], Step::Follow(2)),
        // Any peer with entries from the new epoch can serve for the comparison.
        (
            &[(2, None), (3, status((second, 2), id(second, 70)))],
            Step::Follow(3),
        ),
        (
            &[(2, None), (3, status((second, 2), id(5, 95)))],
            Step::Find(2),
        ),
    ];
    for (others, expected) in table {
        let others = others.iter().copied().collect();
        assert_eq!(next_step(1, id(5, 90), &others), expected, "{others:?}");
    }
}

#[test]
fn a_log_is_compared_with_the_master_in_preference_to_a_slave() {
    let second = first_term_of(1);
    for master in [2, 3] {
        let both = status((second, master), id(second, 70));
        let others = Others::from([(2, both), (3, both)]);
        assert_eq!(next_step(1, id(5, 90), &others), Step::Follow(master));
    }
}

#[test]
fn a_master_that_voted_for_a_successor_is_no_longer_the_sole_voter() {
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
            is_sole_voter(1, &members, vote, id(5, 90)),
            expected,
            "{members:?} {vote:?}"
        );
    }
}

#[test]
fn expansion_requires_that_every_log_is_a_prefix_of_the_masters() {
    use CannotExpand::*;
    let (term, later) = (first_term_of(1), first_term_of(2));
    let (slave, empty) = (status((term, 1), id(term, 80)), status((0, 0), None));
    let resyncing = slave.map(|status| PeerStatus {
        needs_resync: true,
        ..status
    });
    let config = ConfigChecksum::of(&BTreeMap::from([(2, String::new())]), &[]);
    let with_old_keys = slave.map(|status| PeerStatus { config, ..status });
    // Columns: id of the master's slave, status of node 2, status of node 3, expected result.
    for (known, second, third, expected) in [
        (2, slave, empty, Ok(())),
        (4, slave, empty, Err(LeftOut(4))),
        (2, slave, None, Err(Absent(3))),
        (2, with_old_keys, empty, Err(Absent(2))),
        (2, slave, slave, Err(NotASlave(3))),
        (2, status((term, 1), id(term, 91)), empty, Err(Differs(2))),
        (2, status((5, 2), id(5, 80)), empty, Err(Differs(2))),
        (2, status((later, 2), id(term, 80)), empty, Err(Differs(2))),
        (2, resyncing, empty, Err(TooFewCopies)),
        (2, empty, empty, Err(TooFewCopies)),
    ] {
        let others = Others::from([(2, second), (3, third)]);
        let config = ConfigChecksum::of(&BTreeMap::new(), &[]);
        assert_eq!(
            may_expand(id(term, 90), &[known].into(), &others, config),
            expected,
            "{others:?}"
        );
    }
}

#[test]
fn sixteen_consecutive_node_ids_start_distinct_epochs() {
    for epoch in 0..40 {
        let next: Vec<u64> = (1..=16).map(|node| next_epoch(epoch, node)).collect();
        assert!(next.iter().all(|next| *next > epoch && *next <= epoch + 16));
        assert_eq!(BTreeSet::from_iter(next).len(), 16);
    }
}
