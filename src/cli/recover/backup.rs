//! `quorumlog backup`: a full copy, a linked backup, or the check of a linked backup.

use std::num::NonZeroUsize;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use quorumlog_broker::import::resolved;
use quorumlog_broker::node::recover::{self, Summary};
use quorumlog_config::Config;
use quorumlog_raft::offline::{Links, LogEnd, check_links};
use quorumlog_runtime::env::Env;
use quorumlog_store::space::Demand;

use super::continuity::Record;
use super::json::{BackupOutput, CheckOutput};
use super::series::Series;
use super::{failed, freshness, load};
use crate::args::{Format, ProgressLine};
use crate::client::{connector, group_report};
use crate::error::{CliError, CliResult};
use crate::serve;

const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause before each further attempt to read the terms. A running node saves them every second.
const TERMS_PAUSE: Duration = Duration::from_millis(100);
const TERMS_ATTEMPTS: usize = 30;

#[derive(clap::Args, Debug)]
pub(crate) struct BackupArgs {
    /// The node's data directory (storePathRootDir); the node may be running
    #[arg(value_name = "DATA_DIR", required_unless_present = "check_links")]
    from: Option<PathBuf>,
    /// A new or empty directory for the backup
    #[arg(value_name = "BACKUP_DIR", required_unless_present = "check_links")]
    to: Option<PathBuf>,
    /// The node's configuration file, for the limits of a backup on the node's own disk
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Write the backup into a new subdirectory of BACKUP_DIR, and then keep only this many of this
    /// history
    #[arg(
        long,
        value_name = "COUNT",
        requires = "broker",
        conflicts_with = "link"
    )]
    keep: Option<NonZeroUsize>,
    /// Fail unless the log continues the backup that this file records, and then update the file
    #[arg(long, value_name = "FILE", conflicts_with = "keep")]
    continues: Option<PathBuf>,
    /// Report which of these backups the new backup continues; only those may be rotated
    #[arg(long, value_name = "DIR", num_args = 0.., conflicts_with_all = ["keep", "continues"])]
    earlier_backups: Vec<PathBuf>,
    /// The node's permanent address; the command fails unless that node accepts writes
    #[arg(long, value_name = "HOST:PORT")]
    broker: Option<String>,
    /// Make hard links instead of copies, on the node's own file system
    #[arg(long)]
    link: bool,
    /// The file `links` of an earlier linked backup; its unchanged segments are not read again
    #[arg(long, value_name = "FILE", requires = "link")]
    earlier_links: Option<PathBuf>,
    /// Only check that no file of this linked backup has changed since it was taken
    #[arg(long, value_name = "BACKUP_DIR")]
    #[arg(conflicts_with_all = ["from", "to", "config", "keep", "continues", "broker"])]
    #[arg(conflicts_with_all = ["link", "earlier_links", "earlier_backups"])]
    check_links: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

pub(crate) fn backup(args: &BackupArgs) -> CliResult {
    match (&args.check_links, &args.from, &args.to) {
        (Some(dir), ..) => check(dir, args.format)?,
        (None, Some(from), Some(to)) => take(args, from, to)?,
        _ => unreachable!("the parser requires both directories"),
    }
    Ok(ExitCode::SUCCESS)
}

fn check(dir: &Path, format: Format) -> Result<(), CliError> {
    let links = check_links(&*Env::real().files, dir).map_err(CliError::of)?;
    let backup = dir.to_string_lossy().into_owned();
    let text = format!("The {links} linked files of {backup} are unchanged.");
    format.print(&CheckOutput { backup, links }, &text)
}

