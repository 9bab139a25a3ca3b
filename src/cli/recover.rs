//! `quorumlog backup` and `quorumlog recover`. [`quorumlog_broker::node::recover`] implements both.
//! `schedule` builds `quorumlog scheduled-backup` on them.

mod backup;
mod continuity;
mod directories;
mod freshness;
mod json;
mod schedule;
mod series;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use indicatif::HumanBytes;
use quorumlog_broker::node::recover::{RecoverError, Recovered, Recovery, Summary};
use quorumlog_broker::node::rehearsal;
use quorumlog_broker::node::salvage::Salvage;
use quorumlog_config::{AddressError, Config, check_address};
use quorumlog_raft::offline::{OfflineError, Purpose, Sources, TailChanges, TailChoice, Unchecked};
use quorumlog_runtime::env::Env;
use quorumlog_store::salvage::Report;
use quorumlog_store::space::Demand;
use quorumlog_store::{QueueEnd, StoreError};
use tokio::runtime::Builder;

pub(super) use self::backup::{BackupArgs, backup};
pub(super) use self::continuity::Record;
use self::json::{IntactLog, LogOutput, NewGroup, RecoverOutput, SalvagedLog};
pub(super) use self::schedule::{ScheduleArgs, scheduled_backup};
use super::args::{Confirm, Format, ProgressLine};
use super::error::{CliError, CliResult, runtime};
use super::serve;

/// Maximum length of `--reason` in bytes. The audit is part of every checkpoint and status report.
const REASON_BYTES_MAX: usize = 200;

#[derive(clap::Args, Debug)]
pub(super) struct RecoverArgs {
    /// Configuration file of the stopped node; it defines the members of the recovered group
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// Restore this backup into the node's empty data directory; with --accept-loss, any data
    /// directory or backup, and the option may be repeated
    #[arg(long, value_name = "DIR")]
    from: Vec<PathBuf>,
    /// Add the more recent entries from this data directory of a stopped witness
    #[arg(long, value_name = "DIR", conflicts_with = "accept_loss")]
    witness_dir: Option<PathBuf>,
    /// Add the more recent entries of a running witness
    #[arg(long, conflicts_with_all = ["accept_loss", "rehearsal"])]
    use_tail: bool,
    /// Recover without the more recent entries of a running witness
    #[arg(long, conflicts_with_all = ["accept_loss", "use_tail", "witness_dir"])]
    ignore_tail: bool,
    /// Salvage the intact messages of damaged directories into a new log, and list the losses
    #[arg(long)]
    accept_loss: bool,
    /// Make a copy from a backup that cannot affect the original group
    #[arg(long, conflicts_with_all = ["fence", "accept_loss"])]
    rehearsal: bool,
    /// Keep calling the old members, and stop them as soon as they are reachable
    #[arg(long, conflicts_with = "accept_loss")]
    fence: bool,
    /// Peer addresses of the old voters, separated by commas, if the directory records none
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "rehearsal")]
    #[arg(value_delimiter = ',', value_parser = peer_address)]
    old_peers: Vec<String>,
    /// Continue although the addresses of old voters are unknown, so that they cannot be checked
    #[arg(long, conflicts_with_all = ["fence", "rehearsal"])]
    ignore_unknown_peers: bool,
    /// Explanation for the audit record, which `quorumlog status --verbose` shows
    #[arg(long, value_name = "TEXT", value_parser = one_line)]
    reason: Option<String>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
}

impl RecoverArgs {
    fn purpose(&self) -> Purpose {
        if self.rehearsal {
            Purpose::Rehearse
        } else if self.fence {
            Purpose::Fence(self.old_peers.iter().cloned().collect())
        } else {
            Purpose::Replace
        }
    }
}

