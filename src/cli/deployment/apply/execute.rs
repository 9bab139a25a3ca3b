//! Takes the steps of a plan, and ends at the first step that fails.

use std::time::Duration;

use indicatif::HumanBytes;
use quorumlog_client::status::placement::{copies_without, may_stop};
use quorumlog_client::status::{GroupReport, State};
use quorumlog_protocol::codes::response;

use super::error::{ApplyError, RestoreError};
use super::machines::{Change, Fact, HostError, Machines, Script};
use super::outage::may_interrupt;
use super::step::{Action, Step};
use super::survey::{Survey, Target, addresses, leader};
use crate::args;
use crate::deployment::files::HostFiles;
use crate::deployment::nodes::Node;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval at which a wait shows its reason.
pub(super) const SHOW_INTERVAL: Duration = Duration::from_secs(15);
/// The time for which a node must be spare. An election also leaves a group without a leader.
const SPARE_FOR: Duration = Duration::from_secs(5);
/// The shortest time limit of a reboot. The firmware of a server can take minutes.
const REBOOT_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(clap::Args, Clone, Copy, Debug)]
pub(super) struct Waits {
    /// Time limit of each wait. It starts again whenever a node reduces its lag
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    #[arg(value_parser = args::positive_duration)]
    pub timeout: Duration,
    /// Do not wait for clients to leave the node. They lose their connections when it stops
    #[arg(long)]
    pub ignore_clients: bool,
}

/// The reason why a wait continues, or `None` when it has ended.
type Obstacle = Option<String>;

pub(super) fn execute(
    steps: &[Step],
    surveys: &[Survey],
    waits: &Waits,
    machines: &mut dyn Machines,
) -> Result<(), ApplyError> {
    let total = steps.iter().filter_map(Step::title).count();
    let mut number = 0;
    for (at, step) in steps.iter().enumerate() {
        let mut executor = Executor {
            survey: &surveys[step.group],
            node: &step.node,
            waits,
            machines,
        };
        let title = step.title().map(|title| {
            number += 1;
            format!("[{number}/{total}] {title}")
        });
        executor
            .begin(title)
            .and_then(|()| executor.take(&step.action))
            .map_err(|error| name_maintenance(error, &steps[at..]))?;
    }
    Ok(())
}

/// Adds the node that stays in maintenance because the first of the `remaining` steps has failed.
fn name_maintenance(error: ApplyError, remaining: &[Step]) -> ApplyError {
    let is_boundary = |step: &&Step| matches!(step.action, Action::Drain | Action::EndMaintenance);
    match remaining.iter().find(is_boundary) {
        Some(Step {
            action: Action::EndMaintenance,
            node,
            ..
        }) if !matches!(error, ApplyError::NotSafeToStop { .. }) => ApplyError::LeftInMaintenance {
            source: Box::new(error),
            node: node.to_string(),
            name: if node.is_dledger {
                &node.id
            } else {
                &node.address
            }
            .clone(),
        },
        _ => error,
    }
}

struct Executor<'a> {
    survey: &'a Survey,
    node: &'a Target,
    waits: &'a Waits,
    machines: &'a mut dyn Machines,
}

