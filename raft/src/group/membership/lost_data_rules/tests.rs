//! Table tests of the rules for a node that needs a resync.

use super::*;
use crate::peer::ConfigChecksum;
use crate::types::WriteKind;

pub(crate) fn id(term: u64, index: u64) -> Option<EntryId> {
    Some(EntryId { term, index })
}

fn peers(nodes: u64) -> ConfigChecksum {
    ConfigChecksum::of(
        &(1..=nodes).map(|node| (node, String::new())).collect(),
        &[],
    )
}

pub(crate) fn intact(voted: Option<(u64, NodeId)>, last: Option<EntryId>) -> Option<PeerStatus> {
    Some(PeerStatus {
        incarnation: 7,
        is_founder: false,
        slowness: Default::default(),
        needs_resync: false,
        voted,
        last,
        leads: None,
        disk_percent: 0,
        is_witness: false,
        stored: None,
        levels: Default::default(),
        contacts: Default::default(),
        accepts: Some(WriteKind::Messages),
        config: peers(3),
    })
}

fn needs_resync(last: Option<EntryId>) -> Option<PeerStatus> {
    let mut status = intact(None, last);
    if let Some(status) = &mut status {
        status.needs_resync = true;
    }
    status
}

/// Returns the peer statuses that node 3 sees: `first` for node 1, and an intact node 2, which is
/// the candidate or leader.
fn of_three(first: Option<PeerStatus>) -> Others {
    BTreeMap::from([(1, first), (2, intact(Some((5, 2)), id(4, 20)))])
}

#[test]
fn a_wiped_node_votes_only_for_a_candidate_as_recent_as_all_peers() {
    let ahead = |term, index| {
        let last = EntryId { term, index };
        Err(Blocked::Ahead { node: 1, last })
    };
    let voted = |term| Err(Blocked::Voted { node: 1, term });
    let wiped = Err(Blocked::TooManyNeedResync {
        intact: 1,
        needed: 2,
    });
    let table = [
        (None, Err(Blocked::Unreachable(1))),
        (intact(None, None), Ok(())),
        (intact(Some((4, 1)), id(4, 20)), Ok(())),
        (intact(Some((4, 1)), id(3, 900)), Ok(())),
        (intact(Some((4, 1)), id(4, 21)), ahead(4, 21)),
        (intact(Some((5, 1)), id(5, 1)), ahead(5, 1)),
        // Node 1 is a rival candidate in the requested term, and may hold this node's lost vote.
        (intact(Some((5, 1)), id(4, 20)), voted(5)),
        (intact(Some((6, 1)), id(4, 20)), voted(6)),
        (intact(Some((5, 2)), id(4, 20)), Ok(())),
        // The third node may lack entries that two wiped nodes acknowledged.
        (needs_resync(None), wiped),
    ];
    for (first, expected) in table {
        let others = of_three(first);
        assert_eq!(vote(&others, 2, 5, id(4, 20)), expected, "{first:?}");
    }
}

#[test]
fn in_larger_groups_a_minority_may_be_wiped_but_all_must_respond() {
    let at = intact(Some((4, 1)), id(4, 20));
    let group = |others: &[Option<PeerStatus>]| -> Others { (1..).zip(others.to_vec()).collect() };
    let blank = needs_resync(None);
    let table = [
        (group(&[at]), true),
        (group(&[at, at, at]), true),
        (group(&[at, blank, at]), true),
        (group(&[at, blank, blank]), false),
        (group(&[at, at, at, at]), true),
        (group(&[at, at, at, None]), false),
        (group(&[at, at, at, blank]), true),
        (group(&[at, at, blank, blank]), false),
    ];
    for (others, grants) in table {
        let granted = vote(&others, 1, 5, id(4, 20)).is_ok();
        assert_eq!(granted, grants, "{others:?}");
        assert_eq!(follow(&others, 1, 5).is_ok(), grants, "{others:?}");
    }
}

#[test]
fn a_wiped_node_does_not_follow_a_leader_whose_successor_it_may_have_elected() {
    let table = [
        (None, Err(Blocked::Unreachable(1))),
        (intact(None, None), Ok(())),
        (intact(Some((5, 1)), id(5, 90)), Ok(())),
        (
            intact(Some((6, 1)), id(5, 90)),
            Err(Blocked::Voted { node: 1, term: 6 }),
        ),
        (
            needs_resync(None),
            Err(Blocked::TooManyNeedResync {
                intact: 1,
                needed: 2,
            }),
        ),
    ];
    for (first, expected) in table {
        assert_eq!(follow(&of_three(first), 2, 5), expected, "{first:?}");
    }
}