/// Parses an argument of the form `host:port`.
pub(super) fn peer_address(text: &str) -> Result<String, AddressError> {
    check_address(text)?;
    Ok(text.to_string())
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

pub(super) fn recover(args: &RecoverArgs) -> CliResult {
    let config = load(&args.config)?;
    if args.rehearsal {
        rehearsal::check(&config).map_err(CliError::of)?;
    }
    serve::keep_new_files_private();
    let dir = config.dir.clone();
    let is_reserved = !args.from.is_empty() && !args.confirm.dry_run && directories::reserve(&dir)?;
    match recover_node(args, config) {
        Err(error) if is_reserved => Err(error.reworded(|text| {
            format!(
                "{text}\nNo node starts with {} until this command has recovered the group. To \
                 start without the data instead, replace that directory with an empty one",
                dir.display()
            )
        })),
        result => result,
    }
}

fn recover_node(args: &RecoverArgs, config: Config) -> CliResult {
    check_user(&config.dir)?;
    for source in &args.from {
        directories::check_source(source)?;
    }
    let others = if args.rehearsal {
        ""
    } else {
        other_nodes(&config)
    };
    let env = quorumlog_broker::node::secured(Env::real(), &config);
    let env = env.map_err(CliError::of)?;
    let Outcome { log, done } = match args.from.as_slice() {
        [] if args.accept_loss => Err(CliError::new(
            "a salvage writes a new log. Move the damaged data directory to a safe place, and \
             pass its new path with --from",
        )),
        _ if args.accept_loss => salvage(args, config, &env),
        [] | [_] => recover_intact(args, &config, &env),
        _ => Err(CliError::new(
            "only a salvage combines directories. Pass one backup, or add --accept-loss",
        )),
    }?;
    let json = RecoverOutput {
        log,
        dry_run: done.is_none(),
    };
    let text = match done {
        Some(done) => format!("\n{done}. Start this node{others}."),
        None => "\ndry run: no data was changed".to_string(),
    };
    args.format.print(&json, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// The result of a recovery or a salvage.
struct Outcome {
    /// The end of the log and the known losses.
    log: LogOutput,
    /// A description of the change, or `None` after a dry run.
    done: Option<String>,
}

fn recover_intact(args: &RecoverArgs, config: &Config, env: &Env) -> Result<Outcome, CliError> {
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let from = Sources {
        backup: args.from.first().map(PathBuf::as_path),
        witness: args.witness_dir.as_deref(),
        old_peers: &args.old_peers,
        tail: match (args.use_tail, args.ignore_tail) {
            (true, _) => TailChoice::Use,
            (_, true) => TailChoice::Ignore,
            _ => TailChoice::Undecided,
        },
        is_rehearsal: args.rehearsal,
    };
    let mut recovery = runtime
        .block_on(Recovery::plan_from(
            config.clone(),
            env,
            from,
            &mut ProgressLine::of_log("reading"),
        ))
        .map_err(failed)?;
    let dir = from.backup.unwrap_or(&config.dir).to_path_buf();
    if recovery.unchecked().lacks_later_voters && !args.ignore_unknown_peers {
        return Err(failed(OfflineError::Fenced(dir).into()));
    }
    if recovery.unchecked().lacks_old_voters && !args.ignore_unknown_peers {
        return Err(failed(OfflineError::UnknownVoters(dir).into()));
    }
    let purpose = recovery
        .set_purpose(args.purpose())
        .map_err(failed)?
        .clone();
    // A recovery in place adds no messages, so the limits of the node must not prevent it.
    if let Some(backup) = from.backup {
        Demand::of_log(config, Demand::of_copy(&*env.files, backup).bytes)
            .check(&*env.files, &config.dir, Some(config))
            .map_err(CliError::of)?;
    }
    let (summary, changes) = (recovery.summary(), recovery.changes());
    print_loss(summary, changes, args.format);
    print_purpose(purpose, args.format);
    print_unchecked(recovery.unchecked(), args.format);
    // Only a witness's own file states its role, so any group of three may get a witness.
    if config.role.is_none() && config.group.peers.len() >= 3 {
        args.format.step(&format!(
            "If the new group has a witness, start both data nodes first. With one data node, the \
             witness needs room for the whole log ({}) and for all new writes \
             (docs/guides/witness.md#size-the-disk).",
            HumanBytes(summary.log.bytes)
        ));
    }
    let mut intact = IntactLog::of(summary, changes);
    if args.confirm.dry_run {
        let log = LogOutput::Intact(intact);
        return Ok(Outcome { log, done: None });
    }
    let Recovered { group, queues } = runtime
        .block_on(recovery.execute(&confirm(args)?, &mut ProgressLine::of_log("copying")))
        .map_err(unfinished)?;
    print_queues(&queues, args.format);
    let done = Some(format!("Recovered as the group {group}"));
    intact.new_group = Some(NewGroup {
        group,
        queues: queues.ok(),
    });
    let log = LogOutput::Intact(intact);
    Ok(Outcome { log, done })
}

/// Like [`recover_intact`], for damaged directories.
fn salvage(args: &RecoverArgs, config: Config, env: &Env) -> Result<Outcome, CliError> {
    let runtime = runtime(&mut Builder::new_current_thread())?;
    let progress = || ProgressLine::of_log("reading");
    let has_chosen = args.ignore_unknown_peers || !args.old_peers.is_empty();
    let old_peers = has_chosen.then_some(args.old_peers.as_slice());
    let planned = runtime.block_on(Salvage::plan(
        config,
        env,
        &args.from,
        old_peers,
        &mut progress(),
    ));
    let salvage = planned.map_err(failed)?;
    print_holes(salvage.report(), args.format);
    let log = LogOutput::Salvaged(SalvagedLog::of(salvage.report()));
    if args.confirm.dry_run {
        return Ok(Outcome { log, done: None });
    }
    let executed = salvage.execute(&confirm(args)?, &mut progress());
    executed.map_err(unfinished)?;
    let done = Some("Salvaged into a new log".to_string());
    Ok(Outcome { log, done })
}

/// Asks for confirmation, and returns the reason and the user for the audit record.
fn confirm(args: &RecoverArgs) -> Result<String, CliError> {
    args.confirm.require_word("recover")?;
    let uid = || format!("uid {}", rustix::process::getuid().as_raw());
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    let reason = args.reason.as_deref().unwrap_or("no reason given");
    Ok(format!("{reason} (by {})", user.unwrap_or_else(|_| uid())))
}

fn unfinished(error: impl std::error::Error) -> CliError {
    CliError::new(format!(
        "{error}. The recovery is not finished: correct the problem and repeat the command"
    ))
}

/// Loads the configuration. In controller mode it defines new voters, so the node's id follows from
/// its address and not from its directory.
pub(super) fn load(file: &Path) -> Result<Config, CliError> {
    Config::load(file, "", &|_: &Path| None).map_err(CliError::of)
}

/// Fails if this process would create files that the owner of the data directory cannot write.
pub(super) fn check_user(dir: &Path) -> Result<(), CliError> {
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
pub(super) fn other_nodes(config: &Config) -> &'static str {
    match (config.role, config.group.peers.len()) {
        (Some(_), _) => ", and then its slaves with empty data directories",
        (None, 1) => "",
        (None, _) => {
            ", and the other nodes with empty data directories. Writes resume when a majority has \
             the log"
        }
    }
}

fn print_purpose(purpose: Purpose, format: Format) {
    match purpose {
        Purpose::Replace => format.step(
            "- Without --fence, old nodes that do not connect to the new group can continue.",
        ),
        Purpose::Fence(addresses) => {
            let addresses: Vec<String> = addresses.into_iter().collect();
            format.step(&format!(
                "- This node stops the old members at {}. If a voter is missing, add --old-peers.",
                addresses.join(",")
            ));
        }
        Purpose::Rehearse => {
            format.step("This is a rehearsal, so none of that applies to the original group.");
        }
    }
}

fn print_unchecked(unchecked: &Unchecked, format: Format) {
    if !unchecked.silent.is_empty() {
        format.step(&format!(
            "No node responds at {}. A network failure has the same effect as a stopped node.",
            unchecked.silent.join(", ")
        ));
    }
    if unchecked.lacks_old_voters {
        format.step("Old voters at unknown addresses were not checked. They may be running.");
    }
}

fn print_queues(queues: &Result<Vec<QueueEnd>, StoreError>, format: Format) {
    if let Err(error) = queues {
        format.step(&format!("WARNING: cannot list the kept offsets: {error}."));
    }
    for end in queues.iter().flatten() {
        let (topic, queue, offset) = (&end.topic, end.queue, end.last_offset);
        format.step(&format!("{topic} queue {queue}: last kept offset {offset}"));
    }
}

fn print_loss(summary: &Summary, changes: TailChanges, format: Format) {
    format.step(&format!(
        "The log of {} is intact and ends with {}.",
        summary.log.identity,
        summary.end()
    ));
    let TailChanges { removed, added } = changes;
    if added > 0 {
        format.step(&format!("That includes {added} entries from the witness."));
    }
    if removed > 0 {
        format.step(&format!(
            "{removed} other entries are not known to be committed. They move to the folder cut."
        ));
    }
    if summary.log.was_resyncing {
        format
            .step("WARNING: this node had not finished its resync, and may lack most of the log.");
    }
    format.step(
        "\nIf you recover the group from this log:\n- Later messages are lost, even if they were \
         acknowledged. So are later changes of topics and groups.\n- Consumer offsets return to \
         that point, so some messages may be delivered again.\n- The data directories of all \
         other nodes can never rejoin the group.",
    );
}

fn print_holes(report: &Report, format: Format) {
    let time = |ms: Option<i64>| match ms.and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok())
    {
        Some(time) => time.strftime("%F %T%.3fZ").to_string(),
        None => "an unknown time".to_string(),
    };
    format.step(&format!("Intact messages: {}.", report.messages));
    for hole in &report.holes {
        let (first, last) = (hole.entries.start, hole.entries.end - 1);
        let (after, before) = (time(hole.after_ms), time(hole.before_ms));
        format.step(&format!(
            "LOST: entries {first} to {last}, stored between {after} and {before}."
        ));
    }
    if report.lacks_end {
        format.step("LOST: the newest segment, with an unknown number of entries.");
    }
    format.step(&format!(
        "The end of the log is unknown: anything after entry {} is lost. The last intact message \
         was stored at {}.",
        report.last.unwrap_or_default(),
        time(report.newest_message_ms)
    ));
    format.step(
        "\nIf you salvage this log:\n- Messages after the first loss get new offsets, and some \
         are delivered again.\n- The old data directories stay unchanged, and can never rejoin \
         the group.",
    );
    if report.unproven > 0 || !report.holes.is_empty() {
        format.step("- Refused, duplicate or cancelled messages may appear.");
    }
    if !report.is_exact {
        format.step(
            "- Changes of users, settings, topics and groups may be missing, and refused changes \
             may appear. Check them before clients connect.",
        );
    }
    for name in &report.undeleted {
        format.step(&format!("- The deletion of {name} is not applied."));
    }
}
