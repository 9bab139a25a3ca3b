//! Drills that measure a failover as applications see it.
//!
//! The probe of the other drills tries all nodes, so it measures the group. These drills run models
//! of RocketMQ's Java client, which know only their cached route. Each repetition starts new
//! clients on a new topic, and kills nodes at a random time of the route refresh interval. The
//! nodes stay down until every client has resumed, because a restarted node would end a pause.

mod outcome;
mod stage;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tokio::time::sleep;

use self::outcome::{Pauses, Tally};
use self::stage::Stage;
use super::expectations::{recovery, service};
use super::kind;
use super::phase::{CALIBRATION, Meter, Settings};
use super::procedures::rig::sample;
use super::report::{self, Drill, Run, Timeline, Verdict, answers, ms};
use super::scripts::{Done, may_wait, millis};
use super::state::HEALTHY_WITHIN;
use crate::cluster::{ClusterError, Observed, observe_all};
use crate::history::Recorder;
use crate::measure::speed::Speed;
use crate::measure::{self, LABEL, Measured, NODES, Sample};
use crate::rng::Rng;
use crate::workload::{JavaClients, Stream};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the clients keep running after all of them have resumed.
const AFTERWARDS: Duration = Duration::from_millis(500);
/// Limit in milliseconds for a pause that does not include a route refresh.
const PAUSE_LIMIT_MS: f64 = 5_000.0;
/// Target in milliseconds for the p99 of such a pause.
const PAUSE_GOAL_MS: f64 = 1_500.0;
/// Name of the fault in the timeline.
const FAULT: &str = "kill";

/// A drill with applications. The doc comment of each variant is shown in the help and the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Outage {
    /// The leader is killed. Clients connect to the nodes in their routes, which they refresh every
    /// 30 s.
    Direct,
    /// The leader is killed. Clients connect through a group address, and all their connections
    /// lead to that leader.
    GroupAddress,
    /// All nodes of one of two broker groups are killed. The consumer's pause is that of the other
    /// group's queues.
    GroupLoss,
}

impl Outage {
    /// Returns all drills, in the order in which they run.
    pub fn all() -> &'static [Outage] {
        Outage::value_variants()
    }

    /// Returns the description shown to operators.
    pub fn what(self) -> String {
        kind::description(self)
    }

    /// Runs the drill with the broker program `server`, and calls `progress` after each repetition.
    /// The drill stops after the first repetition from which a client does not recover. Unless all
    /// guarantees hold, the brokers' logs are copied to the output directory.
    pub async fn drill(
        self,
        server: &Path,
        settings: &Settings,
        progress: impl FnMut(&Run),
    ) -> Drill {
        let groups = if self == Outage::GroupLoss { 2 } else { 1 };
        let drill = match Stage::start(server, groups, self == Outage::GroupAddress).await {
            Ok(stage) => {
                let mut running = Running::new(self, stage);
                let outcome = running.repeat(settings, progress).await;
                let drill = running.report(outcome.err().map(|error| error.to_string()));
                if drill.verdict != Verdict::Held || settings.keep_histories {
                    running.stage.copy_logs(&settings.out, &self.to_string());
                }
                drill
            }
            Err(error) => Drill {
                verdict: Verdict::Unjudged,
                reason: Some(error.to_string()),
                ..Drill::default()
            },
        };
        Drill {
            name: self.to_string(),
            what: self.what(),
            ..drill
        }
    }

    /// Returns the limit in milliseconds for the pause of any client.
    fn limit_ms(self) -> f64 {
        match self {
            Outage::GroupAddress => PAUSE_LIMIT_MS,
            _ => PAUSE_LIMIT_MS + millis(JavaClients::ROUTE_INTERVAL),
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&kind::name(*self))
    }
}

/// A drill in progress.
struct Running {
    outage: Outage,
    stage: Stage,
    meter: Meter,
    /// Records the faults and the brokers' roles for the timeline.
    recorder: Arc<Recorder>,
    /// The attempts of the unordered producer in all repetitions.
    writes: Vec<Sample>,
    runs: Vec<Run>,
    done: Vec<Done>,
    tally: Tally,
}

