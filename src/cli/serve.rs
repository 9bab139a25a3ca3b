//! `quorumlog serve`: runs one node as a process.
//!
//! [`quorumlog_broker::node`] starts and stops the node. This module handles the process around it: flags,
//! signals, resource limits, and re-executing the program when the node must restart.

use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use quorumlog_broker::node::data_dir::holds_rocketmq;
use quorumlog_broker::node::{self, RunningNode, StartOptions};
use quorumlog_broker::server::listener::fit_to_machine;
use quorumlog_config::{Config, Variables};
use quorumlog_raft::Group;
use quorumlog_raft::log::identity_of;
use quorumlog_runtime::env::Env;
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use super::error::{CliError, CliResult, runtime};
use super::logging;

#[derive(clap::Args, Debug)]
pub(super) struct ServeArgs {
    /// RocketMQ configuration file (key=value); see conf/ for examples. Variables such as
    /// QUORUMLOG_LISTEN_PORT override its keys
    #[arg(
        short = 'c',
        long = "config",
        value_name = "FILE",
        required_unless_present = "file"
    )]
    config: Option<PathBuf>,
    /// The same file, without the option
    #[arg(conflicts_with = "config")]
    file: Option<PathBuf>,
    /// Name servers to register with; overrides the key namesrvAddr
    #[arg(
        short = 'n',
        long = "namesrv",
        alias = "namesrvAddr",
        value_name = "HOST:PORT[;HOST:PORT]"
    )]
    name_servers: Option<String>,
    /// Create a new group with a majority of its nodes, without waiting for the others. Use it only
    /// if no node has ever had data, and on each node of that majority
    #[arg(long)]
    bootstrap: bool,
    /// Let a master lead without its unreachable replicas, and remove them from the group. Messages
    /// that only those replicas have are lost. Promoting one of them later loses the new messages,
    /// and needs no --alone if it was stopped for less than 25 s
    #[arg(long)]
    alone: bool,
    /// Stop when standard input is closed, so that the node does not outlive its parent process
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Makes a broker restart and read its configuration file again.
pub(super) const RESTART_SIGNAL: Signal = Signal::USR1;

/// The highest default number of worker threads, which is also the highest number that CI runs.
const WORKERS_MAX: usize = 8;

/// Action of the process after its node has stopped.
enum Exit {
    Stop,
    Restart,
}

/// Reads the configuration. Blocks on file I/O and DNS.
fn load(args: &ServeArgs) -> Result<Config, CliError> {
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let name_servers = args.name_servers.iter();
    let overrides: String = name_servers
        .map(|list| format!("namesrvAddr={list}"))
        .collect();
    let file = args.config.iter().chain(&args.file).next();
    Config::load(file.expect("clap requires a file"), &overrides, &owner_of).map_err(CliError::of)
}

/// Applies the file again at each signal. It runs on the main thread, so it blocks no worker.
async fn reload_on(
    mut signal: tokio::signal::unix::Signal,
    node: &RunningNode,
    args: &ServeArgs,
) -> ! {
    loop {
        signal.recv().await;
        match load(args).and_then(|file| node.reload(&file).map_err(CliError::of)) {
            Ok(()) => tracing::info!(
                "reloaded {}. Other keys take effect at the next start",
                node.config().reloaded_keys().join(", ")
            ),
            Err(error) => tracing::error!(
                "rejected the configuration file, and continuing with the earlier one: {error}"
            ),
        }
    }
}

pub(super) fn run(args: &ServeArgs) -> CliResult {
    abort_on_panic();
    restore_process_name();
    let mut config = load(args)?;
    logging::start(&config.log, config.is_master_slave())?;
    if let Some(names) = Variables::of_process().names() {
        tracing::info!("environment variables override the configuration file: {names}");
    }
    config.reach.check().map_err(CliError::of)?;
    if let Some(notice) = config.reach.notice() {
        tracing::info!("{notice}");
    }
    make_private(&config.dir);
    raise_descriptor_limit();
    fit_to_machine(&mut config.limits);
    for warning in config.warnings.iter().chain(&config.exposures()) {
        tracing::warn!("{warning}");
    }
    // A machine without any time zone uses UTC on purpose.
    if std::env::var_os("TZ").is_some()
        && let Err(error) = jiff::tz::TimeZone::try_system()
    {
        tracing::warn!(
            %error,
            "TZ is invalid, so deleteWhen counts hours in UTC. Use a name such as Asia/Shanghai"
        );
    }
    let mut builder = Builder::new_multi_thread();
    // Tokio reads this variable itself.
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(workers());
    }
    let runtime = runtime(builder.thread_name("broker"))?;
    let count = runtime.metrics().num_workers();
    tracing::info!(count, "worker threads (TOKIO_WORKER_THREADS)");
    let outcome = runtime.block_on(serve(config, args));
    // A task that is inside `block_in_place` outlives the timers, and panics when it next uses one.
    // The node has stopped, so that thread must not abort the exit or the restart.
    std::panic::set_hook(Box::new(|_| {
        loop {
            std::thread::park();
        }
    }));
    // A blocked disk read or DNS lookup must not delay the exit.
    runtime.shutdown_timeout(Duration::from_millis(200));
    match outcome? {
        Exit::Stop => Ok(ExitCode::SUCCESS),
        Exit::Restart => Err(reexec()),
    }
}

