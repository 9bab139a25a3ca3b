//! Table tests of the placement rules.

use quorumlog_raft::Role;

use super::*;
use crate::status::reports::Replica;
use crate::status::{DiskReport, LeaderReport, LinkReport};

/// Builds a group with one word per node. The letters mean: `L` leader, `f` follower, `s` no voter,
/// `-` unreachable, `m` in maintenance, `d` full disk, `b` behind, `p` replaying, `r` resyncing,
/// `N` new leader, `E` expired lease, `A` needs all copies, `W` witness. A digit is a node that it
/// cannot dial.
fn group(text: &str) -> Vec<Member> {
    let words: Vec<&str> = text.split(' ').collect();
    let names = |test: &dyn Fn(usize) -> bool| -> BTreeSet<String> {
        (0..words.len())
            .filter(|at| test(*at))
            .map(|at| format!("n{at}"))
            .collect()
    };
    let dials = |from: usize, to: usize| from != to && !words[from].contains(&to.to_string());
    let report = |at: usize, word: &str| NodeReport {
        name: format!("n{at}"),
        role: if word.contains('L') {
            Role::Leader
        } else {
            Role::Follower
        },
        ready: !word.contains('p'),
        needs_resync: word.contains('r'),
        copies_min: if word.contains('A') { words.len() } else { 1 },
        maintenance: names(&|node| words[node].contains('m'))
            .into_iter()
            .map(|name| (name, if word.contains('N') { 500 } else { 35_000 }))
            .collect(),
        disk: DiskReport {
            disk_full: word.contains('d'),
            ..DiskReport::default()
        },
        leading: LeaderReport {
            since_quorum_ms: Some(word.contains('E').into()),
            replicas: names(&|node| !words[node].contains('b'))
                .into_iter()
                .map(|name| Replica {
                    name,
                    in_sync: true,
                    ..Replica::default()
                })
                .collect(),
            ..LeaderReport::default()
        },
        links: LinkReport {
            reaches: names(&|to| dials(at, to)),
            callers: names(&|from| dials(from, at)),
            ..LinkReport::default()
        },
        ..NodeReport::default()
    };
    let member = |(at, word): (usize, &&str)| Member {
        name: format!("n{at}"),
        label: format!("n{at}"),
        broker_id: None,
        address: None,
        votes: !word.contains('s'),
        is_witness: word.contains('W'),
        in_maintenance: word.contains('m'),
        report: (!word.contains('-')).then(|| report(at, word)),
    };
    words.iter().enumerate().map(member).collect()
}

#[test]
fn a_witness_cannot_lead_and_has_no_clients_to_wait_for() {
    let members = group("LN f Wm");
    let leader = members[0].report.as_ref().unwrap();
    let obstacle = can_lead(&members[2], leader, &members).err();
    assert_eq!(obstacle, Some(Obstacle::Witness));
    assert_eq!(may_stop(&members[2], &members), Ok(2));
}

#[test]
fn a_refilling_remote_replica_delays_no_maintenance() {
    let mut members = group("m L W sr");
    members[3].name = NodeName(quorumlog_raft::REMOTE_IDS.start).to_string();
    assert_eq!(may_stop(&members[0], &members), Ok(2));
}

#[test]
fn the_voters_that_have_a_preference_must_agree() {
    for (lists, expected) in [
        ("- -", Some(vec![])),
        ("- n2;n0 n2;n0", Some(vec![3, 1])),
        ("n0 n0 n1", None),
        ("n0;n1 n1;n0", None),
    ] {
        assert_eq!(
            preference(lists.split(' ').map(String::from)).ok(),
            expected,
            "{lists}"
        );
    }
}

#[test]
fn only_a_leaving_leader_hands_over_to_a_less_preferred_node() {
    for (leader, is_leaving, expected) in [
        (3, false, vec![]),
        (2, false, vec![3]),
        (1, false, vec![3, 2]),
        (3, true, vec![2, 1]),
    ] {
        assert_eq!(
            better_leaders(leader, is_leaving, &[3, 2], &[1, 2, 3]),
            expected
        );
    }
}

#[test]
fn the_first_stable_candidate_without_a_back_off_is_chosen() {
    for (able_for, backs_off, is_leaving, expected) in [
        (Ok(STABLE_FOR), false, false, 1),
        (Ok(STABLE_FOR), true, false, 2),
        (Ok(STABLE_FOR), true, true, 2),
        (Ok(STABLE_FOR / 2), false, false, 2),
        (Ok(Duration::ZERO), false, true, 1),
        (Err(Obstacle::DiskFull), false, true, 2),
    ] {
        let first = Candidate {
            node: 1,
            able_for,
            backs_off,
            has_given_way: false,
        };
        let second = Candidate {
            node: 2,
            able_for: Ok(STABLE_FOR),
            backs_off: false,
            has_given_way: false,
        };
        assert_eq!(choose(&[first, second], is_leaving), Ok(Some(expected)));
        assert_eq!(choose(&[first], is_leaving).is_ok(), expected == 1);
    }
}

#[test]
fn a_successor_serves_as_well_as_the_leader() {
    use Obstacle::*;
    for (text, expected) in [
        ("f L f", None),
        ("2 L2 -", None),
        ("s L f", Some(NotVoter)),
        ("m L f", Some(Maintenance)),
        ("- L f", Some(Unreachable)),
        ("d Ld d", Some(DiskFull)),
        ("r L f", Some(Repairing)),
        ("b L f", Some(Behind)),
        ("p L f", Some(Behind)),
        ("1 L f", Some(MissingLink)),
        ("2 L f", Some(MissingLink)),
        ("f L 0", Some(MissingLink)),
    ] {
        let members = group(text);
        let leader = reports::leader(&members).unwrap();
        assert_eq!(
            can_lead(&members[0], leader, &members).err(),
            expected,
            "{text}"
        );
    }
}

#[test]
fn a_node_may_stop_only_if_nothing_needs_it() {
    use StopError::*;
    let too_few = |why: &str| Err(TooFew(why.into()));
    for (text, expected) in [
        ("m L f", Ok(2)),
        ("m L f f m", Ok(3)),
        ("sm L", Ok(1)),
        ("sm LA", too_few("")),
        ("m LA f", too_few("")),
        ("m L - s", too_few("; n2 is unreachable")),
        ("m Ld f", too_few("; n1 has a full disk")),
        ("m L f b m", too_few("; n3 is behind; n4 is in maintenance")),
        ("m L f f r", Err(Needed("n4".into()))),
        ("m f f", Err(NoLeader)),
        ("m LE f", Err(NoLeader)),
        ("f L f", Err(InService)),
        ("Lm f f", Err(Leads(None))),
        ("m- L f", Err(Silent)),
        ("m- L0 f", Ok(2)),
        ("m LN f", Err(Routed(35))),
    ] {
        let members = group(text);
        assert_eq!(may_stop(&members[0], &members), expected, "{text}");
    }
}