impl Running {
    fn new(outage: Outage, stage: Stage) -> Running {
        let meter = Meter::start(true);
        Running {
            outage,
            stage,
            recorder: meter.recorder_in_memory(),
            meter,
            writes: Vec::new(),
            runs: Vec::new(),
            done: Vec::new(),
            tally: Tally::default(),
        }
    }

    async fn repeat(
        &mut self,
        settings: &Settings,
        mut progress: impl FnMut(&Run),
    ) -> Result<(), ClusterError> {
        let observe = |nodes: Vec<_>| {
            let nodes = nodes.into_iter().map(Observed::from);
            observe_all(nodes.collect(), &self.recorder)
        };
        let _observers = Vec::from_iter(self.stage.nodes().into_iter().map(observe));
        let mut rng = Rng::new(settings.seed);
        for number in 1..=settings.repeat {
            let delay_ms = rng.below(JavaClients::ROUTE_INTERVAL.as_millis() as usize);
            let refresh_after = Duration::from_millis(delay_ms as u64);
            let run = self.repetition(number, refresh_after).await?;
            progress(&run);
            let recovered = run.problem.is_none();
            self.runs.push(run);
            if !recovered {
                break;
            }
        }
        Ok(())
    }

    /// Runs one repetition, whose clients refresh their routes about `refresh_after` the fault.
    async fn repetition(
        &mut self,
        number: u32,
        refresh_after: Duration,
    ) -> Result<Run, ClusterError> {
        let topic = format!("orders-{number}");
        let route = self.stage.prepare(&topic).await?;
        let (from, name_server) = (Instant::now(), self.stage.name_server());
        let refresh_at = from + CALIBRATION + refresh_after;
        let queues = self.stage.queues();
        let mut clients = JavaClients::start(name_server, &topic, &route, &queues, refresh_at);
        self.meter.stalls.reset();
        sleep(CALIBRATION).await;
        let startup_ms = millis(HEALTHY_WITHIN);
        self.wait_resumed(&clients, from, None, startup_ms).await?;
        let baseline = Speed::of_sends(&self.samples(&clients));

        let is_loss = self.outage == Outage::GroupLoss;
        let victims = self.stage.victims(is_loss).await?;
        let lost = is_loss.then(|| self.stage.last_group());
        let begun = Instant::now();
        let mut done = self.kill(&victims, clients.refresh_at);
        let (effective, limit_ms) = (Instant::now(), self.outage.limit_ms());
        let resumed = self.wait_resumed(&clients, effective, lost.as_deref(), limit_ms);
        let resumed = resumed.await;
        sleep(AFTERWARDS).await;
        let pauses = Pauses::of(&clients.seen(), lost.as_deref(), begun, Instant::now());
        done.outage_ms = Some(pauses.longest());
        done.speed = baseline.slowest(self.meter.stalls.speed());

        let repaired = self.meter.now();
        self.recorder.fault_end(FAULT);
        if let Err(error) = async { resumed.and(self.stage.repair().await) }.await {
            done.crashed = matches!(error, ClusterError::Ended { .. });
            done.problem = Some(error.to_string());
        }
        done.until = self.meter.now();
        done.rejoin = Some(done.until - repaired);
        clients.stop_producers().await;
        self.writes.extend(self.samples(&clients));
        let mut run = Run {
            number,
            from_ms: ms(self.meter.at(from)),
            to_ms: ms(done.until),
            hit: done.hit.clone(),
            producer_pause_ms: Some(pauses.producer),
            ordered_pause_ms: Some(pauses.ordered),
            consumer_pause_ms: Some(pauses.consumer),
            failed_sends: Some(clients.seen().failed_sends.len() as u64),
            counts: measure::counts(&self.writes, done.begun, done.until),
            problem: done.problem.clone(),
            slow: recovery(limit_ms, &done) == Verdict::Slow,
            ..Run::default()
        };
        let speed = done.speed;
        self.done.push(done);
        if run.problem.is_none() {
            let stored = self.stage.read(&topic).await?;
            run.lost = Some(self.tally.add(&clients, &stored, effective, speed).await);
        }
        Ok(run)
    }

