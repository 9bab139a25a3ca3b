//! `quorumlog restore`: lists the scheduled backups, rehearses them, or replaces the groups by them.
//!
//! A replacement stops and disables all nodes of a group before it renames any data directory, so no
//! old node can meet an empty node. The backup's host then restores the data in a unit of its own,
//! which outlasts the SSH connection. An ordinary run finally starts the group. Each host keeps a
//! record of the restore until that run has seen the group healthy.

use std::path::PathBuf;

use jiff::Timestamp;
use quorumlog_config::BrokerRole;

use super::catalog::{self, Backup};
use super::decisions::Decisions;
use super::error::{ApplyError, RestoreError};
use super::execute::{Waits, execute};
use super::fencing::{self, Addresses};
use super::machines::{Fact, Host, Machines, Script};
use super::plan::{Plan, plan};
use super::rehearsal::Rehearsal;
use super::run::{Options, apply, describe, store_files};
use super::step::{Action, Step};
use super::survey::{Survey, Target, survey};
use crate::args::Confirm;
use crate::deployment::checks::checked_groups;
use crate::deployment::description::{self, bracketed, host_of};
use crate::deployment::draft::Draft;
use crate::deployment::files::{BROKER_CONF, HostFiles};
use crate::deployment::folder::{self, Folder};
use crate::deployment::nodes::{DATA_DIR, Group, Node};
use crate::error::CliError;

const EXAMPLES: &str = "Examples:
  quorumlog restore prod --list
  quorumlog restore prod --rehearse 10.0.0.9
  quorumlog restore prod --replace-group --dry-run";

/// No check can distinguish a trial from the loss of the group, so neither is the default.
#[derive(clap::Args, Debug)]
#[group(required = true, multiple = false)]
struct Purpose {
    /// Only list the backups
    #[arg(long)]
    list: bool,
    /// Try a backup on this spare machine, without an effect on the cluster; name one host for each
    /// group
    #[arg(long, value_name = "HOST", value_parser = description::host)]
    rehearse: Vec<String>,
    /// Replace the groups for good, and stop their old machines wherever they return
    #[arg(long)]
    replace_group: bool,
}

#[derive(clap::Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct RestoreArgs {
    /// The directory from `quorumlog init`, whose cluster.yaml schedules the backups
    pub(super) dir: PathBuf,
    #[command(flatten)]
    purpose: Purpose,
    /// Select only this broker group
    #[arg(long, value_name = "NAME")]
    broker_name: Option<String>,
    /// The time or the id of a backup from the list [default: the newest, if all have one history]
    #[arg(long, value_name = "WHEN|ID", conflicts_with = "list")]
    backup: Option<String>,
    /// Confirm that the group gives up its present data. The directories are renamed
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    discard: bool,
    /// Confirm keys by which a group deletes messages earlier, even unread messages
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    allow_deletion: bool,
    /// Issue and install a new certificate; no node restarts
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    pub(super) renew_certificate: bool,
    /// Leave this host out, and change the others; the option may be repeated
    #[arg(long, value_name = "HOST", conflicts_with_all = ["list", "rehearse"])]
    skip: Vec<String>,
    /// Discard the edits that were made on the hosts
    #[arg(long, conflicts_with_all = ["list", "rehearse"])]
    overwrite: bool,
    #[command(flatten)]
    waits: Waits,
    #[command(flatten)]
    confirm: Confirm,
}

