//! `quorumlog apply`: makes the machines match the description.
//!
//! `survey` observes, `rules`, `versions` and `plan` decide, and `execute` acts. A `run` keeps no
//! state of its own, so the next run continues after any interruption.

mod catalog;
mod certificate;
mod decisions;
mod error;
mod execute;
mod fencing;
mod machines;
mod outage;
mod plan;
mod rehearsal;
mod restore;
mod retention;
mod rules;
mod run;
mod ssh;
mod step;
mod survey;
#[cfg(test)]
mod tests;
mod versions;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use quorumlog_client::Connector;
use quorumlog_config::ClientConfig;

pub(crate) use self::restore::RestoreArgs;
use self::run::{Options, apply};
use self::ssh::Ssh;
use super::checks::checked_groups;
use super::files;
use super::folder::{Folder, PROMETHEUS_PASSWORD};
use crate::client::{Identity, connector};
use crate::error::{CliError, CliResult};
use crate::secure::{CA_CERTIFICATE, CLIENT};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(clap::Args, Debug)]
#[command(after_help = "Example:\n  quorumlog apply prod --dry-run")]
pub(crate) struct ApplyArgs {
    /// The directory from `quorumlog init`, with the description cluster.yaml
    dir: PathBuf,
    /// Only update the files in the directory, for other deployment tools
    #[arg(long, conflicts_with = "dry_run")]
    render_only: bool,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(args: &ApplyArgs, client_config: Option<PathBuf>) -> CliResult {
    let dir = args.dir.display();
    let mut folder = Folder::open(&args.dir).map_err(CliError::of)?;
    let groups = checked_groups(&folder).map_err(CliError::of)?;
    folder
        .update_certificate(args.options.decisions.renew_certificate, SystemTime::now())
        .map_err(CliError::of)?;
    if args.render_only {
        folder
            .store(&files::render(&folder, &groups))
            .map_err(CliError::of)?;
        println!("updated the files in {dir}");
        return Ok(ExitCode::SUCCESS);
    }
    let mut machines = connect(&mut folder, client_config)?;
    apply(&args.options, &folder, &mut machines).map(|()| ExitCode::SUCCESS)
}

pub(crate) fn run_restore(args: &RestoreArgs, client_config: Option<PathBuf>) -> CliResult {
    let mut folder = Folder::open(&args.dir).map_err(CliError::of)?;
    let mut machines = connect(&mut folder, client_config)?;
    if args.replaces() {
        folder
            .update_certificate(args.renew_certificate, SystemTime::now())
            .map_err(CliError::of)?;
    }
    restore::restore(args, &folder, &mut machines).map(|()| ExitCode::SUCCESS)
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
            .map(quorumlog_client::tls::connector)
            .transpose()
            .map_err(CliError::of)?,
        ..Identity::default()
    };
    Ok(Connector::new(identity.net(), REQUEST_TIMEOUT).with_credentials(config.credentials))
}
