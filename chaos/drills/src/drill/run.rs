//! Runs the repetitions of a drill and builds its section of the report.

use std::time::{Duration, Instant};

use super::error::DrillError;
use super::expectations;
use super::group::Group;
use super::kind::{Kind, Named};
use super::pauses::Pauses;
use super::phase::Settings;
use super::report::timeline::Timeline;
use super::report::{self, Drill, Guarantee, Run, Statistic, Totals, Verdict, answers, ms};
use super::scripts::{self, Done, From, Lost, millis};
use super::state::DrillState;
use crate::measure::speed::Speed;
use crate::measure::{self, Measured, Sample};
use crate::rng::Rng;
use crate::workload::Node;

/// Fault-free time before each repetition, so that the report shows normal behaviour.
const BASELINE: Duration = Duration::from_millis(300);
/// Maximum random extension, in milliseconds, of the fault-free time before each repetition, so
/// that faults hit every point of the heartbeat interval.
const JITTER_MS: usize = 200;
/// Target in milliseconds for the time until the first refusal: `writeHoldTimeout`, which is how
/// long a leader waits for an unreachable majority, plus 100 ms.
const REFUSAL_GOAL_MS: f64 = 1_100.0;

/// The steps in which drills differ. An error of any step aborts the drill.
pub(super) trait Steps {
    /// Returns the limit for the outage in one repetition, in milliseconds.
    fn limit_ms(&self) -> f64;

    /// Prepares repetition `number`, injects the fault, repairs it, and measures the outage.
    async fn repetition(&mut self, number: u32, rng: &mut Rng) -> Result<(Run, Done), DrillError>;

    /// Checks the data after a repetition from which the group has recovered.
    async fn audit(&mut self, _run: &mut Run) -> Result<(), DrillError> {
        Ok(())
    }

    /// Checks the data after the last repetition.
    async fn finish(&mut self) -> Result<(), DrillError> {
        Ok(())
    }

    /// Evaluates the guarantees and the measurements of all repetitions.
    fn findings(&self, runs: &[Run], done: &[Done]) -> Findings;
}

/// The results from which [`run`] builds a section of the report.
pub(super) struct Findings {
    pub guarantees: Vec<Guarantee>,
    pub figures: Vec<Statistic>,
    pub totals: Totals,
    pub measured: Measured,
    pub nodes: Vec<Node>,
    pub speed: Speed,
    pub probe_timeout: Duration,
}

/// Repeats the `steps` of `drill`, and calls `progress` after each repetition. The drill stops
/// after the first repetition from which the group does not recover.
pub(super) async fn run(
    drill: impl Named,
    steps: &mut impl Steps,
    settings: &Settings,
    progress: &dyn Fn(&Run),
) -> Drill {
    let (mut runs, mut all_done) = (Vec::new(), Vec::new());
    let mut rng = Rng::new(settings.seed);
    let repeat = async {
        for number in 1..=settings.repeat.max(1) {
            let (mut run, done) = steps.repetition(number, &mut rng).await?;
            run.number = number;
            run.slow = expectations::recovery(steps.limit_ms(), &done) == Verdict::Slow;
            all_done.push(done);
            let has_recovered = run.problem.is_none();
            if has_recovered {
                steps.audit(&mut run).await?;
            }
            progress(&run);
            runs.push(run);
            if !has_recovered {
                break;
            }
        }
        steps.finish().await
    };
    let reason = repeat.await.err().map(|error| error.to_string());
    let found = steps.findings(&runs, &all_done);
    let names: Vec<_> = found.nodes.iter().map(|node| node.name.as_str()).collect();
    let until = all_done.last().map_or(0, |done| done.until);
    Drill {
        name: drill.name(),
        what: drill.what(),
        verdict: report::verdict(&found.guarantees, reason.is_none()),
        reason,
        speed: found.speed,
        warning: found.speed.warning(),
        probe_timeout_ms: millis(found.probe_timeout),
        promises: found.guarantees,
        figures: found.figures,
        runs,
        answers: answers(&found.measured.writes),
        totals: found.totals,
        timeline: Timeline::build(&found.measured, &names, 0, until),
    }
}

/// The result of [`drill`].
pub struct Drilled {
    /// The drill's section of the report.
    pub drill: Drill,
    /// The group, if it is still healthy and can be used for another drill.
    pub group: Option<Group>,
}

/// Runs one drill on `group`, and calls `progress` after each repetition.
pub async fn drill(
    kind: Kind,
    group: Group,
    settings: &Settings,
    progress: &dyn Fn(&Run),
) -> Drilled {
    if let Some(reason) = group.lacks(kind) {
        return Drilled {
            drill: kind.not_run(Verdict::Skipped, reason),
            group: Some(group),
        };
    }
    let mut state = DrillState::new(group, kind, settings);
    let drill = run(kind, &mut state, settings, progress).await;
    let healthy = drill.reason.is_none() && drill.runs.iter().all(|run| run.problem.is_none());
    let group = healthy.then_some(state.group);
    Drilled { drill, group }
}

impl Steps for DrillState {
    fn limit_ms(&self) -> f64 {
        self.kind.recovers_within_ms()
    }

