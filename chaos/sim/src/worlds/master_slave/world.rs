//! The state of a master/slave run, and its step function.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use quorumlog_drills::rng::Rng;
use quorumlog_runtime::env::Files;
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::check::Checker;
use super::clients::MessageId;
use super::plan::{Machine, Plan};
use super::processes::ConfiguredRole;
use super::site::{Site, name};
use crate::check::counts::Counters;
use crate::check::step::step_processes;
use crate::check::verdict::{Verdict, violated};
use crate::driver::Driver;
use crate::host::process::{DIR, Exit};
use crate::trace::Trace;

/// Delay in milliseconds before a broker that refused to start is started again, as by systemd.
const RETRY_START_AFTER_MS: u64 = 3000;
/// A broker that is configured as master counts as blocked if it has not led within this time.
const BLOCKED_AFTER_MS: u64 = 6000;

/// An active partition.
pub(super) struct Cut {
    pub until_ms: u64,
    pub links: Vec<(Machine, Machine)>,
}

/// A disk with a backup, and the messages that its source had.
#[derive(Clone)]
pub(super) struct Backup {
    pub disk: FaultyFiles,
    pub messages: BTreeSet<MessageId>,
}

pub(super) struct World {
    pub site: Site,
    pub checker: Checker,
    pub counts: Counters,
    pub cuts: Vec<Cut>,
    /// The latest backup.
    pub backup: Option<Backup>,
    /// Source of the choices that depend on the state of the run.
    pub rng: Rng,
}

impl Driver for World {
    fn now_ms(&self) -> u64 {
        self.site.now_ms
    }

    fn step(&mut self) -> Verdict {
        let now_ms = self.site.now_ms;
        for cut in self.cuts.extract_if(.., |cut| cut.until_ms <= now_ms) {
            self.site
                .trace
                .note(format_args!("partition ends: {:?}", cut.links));
            for (a, b) in cut.links {
                self.site.simulation.network.restore(a, b);
            }
        }
        for machine in 0..self.site.servers.len() {
            self.reap_if_ended(machine)?;
            self.site.start_if_due(machine);
            self.count_if_blocked(machine);
        }
        self.site.now_ms += self.site.plan.step_ms;
        step_processes(&mut self.site.simulation, self.site.plan.step_ms)?;
        self.checker.step(&self.site, &mut self.counts)
    }
}

impl World {
    pub fn note(&self, line: impl std::fmt::Display) {
        self.site.trace.note(line);
    }

    pub fn new(plan: Plan, trace: Arc<Trace>) -> World {
        World {
            rng: Rng::new(plan.seed),
            checker: Checker::new(plan.is_strict),
            site: Site::new(plan, trace),
            counts: Counters::default(),
            cuts: Vec::new(),
            backup: None,
        }
    }

    /// Removes a process that has ended, and schedules a restart if the process exited by itself.
    fn reap_if_ended(&mut self, machine: Machine) -> Verdict {
        let server = &self.site.servers[machine];
        let process = server.process.as_ref().map(|process| &process.handle);
        let Some(process) = process.filter(|process| process.has_ended()) else {
            return Ok(());
        };
        let loses_power = process.loses_power();
        let exit = process.exit().filter(|_| !loses_power);
        let mut restart_after_ms = None;
        match exit.cloned() {
            Some(Exit::Failed(why)) => {
                let evidence = format!("{}: {why}", name(machine));
                return violated("I-22 a node exits only after a disk error", evidence);
            }
            Some(Exit::Refused(why)) => {
                self.counts.add("refused_starts");
                self.note(format_args!("{} cannot start: {why}", name(machine)));
                self.site.servers[machine].refusal = Some(why);
                restart_after_ms = Some(RETRY_START_AFTER_MS);
            }
            Some(Exit::Restart(why)) => {
                self.counts.add("own_restarts");
                self.note(format_args!("{} restarts: {why}", name(machine)));
                restart_after_ms = Some(0);
            }
            Some(Exit::Stopped) | None => {}
        }
        let restart_ms = restart_after_ms.map(|after_ms| self.site.now_ms + after_ms);
        let server = &mut self.site.servers[machine];
        server.start_ms = server.start_ms.or(restart_ms);
        self.kill(machine, loses_power);
        Ok(())
    }

    /// Ends the process of a machine immediately, if it has one.
    pub fn kill(&mut self, machine: Machine, loses_power: bool) {
        let Some(process) = &self.site.servers[machine].process else {
            return;
        };
        let loses_power = loses_power || process.handle.loses_power();
        let how = if loses_power { "loses power" } else { "exits" };
        self.note(format_args!("{} {how}", name(machine)));
        self.checker.takeovers.process_ends(&self.site, machine);
        self.site.remove_process(machine, loses_power);
    }

    fn count_if_blocked(&mut self, machine: Machine) {
        let Some(process) = &self.site.servers[machine].process else {
            return;
        };
        let age_ms = self.site.now_ms - process.started_ms;
        let takeovers = &self.checker.takeovers;
        if (BLOCKED_AFTER_MS..BLOCKED_AFTER_MS + self.site.plan.step_ms).contains(&age_ms)
            && process.role != ConfiguredRole::Slave
            && takeovers
                .all
                .last()
                .is_some_and(|last| last.at_ms < process.started_ms)
            && takeovers.leading.is_empty()
        {
            self.counts.add("blocked_masters");
        }
    }

    /// Returns the counters, completed by those that are known only at the end.
    pub fn into_counts(mut self) -> Counters {
        let copies = Path::new(DIR).join("cut");
        let directories = self.site.directories.iter();
        let truncated = directories.filter(|dir| dir.disk.exists(&copies).unwrap_or(false));
        self.counts.set("truncations", truncated.count() as u64);
        self.counts.set("simulated_ms", self.site.now_ms);
        self.counts
    }
}
