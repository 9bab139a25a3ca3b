//! Drills that measure a failover as applications see it.
//!
//! These drills compare deployments, and check the deliveries and the queues of keys. They run
//! models of RocketMQ's Java client, which know only their cached route. Each repetition starts new
//! clients on a new topic, and kills nodes at a random time of the route refresh interval. The
//! nodes stay down until every client has resumed, because a restarted node would end a pause.

use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tokio::time::sleep;

use super::guarantees::{self, Tally};
use super::rig::{AFTERWARDS, Layout, Rig, failed, stalled};
use crate::cluster::ClusterError;
use crate::drill::error::DrillError;
use crate::drill::expectations::{service, slowest};
use crate::drill::kind::Named;
use crate::drill::pauses::{Pauses, still_paused};
use crate::drill::phase::{CALIBRATION, Settings};
use crate::drill::report::{self, Drill, Run, Verdict, ms};
use crate::drill::run::{Findings, Steps, run};
use crate::drill::scripts::{Done, millis};
use crate::drill::state::HEALTHY_WITHIN;
use crate::measure::{self, Sample};
use crate::rng::Rng;
use crate::workload::Application;

/// Limit in milliseconds for a pause that does not include a route refresh.
const PAUSE_LIMIT_MS: f64 = 5_000.0;
/// Target in milliseconds for the p99 of such a pause.
const PAUSE_GOAL_MS: f64 = 1_500.0;
/// Name of the fault in the timeline.
const FAULT: &str = "kill";
/// Time in milliseconds for the consumer to catch up. It includes one route refresh.
const CATCHES_UP_WITHIN_MS: f64 = 40_000.0;
/// Time allowed for each step without a fault. It is generous, because the machine may be slow.
const STEP_WITHIN: Duration = Duration::from_secs(120);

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

impl Named for Outage {}

impl Outage {
    /// Runs the drill with the broker program `server`, and calls `progress` after each repetition.
    /// Unless all guarantees hold, the brokers' logs are copied to the output directory.
    pub async fn drill(self, server: &Path, settings: &Settings, progress: &dyn Fn(&Run)) -> Drill {
        let layout = match self {
            Outage::Direct => Layout::Group,
            Outage::GroupAddress => Layout::Balanced,
            Outage::GroupLoss => Layout::TwoGroups,
        };
        let mut rig = match Rig::start(server, layout, 3, "").await {
            Ok(rig) => rig,
            Err(error) => return self.not_run(Verdict::Unjudged, error),
        };
        rig.in_sync_within = STEP_WITHIN;
        rig.observe();
        let mut running = Running {
            outage: self,
            rig,
            writes: Vec::new(),
            tally: Tally::default(),
        };
        let drill = run(self, &mut running, settings, progress).await;
        running.rig.close(drill, settings)
    }
}

/// A drill in progress.
struct Running {
    outage: Outage,
    rig: Rig,
    /// The attempts of the unordered producer in all repetitions.
    writes: Vec<Sample>,
    tally: Tally,
}

impl Steps for Running {
    fn limit_ms(&self) -> f64 {
        match self.outage {
            Outage::GroupAddress => PAUSE_LIMIT_MS,
            _ => PAUSE_LIMIT_MS + millis(Application::ROUTE_INTERVAL),
        }
    }

