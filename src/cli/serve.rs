//! `quorumlog serve`: one node, from its configuration file to the last reply.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::env::{Env, is_full};
use quorumlog_raft::log::identity_of;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::node::{self, StartArgs};
use super::{CliError, CliResult, logging, runtime};
use quorumlog::api::Listener;
use quorumlog::broker::context::node::Node;
use quorumlog::broker::naming::BrokerName;
use quorumlog::cluster::router::Router;
use quorumlog::config::{CONTROLLERS_FILE, Config};
use quorumlog::server::listener::{self, BoundPort};
use quorumlog::server::{registration, web};
use quorumlog::store::replace_file;

#[derive(clap::Args, Debug)]
pub(super) struct ServeArgs {
    /// RocketMQ configuration file (key=value); conf/broker-n0.conf is one of a group
    #[arg(short = 'c', long = "config", value_name = "FILE")]
    config: PathBuf,
    /// Register with these name servers of RocketMQ's; the same as the key namesrvAddr
    #[arg(
        short = 'n',
        long = "namesrvAddr",
        value_name = "HOST:PORT[;HOST:PORT]"
    )]
    name_servers: Option<String>,
    #[command(flatten)]
    start: StartArgs,
    /// Stop when standard input ends: a node must not outlive the program that started it
    #[arg(long, hide = true)]
    with_parent: bool,
}

/// Longest wait for the hand-over of leadership and the last writes when stopping.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Tells a broker to start again with its file as it is now.
pub(super) const START_AGAIN: Signal = Signal::USR1;

const CLIENTS_GO_WITHIN: Duration = Duration::from_millis(1500);

pub(super) fn run(args: &ServeArgs) -> CliResult {
    abort_on_panic();
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let name_servers = args.name_servers.iter();
    let more: String = name_servers
        .map(|list| format!("namesrvAddr={list}"))
        .collect();
    let config =
        Config::load(&args.config, &more, &owner_of).map_err(|e| CliError::new(e.to_string()))?;
    logging::start(&config.log)?;
    raise_descriptor_limit();
    for warning in &config.warnings {
        tracing::warn!("{warning}");
    }
    prepare_dir(&config.dir)?;
    keep_controllers(&config)?;
    let runtime = runtime(
        Builder::new_multi_thread()
            .worker_threads(workers())
            .thread_name("broker"),
    )?;
    let outcome = runtime.block_on(serve(config, args));
    // Nothing that still runs may keep the process from ending.
    runtime.shutdown_timeout(Duration::from_millis(200));
    match outcome? {
        Ended::Stopped => Ok(ExitCode::SUCCESS),
        Ended::Again => Err(start_again()),
    }
}

/// Clients and segments need more open files than the 1,024 that most systems begin with; a JVM does the same.
fn raise_descriptor_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(%error, "the number of open files stays at {:?}", limit.current);
    }
}

/// Half the cores: the log writer, the kernel's side of sockets and disk, and the other nodes of a small
/// machine need the rest. On two cores one worker costs a third fewer context switches than two.
fn workers() -> usize {
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    (cores / 2).max(1)
}

async fn serve(config: Config, args: &ServeArgs) -> Result<Ended, CliError> {
    let mut stop = Stop::new(args.with_parent)?;
    let mut again = receive(SignalKind::from_raw(START_AGAIN.as_raw()))?;
    let ports = bind(&config)?;
    let site = match &config.web {
        Some(keys) => web::open(keys).await.map_err(CliError::new)?,
        None => None,
    };
    let router = tokio::select! {
        started = node::start(config, &args.start) => started?,
        // A long log takes its time.
        reason = stop.asked() => {
            tracing::info!("stopped while starting: {reason}");
            return Ok(Ended::Stopped);
        }
        _ = again.recv() => return Ok(Ended::Again),
    };
    if let Some(site) = site {
        site.attach(&router.node);
    }
    let mut listeners = JoinSet::new();
    for (port, listener) in ports {
        let socket = match port.listen() {
            Ok(socket) => socket,
            // Another node took the port while both were starting.
            Err(error) => {
                stop_node(&router, listeners).await;
                return Err(CliError::new(error));
            }
        };
        listeners.spawn(listener::serve(socket, listener, Arc::clone(&router)));
    }
    for (socket, listener) in vip_ports(&router.node.config) {
        listeners.spawn(listener::serve(socket, listener, Arc::clone(&router)));
    }
    for server in &router.node.config.name_servers {
        for name in [BrokerName::Group, BrokerName::Front] {
            let node = router.node.clone();
            tokio::spawn(registration::run(node, server.clone(), name));
        }
    }
    tokio::spawn(say_when_serving(router.node.clone()));
    let (reason, again) = tokio::select! {
        reason = stop.asked() => (reason, false),
        _ = again.recv() => ("it starts again with its configuration file as it is now", true),
        reason = router.node.cluster.group.must_restart() => (reason, true),
    };
    tracing::info!("stopping: {reason}");
    if tokio::time::timeout(STOP_WITHIN, stop_node(&router, listeners))
        .await
        .is_err()
    {
        tracing::warn!(
            "stopping took longer than {STOP_WITHIN:?}; what was acknowledged is on disk"
        );
    }
    tracing::info!("stopped");
    Ok(if again { Ended::Again } else { Ended::Stopped })
}

