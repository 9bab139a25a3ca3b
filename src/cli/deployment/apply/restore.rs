//! `quorumlog restore`: replaces the data of groups by their scheduled backups.
//!
//! The command stops and disables all nodes of a group before it renames any data directory, so no
//! old node can meet an empty node. The backup's host then restores the data in a unit of its own,
//! which outlasts the SSH connection. An ordinary run finally starts the group.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use indicatif::HumanBytes;
use quorumlog_config::BrokerRole;

use super::decisions::Decisions;
use super::error::{ApplyError, RestoreError};
use super::execute::{Waits, execute};
use super::machines::{Fact, Machines, Script};
use super::plan::{Plan, plan};
use super::run::{Options, apply, describe, store_files};
use super::step::{Action, Step};
use super::survey::{Survey, Target, survey};
use crate::args::Confirm;
use crate::deployment::files::HostFiles;
use crate::deployment::folder::Folder;
use crate::deployment::nodes::Node;
use crate::error::CliError;

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  quorumlog restore prod --dry-run")]
pub(crate) struct RestoreArgs {
    /// The directory from `quorumlog init`, whose cluster.yaml schedules the backups
    pub(super) dir: PathBuf,
    /// Restore only this broker group
    #[arg(long, value_name = "NAME")]
    broker_name: Option<String>,
    /// Restore the backup that began at this time, and not the newest; a dry run lists the times
    #[arg(long, value_name = "WHEN", value_parser = humantime::parse_rfc3339)]
    backup: Option<SystemTime>,
    /// Confirm that the group gives up its present data. The directories are renamed
    #[arg(long)]
    discard: bool,
    /// Confirm keys by which a group deletes messages earlier, even unread messages
    #[arg(long)]
    allow_deletion: bool,
    /// Issue and install a new certificate; no node restarts
    #[arg(long)]
    pub(super) renew_certificate: bool,
    /// Leave this host out, and change the others; the option may be repeated
    #[arg(long, value_name = "HOST")]
    skip: Vec<String>,
    /// Discard the edits that were made on the hosts
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    waits: Waits,
    #[command(flatten)]
    confirm: Confirm,
}

/// A verified backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Backup {
    /// The start of the backup, in seconds since the Unix epoch. It identifies the backup.
    begun: u64,
    bytes: u64,
}

impl Backup {
    /// Parses a line of the step `backups`.
    fn parse(line: &str) -> Option<Backup> {
        let (begun, bytes) = line.strip_prefix("backup ")?.split_once(' ')?;
        Some(Backup {
            begun: begun.parse().ok()?,
            bytes: bytes.parse().ok()?,
        })
    }

    fn time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.begun)
    }
}

impl std::fmt::Display for Backup {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let time = humantime::format_rfc3339_seconds(self.time());
        write!(out, "{time} ({})", HumanBytes(self.bytes))
    }
}