impl RestoreArgs {
    /// Returns whether the command changes the described machines.
    pub(super) fn replaces(&self) -> bool {
        self.purpose.replace_group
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
    let mut groups = checked_groups(folder).map_err(CliError::of)?;
    groups.retain(|group| decisions.covers(&group.description.name));
    if groups.is_empty() {
        Err(CliError::of(RestoreError::UnknownGroup))
    } else if args.purpose.list {
        list(&groups, folder, machines).map_err(CliError::of)
    } else if args.replaces() {
        replace(args, decisions, folder, machines)
    } else {
        rehearse(args, &groups, folder, machines).map_err(CliError::of)
    }
}

fn list(groups: &[Group], folder: &Folder, machines: &mut dyn Machines) -> Result<(), ApplyError> {
    for group in groups {
        if group.description.backup.is_none() {
            machines.show(&format!("{} has no schedule", group.description.name));
            continue;
        }
        let host = &catalog::scheduled_node(group)?.host;
        let files = catalog::storage_files_of(folder, group, &machines.observe(host)?)?;
        catalog::list(group, host, &files, machines)?;
    }
    Ok(())
}

fn rehearse(
    args: &RestoreArgs,
    groups: &[Group],
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(), ApplyError> {
    let hosts = &args.purpose.rehearse;
    if hosts.len() != groups.len() || Addresses::from_iter(hosts.clone()).len() != hosts.len() {
        return Err(RestoreError::HostPerGroup(groups.len()).into());
    }
    let mut rehearsals = Vec::new();
    for (group, host) in groups.iter().zip(hosts) {
        let rehearsal = Rehearsal::prepare(folder, group, host, args.backup.as_deref(), machines)?;
        machines.show(&rehearsal.describe());
        rehearsals.push(rehearsal);
    }
    if args.confirm.dry_run {
        return Ok(());
    }
    for rehearsal in &rehearsals {
        rehearsal.begin(machines)?;
    }
    for rehearsal in &rehearsals {
        rehearsal.show(args.waits.timeout, machines)?;
    }
    Ok(())
}

fn replace(
    args: &RestoreArgs,
    decisions: Decisions,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(), CliError> {
    let prepared = prepare(args, &decisions, folder, machines)
        .map_err(|error| CliError::new(format!("{error}\nNothing was changed.")))?;
    let mut confirm = args.confirm;
    if let Some(Replacement {
        surveys,
        plan,
        warnings,
    }) = prepared
    {
        machines.show(&describe(&plan, &surveys));
        for warning in warnings {
            machines.show(&format!("warning: {warning}"));
        }
        if confirm.dry_run {
            return Ok(());
        }
        let action = "replace the groups by the backups above, without the later messages";
        confirm.ask(false, &(), action)?;
        confirm = confirm.only_if(false);
        store_files(folder, &plan, machines).map_err(CliError::of)?;
        execute(&plan.steps, &surveys, &args.waits, machines).map_err(CliError::of)?;
    }
    let start = Options {
        decisions,
        waits: args.waits,
        confirm,
    };
    apply(&start, folder, machines)
}

/// The steps up to the start of the groups.
struct Replacement {
    /// The state of the hosts without their data.
    surveys: Vec<Survey>,
    plan: Plan,
    warnings: Vec<String>,
}

/// Returns a plan whose checks have passed, or `None` if an earlier run has restored all groups.
fn prepare(
    args: &RestoreArgs,
    decisions: &Decisions,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<Option<Replacement>, ApplyError> {
    let mut surveys = Vec::new();
    let mut before = Vec::new();
    let mut after = Vec::new();
    let mut fenced = Vec::new();
    let mut warnings = Vec::new();
    for mut survey in survey(folder, decisions, machines)? {
        let group = surveys.len();
        let name = survey.wanted.group.description.name.clone();
        let target = Target::of(restoring_node(&survey)?);
        let host = &survey.observed.hosts[&target.host];
        let files = catalog::storage_files_of(folder, &survey.wanted.group, host)?;
        let backups = catalog::list(&survey.wanted.group, &target.host, &files, machines)?;
        let chosen = catalog::choose(&backups, args.backup.as_deref(), &name);
        // The restored group may have taken a newer backup since.
        let is_chosen = |id: &&String| {
            args.backup.is_none() || chosen.as_ref().is_ok_and(|backup| backup.id == **id)
        };
        match begun_restore(host).filter(is_chosen) {
            Some(id) => {
                machines.show(&format!(
                    "note: the restore of the backup {id} of {name} has not ended. This run only \
                     finishes it"
                ));
                if !host.has(Fact::Restores) {
                    continue;
                }
            }
            None => {
                let backup = chosen?;
                let later = host
                    .clock
                    .and_then(|now| backup.later_generation(&backups, now));
                if let Some(later) = later {
                    return Err(RestoreError::ClockBehind(target.host, later.into()).into());
                }
                check_hosts(&survey, &backup, args.discard)?;
                let members = old_members(folder, &survey, &backup)?;
                let old = fencing::remaining(members.clone(), &survey, &[]);
                check_stopped(&survey, &old, machines)?;
                warnings.extend(fencing_warnings(&survey, &members, &old));
                after.push(restore_step(group, &target, &survey, &backup, &old));
                before.extend(clear_hosts(group, &mut survey, &backup));
                fenced.push((name, old));
            }
        }
        after.push(Step::new(group, target, Action::AwaitRestore));
        surveys.push(survey);
    }
    if surveys.is_empty() {
        return Ok(None);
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
    plan.fenced.extend(fenced);
    plan.is_partial = true;
    Ok(Some(Replacement {
        surveys,
        plan,
        warnings,
    }))
}

/// Returns the node that takes the backups, if it can lead the restored group.
fn restoring_node(survey: &Survey) -> Result<&Node, RestoreError> {
    let group = &survey.wanted.group;
    let node = catalog::scheduled_node(group)?;
    match node.config.role {
        None | Some(BrokerRole::Master) => Ok(node),
        Some(_) => Err(RestoreError::NoNode(group.description.name.clone())),
    }
}

/// Returns the id of the backup that an interrupted run has begun to restore without a failure.
fn begun_restore(host: &Host) -> Option<&String> {
    let id = host.restore.as_ref();
    id.filter(|_| host.has(Fact::Restores) || host.is_restored())
}

fn check_hosts(survey: &Survey, backup: &Backup, may_discard: bool) -> Result<(), RestoreError> {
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
    for Node { host, config, .. } in wanted.group.data_nodes() {
        let fits = backup.check_space(&observed.hosts[host], DATA_DIR, config);
        fits.map_err(|cause| RestoreError::NoSpace(host.clone(), cause))?;
    }
    Ok(())
}

/// Returns the peer address of every machine that may have data of the group. The backup can be
/// older than the latest change of the members, and the folder can be a new one.
fn old_members(folder: &Folder, survey: &Survey, backup: &Backup) -> Result<Addresses, ApplyError> {
    let name = &survey.wanted.group.description.name;
    let mut members = folder.fenced(name)?;
    members.extend(backup.voters.iter().cloned());
    members.extend(fencing::on_hosts(survey));
    let rendered = folder.host_folders().into_iter();
    let rendered = rendered.filter_map(|host| folder::read(&host.join(BROKER_CONF)).ok());
    let installed = survey.observed.hosts.values();
    let installed = installed.map(|host| host.file(BROKER_CONF).to_string());
    for text in rendered.chain(installed).filter(|text| !text.is_empty()) {
        let origin = String::new();
        if let Ok(config) = (Draft { origin, text }).parse()
            && config.broker_name == *name
        {
            members.extend(config.group.peers.into_values());
        }
    }
    Ok(members)
}

/// Fails if an old member responds that the run cannot stop. The operator probably wants a trial.
fn check_stopped(
    survey: &Survey,
    old: &Addresses,
    machines: &mut dyn Machines,
) -> Result<(), RestoreError> {
    let group = &survey.wanted.group;
    let port = group.first_data_node().config.listen_port;
    let hosts = old.iter().filter_map(|address| host_of(address));
    for host in hosts.filter(|host| !survey.observed.hosts.contains_key(host)) {
        let report = machines.report(&format!("{}:{port}", bracketed(&host)));
        // A node that rejects the login is running too.
        let runs = report.map_or_else(
            |error| error.code().is_some(),
            |report| report.group == group.description.name,
        );
        if runs {
            return Err(RestoreError::OldGroupRuns(host));
        }
    }
    Ok(())
}

/// Describes the risks that remain. `old` are the former `members` that have left the description.
fn fencing_warnings(survey: &Survey, members: &Addresses, old: &Addresses) -> Vec<String> {
    let name = &survey.wanted.group.description.name;
    let mut warnings = Vec::new();
    if !old.is_empty() {
        warnings.push(format!(
            "the new {name} stops the old members at {} as soon as it reaches them. Until then, \
             both groups can acknowledge messages. For a trial, use --rehearse instead",
            Vec::from_iter(old.iter().cloned()).join(", ")
        ));
    }
    let is_reused = |host: &String| {
        let state = survey.observed.hosts.get(host);
        state.is_some_and(|state| !state.has(Fact::HasStore) && state.set_aside.is_none())
    };
    let described = members.difference(old).filter_map(|peer| host_of(peer));
    let reused: Vec<_> = described.filter(is_reused).collect();
    if !reused.is_empty() {
        warnings.push(format!(
            "a reused address cannot be fenced. If an old machine of {name} had {}, it must stay off",
            reused.join(" or ")
        ));
    }
    warnings
}

fn restore_step(
    group: usize,
    node: &Target,
    survey: &Survey,
    backup: &Backup,
    old: &Addresses,
) -> Step {
    // The recovery needs an address even if none has left. The next stage drops the described ones.
    let peers = Vec::from_iter(old | &fencing::described(survey)).join(",");
    let options = match peers.is_empty() {
        true => String::new(),
        false => format!("--fence --old-peers '{peers}'"),
    };
    let files = HostFiles::from([("arguments".into(), backup.arguments(&options))]);
    Step {
        details: vec![format!("{backup}. All later messages and changes are lost")],
        ..Step::new(group, node.clone(), Action::Run(Script::Restore, files))
    }
}

/// Returns the steps that stop the nodes and rename their data, and applies them to the survey.
fn clear_hosts(group: usize, survey: &mut Survey, backup: &Backup) -> Vec<Step> {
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
    let time = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
    let aside = format!("{DATA_DIR}.before-restore-{time}");
    for node in described {
        let has_store = observed.hosts[&node.host].has(Fact::HasStore);
        let files = HostFiles::from([
            ("id".into(), backup.id.clone()),
            ("aside".into(), aside.clone()),
        ]);
        steps.push(Step {
            details: Vec::from_iter(has_store.then(|| format!("to {aside}"))),
            ..Step::new(group, node, Action::Run(Script::SetAside, files))
        });
    }
    for host in observed.hosts.values_mut() {
        let lasting = [Fact::HasAdminFile, Fact::HoldsPackage, Fact::RunsKeepalived];
        host.facts.retain(|fact| lasting.contains(fact));
    }
    observed.report = None;
    steps
}