    /// Kills the `victims` of the last group.
    fn kill(&mut self, victims: &[usize], refresh_at: Instant) -> Done {
        let nodes = self.stage.nodes().pop().unwrap_or_default();
        let names = Vec::from_iter(victims.iter().map(|at| nodes[*at].name.as_str())).join(", ");
        let whom = match self.outage {
            Outage::GroupLoss => self.stage.last_group(),
            _ => format!("{names} (leader)"),
        };
        let hit = match refresh_at.checked_duration_since(Instant::now()) {
            Some(left) => format!("{whom}, {:.1} s before a route refresh", left.as_secs_f64()),
            None => format!("{whom}, after a route refresh"),
        };
        let begun = self.meter.now();
        self.recorder
            .fault_start(FAULT, &[(LABEL, &hit), (NODES, &names)]);
        self.stage.kill(victims);
        Done {
            hit,
            begun,
            ..Done::default()
        }
    }

    /// Waits until every stream has completed an operation that began at or after `since`, except
    /// for the deliveries from the `lost` group.
    async fn wait_resumed(
        &mut self,
        clients: &JavaClients,
        since: Instant,
        lost: Option<&str>,
        limit_ms: f64,
    ) -> Result<(), ClusterError> {
        loop {
            self.stage.check_alive()?;
            let Some(paused) = outcome::still_paused(&clients.seen(), lost, since) else {
                return Ok(());
            };
            if !may_wait(self.meter.stalls.speed(), since, limit_ms) {
                let waited = format!("waited for {} s", since.elapsed().as_secs());
                let what = format!("{paused} makes no progress");
                return Err(ClusterError::wrong(what, waited));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the attempts of the unordered producer, on the meter's time axis.
    fn samples(&self, clients: &JavaClients) -> Vec<Sample> {
        let (seen, nodes) = (clients.seen(), self.stage.nodes().concat());
        let own = seen.attempts.iter().filter(|it| it.0 == Stream::Producer);
        Vec::from_iter(own.map(|(_, sent)| sample(sent, &nodes, &self.meter)))
    }

    /// Builds the report section. `reason` is the error that aborted the drill, if any.
    fn report(&self, reason: Option<String>) -> Drill {
        let speeds = self.done.iter().map(|done| done.speed);
        let speed = speeds.fold(Speed::default(), Speed::slowest);
        let limit_ms = self.outage.limit_ms();
        let mut promises = (self.tally).guarantees(self.outage == Outage::GroupLoss, speed);
        let mut resumes = service(limit_ms, &self.done);
        resumes.text = resumes.text.replace("Writes", "All clients");
        promises.insert(1, resumes);
        let mut measured = self.meter.look(Measured::clone);
        measured.writes.clone_from(&self.writes);
        let nodes = self.stage.nodes().concat();
        let names = Vec::from_iter(nodes.iter().map(|node| node.name.as_str()));
        let until = self.done.last().map_or(0, |done| done.until);
        let goal = (self.outage == Outage::GroupAddress).then_some(PAUSE_GOAL_MS);
        Drill {
            verdict: report::verdict(&promises, reason.is_none()),
            reason,
            speed,
            warning: speed.warning(),
            probe_timeout_ms: millis(JavaClients::SEND_TIMEOUT),
            promises,
            figures: report::pauses(&self.runs, PAUSE_GOAL_MS, goal),
            runs: self.runs.clone(),
            answers: answers(&measured.writes),
            totals: self.tally.totals(),
            timeline: Timeline::build(&measured, &names, 0, until),
            ..Drill::default()
        }
    }
}
