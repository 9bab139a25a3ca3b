//! Checks on offline dumps of the nodes' logs: log matching (I-15), leader completeness (I-16),
//! durability on a majority (I-17), and absence of refused messages (I-3).

use std::collections::{BTreeMap, HashMap};

use crate::checker::Invariant;
use crate::checker::index::Index;
use crate::checker::nodes::{Nodes, Step};
use crate::checker::report::Findings;
use crate::history::{Event, FaultResult, LogDump, NODE, WIPE, What, agreeing};

/// A log dump with the state that its node had reported until then.
struct Dumped<'a> {
    node: &'a str,
    log: &'a LogDump,
    /// The highest index that the node reported as committed.
    committed: Option<u64>,
    /// The last term in which the node was the leader.
    led: Option<u64>,
}

/// The term of a committed entry, and a node that has the entry. Index and term determine the
/// content.
#[derive(Clone, Copy)]
struct Entry<'a> {
    term: u64,
    node: &'a str,
}

pub fn check(events: &[Event], index: &Index<'_>, nodes: &Nodes<'_>, findings: &mut Findings) {
    let dumps = dumps(events, nodes);
    refused_is_in_no_log(index, &dumps, findings);
    same_entry_same_prefix(&dumps, findings);
    let committed = same_committed(&dumps, findings);
    leaders_have_it(&dumps, &committed, findings);
    on_a_majority(events, nodes, findings);
}

fn dumps<'a>(events: &'a [Event], nodes: &Nodes<'a>) -> Vec<Dumped<'a>> {
    let mut dumps = Vec::new();
    for (node, steps) in &nodes.steps {
        let (mut committed, mut led) = (None, None);
        for step in steps {
            match step {
                Step::View(view) => {
                    committed = committed.max(view.committed);
                    led = led.max(view.term.filter(|_| view.leads));
                }
                Step::Wiped => (committed, led) = (None, None),
                Step::Restart { .. } => {}
                Step::Dump { at, .. } => {
                    if let What::Dump { log, .. } = &events[*at].what {
                        dumps.push(Dumped {
                            node,
                            log,
                            committed: committed.max(log.committed),
                            led,
                        });
                    }
                }
            }
        }
    }
    dumps
}

/// Checks that no refused message was proposed to a log.
fn refused_is_in_no_log(index: &Index<'_>, dumps: &[Dumped<'_>], findings: &mut Findings) {
    for dump in dumps {
        let keys = dump.log.unsure.iter();
        for message in keys.filter_map(|key| index.message(key)) {
            if message.first_invoke().is_none() {
                findings.add(Invariant::FailMeansAbsent, || {
                    format!(
                        "every attempt to send {} was refused, yet it is in the log of {}",
                        message.key, dump.node
                    )
                });
            }
        }
    }
}

fn entries(log: &LogDump) -> impl Iterator<Item = (u64, u64, u64)> {
    let mut runs = log.terms.iter().peekable();
    let mut term = 0;
    (log.first..).zip(&log.hashes).map(move |(index, hash)| {
        while let Some((next, _)) = runs.next_if(|(_, first)| *first <= index) {
            term = *next;
        }
        (index, term, *hash)
    })
}

