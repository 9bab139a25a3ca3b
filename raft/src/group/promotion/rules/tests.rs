use super::PromotionStep::{ChooseBallot, Fetch, Lead, RequestPromise, Wait, Yield};
use super::*;
use crate::group::roster::{Process, Registered};
use crate::types::Peer;

/// The term of the old master, node 1, and a ballot of the next epoch.
const TERM: u64 = 5;
const BALLOT: u64 = (1 << 42) + 8;

/// The inputs of one decision. By default, slave 2 is being promoted, and nodes 1 to 3 respond with
/// equal logs.
struct Case {
    node: NodeId,
    reports: BTreeMap<NodeId, Report>,
    roster: Roster,
    attempt: TakeoverAttempt,
    elapsed: Duration,
}

fn id(term: u64, index: u64) -> Option<EntryId> {
    Some(EntryId { term, index })
}

fn address(node: NodeId) -> String {
    format!("peer{node}")
}

fn report(node: NodeId) -> Report {
    let peer = |node| (node, Peer::at(address(node)));
    Report {
        incarnation: node,
        address: address(node),
        term: TERM,
        voted_for: 1,
        last: id(TERM, 90),
        members: Members {
            voters: vec![vec![1]],
            nodes: (1..=3).map(peer).collect(),
        },
        ..Report::default()
    }
}

fn listed(node: NodeId, incarnation: u64, group: &str) -> Registered {
    Registered {
        address: format!("client{node}"),
        master_term: None,
        process: Some(Process {
            group: group.to_string(),
            node,
            incarnation,
            peer_address: address(node),
            term: TERM,
            leads: false,
        }),
    }
}

fn silent(master_term: Option<u64>) -> Registered {
    Registered {
        address: "silent".to_string(),
        master_term,
        process: None,
    }
}

impl Case {
    fn of(&mut self, node: NodeId) -> &mut Report {
        self.reports.get_mut(&node).unwrap()
    }

    fn down(&mut self, node: NodeId) -> &mut Case {
        self.reports.remove(&node);
        self
    }

    /// The master is down, and slave 3 saw it fail.
    fn saw_loss(&mut self) -> &mut Case {
        self.of(3).lost_master_of = Some(TERM);
        self.down(1)
    }

    fn promised(&mut self) -> &mut Case {
        self.attempt.ballot = Some(BALLOT);
        self.reports
            .values_mut()
            .for_each(|report| report.term = BALLOT);
        self
    }

    fn accepted(&mut self) -> &mut Case {
        self.attempt.claim.accepts_loss = true;
        self
    }

    fn lists(&mut self, broker: Registered) -> &mut Case {
        self.roster.brokers.push(broker);
        self
    }

    /// The candidate is the old master, which has restarted.
    fn restart(&mut self) -> &mut Case {
        (self.node, self.attempt.claim.is_promotion) = (1, false);
        self
    }
}

#[track_caller]
fn check<T>(change: impl FnOnce(&mut Case) -> T, expected: PromotionStep) {
    let mut case = Case {
        node: 2,
        reports: (1..=3).map(|node| (node, report(node))).collect(),
        roster: Roster {
            is_complete: true,
            brokers: Vec::new(),
        },
        attempt: TakeoverAttempt::default(),
        elapsed: SKIP_AFTER,
    };
    case.attempt.claim.is_promotion = true;
    case.attempt.began_with = id(TERM, 90);
    change(&mut case);
    let step = next_step(Situation {
        group: "g",
        node: case.node,
        reports: &case.reports,
        roster: &case.roster,
        attempt: &case.attempt,
        elapsed: case.elapsed,
    });
    assert_eq!(step, expected);
}

fn waits_for(address: &str) -> PromotionStep {
    Wait(Blocker::Unreachable(vec![address.to_string()]))
}

fn leads(skipped: &[NodeId], may_lose: bool) -> PromotionStep {
    let skipped = skipped.to_vec();
    Lead(Takeover { skipped, may_lose })
}

#[test]
#[rustfmt::skip]
fn a_takeover_collects_promises_then_fetches_the_best_log_then_leads() {
    check(|_| {}, ChooseBallot(TERM));
    check(|c| { c.lists(silent(Some(TERM))); }, ChooseBallot(TERM));
    check(|c| c.attempt.ballot = Some(BALLOT), RequestPromise(2));
    check(|c| { c.attempt.ballot = Some(BALLOT); c.of(1).leads = true }, RequestPromise(1));
    check(|c| { let r = c.promised().of(3); (r.term, r.last) = (TERM, id(TERM, 99)) },
        RequestPromise(3));
    check(|c| c.promised().of(3).last = id(TERM, 91), Fetch(3));
    // A later term wins over a longer log.
    check(|c| { c.promised().of(1).last = id(TERM, 99); c.of(3).last = id(TERM + 2, 80) },
        Fetch(3));
    check(|c| { c.promised(); }, leads(&[], false));
    check(|c| c.promised().of(3).term = BALLOT + 2, Yield(BALLOT + 2));
    check(|c| { c.promised().lists(silent(Some(BALLOT + 3))); }, Yield(BALLOT + 3));
}

