//! Election safety (I-12) and vote persistence (I-13): each term has one leader, and a node's term
//! and vote never regress.

use std::collections::BTreeMap;

use crate::checker::Invariant;
use crate::checker::nodes::{Nodes, Step, View};
use crate::checker::report::Findings;
use crate::history::{Event, What};

pub fn check(events: &[Event], nodes: &Nodes<'_>, findings: &mut Findings) {
    let leaders = one_leader(nodes, findings);
    for (node, steps) in &nodes.steps {
        votes_are_kept(events, node, steps, &leaders, findings);
    }
}

/// The first report of each term's leader: its id, the reporting node, and the time.
type Leaders<'a> = BTreeMap<u64, (u64, &'a str, u64)>;

/// Checks election safety, using both a node's own role and the leader that each node names.
fn one_leader<'a>(nodes: &'a Nodes<'_>, findings: &mut Findings) -> Leaders<'a> {
    let mut leaders = Leaders::new();
    for (node, view) in nodes.in_time() {
        let Some(term) = view.term.filter(|term| *term > 0) else {
            continue;
        };
        let own = view.id.filter(|_| view.leads);
        for leader in [own, view.leader].into_iter().flatten() {
            let (known, reported_by, _) = *leaders.entry(term).or_insert((leader, node, view.t));
            if known != leader {
                findings.add(Invariant::ElectionSafety, || {
                    format!(
                        "the leader of term {term} is node {known} according to {reported_by}, \
                         but node {leader} according to {node}"
                    )
                });
            }
        }
    }
    leaders
}

/// The vote that a node reported.
#[derive(Clone, Copy, Default)]
struct Vote {
    term: u64,
    voted_for: Option<u64>,
    /// Whether the candidate that received the vote won the election, which makes the vote final.
    elected: bool,
}

/// Checks vote persistence. Within one term, a vote may change only once, and only to the elected
/// leader.
fn votes_are_kept(
    events: &[Event],
    node: &str,
    steps: &[Step],
    leaders: &Leaders<'_>,
    findings: &mut Findings,
) {
    let mut kept = Vote::default();
    for step in steps {
        let (t, vote) = match step {
            Step::View(view) => (view.t, vote_of(view, leaders)),
            Step::Dump { t, at } => (*t, vote_in(&events[*at])),
            Step::Wiped => {
                kept = Vote::default();
                continue;
            }
            Step::Restart { .. } => continue,
        };
        let Some(vote) = vote else { continue };
        if vote.term < kept.term {
            findings.add(Invariant::VoteKept, || {
                format!(
                    "node {node} went back from term {} to {} at {} ms",
                    kept.term,
                    vote.term,
                    t / 1_000_000
                )
            });
            continue;
        }
        let changed = kept.voted_for.is_some() && vote.voted_for != kept.voted_for;
        if vote.term == kept.term && changed && (kept.elected || !vote.elected) {
            findings.add(Invariant::VoteKept, || {
                format!(
                    "node {node} voted for {:?} in term {} and then for {:?}",
                    kept.voted_for, vote.term, vote.voted_for
                )
            });
        }
        let elected = vote.elected || (vote.term == kept.term && kept.elected);
        kept = Vote { elected, ..vote };
    }
}

/// Returns the vote of an observation. A node with a slow disk reports the vote that it has taken
/// from a leader before it names that leader, so the earlier reports of other nodes count too.
fn vote_of(view: &View, leaders: &Leaders<'_>) -> Option<Vote> {
    let term = view.term?;
    let reported = leaders.get(&term).filter(|(.., since)| *since <= view.t);
    let leader = view.leader.or(reported.map(|(id, ..)| *id));
    Some(Vote {
        term,
        voted_for: view.voted_for,
        elected: leader.is_some() && leader == view.voted_for,
    })
}

/// Returns the vote from the vote file of a dumped node.
fn vote_in(event: &Event) -> Option<Vote> {
    let What::Dump { log, .. } = &event.what else {
        return None;
    };
    Some(Vote {
        term: log.vote_term,
        voted_for: log.voted_for,
        elected: log.elected,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether observations of (node, vote, leader) in one term violate an invariant.
    fn violates(views: &[(&str, &str, &str)]) -> bool {
        let event = |(t, (node, vote, leader)): (u64, &(&str, &str, &str))| {
            let table = [
                ("raftTerm", "4"),
                ("raftVotedFor", vote),
                ("raftLeader", leader),
            ];
            let table = table.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let (a, node, table) = ("adm".to_owned(), (*node).to_owned(), table.into());
            let what = What::Obs { node, table };
            Event { t, a, op: t, what }
        };
        let events = Vec::from_iter((0..).zip(views).map(event));
        let mut findings = Findings::default();
        check(&events, &Nodes::build(&events), &mut findings);
        !findings.report(Default::default()).counts.is_empty()
    }

    #[test]
    fn a_vote_changes_only_to_a_leader_that_was_elected_before() {
        let (own, changed) = (("n1", "2", ""), ("n1", "3", ""));
        assert!(!violates(&[own, ("n1", "3", "3")]));
        assert!(!violates(&[own, ("n2", "3", "3"), changed]));
        assert!(violates(&[own, changed, ("n2", "3", "3")]));
        assert!(violates(&[own, ("n0", "1", "1"), changed]));
        assert!(violates(&[("n2", "3", "3"), changed, own]));
    }
}
