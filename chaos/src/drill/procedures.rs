//! Drills of the procedures that an operator performs: the manual switch, the planned handover, and
//! the recovery from the last survivor.
//!
//! Each drill runs the commands of the runbook on a temporary deployment, while an application
//! sends and consumes through the name server. It measures the RTO up to the first `SEND_OK`, and
//! the RPO by reading all messages back. The times exclude the reaction of a human operator.

pub(super) mod guarantees;
pub(super) mod rig;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::guarantees::Kept;
use self::rig::{Failover, Rig};
use super::expectations::{recovery, service};
use super::kind;
use super::phase::Settings;
use super::report::{self, Drill, Run, Timeline, Verdict, answers, ms};
use super::run::seen;
use super::scripts::{Done, From, millis};
use crate::cluster::{Broker, ClusterError, Observed, observe_all};
use crate::history::Recorder;
use crate::measure::speed::Speed;
use crate::measure::{LABEL, Measured, NODES};
use crate::wire::{Connection, Pull};
use crate::workload::{Application, Audit, SendResult, Sent};

/// Limit in milliseconds for the time without `SEND_OK`.
const RECOVERS_WITHIN_MS: f64 = 30_000.0;
/// How long the clients keep running after the group has recovered.
const AFTERWARDS: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Name of the fault in the timeline.
const FAULT: &str = "procedure";

/// A drill of an operator procedure. The doc comment of each variant is shown in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Procedure {
    /// The master of a SYNC_MASTER pair is killed, and its slave is promoted with `quorumlog
    /// promote`. Sends return SEND_OK once the old master has restarted as a slave.
    ManualSwitch,
    /// The slave of a SYNC_MASTER pair is promoted with `quorumlog promote` while the master is
    /// running, and the master hands over.
    Handover,
    /// The leader and one follower of a group of three are destroyed with their disks. The group is
    /// rebuilt from the other follower with `quorumlog recover`.
    LastSurvivor,
}

impl Procedure {
    /// Returns all procedures, in the order in which they run.
    pub fn all() -> &'static [Procedure] {
        Procedure::value_variants()
    }

    /// Returns the description shown to operators.
    pub fn what(self) -> String {
        kind::description(self)
    }

    /// Returns the report section of this drill if it was not run for `reason`.
    pub fn not_run(self, verdict: Verdict, reason: String) -> Drill {
        Drill {
            name: self.to_string(),
            what: self.what(),
            verdict,
            reason: Some(reason),
            ..Drill::default()
        }
    }

    /// Runs the drill with the broker program `server`, and calls `progress` after each repetition.
    /// The drill stops after the first repetition from which the group does not recover. Unless all
    /// guarantees hold, the brokers' logs are copied to the output directory.
    pub async fn drill(
        self,
        server: &Path,
        settings: &Settings,
        progress: impl FnMut(&Run),
    ) -> Drill {
        let (failover, count, keys) = match self {
            Procedure::LastSurvivor => (Failover::Automatic, 3, "slaveReadEnable=true"),
            _ => (Failover::Manual, 2, "brokerRole=SYNC_MASTER"),
        };
        let mut running = match Rig::start(server, failover, count, keys).await {
            Ok(rig) => Running::new(self, rig),
            Err(error) => return self.not_run(Verdict::Unjudged, error.to_string()),
        };
        let outcome = running.repeat(settings.repeat, progress).await;
        let drill = running.report(outcome.err().map(|error| error.to_string()));
        if drill.verdict != Verdict::Held || settings.keep_histories {
            for broker in running.rig.brokers.iter() {
                let copy = settings.out.join(format!("{self}-{}.log", broker.name));
                // The report is complete without the logs.
                let _copied = fs_err::copy(&broker.log_file, copy);
            }
        }
        drill
    }
}

impl fmt::Display for Procedure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&kind::name(*self))
    }
}

/// A drill in progress.
struct Running {
    procedure: Procedure,
    rig: Rig,
    started: Instant,
    /// Records the faults and the brokers' roles for the timeline.
    recorder: Arc<Recorder>,
    observer: JoinSet<()>,
    runs: Vec<Run>,
    done: Vec<Done>,
    /// The latest audit, which covers all earlier repetitions.
    audit: Option<Audit>,
    /// Keys of the lost messages that a survivor had stored.
    lost_by_survivor: Vec<String>,
}