pub(super) fn restore(
    args: &RestoreArgs,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(), CliError> {
    let decisions = Decisions {
        groups: Vec::from_iter(args.broker_name.clone()),
        skip: args.skip.clone(),
        overwrite: args.overwrite,
        allow_deletion: args.allow_deletion,
        ..Decisions::default()
    };
    let (surveys, plan) = prepare(args, &decisions, folder, machines)
        .map_err(|error| CliError::new(format!("{error}\nNothing was changed.")))?;
    machines.show(&describe(&plan, &surveys));
    if args.confirm.dry_run {
        return Ok(());
    }
    let action = "restore the backups above, without the messages that were sent after them";
    args.confirm.ask(false, &(), action)?;
    store_files(folder, &plan, machines).map_err(CliError::of)?;
    execute(&plan.steps, &surveys, &args.waits, machines).map_err(CliError::of)?;
    let start = Options {
        decisions,
        waits: args.waits,
        confirm: args.confirm.only_if(false),
    };
    apply(&start, folder, machines)
}

/// Returns a plan whose checks have passed, and the state of the hosts without their data.
fn prepare(
    args: &RestoreArgs,
    decisions: &Decisions,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(Vec<Survey>, Plan), ApplyError> {
    let mut surveys = survey(folder, decisions, machines)?;
    if surveys.is_empty() {
        return Err(RestoreError::UnknownGroup.into());
    }
    let mut before = Vec::new();
    let mut after = Vec::new();
    for (group, survey) in surveys.iter_mut().enumerate() {
        let node = restoring_node(survey)?;
        let target = Target::of(node);
        let backup = choose(args.backup, survey, &target, machines)?;
        let files = HostFiles::from([("begun".into(), backup.begun.to_string())]);
        let step = |node, action| Step::new(group, node, action);
        if !has_begun(survey, &target, backup) {
            check_hosts(survey, backup, args.discard)?;
            before.extend(clear_hosts(group, survey, &files));
            after.push(Step {
                details: vec![format!("{backup}. All later messages and changes are lost")],
                ..step(target.clone(), Action::Run(Script::Restore, files))
            });
        }
        after.push(step(target, Action::AwaitRestore));
    }
    let installation = Decisions {
        no_start: true,
        ..decisions.clone()
    };
    let mut plan = plan(folder, &surveys, &installation)?;
    execute(&plan.checks, &surveys, &args.waits, machines)?;
    // The groups restore at the same time.
    after.sort_by_key(|step| step.action == Action::AwaitRestore);
    plan.steps.splice(..0, before);
    plan.steps.extend(after);
    plan.is_partial = true;
    Ok((surveys, plan))
}

/// Returns the node that takes the backups. Only its host is known to reach their storage.
fn restoring_node(survey: &Survey) -> Result<&Node, RestoreError> {
    let group = &survey.wanted.group;
    let name = group.description.name.clone();
    let id = group.description.backup.as_ref().map(|backup| &backup.node);
    let node = group.nodes.iter().find(|node| Some(&node.id) == id);
    let may_lead = |node: &&Node| {
        node.config
            .role
            .is_none_or(|role| role == BrokerRole::Master)
    };
    node.filter(may_lead).ok_or(RestoreError::NoNode(name))
}

fn choose(
    time: Option<SystemTime>,
    survey: &Survey,
    node: &Target,
    machines: &mut dyn Machines,
) -> Result<Backup, ApplyError> {
    let name = &survey.wanted.group.description.name;
    let mut files = survey.wanted.files[&node.host].clone();
    files.retain(|file, _| file.starts_with("backup/"));
    let listing = machines.run(&node.host, Script::Backups, &files)?;
    let mut backups: Vec<_> = listing.lines().filter_map(Backup::parse).collect();
    backups.sort();
    machines.show(&format!("{name} has {} backup(s)", backups.len()));
    for backup in &backups {
        machines.show(&format!("  {backup}"));
    }
    let is_chosen = |backup: &Backup| time.is_none_or(|time| time == backup.time());
    let chosen = backups.into_iter().rfind(is_chosen);
    Ok(chosen.ok_or(RestoreError::NoBackup(name.clone()))?)
}

/// Returns whether an interrupted run has begun this restore, which has not failed.
fn has_begun(survey: &Survey, node: &Target, backup: Backup) -> bool {
    let hosts = &survey.observed.hosts;
    let host = &hosts[&node.host];
    (host.has(Fact::Restores) || host.has(Fact::Restored))
        && hosts
            .values()
            .all(|host| host.restore == Some(backup.begun) && !host.has(Fact::Runs))
}

fn check_hosts(survey: &Survey, backup: Backup, may_discard: bool) -> Result<(), RestoreError> {
    let Survey {
        wanted, observed, ..
    } = survey;
    let with_data = observed.hosts.iter();
    let with_data = with_data.filter(|(_, host)| host.has(Fact::HasData));
    let names: Vec<_> = with_data.map(|(name, _)| name.as_str()).collect();
    if !names.is_empty() && !may_discard {
        return Err(RestoreError::HasData {
            group: wanted.group.description.name.clone(),
            hosts: names.join(", "),
            backup: backup.to_string(),
        });
    }
    let lacks_space = |node: &&Node| observed.hosts[&node.host].free_bytes < backup.bytes;
    match wanted.group.data_nodes().find(lacks_space) {
        Some(node) => Err(RestoreError::NoSpace(node.host.clone(), backup.to_string())),
        None => Ok(()),
    }
}

/// Returns the steps that stop the nodes and rename their data, and applies them to the survey.
fn clear_hosts(group: usize, survey: &mut Survey, files: &HostFiles) -> Vec<Step> {
    let observed = &mut survey.observed;
    let described: Vec<_> = survey.wanted.group.nodes.iter().map(Target::of).collect();
    let leaving = std::mem::take(&mut observed.leaving);
    let mut steps = Vec::new();
    for node in described.iter().chain(&leaving) {
        if observed.hosts.contains_key(&node.host) {
            let action = Action::Run(Script::Stop, HostFiles::new());
            steps.push(Step::new(group, node.clone(), action));
        }
    }
    for node in described {
        let action = Action::Run(Script::SetAside, files.clone());
        steps.push(Step::new(group, node, action));
    }
    for host in observed.hosts.values_mut() {
        let lasting = [Fact::HasAdminFile, Fact::HoldsPackage, Fact::RunsKeepalived];
        host.facts.retain(|fact| lasting.contains(fact));
    }
    observed.report = None;
    steps
}
