//! `quorumlog promote`: turns a running broker into the master.
//!
//! The command automates the manual procedure. It rewrites `brokerRole` and `brokerId` in the
//! broker's configuration file and signals the broker to restart. The broker then runs the
//! promotion itself; see [`quorumlog_broker::node::role`]. If the broker does not become the master in
//! time and has not asked the other brokers to follow it, the command restores the file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quorumlog_broker::node::role::RoleFiles;
use quorumlog_client::status::{self, NodeReport};
use quorumlog_client::{ClientError, Connector};
use quorumlog_config::{BrokerRole, Config, Inspection, Variables, promoted};
use quorumlog_raft::candidate_of;
use quorumlog_raft::log::{Vote, identity_of, vote_of};
use quorumlog_runtime::env::Env;
use rustix::process::{Pid, kill_process};
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};

use super::args::{Confirm, Format};
use super::client::Identity;
use super::error::{CliError, CliResult, runtime};
use super::serve::RESTART_SIGNAL;

#[derive(clap::Args, Debug)]
pub(super) struct PromoteArgs {
    /// Configuration file of the running broker; run this command on the broker's machine
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// New value of brokerRole [default: SYNC_MASTER, unless the file already has a master role]
    #[arg(long, value_parser = ["SYNC_MASTER", "ASYNC_MASTER"])]
    role: Option<String>,
    /// Proceed without unreachable replicas, and remove them from the group. Messages that only
    /// those replicas have are lost
    #[arg(long)]
    alone: bool,
    /// Undo the change if the broker has not become the master within this time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = time_limit)]
    timeout: Duration,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
}

fn time_limit(text: &str) -> Result<Duration, String> {
    match super::args::duration(text).map_err(|why| why.to_string())? {
        limit if limit.as_secs() >= 2 => Ok(limit),
        _ => Err("a promotion needs at least 2s".to_string()),
    }
}

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The output of a dry run.
#[derive(Serialize)]
struct PromotionPlan<'a> {
    master: &'a str,
    broker: &'a str,
    alone: bool,
}

/// The output of a completed promotion.
#[derive(Serialize)]
struct PromotionOutput<'a> {
    #[serde(flatten)]
    plan: PromotionPlan<'a>,
    seconds: f64,
    in_sync: Option<usize>,
}

