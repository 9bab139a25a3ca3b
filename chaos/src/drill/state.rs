//! State of a running drill. The repetitions are divided into phases, which are recorded and
//! checked separately, so that histories stay small for any number of repetitions.

use std::sync::Arc;
use std::time::Duration;

use super::claims::Claims;
use super::error::DrillError;
use super::group::Group;
use super::judge::Judged;
use super::phase::{Meter, Phase, PhaseTarget, Settings, create_topic, new_topic};
use crate::history::Recorder;

/// Number of repetitions of a drill that share one history. They produce a few tens of thousands of
/// messages.
const RUNS_PER_PHASE: u32 = 15;
/// Time allowed for all nodes to rejoin and catch up.
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// A running drill: the group, the measurements and the current phase.
pub struct DrillState {
    pub group: Group,
    pub settings: Settings,
    pub judged: Judged,
    /// The recorder of the current phase.
    pub recorder: Arc<Recorder>,
    name: String,
    pub meter: Meter,
    phase: Option<Phase>,
    /// Number of repetitions started.
    runs: u32,
}

impl DrillState {
    pub fn new(group: Group, name: &str, settings: &Settings) -> DrillState {
        DrillState {
            group,
            settings: settings.clone(),
            judged: Judged::default(),
            recorder: Arc::new(Recorder::in_memory(|| 0)),
            name: name.to_owned(),
            meter: Meter::start(),
            phase: None,
            runs: 0,
        }
    }

    /// Prepares the next repetition, starting a new phase if necessary.
    pub async fn ready(&mut self) -> Result<(), DrillError> {
        if self.runs.is_multiple_of(RUNS_PER_PHASE) {
            self.finish().await?;
            self.begin(self.runs / RUNS_PER_PHASE + 1).await?;
        }
        self.runs += 1;
        Ok(())
    }

    async fn begin(&mut self, number: u32) -> Result<(), DrillError> {
        self.group.wait_healthy(HEALTHY_WITHIN).await?;
        let name = format!("{}-{number}", self.name);
        let nodes = self.group.nodes().to_vec();
        let topic = new_topic(&name);
        create_topic(&nodes, &topic).await?;
        let target = PhaseTarget {
            claims: Claims::of(&nodes).await,
            master: None,
            nodes,
            topic,
        };
        let mut settings = self.settings.clone();
        settings.seed = settings.seed.wrapping_add(u64::from(number));
        let phase = Phase::begin(target, &name, &settings, &self.meter)?;
        self.recorder = Arc::clone(&phase.recorder);
        self.phase = Some(phase);
        Ok(())
    }

    /// Ends the current phase and checks its history. The group must be healthy.
    pub async fn finish(&mut self) -> Result<(), DrillError> {
        let Some(mut phase) = self.phase.take() else {
            return Ok(());
        };
        phase.stop_clients().await;
        let leader = self.group.leader().await?;
        let keep = self.settings.keep_histories;
        phase.judge(leader, &mut self.judged, keep).await
    }
}
