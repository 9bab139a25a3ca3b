//! Liveness: the group recovers without help after all faults end (I-20), and writes continue
//! during a fault that leaves a majority (I-21).

use std::collections::BTreeMap;

use crate::checker::index::{Fault, Index};
use crate::checker::nodes::{Nodes, View};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::{Event, What, nanos};

/// Minimum time in nanoseconds that a fault must last, beyond the time allowed for a takeover, for
/// write progress to be checked.
const JUDGED_FROM_NS: u64 = 2_000_000_000;

pub fn check(
    events: &[Event],
    index: &Index<'_>,
    nodes: &Nodes<'_>,
    options: &Options,
    findings: &mut Findings,
) {
    let mut acks: Vec<(u64, u64)> = index
        .sends()
        .filter(|send| send.ack().is_some())
        .map(|send| (send.done, send.invoke))
        .collect();
    acks.sort_unstable();
    for (at, heal) in events.iter().enumerate() {
        if heal.what == What::Heal {
            recovers(heal.t, &events[at + 1..], &acks, nodes, options, findings);
        }
    }
    for fault in index.faults.iter().filter(|fault| fault.kept_majority) {
        // Progress is not required if overlapping faults caused a loss of the majority.
        let apart = |loss: &Fault<'_>| loss.end <= fault.start || fault.end <= loss.start;
        if index.losses().all(apart) {
            writes_continue(fault, index.end, &acks, options, findings);
        }
    }
}

fn recovers(
    heal: u64,
    rest: &[Event],
    acks: &[(u64, u64)],
    nodes: &Nodes<'_>,
    options: &Options,
    findings: &mut Findings,
) {
    let due = heal.saturating_add(nanos(options.recovers_within));
    // The next fault, start or exit ends the undisturbed period.
    let disturbed = rest
        .iter()
        .find(|event| {
            matches!(
                event.what,
                What::Start { .. } | What::Boot { .. } | What::Exit { .. }
            )
        })
        .map_or(u64::MAX, |event| event.t);
    let until = due.min(disturbed);
    let ended = rest.last().map_or(heal, |last| last.t);
    let fresh = acks
        .iter()
        .filter(|(done, invoke)| *invoke >= heal && *done <= until)
        .count();
    let level = caught_up_at(heal, nodes);
    let caught_up = level
        .as_ref()
        .is_none_or(|level| level.is_some_and(|t| t <= until));
    if fresh >= options.recovers_acks && caught_up {
        return;
    }
    let what = format!(
        "{fresh} sends acknowledged ({} required), {}",
        options.recovers_acks,
        if caught_up {
            "all nodes caught up"
        } else {
            "the nodes never caught up"
        }
    );
    if due <= ended.min(disturbed) {
        findings.add(Invariant::Recovers, || {
            format!(
                "healed at {} ms, but {:?} later: {what}",
                heal / 1_000_000,
                options.recovers_within
            )
        });
    } else if !rest.iter().any(|event| event.what == What::Heal) {
        findings.add_shortfall(format!(
            "the group was undisturbed for only {} ms after the last healing: {what}",
            (ended.min(disturbed) - heal) / 1_000_000
        ));
    }
}

/// Returns the first time after `heal` at which all nodes agreed on a leader and had applied
/// everything committed before `heal`. Returns `Some(None)` if that never happened, and `None` if
/// the history has no observations.
fn caught_up_at(heal: u64, nodes: &Nodes<'_>) -> Option<Option<u64>> {
    let views = nodes.in_time();
    if views.is_empty() {
        return None;
    }
    let observed: std::collections::BTreeSet<&str> = views.iter().map(|(node, _)| *node).collect();
    let before = views.iter().take_while(|(_, view)| view.t <= heal);
    let committed = before.filter_map(|(_, view)| view.committed).max();
    let mut now: BTreeMap<&str, &View> = BTreeMap::new();
    for (node, view) in views
        .iter()
        .filter(|(_, view)| view.t > heal && view.term.is_some())
    {
        now.insert(node, view);
        if now.len() == observed.len() && are_caught_up(&now, committed) {
            return Some(Some(view.t));
        }
    }
    Some(None)
}

fn are_caught_up(now: &BTreeMap<&str, &View>, committed: Option<u64>) -> bool {
    let leaders: Vec<&&View> = now.values().filter(|view| view.leads).collect();
    let [leader] = leaders[..] else { return false };
    now.values().all(|view| {
        view.term == leader.term && view.leader == leader.id && view.applied >= committed
    })
}

fn writes_continue(
    fault: &Fault<'_>,
    last: u64,
    acks: &[(u64, u64)],
    options: &Options,
    findings: &mut Findings,
) {
    let end = fault.end.min(last);
    let from = fault.start.saturating_add(nanos(options.takeover));
    if end.saturating_sub(from) < JUDGED_FROM_NS {
        return;
    }
    let first = acks.partition_point(|(done, _)| *done < from);
    let behind = acks.partition_point(|(done, _)| *done < end);
    let count = behind - first;
    if count < options.goes_on_acks {
        findings.add(Invariant::WritesContinue, || {
            format!(
                "{} left a majority, but only {count} sends were acknowledged in {} ms of the \
                 fault ({} required)",
                fault.name,
                (end - from) / 1_000_000,
                options.goes_on_acks
            )
        });
    }
}