pub(super) fn run(args: &PromoteArgs) -> CliResult {
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let config = Config::load(&args.file, "", &Inspection(owner_of)).map_err(CliError::of)?;
    if !matches!(
        config.role,
        Some(BrokerRole::Slave { .. } | BrokerRole::Master)
    ) {
        return Err(CliError::new(format!(
            "{} does not configure a master or a slave (brokerRole). Nothing was changed",
            args.file.display()
        )));
    }
    let variables = Variables::of_process();
    let mut role_keys = ["brokerRole", "brokerId"].into_iter();
    if let Some(name) = role_keys.find_map(|key| variables.overriding(key)) {
        return Err(CliError::new(format!(
            "{name} would override the new role in {}. Move the key to the file, and restart the \
             broker without the variable. Nothing was changed",
            args.file.display()
        )));
    }
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let net = Identity::get().net_beside(&config).map_err(CliError::of)?;
    let connector = Connector::new(net, REQUEST_TIMEOUT);
    let address = SocketAddr::from((config.broker_ip, config.listen_port)).to_string();
    runtime.block_on(find_promotable(&connector, &address, &args.file))?;
    let (master, name) = (config.address(), &config.broker_name);
    let plan = PromotionPlan {
        master: &master,
        broker: name,
        alone: args.alone,
    };
    let mut action = format!("restart {master} as the master of {name}");
    if args.alone {
        action += ", remove the unreachable replicas, and lose the messages that only they have";
    }
    let confirm = args.confirm.only_if(args.alone);
    if !confirm.ask(args.format.json, &plan, &action)? {
        return Ok(ExitCode::SUCCESS);
    }
    let started = Instant::now();
    let report = runtime.block_on(promote(args, &config, &connector, &address))?;
    let seconds = started.elapsed().as_secs_f64();
    let mut text = format!(
        "{master} is the master of {name} after {seconds:.1} s. Set brokerRole=SLAVE in the old \
         master's configuration file"
    );
    if report.leading.in_sync == Some(1) {
        text += "\nno slave is in sync yet. If the mode requires one, sends do not return SEND_OK \
                 until then (docs/guides/runbooks.md#accept-writes-without-a-slave)";
    }
    let json = PromotionOutput {
        plan,
        seconds,
        in_sync: report.leading.in_sync,
    };
    args.format.print(&json, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Like [`find_broker`], but fails if the broker is the master, or might not survive a restart.
async fn find_promotable(
    connector: &Connector,
    address: &str,
    file: &Path,
) -> Result<Pid, CliError> {
    let broker = find_broker(connector, address, file).await?;
    let before = node_report(connector, address).await.unwrap_or_default();
    if before.leads() {
        return Err(CliError::new(format!(
            "{address} is the master already. Nothing was changed"
        )));
    }
    if before.disk.damaged_segments > 0 {
        return Err(CliError::new(format!(
            "the log of {address} is damaged, so the broker may not start again after a restart. \
             Repair it first (docs/guides/runbooks.md#restore-a-lost-segment). Nothing was changed"
        )));
    }
    Ok(broker)
}

async fn promote(
    args: &PromoteArgs,
    config: &Config,
    connector: &Connector,
    address: &str,
) -> Result<NodeReport, CliError> {
    let (path, file) = (&args.file, args.file.display());
    // The broker may have restarted or become the master during the prompt.
    let broker = find_promotable(connector, address, path).await?;
    let failed = |error: io::Error| CliError::new(format!("cannot update {file}: {error}"));
    let original = std::fs::read(path).map_err(failed)?;
    let is_slave = config.role != Some(BrokerRole::Master);
    let role = args.role.as_deref().or(is_slave.then_some("SYNC_MASTER"));
    let changed = role.map_or_else(|| original.clone(), |role| promoted(&original, role));
    // A broker that rejects its file exits, so check the file before the restart.
    let (text, variables) = (String::from_utf8_lossy(&changed), Variables::of_process());
    Config::read_all(&text, &variables, &file.to_string(), &|_: &Path| None)
        .map_err(|error| CliError::new(format!("{error}. Nothing was changed")))?;
    let role_files = RoleFiles::new(&Env::real(), &config.dir);
    let undo = || {
        rewrite(path, &original).map_err(failed)?;
        role_files
            .cancel_promotion(config.role)
            .map_err(CliError::of)
    };
    let old_vote = vote_of(&config.dir);
    rewrite(path, &changed).map_err(failed)?;
    let requested = role_files.request_promotion(args.alone);
    let requested = requested.map_err(|error| error.to_string());
    let signal = |()| {
        kill_process(broker, RESTART_SIGNAL)
            .map_err(|error| format!("cannot signal the broker's process: {error}"))
    };
    if let Err(why) = requested.and_then(signal) {
        undo()?;
        return Err(CliError::new(format!("{why}. Nothing was changed")));
    }
    args.format.step(&format!(
        "updated {file}; waiting for the broker to become the master"
    ));
    let mut blocker = None;
    let wait = args.timeout;
    let serving = wait_until_master(connector, address, args.format, &mut blocker);
    if let Ok(report) = timeout(wait, serving).await {
        return Ok(report);
    }
    let reason = blocker.unwrap_or_else(|| "see its log for the reason".to_string());
    let late = format!(
        "the broker is not serving as the master after {} s: {reason}",
        wait.as_secs()
    );
    if has_begun_a_term(&config.dir, old_vote) {
        return Err(CliError::new(format!(
            "{late}. The promotion can no longer be undone, so {file} keeps the master role"
        )));
    }
    undo()?;
    let next = if is_broker(broker) && kill_process(broker, RESTART_SIGNAL).is_ok() {
        "the broker restarts in its previous role"
    } else {
        "the broker has exited: start it again"
    };
    let text = format!("{late}. {file} was restored, and {next}");
    Err(CliError::new(text))
}

/// Atomically and durably replaces the content of a file. Follows symbolic links, and keeps the
/// file's owner, group and mode, because a configuration file can contain credentials.
fn rewrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let path = path.canonicalize()?;
    let dir = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    let old = path.metadata()?;
    // The temporary file is created with mode 0600.
    let mut new = NamedTempFile::new_in(dir)?;
    new.write_all(content)?;
    fchown(new.as_file(), Some(old.uid()), Some(old.gid()))?;
    new.as_file().set_permissions(old.permissions())?;
    new.as_file().sync_all()?;
    new.persist(&path)?;
    File::open(dir)?.sync_all()
}

/// Returns whether the broker has voted for itself since `old_vote`. The promotion is then
/// irreversible, because the other brokers reject the old master.
fn has_begun_a_term(dir: &Path, old_vote: Option<Vote>) -> bool {
    let known = vote_of(dir)
        .filter(|vote| Some(*vote) != old_vote)
        .zip(identity_of(dir));
    known.is_some_and(|(vote, own)| candidate_of(vote.voted_for) == own.node)
}

/// Returns the process id of the broker at `address`, if it runs on this machine with `file`.
async fn find_broker(connector: &Connector, address: &str, file: &Path) -> Result<Pid, CliError> {
    let info = runtime_info(connector, address).await.map_err(|error| {
        CliError::new(format!(
            "the broker at {address} is unreachable ({error}). Start it and try again, or set \
             brokerId=0 and brokerRole=SYNC_MASTER in its configuration file and then start it"
        ))
    })?;
    let reported = info.get("configFile").map(std::fs::canonicalize);
    let same_file = matches!((reported, file.canonicalize()), (Some(Ok(a)), Ok(b)) if a == b);
    let id = info.get("processId").and_then(|id| id.parse().ok());
    match id.and_then(Pid::from_raw) {
        Some(process) if same_file && is_broker(process) => Ok(process),
        _ => Err(CliError::new(format!(
            "the broker at {address} was not started with this file, or runs on another machine. \
             Nothing was changed"
        ))),
    }
}

/// Returns whether a local process runs the `serve` command. [`RESTART_SIGNAL`] would kill most
/// other programs, and a process id from another machine or container can belong to any of them.
fn is_broker(process: Pid) -> bool {
    let arguments = std::fs::read(format!("/proc/{}/cmdline", process.as_raw_nonzero()));
    arguments.is_ok_and(|all| all.split(|byte| *byte == 0).nth(1) == Some(b"serve"))
}

async fn runtime_info(
    connector: &Connector,
    address: &str,
) -> Result<BTreeMap<String, String>, ClientError> {
    let broker = connector.connect(address).await?;
    broker.runtime_info().await
}

async fn node_report(connector: &Connector, address: &str) -> Result<NodeReport, ClientError> {
    connector.ask(address, &status::node_report()).await
}

/// Waits until the broker serves as the master, and returns its report. Meanwhile prints each new
/// reason why the promotion is blocked, and keeps the last one in `blocker`.
async fn wait_until_master(
    connector: &Connector,
    address: &str,
    format: Format,
    blocker: &mut Option<String>,
) -> NodeReport {
    loop {
        let report = node_report(connector, address).await.unwrap_or_default();
        if report.leads() && report.ready {
            return report;
        }
        if let Some(promotion) = report.promotion.filter(|promotion| promotion.is_running)
            && let Some(mut reason) = promotion.blocker
        {
            if promotion.can_be_accepted {
                reason += ". To accept a loss of messages, add --alone";
            }
            if blocker.as_ref() != Some(&reason) {
                format.step(&format!("blocked: {reason}"));
            }
            *blocker = Some(reason);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{PermissionsExt, chown, symlink};

    use super::*;

    #[test]
    fn rewriting_follows_a_link_and_keeps_owner_and_mode() {
        let dir = tempfile::tempdir().unwrap();
        let (target, link) = (dir.path().join("target"), dir.path().join("link"));
        fs::write(&target, "a long old text").unwrap();
        fs::set_permissions(&target, Permissions::from_mode(0o640)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&target, Some(1234), Some(5678)).unwrap();
        }
        symlink(&target, &link).unwrap();
        let attributes = || target.metadata().map(|m| (m.uid(), m.gid(), m.mode()));
        let before = attributes().unwrap();

        rewrite(&link, b"new").unwrap();

        assert!(link.is_symlink());
        assert_eq!(fs::read(&target).unwrap(), b"new");
        assert_eq!(attributes().unwrap(), before);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
