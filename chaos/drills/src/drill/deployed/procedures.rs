//! Drills of the procedures that an operator performs: the manual switch, the planned handover, and
//! the recovery from the last survivor or from a remote replica. The failover with a witness needs
//! no operator, but uses the same fixture.
//!
//! Each drill runs the commands of the runbook on a temporary deployment, while an application
//! sends and consumes through the name server. It measures the RTO up to the first `SEND_OK`, and
//! the RPO by reading all messages back. The times exclude the reaction of a human operator.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use futures_util::TryFutureExt as _;
use tokio::time::sleep;

use super::guarantees::{self, Kept};
use super::rig::{AFTERWARDS, Layout, Rig};
use super::site_loss::{self, OldSite};
use crate::cluster::{Broker, ClusterError};
use crate::drill::error::DrillError;
use crate::drill::expectations::{service, slowest};
use crate::drill::kind::Named;
use crate::drill::phase::Settings;
use crate::drill::report::{self, Drill, Run, Verdict, ms};
use crate::drill::run::{Findings, Steps, run, seen};
use crate::drill::scripts::{Done, millis};
use crate::rng::Rng;
use crate::wire::{Connection, Pull};
use crate::workload::{Application, Audit, SendResult, Sent};

/// Limit in milliseconds for the time without `SEND_OK`.
const RECOVERS_WITHIN_MS: f64 = 30_000.0;
/// Goal in milliseconds for the p99 of the time without `SEND_OK` in a group with a witness.
const WITNESS_GOAL_MS: f64 = 1_500.0;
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
    /// The leader of two data nodes and a witness is killed. In every second repetition, the other
    /// data node has been down until then, so that the witness has the longest log.
    WitnessFailover,
    /// All three voters are killed, and the group is rebuilt from its remote replica with
    /// `quorumlog recover --fence`. In every second repetition, that replica lags. The old site
    /// then returns and is fenced, and its messages are sent again. The RPO is the loss until then.
    SiteLoss,
}

impl Named for Procedure {}

impl Procedure {
    /// Returns whether the group is recovered from one disk.
    fn has_one_survivor(self) -> bool {
        matches!(self, Procedure::LastSurvivor | Procedure::SiteLoss)
    }

    /// Runs the drill with the broker program `server`, and calls `progress` after each repetition.
    /// Unless all guarantees hold, the brokers' logs are copied to the output directory.
    pub async fn drill(self, server: &Path, settings: &Settings, progress: &dyn Fn(&Run)) -> Drill {
        let brokers = match self {
            Procedure::LastSurvivor => Rig::start(server, Layout::Group, 3, "slaveReadEnable=true"),
            Procedure::WitnessFailover => Rig::start(server, Layout::Witness, 3, ""),
            Procedure::SiteLoss => Rig::start(server, Layout::Remote, 4, ""),
            _ => Rig::start(server, Layout::MasterSlave, 2, "brokerRole=SYNC_MASTER"),
        };
        let mut rig = match brokers.and_then(Rig::with_clients).await {
            Ok(rig) => rig,
            Err(error) => return self.not_run(Verdict::Unjudged, error),
        };
        rig.observe();
        let mut running = Running {
            procedure: self,
            rig,
            started: Instant::now(),
            audit: Audit::default(),
            replicated: BTreeMap::new(),
            lost_by_survivor: Vec::new(),
            old_site: None,
            after_resending: Audit::default(),
            fenced_after: Vec::new(),
        };
        let drill = run(self, &mut running, settings, progress).await;
        running.rig.close(drill, settings)
    }
}

/// A drill in progress.
struct Running {
    procedure: Procedure,
    rig: Rig,
    started: Instant,
    /// The latest audit, which covers all earlier repetitions.
    audit: Audit,
    /// The highest offset of each queue that the latest survivor is known to have stored.
    replicated: BTreeMap<i32, i64>,
    /// Keys of the lost messages that a survivor had stored.
    lost_by_survivor: Vec<String>,
    /// The site that this repetition has lost, until it returns.
    old_site: Option<OldSite>,
    /// The latest audit that followed the return of an old site.
    after_resending: Audit,
    /// For each old site, the time from the contact to its last acknowledgement.
    fenced_after: Vec<Duration>,
}

impl Steps for Running {
    fn limit_ms(&self) -> f64 {
        RECOVERS_WITHIN_MS
    }

