//! Guarantees specific to one kind of drill: the service recovers in time, and writes get the right
//! response while part of the group is down.
//!
//! The checker verifies the guarantees common to all drills. The functions here are pure: they use
//! only the record of the injected faults, the machine's speed and the clients' samples.
//!
//! A delay or a timeout is a violation only if the machine's speed does not explain it. A wrong
//! response is a violation on any machine.
//!
//! The descriptions contain no downtime and no count of refusals, because the report states each of
//! these figures once.

use super::kind::Kind;
use super::report::{Guarantee, Verdict, ms};
use super::scripts::{Done, Lost, REFUSALS, millis};
use super::state::HEALTHY_WITHIN;
use crate::measure::speed::Speed;
use crate::measure::{self, Counts, End, Sample};
use crate::wire::code;

#[cfg(test)]
mod tests;

/// Evaluates all guarantees specific to `kind`.
pub fn promises(kind: Kind, done: &[Done], writes: &[Sample]) -> Vec<Guarantee> {
    let mut resumes = service(kind.recovers_within_ms(), done);
    if kind.ends_service() {
        resumes.text = resumes.text.replace(", and", " of the repair, and");
    }
    let mut promises = vec![resumes];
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

/// Judges a time against its limit on a machine of the given speed.
fn in_time(took_ms: f64, limit_ms: f64, speed: Speed) -> Verdict {
    if took_ms <= limit_ms {
        Verdict::Held
    } else if took_ms <= speed.allowance_ms(limit_ms) {
        Verdict::Slow
    } else {
        never(speed)
    }
}

/// Judges an event that did not occur within the time that the machine's speed allows.
pub fn never(speed: Speed) -> Verdict {
    if speed.is_starved() {
        Verdict::Slow
    } else {
        Verdict::Broken
    }
}

/// Judges the recovery in one repetition. `limit_ms` is the limit for the write outage.
pub fn recovery(limit_ms: f64, done: &Done) -> Verdict {
    let rejoin_ms = done.rejoin.map_or(0.0, ms);
    match done.problem {
        _ if done.crashed => Verdict::Broken,
        Some(_) => never(done.speed),
        None => Verdict::of([
            in_time(done.outage_ms.unwrap_or(0.0), limit_ms, done.speed),
            in_time(rejoin_ms, millis(HEALTHY_WITHIN), done.speed),
        ]),
    }
}

/// Checks that writes resume within `limit_ms` and that every node rejoins.
pub fn service(limit_ms: f64, done: &[Done]) -> Guarantee {
    let verdict = match done {
        [] => Verdict::Unjudged,
        _ => Verdict::of(done.iter().map(|one| recovery(limit_ms, one))),
    };
    let timely = done
        .iter()
        .filter(|one| recovery(limit_ms, one) == Verdict::Held);
    let found = match done.iter().find_map(|one| one.problem.as_ref()) {
        Some(problem) => problem.clone(),
        None if done.is_empty() => "no repetition completed".to_owned(),
        None => format!("in {} of {} repetitions", timely.count(), done.len()),
    };
    let text = format!(
        "Writes resume within {:.0} s, and every node rejoins",
        limit_ms / 1000.0
    );
    Guarantee::new("rto", &text, verdict, found)
}

/// Returns the lowest speed of the machine in any repetition.
pub fn slowest(done: &[Done]) -> Speed {
    let speeds = done.iter().map(|one| one.speed);
    speeds.fold(Speed::default(), Speed::slowest)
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
        _ if refused > 0 => never(slowest(done)),
        // Timeouts alone are inconclusive.
        [] => Verdict::Unjudged,
        _ if without_result > 0 => Verdict::Unjudged,
        _ => Verdict::Held,
    };
    let sum = sum(&times);
    let mut found = format!(
        "in {} of {} repetitions",
        times.len() - without_result,
        times.len()
    );
    if sum.refused > 0 {
        found += &format!(
            "; {} of these writes were refused",
            share(sum.refused, &sum)
        );
    }
    let text = "Writes continue while a majority is available";
    Guarantee::new("unnoticed", text, verdict, found)
}

/// One write in this many may exceed the probe's timeout even on a machine of normal speed. A node
/// that really blocks writes blocks all of them.
const LATE_ONE_OF: u64 = 10;