/// Makes the files that this process creates unreadable for other users. The log contains
/// passwords.
pub(super) fn keep_new_files_private() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Closes the data directory to other users, because the log contains messages and passwords.
/// Creates the directory if it is missing.
fn make_private(dir: &Path) {
    // The start rejects these directories, and reports the cause.
    if holds_rocketmq(&*Env::real().files, dir) || std::fs::create_dir_all(dir).is_err() {
        return;
    }
    if let Err(error) = remove_access_of_others(dir) {
        keep_new_files_private();
        tracing::warn!(
            %error,
            "cannot close {} to other users, so only new files are private. Use a directory \
             with mode 700 that belongs to the user of the node",
            dir.display()
        );
    }
}

fn remove_access_of_others(dir: &Path) -> std::io::Result<()> {
    let mode = Mode::from_raw_mode(dir.metadata()?.permissions().mode());
    // Root could otherwise take `/tmp` away from every other program.
    if mode.contains(Mode::SVTX) {
        return Err(std::io::Error::other("users share this directory"));
    }
    let private = mode - Mode::RWXG - Mode::RWXO;
    if private != mode {
        rustix::fs::chmod(dir, private)?;
    }
    Ok(())
}

/// Raises the soft limit of open files to the hard limit, as the JVM does. Client connections and
/// log segments need more than the usual default of 1,024.
pub(super) fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(
            %error,
            "cannot raise the limit of open files from {:?}; this limit restricts the number \
             of client connections (ulimit -n)",
            limit.current
        );
    }
}

/// Returns the number of runtime worker threads: half the cores. The log writer and the kernel's
/// network and disk work need the rest. On two cores, one worker causes a third fewer context
/// switches than two workers.
fn workers() -> usize {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    (cores / 2).clamp(1, WORKERS_MAX)
}

async fn serve(config: Config, args: &ServeArgs) -> Result<Exit, CliError> {
    let mut stop = StopSignals::new(args.with_parent)?;
    let mut restart = handle(SignalKind::from_raw(RESTART_SIGNAL.as_raw()))?;
    let reload = handle(SignalKind::hangup())?;
    let options = StartOptions {
        bootstrap: args.bootstrap,
        alone: args.alone,
        ..StartOptions::default()
    };
    // Startup can take long: it recovers the log and may wait for other brokers.
    let node = tokio::select! {
        started = node::start(config, Env::real(), options) => {
            started.map_err(CliError::of)?
        }
        reason = stop.recv() => {
            tracing::info!(
                "the broker was asked to stop before startup finished, and is \
                 exiting: {reason}"
            );
            return Ok(Exit::Stop);
        }
        _ = restart.recv() => return Ok(Exit::Restart),
    };
    let mut announcement = tokio::task::JoinSet::new();
    let ready = announce_when_ready(node.config().clone(), node.group().clone());
    announcement.spawn(ready);
    let (reason, exit) = tokio::select! {
        reason = stop.recv() => (reason, Exit::Stop),
        _ = restart.recv() => ("SIGUSR1, restarting to reload the configuration", Exit::Restart),
        reason = node.must_restart() => (reason, Exit::Restart),
        never = reload_on(reload, &node, args) => match never {},
    };
    tracing::info!("stopping: {reason}");
    node.shutdown().await;
    tracing::info!("stopped");
    Ok(exit)
}

/// Replaces this process with the same executable and arguments. Returns only on failure.
///
/// `/proc/self/exe` is the running executable even if its file was replaced, so an automatic
/// restart never changes the version.
fn reexec() -> CliError {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let mut program = std::process::Command::new("/proc/self/exe");
    // These flags can lose messages, so they apply to one start only.
    let args = args.filter(|arg| arg != "--alone" && arg != "--bootstrap");
    let error = program.arg0(name).args(args).exec();
    CliError::new(format!("cannot restart the process: {error}"))
}

/// Restores the process name after [`reexec`]. The kernel names a process after the executed path,
/// which makes it `exe`. Must run before any thread is started, because threads inherit the name.
fn restore_process_name() {
    const COMM: &str = "/proc/self/comm";
    let program = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if std::fs::read(COMM).is_ok_and(|name| name == b"exe\n")
        && let Some(name) = program.file_name()
    {
        // The name only matters to monitoring tools, so a failure must not stop the node.
        let _ = std::fs::write(COMM, name.as_bytes());
    }
}