/// What becomes of the process.
enum Ended {
    Stopped,
    Again,
}

/// The same program with the same options, in place of this process. Returns only if that cannot be.
fn start_again() -> CliError {
    let mut args = std::env::args_os();
    let name = args.next().unwrap_or_default();
    let mut program = std::process::Command::new("/proc/self/exe");
    // What was said about one start does not hold for the next.
    let args = args.filter(|arg| arg != "--alone" && arg != "--accept-empty");
    let error = program.arg0(name).args(args).exec();
    CliError::new(format!("the program cannot be started again: {error}"))
}

/// Another node leads before this one lets its clients go, and passes on what they send until then.
async fn stop_node(router: &Arc<Router<Node>>, listeners: JoinSet<()>) {
    let node = &router.node;
    node.cluster.group.transfer().await;
    node.stop_serving();
    let _ = tokio::time::timeout(CLIENTS_GO_WITHIN, listeners.join_all()).await;
    node.cluster.group.shutdown().await;
}

async fn say_when_serving(node: Arc<Node>) {
    tracing::info!(
        "listening at {}, waiting for a leader",
        node.config.address()
    );
    let mut view = node.cluster.group.view();
    if view.wait_for(|view| view.ready).await.is_ok() {
        say(std::io::stdout(), &serving_line(&node.config));
    }
}

/// The one line that says where clients and operators find this node.
fn serving_line(config: &Config) -> String {
    let naming = match config.namesrv_port {
        0 if config.name_servers.is_empty() => "no name server".to_string(),
        0 => format!("registered with {}", config.name_servers.join(";")),
        port => format!("name server at {}:{port}", config.broker_host),
    };
    format!(
        "serving clients at {}:{}, {naming}, group {} node {} (state dir {})",
        config.broker_host,
        config.listen_port,
        config.group.name,
        config.node_name(),
        config.dir.display()
    )
}

/// The ports for clients, with their keys.
pub(super) fn ports(config: &Config) -> Vec<(&'static str, u16, Listener)> {
    let mut ports = vec![("listenPort", config.listen_port, Listener::Broker)];
    if config.write_fronts {
        ports.push(("writeFrontPort", config.front_port, Listener::WriteFront));
    }
    if config.namesrv_port != 0 {
        ports.push((
            "namesrvListenPort",
            config.namesrv_port,
            Listener::NameServer,
        ));
    }
    ports
}

/// Binds all ports before anything is started, so that one that is open already changes nothing. They open when the
/// node can answer.
fn bind(config: &Config) -> Result<Vec<(BoundPort, Listener)>, CliError> {
    let mut bound = Vec::new();
    for (key, port, listener) in ports(config) {
        let address = SocketAddr::new(config.bind_address, port);
        bound.push((
            listener::bind(address, key).map_err(CliError::new)?,
            listener,
        ));
    }
    Ok(bound)
}

/// Opens the ports of clients with the VIP channel on. Few have it on: a node runs without them, too.
fn vip_ports(config: &Config) -> Vec<(tokio::net::TcpListener, Listener)> {
    let ports = [
        ("listenPort", config.listen_port, Listener::Broker),
        ("writeFrontPort", config.front_port, Listener::WriteFront),
    ];
    let open = |(key, port, listener): (_, u16, _)| {
        let address = SocketAddr::new(config.bind_address, port.checked_sub(2)?);
        let socket = listener::bind(address, key).and_then(BoundPort::listen);
        let warn = |why: &String| {
            tracing::warn!("no VIP channel two below {key}: {why}, or vipChannelEnabled=false")
        };
        Some((socket.inspect_err(warn).ok()?, listener))
    };
    let wanted =
        |listener| config.vip_channel && (listener == Listener::Broker || config.write_fronts);
    ports
        .into_iter()
        .filter(|(.., listener)| wanted(*listener))
        .filter_map(open)
        .collect()
}

/// Makes the node's directory and checks that files can be made in it. RocketMQ's own store stays as it is.
fn prepare_dir(dir: &Path) -> Result<(), CliError> {
    if holds_rocketmq(dir) {
        return Err(CliError::new(format!(
            "{} holds a RocketMQ store, which is not read; name an empty directory in storePathRootDir",
            dir.display()
        )));
    }
    let probe = dir.join(".writable");
    let written = std::fs::create_dir_all(dir)
        .and_then(|()| std::fs::write(&probe, b""))
        .and_then(|()| std::fs::remove_file(&probe));
    match written {
        // A node with a full disk serves reads, and votes.
        Err(error) if is_full(&error) => Ok(()),
        written => written.map_err(|error| {
            CliError::new(format!(
                "{} cannot be written: {error}. Give this user the right to write there, or change storePathRootDir",
                dir.display()
            ))
        }),
    }
}

