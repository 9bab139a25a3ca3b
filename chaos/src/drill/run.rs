//! Runs the repetitions of a drill and builds its section of the report.

use std::time::Duration;

use super::error::DrillError;
use super::expectations;
use super::group::Group;
use super::kind::Kind;
use super::phase::Settings;
use super::report::timeline::Timeline;
use super::report::{self, Drill, Run, Statistic, Verdict, answers, ms};
use super::scripts::{self, Done, From, Lost, millis};
use super::state::DrillState;
use crate::measure::{self, Measured, Sample};
use crate::rng::Rng;

/// Fault-free time before each repetition, so that the report shows normal behaviour.
const BASELINE: Duration = Duration::from_millis(300);
/// Maximum random extension, in milliseconds, of the fault-free time before each repetition, so
/// that faults hit every point of the heartbeat interval.
const JITTER_MS: usize = 200;

/// The result of [`drill`].
pub struct Drilled {
    /// The drill's section of the report.
    pub drill: Drill,
    /// The group, if it is still healthy and can be used for another drill.
    pub group: Option<Group>,
}

/// Runs one drill, and calls `progress` after each repetition. The drill stops after the first
/// repetition from which the group does not recover.
pub async fn drill(
    kind: Kind,
    group: Group,
    settings: &Settings,
    mut progress: impl FnMut(&Run),
) -> Drilled {
    if let Some(reason) = group.lacks(kind) {
        return Drilled {
            drill: skipped(kind, reason),
            group: Some(group),
        };
    }
    let mut state = DrillState::new(group, &kind.name(), settings);
    let (mut runs, mut done) = (Vec::new(), Vec::new());
    let outcome = repeat(kind, &mut state, |run, what| {
        progress(&run);
        runs.push(run);
        done.push(what);
    })
    .await;
    let healthy = outcome.is_ok() && runs.iter().all(|run| run.problem.is_none());
    let reason = outcome.err().map(|error| error.to_string());
    let until = done.last().map_or(0, |done| done.until);
    let names: Vec<&str> = state.group.names().collect();
    let (judged, figures) = (&state.judged, figures(kind, &runs));
    let mut promises = judged.promises();
    // Insert after the most important guarantee, which is that no message is lost.
    let own = |all: &Measured| expectations::promises(kind, &done, &all.writes);
    promises.splice(1..1, state.meter.look_at_all(own));
    let drill = state.meter.look(|measured| Drill {
        name: kind.name(),
        what: kind.what(),
        verdict: report::verdict(&promises, reason.is_none()),
        reason,
        speed: state.slowest,
        warning: state.slowest.warning(),
        probe_timeout_ms: millis(state.probe_timeout),
        promises,
        figures,
        runs,
        answers: answers(&measured.writes),
        totals: judged.totals,
        timeline: Timeline::build(measured, &names, 0, until),
    });
    Drilled {
        drill,
        group: healthy.then_some(state.group),
    }
}

/// Returns the report section of a drill that could not start because of `error`.
pub fn aborted(kind: Kind, error: &DrillError) -> Drill {
    Drill {
        verdict: Verdict::Unjudged,
        ..skipped(kind, error.to_string())
    }
}

/// Returns the report section of a drill that was skipped for `reason`.
pub fn skipped(kind: Kind, reason: String) -> Drill {
    Drill {
        name: kind.name(),
        what: kind.what(),
        reason: Some(reason),
        ..Drill::default()
    }
}

async fn repeat(
    kind: Kind,
    state: &mut DrillState,
    mut ended: impl FnMut(Run, Done),
) -> Result<(), DrillError> {
    let mut rng = Rng::new(state.settings.seed);
    for number in 1..=state.settings.repeat.max(1) {
        state.ready().await?;
        let from = state.meter.now();
        let jitter = Duration::from_millis(rng.below(JITTER_MS) as u64);
        state.measure_baseline(BASELINE + jitter).await;
        let mut done = scripts::run(kind, state).await?;
        done.until = state.meter.now();
        done.by_command = state.group.by_commands();
        done.speed = state.speed();
        state.slowest = state.slowest.slowest(done.speed);
        let by_all = state.meter.look_at_all(|all| seen(&done, all));
        done.outage_ms = if kind.gap_counts() {
            by_all.write_gap_ms
        } else {
            by_all.rto_write_ms
        };
        let run = state.meter.look(|measured| Run {
            number,
            from_ms: ms(from),
            slow: expectations::recovery(kind.recovers_within_ms(), &done) == Verdict::Slow,
            ..seen(&done, measured)
        });
        let broken = run.problem.is_some();
        ended(run, done);
        if broken {
            break;
        }
    }
    state.finish().await
}

