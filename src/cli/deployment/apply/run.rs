//! One run: its stages, the dialog with the operator, and the files in the folder.

use std::path::PathBuf;

use quorumlog_client::status::{State, backup_warnings};

use super::decisions::Decisions;
use super::error::ApplyError;
use super::execute::{Waits, execute};
use super::machines::{Fact, Machines, Script};
use super::plan::{self, Plan};
use super::rules;
use super::step::{Action, Step};
use super::survey::{Survey, addresses, survey};
use crate::args::Confirm;
use crate::deployment::checks::checked_groups;
use crate::deployment::error::FolderError;
use crate::deployment::files;
use crate::deployment::folder::{FENCED, Folder};
use crate::error::CliError;

/// The number of plans in one run. All except the last are partial.
const STAGES_MAX: usize = 3;

#[derive(clap::Args, Debug)]
pub(super) struct Options {
    #[command(flatten)]
    pub decisions: Decisions,
    #[command(flatten)]
    pub waits: Waits,
    #[command(flatten)]
    pub confirm: Confirm,
}

/// Makes the machines match the folder.
pub(super) fn apply(
    options: &Options,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(), CliError> {
    for stage in 0..STAGES_MAX {
        let (surveys, plan) = prepare(options, folder, machines).map_err(|error| {
            let result = match stage {
                0 => "Nothing was changed.",
                _ => "Only the steps above were taken.",
            };
            CliError::new(format!("{error}\n{result}"))
        })?;
        machines.show(&describe(&plan, &surveys));
        if options.confirm.dry_run {
            return Ok(());
        }
        let mut steps = plan.steps.iter();
        let confirm = options
            .confirm
            .only_if(steps.any(|step| needs_confirmation(step, &surveys)));
        confirm.ask(false, &(), "take the steps above")?;
        store_files(folder, &plan, machines).map_err(CliError::of)?;
        execute(&plan.steps, &surveys, &options.waits, machines).map_err(CliError::of)?;
        if !plan.is_partial {
            return conclude(folder, &plan.steps, &surveys, machines).map_err(CliError::of);
        }
    }
    Err(CliError::of(ApplyError::Unsteady))
}

/// Returns a plan whose checks have passed. Changes nothing.
fn prepare(
    options: &Options,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(Vec<Survey>, Plan), ApplyError> {
    let surveys = survey(folder, &options.decisions, machines)?;
    let plan = plan::plan(folder, &surveys, &options.decisions)?;
    execute(&plan.checks, &surveys, &options.waits, machines)?;
    Ok((surveys, plan))
}

pub(super) fn store_files(
    folder: &Folder,
    plan: &Plan,
    machines: &mut dyn Machines,
) -> Result<(), FolderError> {
    if folder.store_revision(plan.revision)? {
        machines.show(&format!(
            "note: cluster.yaml now has the revision {}. Commit or share it",
            plan.revision
        ));
    }
    // The folders of the old hosts, which go below, may be the only other record of their addresses.
    for (group, addresses) in &plan.fenced {
        if folder.store_fenced(group, addresses)? {
            machines.show(&format!(
                "note: {FENCED}/{group} has changed. Commit or share it"
            ));
        }
    }
    let rendered = files::render(folder, &checked_groups(folder)?);
    let is_outdated = |name: &&PathBuf| {
        std::fs::read_to_string(folder.path(name)).ok().as_deref() != Some(rendered[*name].text())
    };
    let changes_monitoring = rendered
        .keys()
        .filter(is_outdated)
        .any(|name| name.starts_with("prometheus"));
    folder.store(&rendered)?;
    if changes_monitoring {
        machines.show(
            "note: the files in prometheus/ have changed. Copy them to Prometheus, and reload it",
        );
    }
    Ok(())
}

/// Records the groups that have worked, and names the work that remains for the operator.
fn conclude(
    folder: &Folder,
    steps: &[Step],
    surveys: &[Survey],
    machines: &mut dyn Machines,
) -> Result<(), FolderError> {
    for step in steps
        .iter()
        .filter(|step| step.action == Action::AwaitHealth)
    {
        let survey = &surveys[step.group];
        let name = &survey.wanted.group.description.name;
        folder.mark_formed(name)?;
        let report = machines.best_report(&addresses(&survey.wanted.group));
        machines.show(&match report.map(|report| report.health) {
            Ok(health) if health.state == State::Healthy => format!("{name} is healthy"),
            Ok(health) => format!("{name} is {health}"),
            Err(error) => format!("{name} no longer responds: {error}"),
        });
        if step.group > 0 && !rules::has_formed(survey) {
            let file = files::quoted(&format!("{}/groups.conf", folder.dir));
            machines.show(&format!(
                "To give {name} the topics and the users, run: \
                 quorumlog broker-group add {name} --config {file}"
            ));
        }
    }
    for node in surveys.iter().flat_map(|survey| &survey.wanted.skipped) {
        machines.show(&format!(
            "{node} was left out. When that machine returns, run `quorumlog apply` without --skip"
        ));
    }
    Ok(())
}

fn needs_confirmation(step: &Step, surveys: &[Survey]) -> bool {
    let host = surveys[step.group].observed.hosts.get(&step.node.host);
    match step.action {
        Action::Run(Script::Certificate | Script::Copy | Script::Reload | Script::Restart, _)
        | Action::Reboot => host.is_some_and(|host| host.has(Fact::Runs)),
        // Someone may have stopped the node on purpose, as after the loss of its site.
        Action::Run(Script::Start, _) => {
            host.is_some_and(|host| host.has(Fact::HasData) && !host.has(Fact::Enabled))
                && surveys[step.group].observed.has_worked
        }
        Action::AddVoter | Action::RemoveVoter => true,
        _ => false,
    }
}

pub(super) fn describe(plan: &Plan, surveys: &[Survey]) -> String {
    let mut lines = Vec::new();
    let changes = plan
        .steps
        .iter()
        .filter_map(|step| Some((step.title()?, &step.details)));
    for (number, (title, details)) in (1..).zip(changes) {
        lines.push(format!("{number:3}. {title}"));
        lines.extend(details.iter().map(|line| format!("       {line}")));
    }
    lines.insert(
        0,
        if lines.is_empty() {
            "nothing to change"
        } else {
            "plan:"
        }
        .into(),
    );
    for (group, keys) in &plan.deletions {
        lines.push(format!(
            "warning: with the new {keys}, {group} can delete messages, even unread messages"
        ));
    }
    if plan.is_partial {
        lines.push("The rest of the plan depends on these steps, and follows them.".into());
    }
    for Survey {
        wanted, observed, ..
    } in surveys
    {
        let name = &wanted.group.description.name;
        if observed.report.is_none() && observed.hosts.values().any(|host| host.has(Fact::Runs)) {
            let cause = &observed.summary;
            lines.push(format!("warning: no leader of {name} responds: {cause}"));
        }
        let backup = wanted.group.description.backup.as_ref();
        let has_key = wanted
            .files
            .values()
            .any(|own| own.contains_key(files::SSH_KEY));
        if backup.is_some_and(|backup| backup.uses_sftp()) && !has_key {
            lines.push(format!(
                "warning: the SFTP key of {name} would be lost with its machine. Copy it to \
                 restic/ssh_key, and the server's key to restic/known_hosts"
            ));
        }
        for (key, value) in &observed.overrides {
            lines.push(format!(
                "note: in {name}, `quorumlog config set {key}={value}` overrides the files"
            ));
        }
        for node in observed.report.iter().flat_map(|report| report.reports()) {
            for warning in backup_warnings(node) {
                lines.push(format!("warning: {} of {name}: {warning}", node.label));
            }
        }
        let members = observed.report.iter().flat_map(|report| &report.members);
        for remote in members.filter(|member| member.is_remote()) {
            lines.push(format!(
                "note: change the keys and the peers of the remote replica {} by hand",
                remote.label
            ));
        }
    }
    lines.join("\n")
}
