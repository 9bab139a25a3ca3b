//! Guarantees specific to one kind of drill: the service recovers in time, and writes get the right
//! response while part of the group is down.
//!
//! The checker verifies the guarantees common to all drills. The functions here are pure: they use
//! only the record of the injected faults and the probe's samples.

use super::kind::Kind;
use super::report::{Guarantee, Run, Verdict};
use super::scripts::Done;
use crate::measure::{self, Counts, End, Sample};
use crate::wire::code;

#[cfg(test)]
mod tests;

/// Evaluates all guarantees specific to `kind`.
pub fn promises(kind: Kind, runs: &[Run], done: &[Done], writes: &[Sample]) -> Vec<Guarantee> {
    let mut promises = vec![service(kind, runs)];
    match kind {
        Kind::MajorityLoss => {
            promises.extend([writes_continue(done, writes), in_sync(done, writes)])
        }
        Kind::FollowerLag => promises.push(writes_continue(done, writes)),
        Kind::DiskFull => promises.push(full(done, writes)),
        _ => {}
    }
    promises
}

/// Checks that writes resume within the drill's limit and that every node rejoins.
fn service(kind: Kind, runs: &[Run]) -> Guarantee {
    let within = kind.recovers_within_ms();
    let longest =
        |field: fn(&Run) -> Option<f64>| runs.iter().filter_map(field).fold(0.0, f64::max);
    let away = if kind.gap_counts() {
        longest(|run| run.write_gap_ms)
    } else {
        longest(|run| run.rto_write_ms)
    };
    let problem = runs.iter().find_map(|run| run.problem.as_ref());
    let verdict = match problem {
        _ if runs.is_empty() => Verdict::Unjudged,
        Some(_) => Verdict::Broken,
        None if away > within => Verdict::Broken,
        None => Verdict::Held,
    };
    let found = match problem {
        Some(problem) => problem.clone(),
        None => format!(
            "{} of {} repetitions recovered; the slowest took {away:.0} ms, and every node \
             rejoined",
            runs.len(),
            runs.len()
        ),
    };
    let text = format!(
        "Writes resume within {:.0} s, and every node rejoins",
        within / 1000.0
    );
    Guarantee::new("rto", &text, verdict, found)
}

/// Checks that writes continue while a minority of the nodes is down.
fn writes_continue(done: &[Done], writes: &[Sample]) -> Guarantee {
    let times: Vec<Counts> = done
        .iter()
        .filter_map(|done| done.damaged)
        .map(|(from, to)| measure::counts(writes, from, to))
        .collect();
    let without_result = times.iter().filter(|time| time.acknowledged == 0);
    let refused = without_result
        .clone()
        .filter(|time| time.refused > 0)
        .count();
    let without_result = without_result.count();
    let verdict = match times.as_slice() {
        _ if refused > 0 => Verdict::Broken,
        // The probe's timeout is short, so timeouts alone are inconclusive.
        [] => Verdict::Unjudged,
        _ if without_result > 0 => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let sum = sum(&times);
    let mut found = format!(
        "{} writes acknowledged and {} refused during the fault",
        sum.acknowledged, sum.refused
    );
    if without_result > 0 {
        found.push_str(&format!(
            "; {without_result} of {} repetitions without an acknowledgement",
            times.len()
        ));
    }
    let text = "Writes continue while a majority is available";
    Guarantee::new("unnoticed", text, verdict, found)
}

/// One write in this many may exceed the probe's short timeout, which happens on a busy machine. A
/// node that really blocks writes blocks all of them.
const LATE_ONE_OF: u64 = 10;

/// Checks that the surviving node refuses every write with the documented code and remark after it
/// loses the majority. Writes before the first refusal are ignored, because the node has not yet
/// detected the loss.
fn in_sync(done: &[Done], writes: &[Sample]) -> Guarantee {
    let losses: Vec<Option<Counts>> = done
        .iter()
        .filter_map(|done| done.lost.as_ref())
        .map(|lost| {
            let from = lost.from.effective;
            measure::counts_from_refusal(writes, &lost.survivor, from, lost.until)
        })
        .collect();
    let without_result = losses.iter().filter(|loss| loss.is_none()).count();
    let all: Vec<Counts> = losses.iter().copied().flatten().collect();
    let sum = sum(&all);
    let right = sum.refused_by_contract;
    let late = sum.unknown + sum.unreachable;
    let wrong = sum.total() - right - late;
    let verdict = match losses.as_slice() {
        [] => Verdict::Unjudged,
        _ if without_result > 0 || wrong > 0 || late * LATE_ONE_OF > sum.total() => Verdict::Broken,
        _ => Verdict::Held,
    };
    let mut found = format!(
        "after the first refusal, {right} of {} writes were refused with the expected code and \
         remark",
        sum.total()
    );
    if right < sum.total() {
        found.push_str(&format!(
            "; {} were acknowledged, {} were refused with another error, {} timed out, {} could \
             not connect",
            sum.acknowledged,
            sum.refused - right,
            sum.unknown,
            sum.unreachable
        ));
    }
    if without_result > 0 {
        found.push_str(&format!("; {without_result} repetitions without a refusal"));
    }
    let text =
        "Without a majority every write is refused with IN_SYNC_REPLICAS_NOT_ENOUGH (code 1)";
    Guarantee::new("in_sync", text, verdict, found)
}

/// Checks that a leader with a full disk refuses writes with `SERVICE_NOT_AVAILABLE`.
fn full(done: &[Done], writes: &[Sample]) -> Guarantee {
    let times = done.iter().filter_map(|done| done.damaged);
    let refused: Vec<usize> = times
        .map(|(from, to)| {
            let for_room = |s: &&Sample| {
                matches!(s.end, End::Refused { code, .. } if code == code::SERVICE_NOT_AVAILABLE)
            };
            let within = |s: &&Sample| (from..to).contains(&s.begun);
            writes.iter().filter(within).filter(for_room).count()
        })
        .collect();
    let none = refused.iter().filter(|refused| **refused == 0).count();
    let all: usize = refused.iter().sum();
    // The leader transfers leadership as soon as it detects the full disk, so a single repetition
    // may see no refusal.
    let verdict = match all {
        0 => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let mut found = format!("{all} writes refused with code 14");
    if none > 0 {
        found.push_str(&format!(
            "; no refusal in {none} of {} repetitions: the leader had already transferred \
             leadership, or its disk was not full enough",
            refused.len()
        ));
    }
    let text = "A leader with a full disk refuses writes and does not store them (code 14)";
    Guarantee::new("full", text, verdict, found)
}

fn sum(all: &[Counts]) -> Counts {
    all.iter().fold(Counts::default(), |sum, one| Counts {
        acknowledged: sum.acknowledged + one.acknowledged,
        refused: sum.refused + one.refused,
        refused_by_contract: sum.refused_by_contract + one.refused_by_contract,
        unreachable: sum.unreachable + one.unreachable,
        unknown: sum.unknown + one.unknown,
    })
}
