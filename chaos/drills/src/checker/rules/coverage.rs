//! Coverage (I-23): counts the events of a run and compares them with the required minimum.

use std::collections::BTreeSet;

use crate::checker::Floor;
use crate::checker::index::{End, Index};
use crate::checker::nodes::{Nodes, Step};
use crate::checker::report::{Coverage, Findings};
use crate::history::{Event, FaultResult, QUORUM_LOSS, What};
use crate::measure::{leader_changes, leaders};

pub fn of(events: &[Event], index: &Index<'_>, nodes: &Nodes<'_>) -> Coverage {
    let mut coverage = Coverage::default();
    for attempt in index.sends() {
        match attempt.end {
            End::Ok(_) => coverage.acknowledged += 1,
            End::Fail { .. } => coverage.refused += 1,
            End::Info { .. } | End::Open => coverage.unknown += 1,
        }
    }
    drains(index, &mut coverage);
    coverage.terms_led = leaders(events, 0, u64::MAX).len();
    coverage.leader_changes = leader_changes(events, 0, u64::MAX);
    truncations(nodes, &mut coverage);
    for event in events {
        match &event.what {
            What::Obs { .. } => coverage.observations += 1,
            What::Boot { .. } => coverage.boots += 1,
            What::Dump { .. } => coverage.dumps += 1,
            // Quorum loss is a consequence of other faults, not a fault itself.
            What::Start { fault, .. } if fault == QUORUM_LOSS => {}
            What::Start { fault, result, .. } => {
                let counts = match result {
                    FaultResult::Installed => &mut coverage.faults,
                    FaultResult::Skipped => &mut coverage.faults_skipped,
                    FaultResult::Indeterminate => {
                        coverage.faults_indeterminate += 1;
                        continue;
                    }
                };
                *counts.entry(fault.clone()).or_default() += 1;
            }
            _ => {}
        }
    }
    coverage
}

fn drains(index: &Index<'_>, coverage: &mut Coverage) {
    let mut found: BTreeSet<&str> = BTreeSet::new();
    for drain in index.drains.iter().filter(|drain| drain.last) {
        coverage.last_drains += 1;
        coverage.records_drained += drain.got.len();
        found.extend(drain.got.iter().map(|got| got.key.as_str()));
    }
    coverage.unknown_found = found
        .iter()
        .filter_map(|key| index.message(key))
        .filter(|message| {
            message
                .attempts
                .iter()
                .all(|attempt| attempt.ack().is_none())
        })
        .count();
}

fn truncations(nodes: &Nodes<'_>, coverage: &mut Coverage) {
    for steps in nodes.steps.values() {
        let mut last = None;
        for step in steps {
            match step {
                Step::View(view) => {
                    let Some(appended) = view.appended else {
                        continue;
                    };
                    coverage.truncations += usize::from(Some(appended) < last);
                    last = Some(appended);
                }
                Step::Dump { .. } => {}
                Step::Restart { .. } | Step::Wiped => last = None,
            }
        }
    }
}

/// Reports each coverage requirement that was not met.
pub fn judge(coverage: &Coverage, floor: &Floor, findings: &mut Findings) {
    for (what, have, wanted) in [
        (
            "acknowledged sends",
            coverage.acknowledged,
            floor.acknowledged,
        ),
        ("refused sends", coverage.refused, floor.refused),
        ("unknown sends", coverage.unknown, floor.unknown),
        ("observations", coverage.observations, floor.observations),
        ("last drains", coverage.last_drains, floor.last_drains),
        (
            "changes of leader",
            coverage.leader_changes,
            floor.leader_changes,
        ),
        ("boots", coverage.boots, floor.boots),
        ("dumps", coverage.dumps, floor.dumps),
        ("faults", coverage.faults.values().sum(), floor.faults),
    ] {
        if have < wanted {
            findings.add_shortfall(format!("{have} {what}, {wanted} required"));
        }
    }
    if coverage.faults_indeterminate > 0 {
        findings.add_shortfall(format!(
            "the injection of {} faults had an unknown result",
            coverage.faults_indeterminate
        ));
    }
    for (fault, times) in &coverage.faults_skipped {
        if floor.all_faults && !coverage.faults.contains_key(fault) {
            findings.add_shortfall(format!(
                "{fault} was attempted {times} times and never injected"
            ));
        }
    }
}