/// Computes the measurements of one repetition from the probe's samples since the fault.
pub(super) fn seen(done: &Done, measured: &Measured) -> Run {
    let to = done.until;
    let writes = since(&measured.writes, done.begun);
    let reads = since(&measured.reads, done.begun);
    // A command may run for a long time before and after its fault takes effect. Assume that the
    // fault happened at the start of the longest gap.
    let damaged = |samples: &[Sample], from: From, to| {
        if done.by_command {
            measure::longest_window(samples, from.start, to).map(|lost| lost.start.into())
        } else {
            Some(from)
        }
    };
    let recovery = |samples| {
        let from = damaged(samples, done.recovers?, to)?;
        measure::recovery(samples, from.start, from.effective).map(ms)
    };
    let refusal = |lost: &Lost| {
        let from = damaged(writes, lost.from, lost.until)?;
        measure::time_to_refusal(writes, from.start, from.effective).map(ms)
    };
    let first_failure = || {
        let from = damaged(writes, done.begun.into(), to)?;
        measure::first_failure_to_success(writes, from.start, to).map(ms)
    };
    let counts = match &done.lost {
        Some(lost) => measure::counts(writes, lost.from.effective, lost.until),
        None => measure::counts(writes, done.begun, to),
    };
    let gap = measure::longest_window(writes, done.begun, to);
    Run {
        from_ms: ms(done.begun),
        to_ms: ms(to),
        hit: done.hit.clone(),
        rto_write_ms: recovery(writes),
        rto_openchaos_ms: done.is_outage.then(first_failure).flatten(),
        rto_read_ms: recovery(reads),
        refusal_ms: done.lost.as_ref().and_then(refusal),
        write_gap_ms: Some(gap.map_or(0.0, |gap| ms(gap.length()))),
        rejoin_ms: done.rejoin.map(ms),
        counts,
        problem: done.problem.clone(),
        ..Run::default()
    }
}

/// Returns the samples that completed at or after `from`. `samples` is sorted by completion.
fn since(samples: &[Sample], from: u64) -> &[Sample] {
    &samples[samples.partition_point(|sample| sample.done < from)..]
}

/// Computes the statistics of all repetitions, with the labels and goals of `kind`.
fn figures(kind: Kind, runs: &[Run]) -> Vec<Statistic> {
    let write = if kind.ends_service() {
        "Repair to the first acknowledged write"
    } else {
        "Fault to the first acknowledged write (RTO)"
    };
    let goal = kind.recovery_goal_ms();
    let gap_counts = kind.gap_counts();
    report::figures(
        runs,
        write,
        goal.filter(|_| !gap_counts),
        goal.filter(|_| gap_counts),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn the_run_time_of_a_command_is_no_downtime() {
        // The command runs from 100 to 5600 ms. Writes are unavailable from 1000 to 1400 ms.
        let times = (0..=1000).step_by(10).chain((1400..=7000).step_by(10));
        let mut measured = measure::acknowledged_at(times);
        measured.reads = measured.writes.clone();
        for (by_command, expected) in [(true, 400.0), (false, 5510.0)] {
            let done = Done {
                begun: 100 * MS,
                recovers: Some(From {
                    start: 100 * MS,
                    effective: 5600 * MS,
                }),
                until: 7001 * MS,
                by_command,
                ..Done::default()
            };
            let run = seen(&done, &measured);
            assert_eq!(run.write_gap_ms, Some(400.0));
            assert_eq!(run.rto_write_ms, Some(expected), "{by_command}");
            assert_eq!(run.rto_read_ms, Some(expected), "{by_command}");
        }
    }
}