#[test]
#[rustfmt::skip]
fn every_replica_in_the_best_log_or_at_a_name_server_must_respond() {
    check(|c| { c.down(3); }, waits_for("peer3"));
    check(|c| { c.lists(listed(4, 4, "g")); }, waits_for("peer4"));
    check(|c| { c.lists(listed(4, 4, "other")); }, ChooseBallot(TERM));
    check(|c| { c.lists(silent(None)); }, waits_for("silent"));
    check(|c| { c.lists(silent(Some(TERM + 2))); }, waits_for("silent"));
    // The best log decides who is a member.
    check(|c| { let r = c.down(3).of(1); r.last = id(TERM, 91); r.members.nodes.remove(&3) },
        ChooseBallot(TERM));
    check(|c| {
        let r = c.of(3);
        r.last = id(TERM, 91);
        r.members = report(3).members;
        r.members.nodes.insert(4, Peer::at(address(4)))
    }, waits_for("peer4"));
    check(|c| { c.down(3).accepted().promised(); }, leads(&[3], true));
    check(|c| c.down(3).accepted().elapsed = SKIP_AFTER / 2, waits_for("peer3"));
}

#[test]
#[rustfmt::skip]
fn the_old_master_is_skipped_only_after_a_timeout_and_with_a_loss_record() {
    let no_loss_record = || Wait(Blocker::NoLossRecord(address(1)));
    check(|c| { c.saw_loss().promised(); }, leads(&[1], true));
    check(|c| { c.down(1); }, no_loss_record());
    check(|c| c.saw_loss().of(2).last = id(TERM + 2, 91), no_loss_record());
    check(|c| c.saw_loss().elapsed = SKIP_AFTER / 2, waits_for("peer1"));
    check(|c| c.saw_loss().attempt.responded.insert(1), waits_for("peer1"));
    check(|c| { c.saw_loss().lists(listed(1, 1, "g")); }, waits_for("peer1"));
    check(|c| c.saw_loss().roster.is_complete = false, Wait(Blocker::NoNameServer));
    check(|c| c.roster.is_complete = false, ChooseBallot(TERM));
    check(|c| { c.down(1).accepted().promised(); }, leads(&[1], true));
}

#[test]
#[rustfmt::skip]
fn some_blockers_hold_even_if_the_operator_accepts_a_loss() {
    let duplicate = |node: NodeId| Wait(Blocker::Duplicate(format!("client{node}")));
    check(|c| { c.accepted().lists(listed(2, 77, "g")); }, duplicate(2));
    check(|c| { c.restart().lists(listed(1, 77, "g")); }, ChooseBallot(TERM));
    check(|c| c.restart().lists(listed(1, 77, "g")).of(1).address.push('x'), duplicate(1));
    check(|c| { c.lists(listed(3, 77, "g")); },
        Wait(Blocker::CopiedReplica("client3".into())));
    check(|c| { let r = c.accepted().of(3); (r.last, r.purged) = (id(TERM, 99), id(TERM, 91)) },
        Wait(Blocker::TooFarBehind(address(3))));
    check(|c| *c.accepted().down(1).down(3).of(2) = Report::default(), Wait(Blocker::NoData));
    check(|c| c.accepted().of(2).members.voters = vec![vec![1, 2, 3]],
        Wait(Blocker::ElectedGroup));
    check(|c| { let r = c.of(1); (r.leads, r.last) = (true, id(TERM, 9000)) },
        Wait(Blocker::CatchingUp));
}

/// The candidate may be an outdated copy, and the listed slave may run on the original directory.
#[test]
fn a_master_without_a_recorded_address_waits_for_a_process_with_its_identity() {
    let lone_master = |case: &mut Case| {
        case.restart().down(2).down(3);
        let address = String::new();
        case.of(1).members.nodes = [(1, Peer::at(address))].into();
    };
    check(lone_master, ChooseBallot(TERM));
    let with_twin = |case: &mut Case| lone_master(case.lists(listed(1, 77, "g")));
    check(with_twin, Wait(Blocker::Duplicate("client1".into())));
}