/// Keeps the list that the nodes' ids follow from: a later start with another one is refused.
fn keep_controllers(config: &Config) -> Result<(), CliError> {
    // A learner's list is checked by its leader.
    let (Some(list), None) = (&config.controllers, config.role) else {
        return Ok(());
    };
    let path = config.dir.join(CONTROLLERS_FILE);
    if path.exists() {
        return Ok(());
    }
    // Half a list would keep the node from starting.
    let kept = replace_file(&*Env::real().files, &path, &[list.as_bytes(), b"\n"]);
    kept.map_err(|error| CliError::new(format!("{} cannot be written: {error}", path.display())))
}

/// Whether RocketMQ keeps its messages here. A directory that has a `node.id` is a node's of ours.
pub(super) fn holds_rocketmq(dir: &Path) -> bool {
    // One that is missing is made, and one that cannot be read fails where it is written.
    let Ok(mut entries) = std::fs::read_dir(dir) else {
        return false;
    };
    !dir.join("node.id").exists()
        && entries.any(|entry| {
            entry.is_ok_and(|entry| match entry.file_name().to_string_lossy().as_ref() {
                "commitlog" | "consumequeue" => true,
                // Ours is a directory.
                "checkpoint" => entry.path().is_file(),
                name => name.starts_with("dledger-"),
            })
        })
}

/// What may ask this process to stop.
pub(super) struct Stop {
    terminate: tokio::signal::unix::Signal,
    interrupt: tokio::signal::unix::Signal,
    /// Received, so that a write beyond `ulimit -f` is an error with a reason and not the end of the process.
    _file_too_long: tokio::signal::unix::Signal,
    parent: tokio::sync::oneshot::Receiver<()>,
    // Kept so that `parent` never resolves when there is none to watch.
    _no_parent: Option<tokio::sync::oneshot::Sender<()>>,
}

fn receive(kind: SignalKind) -> Result<tokio::signal::unix::Signal, CliError> {
    signal(kind).map_err(|e| CliError::new(format!("signals cannot be received: {e}")))
}

impl Stop {
    pub fn new(with_parent: bool) -> Result<Stop, CliError> {
        let (gone, parent) = tokio::sync::oneshot::channel();
        let mut keep = Some(gone);
        if with_parent && let Some(gone) = keep.take() {
            watch_parent(gone);
        }
        Ok(Stop {
            terminate: receive(SignalKind::terminate())?,
            interrupt: receive(SignalKind::interrupt())?,
            _file_too_long: receive(SignalKind::from_raw(Signal::XFSZ.as_raw()))?,
            parent,
            _no_parent: keep,
        })
    }

    pub async fn asked(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = &mut self.parent => "the program that started this node has ended",
        }
    }
}

/// The parent holds the other end of standard input: it ends with the parent, however that ends. A thread
/// of its own, since reading standard input cannot be cancelled.
fn watch_parent(gone: tokio::sync::oneshot::Sender<()>) {
    std::thread::spawn(move || {
        let mut rest = [0u8; 64];
        let mut input = std::io::stdin().lock();
        while matches!(input.read(&mut rest), Ok(count) if count > 0) {}
        // A node that is stopping already no longer listens.
        let _ = gone.send(());
    });
}

/// A line that nobody can take is dropped: a node serves on when the disk under its log file is full, or
/// when the program that read its output is gone.
pub(super) fn say(mut to: impl Write, line: &str) {
    let written = writeln!(to, "{line}");
    drop(written);
}

/// A panic anywhere ends the process: a node that lost a task must not look alive.
fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        say(
            std::io::stderr(),
            "quorumlog: this node ends because of the panic above; the log on disk is intact",
        );
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_cannot_be_written_is_dropped() {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full");
        say(full.expect("a file that is always full"), "serving clients");
        let mut kept = Vec::new();
        say(&mut kept, "serving clients");
        assert_eq!(kept, b"serving clients\n");
    }

    #[test]
    fn a_rocketmq_store_is_refused_and_left_as_it_is() {
        for (names, refused) in [
            (&[][..], false),
            (&["commitlog/"], true),
            (&["consumequeue/"], true),
            (&["config/", "dledger-n0/"], true),
            (&["checkpoint"], true),
            (&["log/", "checkpoint/", "tables/", "node.id"], false),
            (&["node.id", "commitlog/"], false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            for name in names {
                let path = dir.path().join(name);
                if name.ends_with('/') {
                    std::fs::create_dir(path).expect("a directory")
                } else {
                    std::fs::write(path, b"").expect("a file")
                }
            }
            let outcome = prepare_dir(dir.path()).map_err(|error| error.to_string());
            assert_eq!(outcome.is_err(), refused, "{names:?}");
            if let Err(error) = outcome {
                assert!(error.contains("holds a RocketMQ store"), "{error}");
            }
            let left = std::fs::read_dir(dir.path()).expect("readable").count();
            assert_eq!(left, names.len(), "{names:?}");
        }
    }
}