#[test]
fn a_group_is_new_only_if_all_nodes_were_empty_at_the_same_time() {
    let all = |first, second| -> Others { BTreeMap::from([(1, first), (2, second)]) };
    let blank = needs_resync(None);
    let restarted = blank.map(|status| PeerStatus {
        incarnation: 8,
        ..status
    });
    let bootstrapper = intact(None, id(0, 0));
    let of_four = blank.map(|status| PeerStatus {
        config: peers(4),
        ..status
    });
    let table = [
        (all(blank, blank), all(blank, blank), true),
        (all(blank, blank), all(blank, bootstrapper), true),
        (all(blank, blank), all(blank, None), false),
        (all(None, blank), all(blank, blank), false),
        // A peer with a different member list would bootstrap a different group.
        (all(blank, of_four), all(blank, of_four), false),
        (all(blank, blank), all(blank, restarted), false),
        (all(blank, blank), all(blank, intact(None, id(1, 1))), false),
        (
            all(blank, blank),
            all(blank, intact(Some((1, 2)), None)),
            false,
        ),
        (all(intact(None, id(3, 7)), blank), all(blank, blank), false),
        // A single-node group has no peers to poll.
        (Others::new(), Others::new(), true),
    ];
    for (first, second, is_new) in table {
        let found = is_new_group(&first, &second, peers(3));
        assert_eq!(found, is_new, "{first:?} {second:?}");
    }
}

#[test]
fn a_resync_completes_with_the_leaders_log_and_no_later_vote() {
    let leader = |term, last| {
        intact(Some((term, 2)), last).map(|status| PeerStatus {
            leads: Some(term),
            ..status
        })
    };
    let others = |first, second| -> Others { BTreeMap::from([(1, first), (2, second)]) };
    let follower = intact(Some((5, 2)), id(5, 90));
    let five = others(follower, leader(5, id(5, 100)));
    assert_eq!(target(&five, 5), id(5, 100));
    assert_eq!(target(&five, 4), None, "not the leader of this node's term");
    assert_eq!(target(&others(follower, follower), 5), None, "no leader");
    let blank = others(follower, leader(5, id(4, 99)));
    assert_eq!(
        target(&blank, 5),
        None,
        "the leader has no entry of its own term yet"
    );
    let table = [
        (five.clone(), id(5, 100), id(5, 100), 5, true),
        (five.clone(), id(5, 100), id(5, 140), 5, true),
        (five.clone(), id(5, 100), id(5, 99), 5, false),
        // A longer tail from an earlier leader does not count.
        (five.clone(), id(5, 100), id(4, 200), 5, false),
        (five.clone(), None, id(5, 100), 5, false),
        (
            others(None, leader(5, id(5, 100))),
            id(5, 100),
            id(5, 100),
            5,
            false,
        ),
        (
            others(intact(Some((6, 1)), None), leader(5, id(5, 100))),
            id(5, 100),
            id(5, 100),
            5,
            false,
        ),
    ];
    for (others, target, durable, term, expected) in table {
        let is = is_resync_complete(&others, target, durable, term);
        assert_eq!(is, expected, "{others:?} {target:?} {durable:?}");
    }
}

#[test]
fn wiped_peers_are_reported_when_they_prevent_any_election() {
    let at = intact(Some((4, 1)), id(4, 20));
    let group = |others: &[Option<PeerStatus>]| -> Others { (1..).zip(others.to_vec()).collect() };
    let new = intact(None, None);
    let table: [(&[_], &[NodeId]); 6] = [
        (&[at, at], &[]),
        (&[at, needs_resync(None)], &[2]),
        // No node has data: the group has not been bootstrapped.
        (&[needs_resync(None), needs_resync(None)], &[]),
        (&[new, needs_resync(None)], &[]),
        (&[at, at, at, needs_resync(None)], &[]),
        (&[at, at, needs_resync(None), needs_resync(None)], &[3, 4]),
    ];
    for (others, wiped) in table {
        assert_eq!(also_without_data(&group(others)), wiped, "{others:?}");
    }
}

#[test]
fn only_the_founder_of_a_recovered_group_is_trusted_alone() {
    let last = Some(EntryId { term: 4, index: 9 });
    let survivor = intact(Some((4, 1)), last);
    let founder = survivor.map(|status| PeerStatus {
        is_founder: true,
        ..status
    });
    // Columns: status of node 1, status of node 2, the candidate or leader, whether it is accepted.
    for (first, second, sender, accepted) in [
        (founder, None, 1, true),
        (founder, needs_resync(None), 1, true),
        (survivor, None, 1, false),
        (survivor, needs_resync(None), 1, false),
    ] {
        let others = deciding_peers(&Others::from([(1, first), (2, second)]), sender);
        assert_eq!(
            vote(&others, sender, 5, last).is_ok(),
            accepted,
            "{others:?}"
        );
        assert_eq!(follow(&others, sender, 5).is_ok(), accepted, "{others:?}");
    }
}

#[test]
fn a_voter_gives_up_its_log_only_if_it_can_resync() {
    let plain = intact(None, id(4, 20)).unwrap();
    let founder = PeerStatus {
        is_founder: true,
        ..plain
    };
    let mut with_lease = plain;
    with_lease.contacts.active_leader = Some(1);
    // The first peer is the leader.
    for (statuses, expected) in [
        (vec![Some(plain)], true),
        (vec![Some(plain), Some(plain)], true),
        (vec![Some(plain), None], false),
        (vec![Some(plain), needs_resync(None)], false),
        (vec![Some(founder), None], true),
        (vec![Some(with_lease), None], true),
        (vec![Some(plain), Some(plain), None, None], false),
        (vec![Some(plain), Some(plain), Some(plain), None], true),
    ] {
        let others: Others = (1..).zip(statuses).collect();
        assert_eq!(can_resync(&others, 1), expected, "{others:?}");
    }
}