#[test]
#[rustfmt::skip]
fn a_restarting_master_yields_to_any_later_term_of_another_node() {
    let patience = Some(Duration::from_secs(30));
    check(|c| { c.restart(); }, ChooseBallot(TERM));
    check(|c| { let r = c.restart().of(3); (r.term, r.voted_for) = (BALLOT, 2) },
        Yield(BALLOT));
    check(|c| { c.restart().lists(silent(Some(BALLOT))); }, Yield(BALLOT));
    check(|c| c.restart().of(1).voted_for = 2, Yield(TERM));
    check(|c| c.restart().node = 2, Yield(TERM));
    // The master's directory is an old copy.
    check(|c| c.restart().of(3).term = TERM + 2, ChooseBallot(TERM + 2));
    check(|c| c.restart().down(3).attempt.claim.patience = patience, waits_for("peer3"));
    check(|c| { c.restart().down(3).promised().attempt.claim.patience = patience; c.elapsed *= 10 },
        leads(&[3], true));
}

#[test]
#[rustfmt::skip]
fn offsets_continue_only_if_the_old_master_has_the_best_log_at_its_old_address() {
    check(|c| { c.restart().promised(); }, leads(&[], false));
    check(|c| c.restart().promised().attempt.began_with = id(TERM, 80), leads(&[], true));
    check(|c| c.restart().promised().of(1).address.push('x'), leads(&[], true));
    check(|c| c.promised().of(1).last = id(TERM, 80), leads(&[], true));
    check(|c| c.promised().of(1).address.push('x'), leads(&[], true));
    check(|c| c.promised().attempt.began_with = id(TERM, 80), leads(&[], false));
    // The candidate was promoted earlier, and the master that it replaced has kept its own log.
    check(|c| {
        let r = c.promised().of(2);
        (r.last, r.members.voters) = (id(TERM + 2, 90), vec![vec![2]]);
        c.attempt.began_with = id(TERM + 2, 90)
    }, leads(&[], true));
}

#[test]
fn ballots_are_even_and_distinct_and_only_a_promotion_starts_an_epoch() {
    for highest in [0, TERM, BALLOT, BALLOT + 1] {
        for is_promotion in [false, true] {
            let randoms = (0..1000).map(|n| 2 * n).chain([u64::MAX]);
            let ballots = randoms.map(|random| ballot_above(highest, is_promotion, random));
            let ballots = BTreeSet::from_iter(ballots);
            assert_eq!(ballots.len(), 1001);
            for ballot in ballots {
                assert!(ballot > highest && ballot % 2 == 0);
                assert_eq!(
                    epoch_of(ballot + 1),
                    epoch_of(highest) + u64::from(is_promotion)
                );
            }
        }
    }
}

#[test]
#[rustfmt::skip]
fn accepting_a_loss_does_not_start_a_takeover_that_cannot_finish() {
    let damaged = || Wait(Blocker::Damaged(address(3)));
    check(|c| c.accepted().of(2).is_full = true, Wait(Blocker::DiskFull));
    check(|c| c.restart().of(1).is_full = true, ChooseBallot(TERM));
    check(|c| { let r = c.accepted().of(1); (r.leads, r.last) = (true, id(TERM, 9000)) },
        Wait(Blocker::CatchingUp));
    check(|c| { let r = c.accepted().of(3); (r.is_damaged, r.last) = (true, id(TERM, 91)) },
        damaged());
    check(|c| c.of(3).is_damaged = true, ChooseBallot(TERM));
}

#[test]
#[rustfmt::skip]
fn a_candidate_neither_deposes_nor_yields_to_the_master_of_another_group() {
    for term in [TERM - 2, TERM + 2] {
        let mut master = Registered { master_term: Some(term), ..listed(4, 4, "other") };
        master.process.as_mut().unwrap().leads = true;
        let waits = Wait(Blocker::ForeignMaster("client4".into()));
        check(|c| { c.restart().lists(master.clone()); }, waits.clone());
        check(|c| { c.accepted().lists(master); }, waits);
    }
    let seen = |case: &mut Case| case.restart().attempt.foreign_master = Some("silent".into());
    check(|c| seen(c.lists(silent(Some(TERM)))), waits_for("silent"));
    check(|c| { seen(c); c.roster.is_complete = false }, Wait(Blocker::NoNameServer));
    check(|c| seen(c.accepted().lists(silent(Some(TERM)))), ChooseBallot(TERM));
    check(seen, ChooseBallot(TERM));
}