    async fn repetition(&mut self, number: u32, rng: &mut Rng) -> Result<(Run, Done), DrillError> {
        let (limit_ms, rig) = (self.limit_ms(), &mut self.rig);
        rig.new_application(&format!("orders-{number}")).await?;
        let delay_ms = rng.below(Application::ROUTE_INTERVAL.as_millis() as usize);
        let from = Instant::now();
        let refresh_at = from + CALIBRATION + Duration::from_millis(delay_ms as u64);
        rig.application.start_default_clients(refresh_at);
        rig.calibrate().await?;
        wait_resumed(rig, from, None, millis(HEALTHY_WITHIN)).await?;

        let group = rig.brokers.broker_name.clone();
        let (victims, lost) = match self.outage {
            Outage::GroupLoss => ((0..rig.brokers.len()).collect(), Some(group.as_str())),
            _ => (vec![rig.wait_in_sync().await?], None),
        };
        let begun = Instant::now();
        let mut done = rig.announce(FAULT, &victims, |names| label(names, lost, refresh_at));
        rig.kill(&victims);
        let resumed = wait_resumed(rig, rig.fault_at, lost, limit_ms).await;
        sleep(AFTERWARDS).await;
        let pauses = Pauses::of(&rig.application.ledger(), lost, begun, Instant::now());
        (done.outage_ms, done.speed) = (Some(pauses.longest()), rig.speed());

        let repair_begun = rig.meter.now();
        rig.recorder.fault_end(FAULT);
        let repaired = rig.repair().await;
        rig.conclude(&mut done, resumed.and(repaired));
        done.rejoin = Some(done.until - repair_begun);
        rig.application.stop_producers().await;
        self.writes.extend(rig.samples(from));
        let run = Run {
            from_ms: ms(rig.meter.at(from)),
            to_ms: ms(done.until),
            hit: done.hit.clone(),
            producer_pause_ms: Some(pauses.producer),
            ordered_pause_ms: Some(pauses.ordered),
            consumer_pause_ms: Some(pauses.consumer),
            failed_sends: Some(rig.application.ledger().failed_sends.len() as u64),
            counts: measure::counts(&self.writes, done.begun, done.until),
            problem: done.problem.clone(),
            ..Run::default()
        };
        Ok((run, done))
    }

    async fn audit(&mut self, run: &mut Run) -> Result<(), DrillError> {
        let catch_up_ms = self.rig.speed().allowance_ms(CATCHES_UP_WITHIN_MS);
        let catch_up = Duration::from_secs_f64(catch_up_ms / 1000.0);
        let audit = self.rig.application.audit(STEP_WITHIN, catch_up).await;
        let audit = audit.map_err(failed("reading the messages back"))?;
        run.lost = Some(audit.lost.len() as u64);
        self.tally
            .add(audit, &self.rig.application.ledger(), self.rig.fault_at);
        Ok(())
    }

    fn findings(&self, runs: &[Run], done: &[Done]) -> Findings {
        let (speed, is_group_loss) = (slowest(done), self.outage == Outage::GroupLoss);
        let mut guarantees = self.tally.guarantees(is_group_loss, speed);
        let mut resumes = service(self.limit_ms(), done);
        resumes.text = resumes.text.replace("Writes", "All clients");
        guarantees.insert(1, resumes);
        let goal = (self.outage == Outage::GroupAddress).then_some(PAUSE_GOAL_MS);
        let goals = Run {
            producer_pause_ms: Some(PAUSE_GOAL_MS),
            ordered_pause_ms: goal,
            consumer_pause_ms: goal,
            ..Run::default()
        };
        Findings {
            guarantees,
            figures: report::figures(runs, &goals),
            totals: guarantees::totals(&self.tally.audit),
            measured: self.rig.measured(self.writes.clone()),
            nodes: self.rig.nodes(),
            speed,
            probe_timeout: Application::TIMEOUT,
        }
    }
}

/// Describes the kill of the `lost` group, or else of the `leader`.
fn label(leader: &str, lost: Option<&str>, refresh_at: Instant) -> String {
    let whom = lost.map_or_else(|| format!("{leader} (leader)"), str::to_owned);
    match refresh_at.checked_duration_since(Instant::now()) {
        Some(left) => format!("{whom}, {:.1} s before a route refresh", left.as_secs_f64()),
        None => format!("{whom}, after a route refresh"),
    }
}

/// Waits until every stream has completed an operation that began at or after `since`, except for
/// the deliveries from the `lost` group.
async fn wait_resumed(
    rig: &mut Rig,
    since: Instant,
    lost: Option<&str>,
    limit_ms: f64,
) -> Result<(), ClusterError> {
    let attempt = async |rig: &mut Rig| match still_paused(&rig.application.ledger(), lost, since) {
        Some(paused) => Err(stalled(&format!("{paused} makes no progress"), since)),
        None => Ok(()),
    };
    rig.patiently(limit_ms, attempt).await
}
