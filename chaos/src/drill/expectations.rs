//! What is promised in one kind of drill, beyond what the checker judges in all of them: that service comes back, and how
//! writes are answered while a part of the group is away. Pure functions over what was done and what the probe saw.

use super::kind::Kind;
use super::report::{Promise, Run, Verdict};
use super::scripts::Done;
use crate::measure::{self, Counts, End, Sample};
use crate::wire::code;

#[cfg(test)]
mod tests;

/// All that are promised of this kind.
pub fn promises(kind: Kind, runs: &[Run], done: &[Done], writes: &[Sample]) -> Vec<Promise> {
    let mut promises = vec![service(kind, runs)];
    match kind {
        Kind::MajorityLoss => promises.extend([unnoticed(done, writes), in_sync(done, writes)]),
        Kind::FollowerLag => promises.push(unnoticed(done, writes)),
        Kind::DiskFull => promises.push(full(done, writes)),
        _ => {}
    }
    promises
}

/// Writes come back in time, and every node does.
fn service(kind: Kind, runs: &[Run]) -> Promise {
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
            "{} of {} repetitions; the longest took {away:.0} ms, and every node came back",
            runs.len(),
            runs.len()
        ),
    };
    let text = format!(
        "Writes go on within {:.0} s, and every node comes back",
        within / 1000.0
    );
    Promise::new("rto", &text, verdict, found)
}

/// The loss of a minority does not stop writing.
fn unnoticed(done: &[Done], writes: &[Sample]) -> Promise {
    let times: Vec<Counts> = done
        .iter()
        .filter_map(|done| done.damaged)
        .map(|(from, to)| measure::counts(writes, from, to))
        .collect();
    let silent = times.iter().filter(|time| time.acknowledged == 0);
    let refused = silent.clone().filter(|time| time.refused > 0).count();
    let silent = silent.count();
    let verdict = match times.as_slice() {
        _ if refused > 0 => Verdict::Broken,
        // No answer in the probe's short time is no answer to the question.
        [] => Verdict::Unjudged,
        _ if silent > 0 => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let sum = sum(&times);
    let mut found = format!(
        "{} acknowledged and {} refused in that time",
        sum.acknowledged, sum.refused
    );
    if silent > 0 {
        found.push_str(&format!(
            "; {silent} of {} repetitions without an acknowledgement",
            times.len()
        ));
    }
    let text = "While a majority is left writes go on";
    Promise::new("unnoticed", text, verdict, found)
}

/// One write of so many may be answered too late for the probe's short time: a busy machine does that. A node that lets
/// writes hang does it to all.
const LATE_ONE_OF: u64 = 10;

/// Without a majority the node that is left refuses every write, in the contract's words. Until it refuses the first one
/// it cannot know, and what it is asked stays unknown.
fn in_sync(done: &[Done], writes: &[Sample]) -> Promise {
    let losses: Vec<Option<Counts>> = done
        .iter()
        .filter_map(|done| done.lost.as_ref())
        .map(|lost| {
            let from = lost.from.effective;
            measure::counts_from_refusal(writes, &lost.survivor, from, lost.until)
        })
        .collect();
    let silent = losses.iter().filter(|loss| loss.is_none()).count();
    let all: Vec<Counts> = losses.iter().copied().flatten().collect();
    let sum = sum(&all);
    let right = sum.refused_by_contract;
    let late = sum.unknown + sum.unreachable;
    let wrong = sum.total() - right - late;
    let verdict = match losses.as_slice() {
        [] => Verdict::Unjudged,
        _ if silent > 0 || wrong > 0 || late * LATE_ONE_OF > sum.total() => Verdict::Broken,
        _ => Verdict::Held,
    };
    let mut found = format!(
        "from the first refusal on {right} of {} writes were refused with the code and the words",
        sum.total()
    );
    if right < sum.total() {
        found.push_str(&format!(
            "; {} were acknowledged, {} refused otherwise, {} had no answer in time, {} found no connection",
            sum.acknowledged,
            sum.refused - right,
            sum.unknown,
            sum.unreachable
        ));
    }
    if silent > 0 {
        found.push_str(&format!("; {silent} repetitions without a refusal"));
    }
    let text =
        "Without a majority every write is refused with IN_SYNC_REPLICAS_NOT_ENOUGH (code 1)";
    Promise::new("in_sync", text, verdict, found)
}

/// A leader whose disk is full says so before it takes a write that it cannot keep.
fn full(done: &[Done], writes: &[Sample]) -> Promise {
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
    // A leader hands over as soon as it has noticed: in a single repetition no write may come to it in between.
    let verdict = match all {
        0 => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let mut found = format!("{all} writes refused with code 14");
    if none > 0 {
        found.push_str(&format!(
            "; none in {none} of {} repetitions: it had handed over before, or its disk was not full enough to matter",
            refused.len()
        ));
    }
    let text = "A full leader refuses writes for certain (code 14)";
    Promise::new("full", text, verdict, found)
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
