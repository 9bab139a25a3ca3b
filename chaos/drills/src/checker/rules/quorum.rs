//! Checks on observations: an entry that a leader reports as committed is durable on a majority
//! (I-17), and the leaders of later terms have it (I-16).

use std::collections::BTreeMap;

use crate::checker::Invariant;
use crate::checker::nodes::{Nodes, Step, View};
use crate::checker::report::Findings;

pub fn check(nodes: &Nodes<'_>, findings: &mut Findings) {
    durable_on_majority(nodes, findings);
    leaders_have_it(nodes, findings);
}

/// For each committed index that a leader reported, counts the voters that certainly lacked it. A
/// voter certainly lacked the index if a later observation in the same term shows a lower durable
/// index.
fn durable_on_majority(nodes: &Nodes<'_>, findings: &mut Findings) {
    let learners = nodes.learners();
    // A drill does not observe a witness, which can form the majority with the leader.
    let voters = nodes.voters() + nodes.unobserved();
    let by_node: Vec<Vec<&View>> = nodes
        .steps
        .iter()
        .filter(|(node, _)| !learners.contains(*node))
        .map(|(_, steps)| until_wiped(steps))
        .collect();
    let majority = voters / 2 + 1;
    for (node, view) in nodes.views().filter(|(_, view)| view.leads) {
        let Some(committed) = view.committed else {
            continue;
        };
        let lacking = by_node
            .iter()
            .filter(|views| lacks(views, view, committed))
            .count();
        if voters - lacking < majority {
            findings.add(Invariant::Quorum, || {
                format!(
                    "{node}, leader of term {:?}, reported index {committed} as committed, but \
                     it was not durable on {lacking} of {} nodes",
                    view.term, voters
                )
            });
        }
    }
}

/// Returns a node's observations until its directory was wiped. After a wipe, the node may lack
/// entries that were committed with its acknowledgement.
fn until_wiped(steps: &[Step]) -> Vec<&View> {
    let before = steps.iter().take_while(|step| !matches!(step, Step::Wiped));
    before
        .filter_map(|step| match step {
            Step::View(view) => Some(&**view),
            _ => None,
        })
        .collect()
}

fn lacks(views: &[&View], of: &View, committed: u64) -> bool {
    // The first later observation may have been requested earlier. The second cannot have been.
    let later = views.partition_point(|view| view.t <= of.t) + 1;
    views
        .get(later)
        .is_some_and(|view| view.term == of.term && view.durable < Some(committed))
}

/// Checks that a leader's log has every entry reported as committed in an earlier term.
fn leaders_have_it(nodes: &Nodes<'_>, findings: &mut Findings) {
    let mut committed: BTreeMap<u64, (u64, &str)> = BTreeMap::new();
    for (node, view) in nodes.views() {
        if let (Some(term), Some(index)) = (view.term, view.committed) {
            let known = committed.entry(term).or_insert((index, node));
            if index > known.0 {
                *known = (index, node);
            }
        }
    }
    let mut highest: Option<(u64, &str)> = None;
    for known in committed.values_mut() {
        highest = highest.max(Some(*known));
        *known = highest.unwrap_or(*known);
    }
    for (node, view) in nodes.views().filter(|(_, view)| view.leads) {
        let (Some(term), Some(appended)) = (view.term, view.appended) else {
            continue;
        };
        let Some((_, (index, reported_by))) = committed.range(..term).next_back() else {
            continue;
        };
        if appended < *index {
            findings.add(Invariant::LeaderCompleteness, || {
                format!(
                    "the log of {node}, leader of term {term}, ends at index {appended}, but \
                     {reported_by} reported index {index} as committed in an earlier term"
                )
            });
        }
    }
}