async fn announce_when_ready(config: Config, group: Group) {
    tracing::info!(
        "listening at {} in mode {}, waiting until the group is ready",
        config.address(),
        config.mode(false)
    );
    let mut view = group.view();
    if view.wait_for(|view| view.ready).await.is_ok() {
        print_line(std::io::stdout(), &serving_line(&config));
    }
}

/// Returns the line that reports the addresses and the identity of a ready node.
fn serving_line(config: &Config) -> String {
    let naming = match config.namesrv_port {
        0 if config.name_servers.is_empty() || config.is_remote() => "no name server".to_string(),
        0 => format!("registered with {}", config.name_servers.join(";")),
        port => format!("name server at {}:{port}", config.broker_host),
    };
    let identity = if config.is_master_slave() {
        format!("brokerName {}", config.broker_name)
    } else {
        format!("group {} node {}", config.group.name, config.node_name())
    };
    if config.is_witness {
        let dir = config.dir.display();
        return format!("serving as a witness, {identity} (state dir {dir})");
    }
    format!(
        "serving clients at {}, {naming}, {identity} (state dir {})",
        config.address(),
        config.dir.display()
    )
}

/// The events that stop a server process: SIGTERM, SIGINT, and optionally the parent's exit.
pub(super) struct StopSignals {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    /// With a handler for SIGXFSZ, a write beyond `ulimit -f` fails instead of killing the process.
    _file_too_large: tokio::signal::unix::Signal,
    parent_exited: oneshot::Receiver<()>,
    /// Keeps `parent_exited` pending if the parent is not watched.
    _no_parent: Option<oneshot::Sender<()>>,
}

pub(super) fn handle(kind: SignalKind) -> Result<tokio::signal::unix::Signal, CliError> {
    signal(kind).map_err(|e| CliError::new(format!("cannot install a signal handler: {e}")))
}

impl StopSignals {
    /// Installs the signal handlers. With `with_parent`, the end of standard input also counts as
    /// a request to stop.
    pub(super) fn new(with_parent: bool) -> Result<StopSignals, CliError> {
        let (sender, parent_exited) = oneshot::channel();
        let mut sender = Some(sender);
        if let Some(sender) = sender.take_if(|_| with_parent) {
            watch_parent(sender);
        }
        Ok(StopSignals {
            terminate: handle(SignalKind::terminate())?,
            interrupt: handle(SignalKind::interrupt())?,
            _file_too_large: handle(SignalKind::from_raw(Signal::XFSZ.as_raw()))?,
            parent_exited,
            _no_parent: sender,
        })
    }

    /// Waits for a request to stop, and returns its cause for the log.
    pub(super) async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = &mut self.parent_exited => "the parent process has exited",
        }
    }
}

/// Signals `exited` at the end of standard input. The parent holds the other end of that pipe, so
/// the pipe closes however the parent exits. The read cannot be cancelled and needs its own thread.
fn watch_parent(exited: oneshot::Sender<()>) {
    std::thread::spawn(move || {
        let mut discarded = [0u8; 64];
        let mut input = std::io::stdin().lock();
        while matches!(input.read(&mut discarded), Ok(count) if count > 0) {}
        // Sending fails only if the node is already stopping.
        let _ = exited.send(());
    });
}

/// Writes a line and ignores errors. Unlike `println!`, it does not panic if the output is a full
/// disk or a closed pipe.
pub(super) fn print_line(mut to: impl Write, line: &str) {
    let _ = writeln!(to, "{}", crate::table::printable_text(line));
}

/// Aborts the process on any panic. A node that has lost a task must not appear healthy.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        logging::journal::print_error(
            "aborting because of the panic above; the log on disk is intact",
        );
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_of_other_programs_keeps_its_mode() {
        let mode = |dir: &Path| dir.metadata().unwrap().permissions().mode() & 0o7777;
        let shared = tempfile::tempdir().unwrap();
        rustix::fs::chmod(shared.path(), Mode::from_raw_mode(0o1777)).unwrap();
        assert!(remove_access_of_others(shared.path()).is_err());
        assert_eq!(mode(shared.path()), 0o1777);

        let rocketmq = tempfile::tempdir().unwrap();
        std::fs::create_dir(rocketmq.path().join("commitlog")).unwrap();
        rustix::fs::chmod(rocketmq.path(), Mode::from_raw_mode(0o755)).unwrap();
        make_private(rocketmq.path());
        assert_eq!(mode(rocketmq.path()), 0o755);
    }

    #[test]
    fn a_line_that_cannot_be_written_is_dropped() {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full");
        print_line(full.unwrap(), "serving clients");
        let mut written = Vec::new();
        print_line(&mut written, "serving clients");
        assert_eq!(written, b"serving clients\n");
    }
}