impl Running {
    fn new(procedure: Procedure, rig: Rig) -> Running {
        let mut running = Running {
            procedure,
            started: Instant::now(),
            recorder: rig.meter.recorder_in_memory(),
            rig,
            observer: JoinSet::new(),
            runs: Vec::new(),
            done: Vec::new(),
            audit: None,
            lost_by_survivor: Vec::new(),
        };
        running.observe();
        running
    }

    /// Starts a new observer. An observer follows only one group, and a recovery creates another.
    fn observe(&mut self) {
        let nodes = self
            .rig
            .brokers
            .iter()
            .map(Broker::node)
            .map(Observed::from);
        self.observer = observe_all(nodes.collect(), &self.recorder);
    }

    async fn repeat(
        &mut self,
        count: u32,
        mut progress: impl FnMut(&Run),
    ) -> Result<(), ClusterError> {
        for number in 1..=count {
            let run = self.repetition(number).await?;
            progress(&run);
            let recovered = run.problem.is_none();
            self.runs.push(run);
            if !recovered {
                break;
            }
        }
        Ok(())
    }

    async fn repetition(&mut self, number: u32) -> Result<Run, ClusterError> {
        let (from, from_ms) = (Instant::now(), ms(self.rig.meter.now()));
        let leader = self.rig.wait_in_sync().await?;
        let successor = (leader + 1) % self.rig.brokers.len();
        self.rig.calibrate().await?;
        let replicated = match self.procedure {
            Procedure::LastSurvivor => self.wait_replicated(successor, from).await?,
            _ => Vec::new(),
        };
        let mut done = self.inject(leader, successor)?;
        let effective = Instant::now();
        if let Err(error) = self.operate(leader, successor, &mut done).await {
            done.crashed = matches!(error, ClusterError::Ended { .. });
            done.problem = Some(error.to_string());
        }
        sleep(AFTERWARDS).await;
        (done.until, done.speed) = (self.rig.meter.now(), self.rig.speed());
        let mut run = seen(&done, &self.measured(from));
        done.outage_ms = run.rto_write_ms.or(run.write_gap_ms);
        (run.number, run.from_ms) = (number, from_ms);
        run.slow = recovery(RECOVERS_WITHIN_MS, &done) == Verdict::Slow;
        if self.procedure == Procedure::ManualSwitch {
            let sends = self.rig.application.sends_since(effective);
            let stored = sends
                .iter()
                .find(|sent| sent.begun >= effective && sent.place.is_some());
            run.first_stored_ms = stored.map(|sent| ms(self.rig.meter.at(sent.done) - done.begun));
        }
        self.done.push(done);
        if run.problem.is_none() {
            let lost = self.newly_lost(&replicated).await?;
            let age = |oldest: &Sent| millis(effective.saturating_duration_since(oldest.done));
            (run.lost, run.rpo_ms) = (Some(lost.len() as u64), Some(lost.first().map_or(0.0, age)));
        }
        Ok(run)
    }

    /// Waits until `follower` serves the latest acknowledged message of each queue, and returns the
    /// places of those messages.
    async fn wait_replicated(
        &mut self,
        follower: usize,
        since: Instant,
    ) -> Result<Vec<(i32, i64)>, ClusterError> {
        let sends = self.rig.application.sends_since(since);
        let acknowledged = sends.iter().filter(|sent| sent.result == SendResult::Ok);
        let latest: BTreeMap<i32, i64> = acknowledged.filter_map(|sent| sent.place).collect();
        let address = self.rig.brokers[follower].address;
        for (queue, offset) in &latest {
            let pull = Pull::new("drill", Application::TOPIC, *queue, *offset);
            let read = async || {
                Connection::open(address, REQUEST_TIMEOUT)
                    .await?
                    .pull(&pull)
                    .await
            };
            let attempt = async |_: &mut Rig| match read().await {
                Ok(pulled) if !pulled.records.is_empty() => Ok(()),
                other => Err(ClusterError::wrong("a follower lags", format!("{other:?}"))),
            };
            self.rig.patiently(RECOVERS_WITHIN_MS, attempt).await?;
        }
        Ok(latest.into_iter().collect())
    }

