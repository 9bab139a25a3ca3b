//! `quorumlog apply`: makes the machines match the description.
//!
//! `survey` observes, `rules` and `plan` decide, and `execute` acts. A run keeps no state of its
//! own, so the next run continues after any interruption.

mod certificate;
mod error;
mod execute;
mod machines;
mod outage;
mod plan;
mod retention;
mod rules;
mod ssh;
mod step;
mod survey;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use quorumlog_broker::client::Connector;
use quorumlog_broker::handlers::status::backup;
use quorumlog_config::ClientConfig;

use self::error::ApplyError;
use self::execute::{Waits, execute};
use self::machines::{Fact, Machines, Script};
use self::plan::Plan;
use self::rules::Decisions;
use self::ssh::Ssh;
use self::step::{Action, Step};
use self::survey::{Survey, survey};
use super::checks::checked_groups;
use super::convert::convert;
use super::error::FolderError;
use super::files;
use super::folder::{Folder, PROMETHEUS_PASSWORD};
use crate::args::Confirm;
use crate::client::{Identity, connector};
use crate::error::{CliError, CliResult};
use crate::secure::{CA_CERTIFICATE, CLIENT};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The number of plans in one run. All except the last are partial.
const STAGES_MAX: usize = 3;

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  quorumlog apply prod --dry-run")]
pub(crate) struct ApplyArgs {
    /// The directory from `quorumlog init`, with the description cluster.yaml
    dir: PathBuf,
    /// Only update the files in the directory, for other deployment tools
    #[arg(long, conflicts_with = "dry_run")]
    render_only: bool,
    /// Only add a description to a directory of version 1.0.0
    #[arg(long, conflicts_with_all = ["dry_run", "render_only", "renew_certificate"])]
    convert: bool,
    #[command(flatten)]
    decisions: Decisions,
    #[command(flatten)]
    waits: Waits,
    #[command(flatten)]
    confirm: Confirm,
}

pub(crate) fn run(args: &ApplyArgs, client_config: Option<PathBuf>) -> CliResult {
    let dir = args.dir.display();
    if args.convert {
        convert(&args.dir).map_err(CliError::of)?;
        println!("wrote {dir}/cluster.yaml. Read it, and then run: {dir}/deploy --dry-run");
        return Ok(ExitCode::SUCCESS);
    }
    let mut folder = Folder::open(&args.dir).map_err(CliError::of)?;
    let groups = checked_groups(&folder).map_err(CliError::of)?;
    folder
        .update_certificate(args.decisions.renew_certificate, SystemTime::now())
        .map_err(CliError::of)?;
    if args.render_only {
        folder
            .store(&files::render(&folder, &groups))
            .map_err(CliError::of)?;
        println!("updated the files in {dir}");
        return Ok(ExitCode::SUCCESS);
    }
    let mut machines = connect(&mut folder, client_config)?;
    apply(args, &folder, &mut machines).map(|()| ExitCode::SUCCESS)
}

/// Reads the package, and returns the real machines with the admin's login.
fn connect(folder: &mut Folder, client_config: Option<PathBuf>) -> Result<Ssh, CliError> {
    let groups = checked_groups(folder).map_err(CliError::of)?;
    let connector = if groups[0].first_data_node().is_secured && client_config.is_none() {
        connector_of_admin(folder)?
    } else {
        Identity::load(client_config)?;
        connector(REQUEST_TIMEOUT)
    };
    let package = folder.read_package().map_err(CliError::of)?;
    Ok(Ssh::new(
        connector,
        package.unwrap_or_default(),
        folder.text(PROMETHEUS_PASSWORD),
    ))
}

fn apply(args: &ApplyArgs, folder: &Folder, machines: &mut dyn Machines) -> Result<(), CliError> {
    for stage in 0..STAGES_MAX {
        let (surveys, plan) = prepare(args, folder, machines).map_err(|error| {
            let result = match stage {
                0 => "Nothing was changed.",
                _ => "Only the steps above were taken.",
            };
            CliError::new(format!("{error}\n{result}"))
        })?;
        machines.show(&describe(&plan, &surveys));
        if args.confirm.dry_run {
            return Ok(());
        }
        let mut steps = plan.steps.iter();
        let confirm = args
            .confirm
            .only_if(steps.any(|step| needs_confirmation(step, &surveys)));
        confirm.ask(false, &(), "take the steps above")?;
        store_files(folder, &plan, machines).map_err(CliError::of)?;
        execute(&plan.steps, &surveys, &args.waits, machines).map_err(CliError::of)?;
        if !plan.is_partial {
            return conclude(folder, &plan.steps, &surveys, machines).map_err(CliError::of);
        }
    }
    Err(CliError::of(ApplyError::Unsteady))
}

/// Returns a plan whose checks have passed. Changes nothing.
fn prepare(
    args: &ApplyArgs,
    folder: &Folder,
    machines: &mut dyn Machines,
) -> Result<(Vec<Survey>, Plan), ApplyError> {
    let surveys = survey(folder, &args.decisions.skip, machines)?;
    let plan = plan::plan(folder, &surveys, &args.decisions)?;
    execute(&plan.checks, &surveys, &args.waits, machines)?;
    Ok((surveys, plan))
}

fn store_files(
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
            "{node} was left out. When that machine returns, repeat the command without --skip"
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

fn describe(plan: &Plan, surveys: &[Survey]) -> String {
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
        for (key, value) in &observed.overrides {
            lines.push(format!(
                "note: in {name}, `quorumlog config set {key}={value}` overrides the files"
            ));
        }
        for node in observed.report.iter().flat_map(|report| report.reports()) {
            for warning in backup::warnings(node) {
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

/// Ignores the environment, which may be that of another cluster, and the folder's earlier path.
fn connector_of_admin(folder: &Folder) -> Result<Connector, CliError> {
    let mut config = ClientConfig::load(&folder.path(CLIENT)).map_err(CliError::of)?;
    if let Some(tls) = &mut config.tls {
        tls.authorities = Some(folder.path(CA_CERTIFICATE));
    }
    let identity = Identity {
        tls: config
            .tls
            .as_ref()
            .map(quorumlog_broker::tls::connector)
            .transpose()
            .map_err(CliError::of)?,
        ..Identity::default()
    };
    Ok(Connector::new(identity.net(), REQUEST_TIMEOUT).with_credentials(config.credentials))
}
