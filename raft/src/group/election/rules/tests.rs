//! Table tests of the election rules, at node 1 of three voters.

use super::Campaign::*;
use super::Objection::*;
use super::*;
use crate::group::membership::lost_data_rules::tests::{id, intact};
use crate::group::view;

fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns the facts of a follower of node 3, with the differences that `words` name.
fn facts(words: &str) -> Facts {
    let has = |word| words.split(' ').any(|other| other == word);
    let since = |word, count| if has(word) { ms(count) } else { Duration::MAX };
    let second = intact(None, id(4, if has("needed") { 15 } else { 20 }));
    let mut third = intact(None, id(4, if has("ahead") { 21 } else { 20 })).unwrap();
    third.contacts.reached_voters = if has("cut-off") { 0b100 } else { 0b110 };
    let peers = BTreeMap::from([(2, second), (3, (!has("silent")).then_some(third))]);
    Facts {
        view: View {
            term: 4,
            leader: Some(3),
            voters: vec![1, 2, 3],
            ..view::unknown(1)
        },
        is_witness: has("witness"),
        lease: ms(300),
        last: id(4, 20),
        purged: id(2, 10),
        resync: has("wiped").then(|| Resync {
            others: peers.clone(),
            is_forked: has("forked"),
        }),
        peers,
        restart: (has("restarted") || has("truncated")).then_some(Restart {
            has_truncated: has("truncated"),
            since_new_voter: ms(if has("late") { 60_000 } else { 1000 }),
            since_leader: since("led", 500),
        }),
        since_start: since("new", 300),
        since_contact: ms(if has("contacted") { 0 } else { 200 }),
        since_disconnect: since("disconnected", 200),
        since_campaign: since("campaigned", 10),
        since_election: since("voted", 10),
        since_resignation: since("resigned", 2000),
        since_yield: Duration::MAX,
        since_support: BTreeMap::new(),
    }
}

fn waits(left_ms: u64) -> Objection {
    BetterLog {
        node: 3,
        left: ms(left_ms),
    }
}

#[test]
fn each_withheld_vote_has_a_reason() {
    for (words, expected) in [
        ("ahead", Ok(())),
        ("new", Err(LeaseMayHold)),
        ("new successor", Ok(())),
        ("wiped", Ok(())),
        ("wiped new", Err(LeaseMayHold)),
        ("wiped forked", Err(Blocked::Forked.into())),
        (
            "wiped silent successor",
            Err(Blocked::Unreachable(3).into()),
        ),
        ("restarted silent", Ok(())),
        ("restarted ahead", Err(waits(2000))),
        ("restarted ahead late", Ok(())),
        ("restarted ahead late led", Err(waits(2500))),
        ("restarted ahead late led cut-off", Ok(())),
        ("truncated", Ok(())),
        ("truncated silent", Err(waits(200))),
        ("truncated ahead", Err(waits(59_000))),
        ("truncated ahead cut-off", Err(waits(2000))),
        ("truncated ahead late", Ok(())),
        ("truncated ahead successor", Ok(())),
    ] {
        let facts = facts(words);
        let candidate = Candidate {
            node: 2,
            is_successor: words.contains("successor"),
            ..facts.own_candidacy()
        };
        assert_eq!(facts.may_support(candidate), expected, "{words}");
    }
}

#[test]
fn the_vote_of_a_peer_blocks_the_vote_of_a_wiped_node_but_not_its_pre_vote() {
    let mut facts = facts("wiped");
    let others = &mut facts.resync.as_mut().unwrap().others;
    others.insert(3, intact(Some((5, 3)), id(4, 20)));
    for (term, is_supported) in [(None, true), (Some(5), false), (Some(6), true)] {
        let candidate = Candidate {
            node: 2,
            term,
            ..facts.own_candidacy()
        };
        assert_eq!(
            facts.may_support(candidate).is_ok(),
            is_supported,
            "{term:?}"
        );
    }
}

