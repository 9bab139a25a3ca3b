//! Election safety (I-12) and vote persistence (I-13): each term has one leader, and a node's term
//! and vote never regress.

use std::collections::BTreeMap;

use crate::checker::Invariant;
use crate::checker::nodes::{Nodes, Step, View};
use crate::checker::report::Findings;
use crate::history::{Event, What};

pub fn check(events: &[Event], nodes: &Nodes<'_>, findings: &mut Findings) {
    one_leader(nodes, findings);
    for (node, steps) in &nodes.steps {
        votes_are_kept(events, node, steps, findings);
    }
}

/// Checks election safety, using both a node's own role and the leader that each node names.
fn one_leader(nodes: &Nodes<'_>, findings: &mut Findings) {
    let mut leaders: BTreeMap<u64, (u64, &str)> = BTreeMap::new();
    for (node, view) in nodes.in_time() {
        let Some(term) = view.term.filter(|term| *term > 0) else {
            continue;
        };
        let own = view.id.filter(|_| view.leads);
        for leader in [own, view.leader].into_iter().flatten() {
            let (known, reported_by) = *leaders.entry(term).or_insert((leader, node));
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
fn votes_are_kept(events: &[Event], node: &str, steps: &[Step], findings: &mut Findings) {
    let mut kept = Vote::default();
    for step in steps {
        let (t, vote) = match step {
            Step::View(view) => (view.t, vote_of(view)),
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

fn vote_of(view: &View) -> Option<Vote> {
    Some(Vote {
        term: view.term?,
        voted_for: view.voted_for,
        elected: view.voted_for.is_some() && view.leader == view.voted_for,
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