impl Executor<'_> {
    /// Shows the title of a step that changes something, and checks that the run has its locks.
    fn begin(&mut self, title: Option<String>) -> Result<(), ApplyError> {
        title.map_or(Ok(()), |title| {
            self.machines.show(&title);
            self.require_lock()
        })
    }

    fn take(&mut self, action: &Action) -> Result<(), ApplyError> {
        let node = self.node;
        let obstacle = match action {
            Action::Run(step, files) => {
                self.machines.run(&node.host, *step, files)?;
                None
            }
            Action::AwaitRestore => return self.await_restore(),
            Action::Drain => {
                self.machines
                    .show("  after an interruption, the node stays there until you repeat the run");
                return self.drain();
            }
            Action::ConfirmDrained => return self.drain(),
            Action::AwaitSpare => return self.await_spare(),
            Action::Reboot => return self.reboot(),
            Action::AwaitResponse => self.await_response()?,
            Action::AwaitHealth => return self.await_health(),
            Action::CheckVersion(version) => return self.check_version(version),
            Action::EndMaintenance => self.request(|node| Change::Maintenance {
                node,
                begins: false,
            })?,
            Action::AddVoter => self.request(|node| Change::Voter { node, votes: true })?,
            Action::RemoveVoter => self.request(|node| Change::Voter { node, votes: false })?,
            Action::CreatePrometheusUser => self.request(|_| Change::PrometheusUser)?,
            Action::AwaitSync => self.wait(|executor, report| Ok(executor.lacks_sync(report)))?,
            Action::AwaitService => self.wait(|executor, report| {
                Ok(executor
                    .lacks_sync(report)
                    .or_else(|| executor.rejects_clients(report)))
            })?,
            Action::AwaitLoaded(goal) => self.wait(|executor, report| {
                let own = node
                    .member(report)
                    .and_then(|member| member.report.as_ref());
                if !own.is_some_and(|own| goal.is_in(own)) {
                    return Ok(Some("it has not loaded its file".into()));
                }
                Ok(executor.rejects_clients(report))
            })?,
        };
        obstacle.map_or(Ok(()), |cause| {
            Err(ApplyError::NotReady {
                node: node.to_string(),
                cause,
            })
        })
    }

    fn name(&self) -> String {
        self.survey.wanted.group.description.name.clone()
    }

    fn require_lock(&mut self) -> Result<(), ApplyError> {
        let hosts = &self.survey.observed.hosts;
        let locked = hosts
            .keys()
            .filter(|host| self.machines.is_locked(host))
            .count();
        if locked <= hosts.len() / 2 {
            return Err(ApplyError::LockLost(self.name()));
        }
        Ok(())
    }

    /// Repeats `attempt` with new reports. Returns the last obstacle after the time limit.
    fn wait(
        &mut self,
        mut attempt: impl FnMut(&mut Self, &GroupReport) -> Result<Obstacle, ApplyError>,
    ) -> Result<Obstacle, ApplyError> {
        let mut addresses = addresses(&self.survey.wanted.group);
        // The node of the step is the most likely to hang.
        addresses.sort_by_key(|address| *address == self.node.address);
        let mut progressed = self.machines.elapsed();
        let mut shown = progressed;
        let mut least_lag = u64::MAX;
        loop {
            let (obstacle, lag) = match self.machines.best_report(&addresses) {
                Ok(report) => (attempt(self, &report)?, lag_of(&report)),
                Err(error) => (Some(error.to_string()), None),
            };
            let now = self.machines.elapsed();
            if let Some(lag) = lag.filter(|lag| *lag < least_lag) {
                least_lag = lag;
                progressed = now;
            }
            match obstacle {
                Some(reason) if now < progressed + self.waits.timeout => {
                    if now >= shown + SHOW_INTERVAL {
                        shown = now;
                        let left = lag.map(|lag| format!("; {} left to copy", HumanBytes(lag)));
                        let left = left.unwrap_or_default();
                        self.machines.show(&format!("  waiting: {reason}{left}"));
                    }
                }
                ended => return Ok(ended),
            }
            self.machines.sleep(POLL_INTERVAL);
        }
    }

    /// Repeats a request at the leader until it succeeds. `change` gets the name of the member.
    fn request(&mut self, change: impl Fn(String) -> Change) -> Result<Obstacle, ApplyError> {
        let node = self.node;
        self.wait(|executor, report| {
            let member = node.member(report).map(|member| member.name.clone());
            let name = member.or(node.is_dledger.then(|| node.id.clone()));
            let Some((leader, name)) = leader(report).zip(name) else {
                return Ok(Some(report.health.summary.clone()));
            };
            match executor.machines.change(&leader.address, &change(name)) {
                Err(error)
                    if matches!(
                        error.code(),
                        Some(response::INVALID_PARAMETER | response::NO_PERMISSION)
                    ) =>
                {
                    Err(error.into())
                }
                result => Ok(result.err().map(|error| error.to_string())),
            }
        })
    }

    fn drain(&mut self) -> Result<(), ApplyError> {
        let node = self.node;
        let rule = if self.waits.ignore_clients {
            copies_without
        } else {
            may_stop
        };
        let mut obstacle = self.request(|node| Change::Maintenance { node, begins: true })?;
        if obstacle.is_none() {
            obstacle = self.wait(|_, report| {
                Ok(match node.member(report) {
                    Some(member) => rule(member, &report.members)
                        .err()
                        .map(|why| why.to_string()),
                    None => Some("it is no member".into()),
                })
            })?;
        }
        let Some(cause) = obstacle else {
            return Ok(());
        };
        self.take(&Action::EndMaintenance)?;
        self.take(&Action::Run(Script::Unmark, HostFiles::new()))?;
        Err(ApplyError::NotSafeToStop {
            node: node.to_string(),
            cause,
        })
    }

    fn await_spare(&mut self) -> Result<(), ApplyError> {
        let node = self.node;
        let group = &self.survey.wanted.group;
        let voters = group.first_data_node().config.group.peers.len();
        let mut spare_since = None;
        let obstacle = self.wait(|executor, _| {
            let machines = &mut executor.machines;
            let addresses = addresses(group);
            let reports = addresses.iter().flat_map(|at| machines.report(at));
            if let Err(why) = may_interrupt(node, voters, &reports.collect::<Vec<_>>()) {
                spare_since = None;
                return Ok(Some(why.to_string()));
            }
            let now = machines.elapsed();
            let is_recent = now < *spare_since.get_or_insert(now) + SPARE_FOR;
            Ok(is_recent.then(|| "the state of the group has not settled".into()))
        })?;
        obstacle.map_or(Ok(()), |cause| {
            Err(ApplyError::NotSpare {
                node: node.to_string(),
                cause,
            })
        })
    }

    fn await_response(&mut self) -> Result<Obstacle, ApplyError> {
        let node = self.node;
        let nodes = &self.survey.wanted.group.nodes;
        let is_witness = nodes
            .iter()
            .any(|other| other.id == node.id && other.config.is_witness);
        self.wait(|executor, report| {
            if is_witness {
                let own = node.member(report).and_then(|own| own.report.as_ref());
                return Ok(own.is_none().then(|| report.health.summary.clone()));
            }
            let failure = executor.machines.report(&node.address).err();
            Ok(failure.map(|error| error.to_string()))
        })
    }

    fn reboot(&mut self) -> Result<(), ApplyError> {
        let host = &self.node.host;
        let before = self.machines.observe(host)?.boot_id;
        match self.machines.run(host, Script::Reboot, &HostFiles::new()) {
            // The reboot can end the connection before the step has returned.
            Ok(_) | Err(HostError::Unreachable { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let begun = self.machines.elapsed();
        let mut shown = begun;
        loop {
            self.machines.sleep(POLL_INTERVAL);
            let cause = match self.machines.observe(host) {
                Ok(state) if state.boot_id != before => {
                    return self.take(&Action::Run(Script::Rebooted, HostFiles::new()));
                }
                Ok(_) => "the machine is still running".to_string(),
                Err(HostError::Unreachable { cause, .. }) => cause,
                Err(error) => error.to_string(),
            };
            let now = self.machines.elapsed();
            if now > begun + self.waits.timeout.max(REBOOT_TIMEOUT) {
                return Err(ApplyError::NotRebooted(host.clone(), cause));
            }
            if now >= shown + SHOW_INTERVAL {
                shown = now;
                self.machines.show(&format!("  waiting: {cause}"));
            }
        }
    }

    fn await_restore(&mut self) -> Result<(), ApplyError> {
        let name = &self.node.host;
        let mut shown = self.machines.elapsed();
        loop {
            let host = self.machines.observe(name)?;
            if !host.has(Fact::Restores) {
                let failure = RestoreError::Failed {
                    host: name.clone(),
                    log: host.restore_log.trim().to_string(),
                };
                return host.has(Fact::Restored).then_some(()).ok_or(failure.into());
            }
            let now = self.machines.elapsed();
            if now >= shown + SHOW_INTERVAL {
                shown = now;
                let line = host.restore_log.lines().last().unwrap_or("starting");
                self.machines.show(&format!("  waiting: {line}"));
            }
            self.machines.sleep(POLL_INTERVAL);
        }
    }

    fn lacks_sync(&self, report: &GroupReport) -> Obstacle {
        (!self.node.is_in_sync(report)).then(|| report.health.summary.clone())
    }

    /// A key can lock out all clients, which the peers would not notice. A witness has none.
    fn rejects_clients(&mut self, report: &GroupReport) -> Obstacle {
        self.node
            .member(report)
            .filter(|member| !member.is_witness)?;
        self.machines
            .report(&self.node.address)
            .err()
            .map(|error| error.to_string())
    }

    fn check_version(&mut self, version: &str) -> Result<(), ApplyError> {
        let group = &self.survey.wanted.group;
        let report = self.machines.best_report(&addresses(group))?;
        for node in group.nodes.iter().map(Target::of) {
            let own = node
                .member(&report)
                .and_then(|member| member.report.as_ref());
            if let Some(own) = own.filter(|own| own.program.version != version) {
                return Err(ApplyError::OtherProgram(
                    node.to_string(),
                    own.program.version.clone(),
                ));
            }
        }
        Ok(())
    }

    fn await_health(&mut self) -> Result<(), ApplyError> {
        let wanted = &self.survey.wanted;
        let group_address = &wanted.group.first_data_node().config.group_address;
        let name = self.name();
        let obstacle = self.wait(|executor, report| {
            let health = &report.health;
            // Waiting does not cure a firewall that blocks VRRP.
            if health
                .reasons
                .iter()
                .any(|reason| reason.code == "several_holders")
            {
                for Node { host, .. } in &wanted.group.nodes {
                    let files = wanted.files_to_verify(host);
                    executor.machines.run(host, Script::Verify, &files)?;
                }
            }
            let mut nodes = wanted.group.nodes.iter().map(Target::of);
            let lacks_only_skipped = !wanted.skipped.is_empty()
                && health.state == State::Degraded
                && nodes.all(|node| node.is_in_sync(report));
            if health.state != State::Healthy && !lacks_only_skipped {
                return Ok(Some(health.to_string()));
            }
            let failure = group_address
                .iter()
                .find_map(|address| executor.machines.report(address).err());
            Ok(failure.map(|error| error.to_string()))
        })?;
        obstacle.map_or(Ok(()), |cause| Err(self.diagnose(name, cause)))
    }

    /// Returns the error of a group that has not become healthy. Only silence points to the network.
    fn diagnose(&mut self, group: String, cause: String) -> ApplyError {
        let addresses = addresses(&self.survey.wanted.group);
        let is_silent = match self.machines.best_report(&addresses) {
            Err(error) if error.code() == Some(response::NO_PERMISSION) => {
                return ApplyError::Denied { group, cause };
            }
            Err(error) => error.code().is_none(),
            // A healthy group has failed only the check of its address.
            Ok(report) => {
                report.health.state == State::Healthy
                    || report.members.iter().any(|member| member.report.is_none())
            }
        };
        match is_silent {
            true => ApplyError::Unreachable { group, cause },
            false => ApplyError::Unhealthy { group, cause },
        }
    }
}

/// Returns the number of bytes that the slowest member has yet to apply, if one catches up.
fn lag_of(report: &GroupReport) -> Option<u64> {
    let local = report.members.iter().filter(|member| !member.is_remote());
    let slowest = local
        .flat_map(|member| &member.report)
        .filter(|own| !own.ready || own.needs_resync)
        .map(|own| own.log.applied_position)
        .min()?;
    // After a restore, no leader has a majority until a second node has the log.
    let furthest = report.reports().map(|own| own.log.applied_position).max()?;
    Some(furthest - slowest)
}