#[test]
fn a_node_campaigns_only_if_it_would_vote_for_itself() {
    for (words, expected) in [
        ("", Ok(OnTimeout)),
        ("disconnected", Ok(After(ms(160)))),
        ("disconnected contacted", Ok(OnTimeout)),
        ("disconnected campaigned", Ok(OnTimeout)),
        ("disconnected voted", Ok(OnTimeout)),
        ("disconnected new", Err(LeaseMayHold)),
        ("disconnected wiped", Err(Resyncing)),
        ("restarted ahead", Err(waits(2000))),
        ("witness disconnected", Err(TailNotNeeded)),
        ("witness needed", Ok(After(ms(250)))),
        ("witness needed campaigned", Ok(After(ms(290)))),
        ("witness needed resigned", Err(Resigned)),
        ("witness needed wiped", Err(Resyncing)),
    ] {
        assert_eq!(facts(words).next_campaign(), expected, "{words}");
    }
}

#[test]
fn the_data_voters_take_turns_after_a_disconnect() {
    for (node, role, witnesses, expected) in [
        (2, Role::Follower, vec![], After(ms(220))),
        (2, Role::Follower, vec![1], After(ms(160))),
        (2, Role::Candidate, vec![], OnTimeout),
        (4, Role::Follower, vec![], OnTimeout),
    ] {
        let mut facts = facts("disconnected");
        facts.view = View {
            node,
            role,
            witnesses,
            ..facts.view
        };
        assert_eq!(facts.next_campaign(), Ok(expected), "{:?}", facts.view);
    }
}

#[test]
fn a_candidate_yields_only_to_a_lower_id_that_it_has_supported_during_its_pre_vote() {
    for (supported, since_ms, yields) in
        [(1, 10, true), (1, 50, true), (1, 51, false), (3, 10, false)]
    {
        let mut facts = facts("");
        facts.view.node = 2;
        facts.since_support.insert(supported, ms(since_ms));
        assert_eq!(facts.yields(ms(50)), yields, "{supported} {since_ms}");
    }
}

#[test]
fn a_candidate_yields_in_only_one_round() {
    let mut facts = facts("");
    facts.view.node = 2;
    facts.since_support.insert(1, ms(10));
    for (since_yield_ms, yields) in [(5, true), (51, false)] {
        facts.since_yield = ms(since_yield_ms);
        assert_eq!(facts.yields(ms(50)), yields, "{since_yield_ms}");
    }
}

#[test]
fn a_voter_that_has_given_way_pauses_and_then_campaigns_last() {
    for (resigned_ms, contact_ms, expected) in [
        (4799, 9000, Err(GaveWay)),
        (4800, 9000, Ok(OnTimeout)),
        // Another node has led since the resignation.
        (2000, 659, Err(GaveWay)),
        (2000, 660, Ok(OnTimeout)),
        (60_000, 659, Err(GaveWay)),
        (60_000, 660, Ok(OnTimeout)),
        (1_800_000, 0, Ok(OnTimeout)),
    ] {
        let mut facts = facts("");
        (facts.since_resignation, facts.since_contact) = (ms(resigned_ms), ms(contact_ms));
        assert_eq!(
            facts.next_campaign(),
            expected,
            "{resigned_ms} {contact_ms}"
        );
        assert_eq!(facts.may_support(facts.best_peer().unwrap()), Ok(()));
    }
}

#[test]
fn a_voter_that_has_given_way_waits_for_no_witness_when_its_successor_fails() {
    let mut facts = facts("resigned disconnected");
    assert_eq!(facts.next_campaign(), Err(GaveWay));
    facts.view.witnesses = vec![2];
    assert_eq!(facts.next_campaign(), Ok(Campaign::After(ms(160))));
}

#[test]
fn a_witness_campaigns_only_for_a_log_that_its_tail_completes() {
    for (theirs, purged, helps) in [
        (id(2, 10), id(2, 10), true),
        (id(2, 90), id(2, 10), true),
        (None, None, true),
        (id(4, 20), id(2, 10), false),
        (id(5, 15), id(2, 10), false),
        (id(2, 9), id(2, 10), false),
        (id(1, 15), id(2, 10), false),
        (id(3, 9), id(2, 10), false),
        (None, id(2, 10), false),
    ] {
        let facts = Facts {
            purged,
            ..facts("witness")
        };
        assert_eq!(facts.tail_completes(theirs), helps, "{theirs:?}");
    }
}