/// Checks log matching. Entries with the same index and term must have the same content and the
/// same preceding term. By induction, the logs are then identical up to those entries.
fn same_entry_same_prefix(dumps: &[Dumped<'_>], findings: &mut Findings) {
    let mut known: HashMap<(u64, u64), (u64, Option<u64>, &str)> = HashMap::new();
    for dump in dumps {
        let mut before = None;
        for (index, term, hash) in entries(dump.log) {
            let (other, other_before, node) = known
                .entry((index, term))
                .or_insert((hash, before, dump.node));
            let same_before = match (*other_before, before) {
                (Some(one), Some(other)) => one == other,
                _ => true,
            };
            if *other != hash || !same_before {
                findings.add(Invariant::LogMatching, || {
                    format!(
                        "entry {index} of term {term} is {other:x} after term {other_before:?} on \
                         {node}, but {hash:x} after term {before:?} on {}",
                        dump.node
                    )
                });
            }
            *other_before = other_before.or(before);
            before = Some(term);
        }
    }
}

/// Checks that committed entries are the same on all nodes, and returns them by index.
fn same_committed<'a>(dumps: &[Dumped<'a>], findings: &mut Findings) -> BTreeMap<u64, Entry<'a>> {
    let mut committed: BTreeMap<u64, Entry<'a>> = BTreeMap::new();
    for dump in dumps {
        for (index, term, _) in entries(dump.log) {
            if Some(index) > dump.committed {
                break;
            }
            let node = dump.node;
            let known = *committed.entry(index).or_insert(Entry { term, node });
            if known.term != term {
                findings.add(Invariant::LogMatching, || {
                    format!(
                        "committed entry {index} has term {} on {}, but term {term} on {node}",
                        known.term, known.node
                    )
                });
            }
        }
    }
    committed
}

/// Checks that the leader of a term has the last entry committed in earlier terms.
fn leaders_have_it(
    dumps: &[Dumped<'_>],
    committed: &BTreeMap<u64, Entry<'_>>,
    findings: &mut Findings,
) {
    // The last committed index of each term.
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    for (index, entry) in committed {
        last.insert(entry.term, *index);
    }
    for dump in dumps {
        let Some(led) = dump.led else { continue };
        let Some((term, index)) = last.range(..led).next_back() else {
            continue;
        };
        let has = dump.log.entry(*index).map(|(term, _)| term);
        if *index >= dump.log.first && has != Some(*term) {
            findings.add(Invariant::LeaderCompleteness, || {
                format!(
                    "{} led term {led}, but its log has term {has:?} at index {index}, where {} \
                     has a committed entry of term {term}",
                    dump.node, committed[index].node
                )
            });
        }
    }
}

/// Checks durability whenever all voters are stopped and dumped. The highest index that any node
/// reported as committed must be in the files of a majority, with the same content.
fn on_a_majority(events: &[Event], nodes: &Nodes<'_>, findings: &mut Findings) {
    let count = nodes.voters();
    let mut still: BTreeMap<&str, &LogDump> = BTreeMap::new();
    let mut committed: Option<(u64, &str)> = None;
    for event in events {
        match &event.what {
            What::Obs { node, table } => {
                still.remove(node.as_str());
                let reported = table
                    .get("raftCommitted")
                    .and_then(|text| text.parse().ok());
                if let Some(reported) =
                    reported.filter(|reported| committed.is_none_or(|(c, _)| *reported > c))
                {
                    committed = Some((reported, node));
                }
            }
            What::Boot { node } => {
                still.remove(node.as_str());
            }
            What::Start {
                fault,
                args,
                result,
            } if fault == WIPE && *result != FaultResult::Skipped && args.contains_key(NODE) => {
                // A wiped disk has lost durable entries, so the check no longer applies to this
                // group.
                return;
            }
            What::Dump { node, log } => {
                still.insert(node, log);
                if still.len() == count
                    && let Some((index, reported_by)) = committed
                {
                    is_on_majority(&still, index, reported_by, findings);
                }
            }
            _ => {}
        }
    }
}

fn is_on_majority(
    still: &BTreeMap<&str, &LogDump>,
    index: u64,
    reported_by: &str,
    findings: &mut Findings,
) {
    let most = agreeing(still.values().copied(), index);
    if most < still.len() / 2 + 1 {
        findings.add(Invariant::Quorum, || {
            let ends: Vec<_> = still.iter().map(|(node, log)| (node, log.last())).collect();
            format!(
                "{reported_by} reported index {index} as committed, but only {most} of {} nodes \
                 have it: {ends:?}",
                still.len()
            )
        });
    }
}