    async fn repetition(&mut self, number: u32, _: &mut Rng) -> Result<(Run, Done), DrillError> {
        let from = Instant::now();
        let leader = self.rig.wait_in_sync().await?;
        let successor = self.successor(leader);
        self.rig.calibrate().await?;
        if self.procedure.has_one_survivor() {
            self.wait_replicated(leader, successor, from).await?;
        }
        if number.is_multiple_of(2) {
            self.leave_behind(successor).await?;
        }
        let mut done = self.inject(leader, successor)?;
        let outcome = self.operate(leader, successor, &mut done).await;
        sleep(AFTERWARDS).await;
        let rig = &self.rig;
        rig.conclude(&mut done, outcome);
        let mut run = seen(&done, &rig.measured(rig.samples(from)));
        (done.outage_ms, done.speed) = (run.downtime_ms, rig.speed());
        run.from_ms = ms(rig.meter.at(from));
        if self.procedure == Procedure::ManualSwitch {
            let mut sends = rig.application.sends_since(rig.fault_at).into_iter();
            let stored = sends.find(|sent| sent.begun >= rig.fault_at && sent.place.is_some());
            run.first_stored_ms = stored.map(|sent| ms(rig.meter.at(sent.done) - done.begun));
        }
        Ok((run, done))
    }

    async fn audit(&mut self, run: &mut Run) -> Result<(), DrillError> {
        let earlier = std::mem::replace(&mut self.audit, self.rig.audit().await?).lost;
        let is_new = |sent: &&Sent| earlier.iter().all(|known| known.key != sent.key);
        let lost: Vec<_> = self.audit.lost.iter().filter(is_new).collect();
        let was_replicated = |(queue, offset)| self.replicated.get(&queue) >= Some(&offset);
        for sent in &lost {
            if sent.place.is_some_and(was_replicated) {
                self.lost_by_survivor.push(sent.key.clone());
            }
        }
        let age = |oldest: &&Sent| millis(self.rig.fault_at.saturating_duration_since(oldest.done));
        (run.lost, run.rpo_ms) = (Some(lost.len() as u64), Some(lost.first().map_or(0.0, age)));
        if let Some(mut old_site) = self.old_site.take() {
            let fenced_after = old_site.bring_back(&self.rig).await?;
            self.rig.wait_in_sync().await?;
            old_site.resend(&self.rig.brokers).await?;
            self.audit = self.rig.audit().await?;
            self.after_resending.clone_from(&self.audit);
            self.fenced_after.push(fenced_after);
        }
        Ok(())
    }

    fn findings(&self, runs: &[Run], done: &[Done]) -> Findings {
        let speed = slowest(done).slowest(self.rig.speed());
        let kept = match self.procedure {
            procedure if procedure.has_one_survivor() => Kept::OnSurvivor(&self.lost_by_survivor),
            _ => Kept::All,
        };
        let mut guarantees = guarantees::of_procedure(&self.audit, &kept, speed);
        guarantees.insert(1, service(RECOVERS_WITHIN_MS, done));
        if self.procedure == Procedure::SiteLoss {
            let audit = &self.after_resending;
            guarantees.extend(guarantees::of_old_site(audit, &self.fenced_after, speed));
        }
        let goals = Run {
            downtime_ms: (self.procedure == Procedure::WitnessFailover).then_some(WITNESS_GOAL_MS),
            ..Run::default()
        };
        Findings {
            guarantees,
            figures: report::figures(runs, &goals),
            totals: guarantees::totals(&self.audit),
            measured: self.rig.measured(self.rig.samples(self.started)),
            nodes: self.rig.nodes(),
            speed,
            probe_timeout: Application::TIMEOUT,
        }
    }
}

impl Running {
    /// Returns the broker that takes over from `leader`.
    fn successor(&self, leader: usize) -> usize {
        let data_nodes = match self.procedure {
            Procedure::WitnessFailover => 2,
            _ => self.rig.brokers.len(),
        };
        let remote = self.rig.brokers.iter().position(Broker::is_remote);
        remote.unwrap_or((leader + 1) % data_nodes)
    }

    /// Lets the group acknowledge messages without `successor`, if the drill has such a case. A
    /// pause would not suffice, because the broker would later find the entries in its sockets.
    async fn leave_behind(&mut self, successor: usize) -> Result<(), ClusterError> {
        match self.procedure {
            Procedure::WitnessFailover => self.rig.brokers.kill(successor),
            Procedure::SiteLoss => self.rig.brokers.stop(successor).await?,
            _ => return Ok(()),
        }
        let since = Instant::now();
        sleep(AFTERWARDS).await;
        self.rig.wait_send_ok(since, RECOVERS_WITHIN_MS).await
    }