    async fn repetition(&mut self, number: u32, rng: &mut Rng) -> Result<(Run, Done), DrillError> {
        self.ready(number - 1).await?;
        let from_ms = ms(self.meter.now());
        let jitter = Duration::from_millis(rng.below(JITTER_MS) as u64);
        self.measure_baseline(BASELINE + jitter).await;
        let begun = Instant::now();
        let mut done = scripts::run(self, number).await?;
        if done.problem.is_none() {
            // The repair can pause the clients too, for example if the group address moves back.
            done.problem = scripts::wait_clients(self, Instant::now()).await;
        }
        done.until = self.meter.now();
        done.by_command = self.group.by_commands();
        done.speed = self.speed();
        self.slowest = self.slowest.slowest(done.speed);
        // The report shows the same times that the verdict uses.
        let mut run = self.meter.look_at_all(|all| seen(&done, all));
        done.outage_ms = run.after_repair_ms.or(run.downtime_ms);
        run.counts = self.meter.look(|probe| seen(&done, probe)).counts;
        if let Some(clients) = self.clients.take() {
            let ledger = clients.ledger();
            let pauses = Pauses::of(&ledger, None, begun, Instant::now());
            run.client_pause_ms = Some(pauses.longest());
            run.producer_pause_ms = Some(pauses.producer);
            run.ordered_pause_ms = Some(pauses.ordered);
            run.consumer_pause_ms = Some(pauses.consumer);
            run.failed_sends = Some(ledger.failed_sends.len() as u64);
        }
        Ok((Run { from_ms, ..run }, done))
    }

    async fn finish(&mut self) -> Result<(), DrillError> {
        self.end_phase().await
    }

    fn findings(&self, runs: &[Run], done: &[Done]) -> Findings {
        let mut guarantees = self.judged.promises();
        // Insert after the most important guarantee, which is that no message is lost.
        let own = |all: &Measured| expectations::promises(self.kind, done, &all.writes);
        guarantees.splice(1..1, self.meter.look_at_all(own));
        Findings {
            guarantees,
            figures: figures(self.kind, runs),
            totals: self.judged.totals,
            measured: self.meter.look(Measured::clone),
            nodes: self.group.nodes().to_vec(),
            speed: self.slowest,
            probe_timeout: self.probe_timeout,
        }
    }
}

/// Computes the measurements of one repetition from the samples since the fault.
pub(super) fn seen(done: &Done, measured: &Measured) -> Run {
    let to = done.until;
    let writes = since(&measured.writes, done.begun);
    let reads = since(&measured.reads, done.begun);
    // A command may run for a long time before and after its fault takes effect. Assume that the
    // fault happened at the start of the longest gap.
    let damaged = |from: From, to| {
        if done.by_command {
            measure::longest_window(writes, from.start, to).map(|lost| lost.start.into())
        } else {
            Some(from)
        }
    };
    let after_repair = |repair: u64| {
        let from = damaged(repair.into(), to)?;
        measure::recovery(writes, from.start, from.effective).map(ms)
    };
    let refusal = |lost: &Lost| {
        let from = damaged(lost.from, lost.until)?;
        measure::time_to_refusal(writes, from.start, from.effective).map(ms)
    };
    let counts = match &done.lost {
        Some(lost) => measure::counts(writes, lost.from.effective, lost.until),
        None => measure::counts(writes, done.begun, to),
    };
    let gap = |samples| {
        measure::longest_window(samples, done.begun, to).map_or(0.0, |gap| ms(gap.length()))
    };
    Run {
        from_ms: ms(done.begun),
        to_ms: ms(to),
        hit: done.hit.clone(),
        downtime_ms: Some(gap(writes)),
        after_repair_ms: done.needed_repair.and_then(after_repair),
        read_pause_ms: (!reads.is_empty()).then(|| gap(reads)),
        refusal_ms: done.lost.as_ref().and_then(refusal),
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

/// Computes the statistics of all repetitions, with the goals of `kind`.
fn figures(kind: Kind, runs: &[Run]) -> Vec<Statistic> {
    let goal = kind.recovery_goal_ms();
    let goals = Run {
        downtime_ms: goal.filter(|_| !kind.ends_service()),
        client_pause_ms: kind.client_goal_ms(),
        after_repair_ms: goal,
        refusal_ms: Some(REFUSAL_GOAL_MS),
        ..Run::default()
    };
    report::figures(runs, &goals)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn downtime_is_the_time_without_writes_whenever_the_fault_and_the_repair_begin() {
        // The fault begins at 100 ms. Writes are unavailable from 1000 to 1400 ms.
        let times = (0..=1000).step_by(10).chain((1400..=7000).step_by(10));
        let mut measured = measure::acknowledged_at(times);
        measured.reads = measured.writes.clone();
        for by_command in [true, false] {
            for (needed_repair, after_repair_ms) in [(None, None), (Some(1300 * MS), Some(100.0))] {
                let done = Done {
                    begun: 100 * MS,
                    needed_repair,
                    until: 7001 * MS,
                    by_command,
                    ..Done::default()
                };
                let run = seen(&done, &measured);
                assert_eq!([run.downtime_ms, run.read_pause_ms], [Some(400.0); 2]);
                assert_eq!(run.after_repair_ms, after_repair_ms);
            }
        }
    }
}