    /// Injects the fault from which the procedure recovers.
    fn inject(&mut self, leader: usize, successor: usize) -> Result<Done, ClusterError> {
        let brokers = &mut self.rig.brokers;
        let others = Vec::from_iter((0..brokers.len()).filter(|at| *at != successor));
        let names = Vec::from_iter(others.iter().map(|at| brokers[*at].name.clone())).join(", ");
        let next = &brokers[successor].name;
        let hit = match self.procedure {
            Procedure::ManualSwitch => format!("kill {names} (master), promote {next}"),
            Procedure::Handover => format!("hand over from {names} to {next}"),
            Procedure::LastSurvivor => format!("destroy {names}, recover from {next}"),
        };
        let start = self.rig.meter.now();
        self.recorder
            .fault_start(FAULT, &[(LABEL, &hit), (NODES, &names)]);
        let is_outage = self.procedure != Procedure::Handover;
        if is_outage {
            brokers.kill(leader);
            others.iter().for_each(|at| brokers.kill(*at));
        }
        let effective = self.rig.meter.now();
        if self.procedure == Procedure::LastSurvivor {
            others.iter().try_for_each(|at| brokers.destroy(*at))?;
        }
        Ok(Done {
            hit,
            begun: start,
            recovers: is_outage.then_some(From { start, effective }),
            ..Done::default()
        })
    }

    /// Performs the runbook's steps, and waits until the group has recovered.
    async fn operate(
        &mut self,
        leader: usize,
        successor: usize,
        done: &mut Done,
    ) -> Result<(), ClusterError> {
        if self.procedure == Procedure::LastSurvivor {
            let file = self.rig.brokers[successor].file.display().to_string();
            self.rig.brokers.stop(successor).await?;
            let arguments = ["recover", "-c", &file, "--reason", "drill", "--yes"];
            self.rig.brokers.run(&arguments).await?;
            self.observe();
        } else {
            self.rig.promote(successor, leader, "SYNC_MASTER").await?;
        }
        let repaired = Instant::now();
        self.rig.start_all()?;
        self.recorder.fault_end(FAULT);
        self.rig.wait_in_sync().await?;
        done.rejoin = Some(self.rig.meter.now() - self.rig.meter.at(repaired));
        self.rig.wait_send_ok(repaired, RECOVERS_WITHIN_MS).await
    }

    /// Audits the application, and returns the messages that were lost since the previous audit.
    /// `replicated` has the highest offset that the survivor had stored in each queue.
    async fn newly_lost(&mut self, replicated: &[(i32, i64)]) -> Result<Vec<Sent>, ClusterError> {
        let audit = self.rig.audit().await?;
        let earlier = self.audit.take().unwrap_or_default().lost;
        let is_new = |sent: &&Sent| earlier.iter().all(|known| known.key != sent.key);
        let lost = Vec::from_iter(audit.lost.iter().filter(is_new).cloned());
        let was_replicated = |sent: &&Sent| {
            let mut ends = replicated.iter();
            ends.any(|end| {
                sent.place
                    .is_some_and(|place| place.0 == end.0 && place <= *end)
            })
        };
        let keys = lost
            .iter()
            .filter(was_replicated)
            .map(|sent| sent.key.clone());
        self.lost_by_survivor.extend(keys);
        self.audit = Some(audit);
        Ok(lost)
    }

    /// Returns the roles and faults so far, with the application's sends since `since`.
    fn measured(&self, since: Instant) -> Measured {
        let mut measured = self.rig.meter.look(Measured::clone);
        measured.writes = self.rig.samples(since);
        measured
    }

    /// Builds the report section. `reason` is the error that aborted the drill, if any.
    fn report(&self, reason: Option<String>) -> Drill {
        let speeds = self.done.iter().map(|done| done.speed);
        let speed = speeds.fold(self.rig.speed(), Speed::slowest);
        let kept = match self.procedure {
            Procedure::LastSurvivor => Kept::OnSurvivor(&self.lost_by_survivor),
            _ => Kept::All,
        };
        let mut promises = guarantees::of(self.audit.as_ref(), &kept, speed);
        promises.insert(1, service(RECOVERS_WITHIN_MS, &self.done));
        let measured = self.measured(self.started);
        let names = Vec::from_iter(self.rig.brokers.iter().map(|broker| broker.name.as_str()));
        let until = self.done.last().map_or(0, |done| done.until);
        Drill {
            name: self.procedure.to_string(),
            what: self.procedure.what(),
            verdict: report::verdict(&promises, reason.is_none()),
            reason,
            speed,
            warning: speed.warning(),
            probe_timeout_ms: millis(REQUEST_TIMEOUT),
            promises,
            figures: report::figures(&self.runs, "Fault to the first SEND_OK (RTO)", None, None),
            runs: self.runs.clone(),
            answers: answers(&measured.writes),
            totals: self
                .audit
                .as_ref()
                .map(guarantees::totals)
                .unwrap_or_default(),
            timeline: Timeline::build(&measured, &names, 0, until),
        }
    }
}
