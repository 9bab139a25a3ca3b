//! State of a running drill. The repetitions are divided into phases, which are recorded and
//! checked separately, so that histories stay small for any number of repetitions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::created::Resources;
use super::error::DrillError;
use super::group::Group;
use super::judge::Judged;
use super::judge::claims::Claims;
use super::kind::{Kind, Named};
use super::phase::{CALIBRATION, Meter, Phase, PhaseTarget, Settings, create_topic, unique_name};
use super::{clients, preconditions};
use crate::history::Recorder;
use crate::measure::speed::Speed;
use crate::workload::Application;

/// Number of repetitions of a drill that share one history. They produce a few tens of thousands of
/// messages.
const RUNS_PER_PHASE: u32 = 15;
/// Replaces [`RUNS_PER_PHASE`] if each repetition may wait for a route refresh.
const LONG_RUNS_PER_PHASE: u32 = 3;
/// Time allowed for all nodes to rejoin and catch up.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// A running drill: the group, the measurements and the current phase.
pub struct DrillState {
    pub group: Group,
    pub settings: Settings,
    pub judged: Judged,
    /// The recorder of the current phase.
    pub recorder: Arc<Recorder>,
    pub kind: Kind,
    pub meter: Meter,
    /// The clients that follow routes. Each repetition has its own.
    pub clients: Option<Application>,
    /// The node whose machine was silent in the previous repetition.
    pub last_silent: Option<usize>,
    name_servers: Vec<SocketAddr>,
    phase: Option<Phase>,
    /// The machine's speed before the fault of the current repetition.
    baseline: Speed,
    /// The lowest speed of the machine since the drill began.
    pub slowest: Speed,
    /// The probe's longest timeout in any phase.
    pub probe_timeout: Duration,
}

impl DrillState {
    pub fn new(group: Group, kind: Kind, settings: &Settings) -> DrillState {
        DrillState {
            meter: Meter::start(!group.by_commands()),
            group,
            settings: settings.clone(),
            judged: Judged::default(),
            recorder: Arc::new(Recorder::in_memory(|| 0)),
            kind,
            clients: None,
            last_silent: None,
            name_servers: Vec::new(),
            phase: None,
            baseline: Speed::default(),
            slowest: Speed::default(),
            probe_timeout: settings.probe_timeout,
        }
    }

    /// Lets the clients run without a fault for `length`, and measures the machine's speed.
    pub async fn measure_baseline(&mut self, length: Duration) {
        let since = self.meter.now();
        self.meter.stalls.reset();
        tokio::time::sleep(length).await;
        let calibrated = self.phase.as_ref().map(|phase| phase.speed);
        // Only the latency is carried over, because a stall delays nothing once it has ended.
        let calibrated = Speed {
            latency_ms: calibrated.unwrap_or_default().latency_ms,
            ..Speed::default()
        };
        self.baseline = self.meter.latency_since(since).slowest(calibrated);
    }

    /// Returns the machine's speed in the current repetition so far.
    pub fn speed(&self) -> Speed {
        self.baseline.slowest(self.meter.stalls.speed())
    }

    /// Prepares the repetition after the `completed` ones, starting a new phase if necessary.
    pub async fn ready(&mut self, completed: u32) -> Result<(), DrillError> {
        let runs_per_phase = if self.kind.outlasts_clients() && !self.settings.downtime_only {
            LONG_RUNS_PER_PHASE
        } else {
            RUNS_PER_PHASE
        };
        if completed.is_multiple_of(runs_per_phase) {
            self.end_phase().await?;
            self.begin(completed / runs_per_phase + 1).await?;
        }
        if !self.settings.downtime_only {
            self.group.prefer_leader().await?;
            let started = clients::start(
                self.group.nodes(),
                &self.name_servers,
                &self.settings.created,
            );
            self.clients = Some(Box::pin(started).await?);
        }
        Ok(())
    }

    async fn begin(&mut self, number: u32) -> Result<(), DrillError> {
        let checked = preconditions::check(&self.group, self.kind, HEALTHY_WITHIN);
        self.name_servers = Box::pin(checked).await?;
        let name = format!("{}-{number}", self.kind.name());
        let nodes = self.group.nodes().to_vec();
        let topic = unique_name(&name);
        let resources = Resources::topic(&nodes, &self.name_servers, &topic);
        self.settings.created.add(resources).await?;
        create_topic(&nodes, &topic).await?;
        let target = PhaseTarget {
            claims: Claims::of(&nodes).await,
            master: None,
            name_servers: self.name_servers.clone(),
            nodes,
            topic,
        };
        let mut settings = self.settings.clone();
        settings.seed = settings.seed.wrapping_add(u64::from(number));
        let begun = self.meter.now();
        let phase = Phase::begin(target, &name, &settings, &self.meter).await?;
        if !self.meter.look_at_all(|all| all.acknowledged_since(begun)) {
            return Err(DrillError::NoService(CALIBRATION));
        }
        self.slowest = self.slowest.slowest(phase.speed);
        self.probe_timeout = self.probe_timeout.max(phase.probe_timeout);
        self.recorder = Arc::clone(&phase.recorder);
        self.phase = Some(phase);
        Ok(())
    }

    /// Ends the current phase and checks its history. The group must be healthy.
    pub async fn end_phase(&mut self) -> Result<(), DrillError> {
        let Some(mut phase) = self.phase.take() else {
            return Ok(());
        };
        phase.stop_clients().await;
        self.slowest = self.slowest.slowest(self.speed());
        let leader = self.group.leader().await?;
        let keep = self.settings.keep_histories;
        phase
            .judge(leader, self.slowest.slowdown(), &mut self.judged, keep)
            .await?;
        if self.group.by_commands() {
            // A long drill must not accumulate topics. The caller retries and reports failures.
            self.settings.created.remove().await;
        }
        Ok(())
    }
}