fn take(args: &BackupArgs, from: &Path, to: &Path) -> Result<(), CliError> {
    serve::keep_new_files_private();
    if let Some(address) = &args.broker {
        check_node(address)?;
    }
    let is_running = freshness::is_running(from);
    let series = args.keep.map(|_| Series::open(to)).transpose()?;
    let begun_ms = Env::real().clock.wall_ms();
    let mut to = series.as_ref().map_or(to.into(), Series::incomplete);
    let config = match &args.config {
        Some(file) => load(file)?,
        None => Config::parse("", "the defaults").map_err(CliError::of)?,
    };
    check_space(&config, args.link, from, &to).map_err(|error| match series {
        Some(_) => CliError::new(format!(
            "{error}. No rotation deletes the backups from before a recovery \
             (docs/guides/changes.md#backups-of-another-history)"
        )),
        None => error,
    })?;
    let summary = transfer(from, &to, earlier_links(args)?.as_ref())?;
    let mut record = Record::new(end_of(from, &summary, is_running), host(args));
    let earlier = match &series {
        Some(series) => record.compare(&series.backups()?)?,
        None => record.compare(&args.earlier_backups)?,
    };
    record.store(&to)?;
    if let Some((series, keep)) = series.zip(args.keep) {
        to = series.add(begun_ms)?;
        series.remove(earlier.outdated(keep))?;
    }
    if let Some(file) = &args.continues {
        record.advance(file)?;
    }
    for other in &earlier.other_histories {
        note!(
            "warning: {} belongs to another history, and no rotation of this group deletes it",
            other.display()
        );
    }
    // The new backup stays, or a clone could stop the backups of its original.
    match earlier.check_length(|dir| dir.display().to_string()) {
        Err(error) if args.keep.is_some() => return Err(error),
        Err(error) => note!("warning: {error}"),
        Ok(()) => {}
    }
    let age = freshness::age(summary.newest_message_ms, Env::real().clock.wall_ms());
    if is_running == Some(false) {
        note!(
            "warning: the node of {} is stopped, so the backup lacks everything that its group has \
             stored without it. {age}. If the group is running, back up a node that is in sync",
            from.display()
        );
    }
    let json = BackupOutput::of(&to, &summary, is_running, earlier);
    let end = match summary.newest_message_ms {
        // The segments that were not read may have messages.
        None if args.earlier_links.is_some() => format!("entry {}", summary.log.last),
        _ => summary.end(),
    };
    let to = to.display();
    let unread = summary.log.unread_bytes;
    let kind = if unread == 0 {
        "verified"
    } else {
        "partly verified"
    };
    let mut text = format!(
        "{to} is a {kind} backup of {}: {} bytes up to {end}.\n{age}.\nTo restore it, run \
         `quorumlog recover -c FILE --from {to}` as the user of the node, who must be able to read \
         it.",
        summary.log.identity, summary.log.bytes,
    );
    if unread > 0 {
        text += &format!(
            "\nIts first {unread} bytes were not read again, and may have been damaged since. Copy \
             it onto the earlier copy with a tool that skips unchanged files, such as `rsync -a \
             --delete`. For a copy into a new directory, omit --earlier-links."
        );
    }
    if args.link {
        text += &format!(
            "\nIts links keep deleted segments on the node's disk. Copy it to another machine, \
             run `quorumlog backup --check-links {to}`, and remove it."
        );
    }
    args.format.print(&json, &text)
}

/// Returns the end of the backup `summary` of the data directory `from`.
pub(super) fn end_of(from: &Path, summary: &Summary, is_running: Option<bool>) -> LogEnd {
    let log = &summary.log;
    let read = || LogEnd::of(&*Env::real().files, from, &log.identity.group, log.last);
    let mut end = read();
    for _ in 0..TERMS_ATTEMPTS {
        if end.is_proven() || is_running == Some(false) {
            break;
        }
        std::thread::sleep(TERMS_PAUSE);
        end = read();
    }
    end
}

/// Returns the address of the node, if an option names it.
fn host(args: &BackupArgs) -> Option<String> {
    let configured = || Some(load(args.config.as_ref()?).ok()?.broker_host);
    args.broker.clone().or_else(configured)
}

/// The backups of a stopped or lagging node would replace all current backups.
fn check_node(address: &str) -> Result<(), CliError> {
    let why = match group_report(&connector(REPORT_TIMEOUT), address) {
        Ok(report) if report.is_ready_for_writes() => return Ok(()),
        Ok(report) => report.health.summary,
        Err(error) => error.to_string(),
    };
    Err(CliError::new(format!(
        "{address} accepts no writes, so its data may be outdated: {why}. Repeat the command when \
         it does, or omit --keep and --broker"
    )))
}

/// Returns the files that a linked backup need not read, or `None` for a full copy.
fn earlier_links(args: &BackupArgs) -> Result<Option<Links>, CliError> {
    let read = |file: &PathBuf| Links::read(&*Env::real().files, file).map_err(CliError::of);
    let links = args.earlier_links.as_ref().map(read).transpose()?;
    Ok(args.link.then(|| links.unwrap_or_default()))
}

/// Writes a verified backup. With the `links` of an earlier backup, it is a linked backup.
pub(super) fn transfer(from: &Path, to: &Path, links: Option<&Links>) -> Result<Summary, CliError> {
    // A target inside the source is found by its path.
    let [from, to] = &[from, to].map(resolved);
    let env = Env::real();
    let progress = &mut ProgressLine::of_log("copying");
    match links {
        Some(earlier) => recover::linked_backup(&env, from, to, earlier, progress),
        None => recover::backup(&env, from, to, progress),
    }
    .map_err(failed)
}

/// Checks that the backup fits. On the node's own disk, it must also respect the node's limits.
pub(super) fn check_space(
    config: &Config,
    is_linked: bool,
    from: &Path,
    to: &Path,
) -> Result<(), CliError> {
    let device = |path: &Path| {
        let path = std::path::absolute(path).ok()?;
        path.ancestors()
            .find_map(|dir| Some(dir.metadata().ok()?.dev()))
    };
    let is_shared = [device(from), device(&from.join("log"))].contains(&device(to));
    let files = &*Env::real().files;
    let demand = match is_linked {
        // Only the newest segments are copied.
        true => Demand::of_log(config, 0),
        false => Demand::of_copy(files, from),
    };
    demand
        .check(files, to, is_shared.then_some(config))
        .map_err(CliError::of)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_inside_the_source_is_found_behind_links_and_missing_directories() {
        let dir = tempfile::tempdir().unwrap();
        let store = dir.path().canonicalize().unwrap().join("store");
        std::fs::create_dir(&store).unwrap();
        std::os::unix::fs::symlink(&store, dir.path().join("link")).unwrap();
        for target in ["store/a/b", "link/a/b", "missing/../link/a/b"] {
            assert_eq!(resolved(&dir.path().join(target)), store.join("a/b"));
        }
    }
}
