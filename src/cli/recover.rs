//! `quorumlog backup` and `quorumlog recover`. [`quorumlog::node::recover`] implements both.

pub(super) mod import;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use quorumlog_raft::env::Env;

use tokio::runtime::Builder;

use super::admin::output::confirmed;
use super::error::{CliError, CliResult, runtime};
use super::serve;
use quorumlog::config::Config;
use quorumlog::node::recover::{self, RecoverError, Recovery, Summary};

/// Maximum length of `--reason` in bytes. The audit is part of every checkpoint and status report.
const REASON_BYTES_MAX: usize = 200;

#[derive(clap::Args, Debug)]
pub(super) struct BackupArgs {
    /// The node's data directory (storePathRootDir); the node may be running
    #[arg(value_name = "DATA_DIR")]
    from: PathBuf,
    /// A new or empty directory for the backup
    #[arg(value_name = "BACKUP_DIR")]
    to: PathBuf,
}

#[derive(clap::Args, Debug)]
pub(super) struct RecoverArgs {
    /// Configuration file of the stopped node; it defines the members of the recovered group
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// Restore this backup into the node's empty data directory
    #[arg(long, value_name = "BACKUP_DIR")]
    from: Option<PathBuf>,
    /// Explanation for the audit record, which `quorumlog status` shows
    #[arg(long, value_name = "TEXT", value_parser = one_line)]
    reason: Option<String>,
    /// Accept the loss of messages without a prompt
    #[arg(long)]
    yes: bool,
}

fn one_line(text: &str) -> Result<String, String> {
    if text.len() > REASON_BYTES_MAX || text.contains(char::is_control) {
        return Err(format!("use one line of at most {REASON_BYTES_MAX} bytes"));
    }
    Ok(text.to_string())
}

fn failed(error: RecoverError) -> CliError {
    CliError::new(error.to_string())
}

pub(super) fn backup(args: &BackupArgs) -> CliResult {
    serve::keep_new_files_private();
    let summary = recover::backup(&Env::real(), &args.from, &args.to).map_err(failed)?;
    println!(
        "{to} is a verified backup of {}: {} bytes up to {}.\n\
         To restore it, run `quorumlog recover -c FILE --from {to}`.",
        summary.log.identity,
        summary.log.bytes,
        summary.end(),
        to = args.to.display()
    );
    Ok(ExitCode::SUCCESS)
}

pub(super) fn recover(args: &RecoverArgs) -> CliResult {
    let config = load(&args.config)?;
    check_user(&config.dir)?;
    let others = other_nodes(&config);
    serve::keep_new_files_private();
    let env = quorumlog::node::secured(Env::real(), &config);
    let env = env.map_err(CliError::of)?;
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let planned = runtime.block_on(Recovery::plan(config, &env, args.from.as_deref()));
    let recovery = planned.map_err(failed)?;
    print_loss(recovery.summary());
    if !args.yes && !confirmed("recover") {
        return Err(CliError::new(
            "the recovery was not confirmed, and nothing was changed. In a script, use --yes",
        ));
    }
    let uid = || format!("uid {}", rustix::process::getuid().as_raw());
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    let reason = args.reason.as_deref().unwrap_or("no reason given");
    let reason = format!("{reason} (by {})", user.unwrap_or_else(|_| uid()));
    let group = runtime
        .block_on(recovery.execute(&reason))
        .map_err(|error| {
            CliError::new(format!(
                "{error}. The recovery is not finished: correct the problem and repeat the command"
            ))
        })?;
    println!("\nRecovered as the group {group}. Start this node{others}.");
    Ok(ExitCode::SUCCESS)
}

/// Loads the configuration. In controller mode it defines new voters, so the node's id follows from
/// its address and not from its directory.
fn load(file: &Path) -> Result<Config, CliError> {
    Config::load(file, "", &|_: &Path| None).map_err(CliError::of)
}

/// Fails if this process would create files that the owner of the data directory cannot write.
fn check_user(dir: &Path) -> Result<(), CliError> {
    match dir.metadata().map(|metadata| metadata.uid()) {
        Ok(owner) if owner != 0 && rustix::process::geteuid().is_root() => {
            Err(CliError::new(format!(
                "{} belongs to the user with id {owner}. Run the command as that user",
                dir.display()
            )))
        }
        _ => Ok(()),
    }
}

/// Returns the end of the sentence that names the nodes to start.
fn other_nodes(config: &Config) -> &'static str {
    match (config.role, config.group.peers.len()) {
        (Some(_), _) => ", and then its slaves with empty data directories",
        (None, 1) => "",
        (None, _) => {
            ", and the other nodes with empty data directories. Writes resume when a majority has \
             the log"
        }
    }
}

fn print_loss(summary: &Summary) {
    println!(
        "The log of {} is intact and ends with {}.",
        summary.log.identity,
        summary.end()
    );
    if summary.log.was_resyncing {
        println!("WARNING: this node had not finished its resync, and may lack most of the log.");
    }
    println!(
        "\nIf you recover the group from this log:\n\
         - Later messages are lost, even if they were acknowledged. So are later changes of topics \
         and groups.\n\
         - Consumer offsets return to that point, so some messages may be delivered again.\n\
         - The data directories of all other nodes can never rejoin the group."
    );
}