    /// Waits until `follower` serves the latest acknowledged message of each queue.
    async fn wait_replicated(
        &mut self,
        leader: usize,
        follower: usize,
        since: Instant,
    ) -> Result<(), DrillError> {
        let sends = self.rig.application.sends_since(since);
        let acknowledged = sends.iter().filter(|sent| sent.result == SendResult::Ok);
        self.replicated = acknowledged.filter_map(|sent| sent.place).collect();
        if self.procedure == Procedure::SiteLoss {
            site_loss::wait_applied(&mut self.rig, leader, follower).await?;
        }
        let address = self.rig.brokers[follower].address;
        for (queue, offset) in &self.replicated {
            let pull = Pull::new("drill", Application::TOPIC, *queue, *offset);
            let read = async || {
                let follower = Connection::open(address, Application::TIMEOUT).await?;
                follower.pull(&pull).await
            };
            let attempt = async |_: &mut Rig| match read().await {
                Ok(pulled) if !pulled.records.is_empty() => Ok(()),
                other => Err(ClusterError::wrong("a follower lags", format!("{other:?}"))),
            };
            self.rig.patiently(RECOVERS_WITHIN_MS, attempt).await?;
        }
        Ok(())
    }

    /// Injects the fault from which the procedure recovers.
    fn inject(&mut self, leader: usize, successor: usize) -> Result<Done, ClusterError> {
        let rig = &mut self.rig;
        let others = match self.procedure {
            Procedure::WitnessFailover => vec![leader],
            _ => Vec::from_iter((0..rig.brokers.len()).filter(|at| *at != successor)),
        };
        let next = &rig.brokers[successor].name;
        let lags = !rig.brokers[successor].is_started();
        let done = rig.announce(FAULT, &others, |names| match self.procedure {
            Procedure::ManualSwitch => format!("kill {names} (master), promote {next}"),
            Procedure::Handover => format!("hand over from {names} to {next}"),
            Procedure::LastSurvivor => format!("destroy {names}, recover from {next}"),
            Procedure::WitnessFailover if lags => format!("kill {names} (leader), {next} lags"),
            Procedure::WitnessFailover => format!("kill {names} (leader)"),
            Procedure::SiteLoss if lags => format!("kill {names}, recover from lagging {next}"),
            Procedure::SiteLoss => format!("kill {names}, recover from {next} (remote)"),
        });
        if self.procedure != Procedure::Handover {
            rig.kill(&[leader]);
            rig.kill(&others);
        }
        if self.procedure == Procedure::LastSurvivor {
            others.iter().try_for_each(|at| rig.brokers.destroy(*at))?;
        }
        rig.fault_at = Instant::now();
        Ok(done)
    }

    /// Recovers the group from `remote`. The next audit requires every acknowledged message up to
    /// the offsets that the command reports.
    async fn recover_remote(&mut self, remote: usize) -> Result<(), ClusterError> {
        let brokers = &mut self.rig.brokers;
        let voters: Vec<_> = (0..brokers.len()).filter(|at| *at != remote).collect();
        let nodes = voters.iter().map(|at| brokers[*at].node());
        self.rig.former_nodes.extend(nodes);
        let old_site = self.old_site.insert(OldSite::take(brokers, &voters)?);
        let kept = old_site.fail_over(brokers, remote).await?;
        let is_kept = |(queue, offset): (&i32, &i64)| kept.get(queue) >= Some(offset);
        if !self.replicated.iter().all(is_kept) {
            let why = format!("{kept:?}, but the replica had {:?}", self.replicated);
            return Err(ClusterError::wrong("the kept offsets are too low", why));
        }
        self.replicated = kept;
        self.rig.observe();
        Ok(())
    }

    /// Performs the runbook's steps, and waits until the group has recovered.
    async fn operate(
        &mut self,
        leader: usize,
        successor: usize,
        done: &mut Done,
    ) -> Result<(), ClusterError> {
        match self.procedure {
            Procedure::ManualSwitch | Procedure::Handover => {
                self.rig.promote(successor, leader, "SYNC_MASTER").await?;
            }
            Procedure::LastSurvivor => {
                let file = self.rig.brokers[successor].file.display().to_string();
                self.rig.brokers.stop(successor).await?;
                let arguments = ["recover", "-c", &file, "--reason", "drill", "--yes"];
                self.rig.brokers.run(&arguments).await?;
                self.rig.observe();
            }
            Procedure::WitnessFailover => {
                if !self.rig.brokers[successor].is_started() {
                    self.rig.brokers.start(successor)?;
                }
                // Writes must resume while the old leader is down.
                let killed = self.rig.fault_at;
                self.rig.wait_send_ok(killed, RECOVERS_WITHIN_MS).await?;
            }
            Procedure::SiteLoss => self.recover_remote(successor).await?,
        }
        let repaired = Instant::now();
        self.rig.start_all()?;
        self.rig.recorder.fault_end(FAULT);
        self.rig.wait_in_sync().await?;
        done.rejoin = Some(self.rig.meter.now() - self.rig.meter.at(repaired));
        self.rig.wait_send_ok(repaired, RECOVERS_WITHIN_MS).await
    }
}