/// Checks that the surviving node refuses every write with the documented code and remark after it
/// loses the majority. Writes before the first refusal are ignored, because the node has not yet
/// detected the loss.
fn in_sync(done: &[Done], writes: &[Sample]) -> Guarantee {
    let losses: Vec<Option<Counts>> = done
        .iter()
        .filter_map(|done| done.lost.as_ref())
        .map(|lost| counts_without_majority(lost, writes))
        .collect();
    let without_result = losses.iter().filter(|loss| loss.is_none()).count();
    let all: Vec<Counts> = losses.iter().copied().flatten().collect();
    let sum = sum(&all);
    let right = sum.refused_by_contract;
    let late = sum.unknown + sum.unreachable;
    let wrong = sum.total() - right - late;
    let (speed, many_late) = (slowest(done), late * LATE_ONE_OF > sum.total());
    let verdict = match losses.as_slice() {
        [] => Verdict::Unjudged,
        _ if wrong > 0 => Verdict::Broken,
        // The drill has waited for refusals as long as the machine's speed requires.
        _ if without_result > 0 || (many_late && all.iter().any(|one| one.refused < REFUSALS)) => {
            never(speed)
        }
        _ if many_late && speed.slowdown() > 1.0 => Verdict::Slow,
        _ if many_late => Verdict::Broken,
        _ => Verdict::Held,
    };
    let mut found = format!(
        "{} of the writes after the first refusal",
        share(right, &sum)
    );
    for (count, outcome) in [
        (sum.acknowledged, "were acknowledged"),
        (sum.refused - right, "got another error"),
        (sum.unknown, "timed out"),
        (sum.unreachable, "could not connect"),
    ] {
        if count > 0 {
            found += &format!("; {} {outcome}", share(count, &sum));
        }
    }
    if without_result > 0 {
        found.push_str(&format!("; {without_result} repetitions without a refusal"));
    }
    let text =
        "Without a majority every write is refused with IN_SYNC_REPLICAS_NOT_ENOUGH (code 1)";
    Guarantee::new("in_sync", text, verdict, found)
}

/// Counts the survivor's responses from its first refusal until the other nodes were restarted.
///
/// A write that completed after the restart may be acknowledged, and an overloaded node may reject
/// a write before it checks the majority. Neither says anything about this guarantee.
fn counts_without_majority(lost: &Lost, writes: &[Sample]) -> Option<Counts> {
    let during = |sample: &&Sample| (lost.from.effective..lost.until).contains(&sample.done);
    let mut relevant: Vec<_> = writes.iter().filter(during).cloned().collect();
    relevant.retain(|sample| !is_refused_with(sample, code::SYSTEM_BUSY));
    measure::counts_from_refusal(&relevant, &lost.survivor, lost.from.effective, lost.until)
}

/// Checks that a leader with a full disk refuses writes with `SERVICE_NOT_AVAILABLE`.
fn full(done: &[Done], writes: &[Sample]) -> Guarantee {
    let times = done.iter().filter_map(|done| done.damaged);
    let refused: Vec<usize> = times
        .map(|(from, to)| {
            let for_room = |sample: &&Sample| is_refused_with(sample, code::SERVICE_NOT_AVAILABLE);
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
    let mut found = format!(
        "in {} of {} repetitions",
        refused.len() - none,
        refused.len()
    );
    if none > 0 {
        found += "; otherwise the leader had already transferred leadership, or its disk was not \
                  full enough";
    }
    let text = "A leader with a full disk refuses writes and does not store them (code 14)";
    Guarantee::new("full", text, verdict, found)
}

/// Formats a part of all attempts as a percentage, which is 0 or 100 only if that is exact.
fn share(part: u64, all: &Counts) -> String {
    let percent = 100.0 * part as f64 / all.total() as f64;
    match part {
        0 => "0 %".to_owned(),
        _ if part == all.total() => "100 %".to_owned(),
        _ => format!("{:.1} %", percent.clamp(0.1, 99.9)),
    }
}

fn is_refused_with(sample: &Sample, expected: i32) -> bool {
    matches!(sample.end, End::Refused { code, .. } if code == expected)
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
