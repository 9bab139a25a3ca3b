//! The process of a broker: `quorumlog serve` without its command line and its HTTP port.

use std::net::IpAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorumlog_broker::node::{self, StartOptions};
use quorumlog_config::Config;
use quorumlog_raft::{AppliedMark, Committed, RaftConfig, StateMachine};
use quorumlog_runtime::env::faulty::FaultyFiles;
use quorumlog_runtime::env::{Clock, Env, WriterMode};
use tokio::runtime::Handle;
use tokio::sync::Notify;

use super::broker::NodeHandles;
use super::scheduler::elapsed;
use super::tcp::Interface;

pub(crate) const CLIENT_PORT: u16 = 10911;
/// Data directory of every node on its simulated disk.
pub(crate) const DIR: &str = "/node";
/// Wall-clock time at the start of every run, in milliseconds since the Unix epoch.
pub(crate) const WALL_START_MS: i64 = 1_700_000_000_000;
/// Raft timers for coarse steps. The default heartbeats would take most of a run's CPU time.
pub(crate) const SLOW_HEARTBEATS: &str =
    "raftHeartbeatInterval=300\nraftElectionTimeoutMin=600\nraftElectionTimeoutMax=900\n";
/// Keys of every simulated server. Without them, a server would generate a random certificate, and
/// would ask the real machine whether the address of a client is local.
pub(crate) const ACCESS_KEYS: &str =
    "tls.server.mode=disabled\nadminWhitelist=10.0.0.0/8\nclientWhitelist=10.0.0.0/8\n";

/// A function that is called for each entry that a broker applies.
pub(crate) type OnApply = Box<dyn Fn(&Committed) + Send + Sync>;

/// Returns the configuration of the broker at `ip`, which has the further `keys`.
pub(crate) fn broker_config(ip: IpAddr, segment_bytes: u64, keys: &str) -> Config {
    let text = format!(
        "brokerName=sim\nbrokerIP1={ip}\nlistenPort={CLIENT_PORT}\nnamesrvListenPort=0\n\
         storePathRootDir={DIR}\n{ACCESS_KEYS}{keys}"
    );
    let mut config = Config::parse(&text, "sim").expect("the generated configuration is valid");
    // The HTTP port does not go through `Env`.
    config.web = None;
    // The size is below the minimum that the parser accepts.
    config.segment_bytes = segment_bytes;
    // `deleteWhen` uses the time zone of the real machine, which would break determinism.
    config.retention.delete_hours.clear();
    config
}

/// Returns the environment of a process. `clock_offset` is the offset of the system clock from
/// simulated time, in milliseconds.
pub(crate) fn env(disk: FaultyFiles, interface: Interface, clock_offset: Arc<AtomicI64>) -> Env {
    let interface = Arc::new(interface);
    Env {
        files: Arc::new(disk),
        net: interface.clone(),
        ports: interface,
        clock: Arc::new(SimClock {
            start_ms: WALL_START_MS,
            offset: clock_offset,
        }),
        writer: WriterMode::Task,
    }
}

/// The reason why a broker's process exited.
#[derive(Clone, Debug)]
pub(crate) enum Exit {
    /// The operator stopped the process.
    Stopped,
    /// The node must restart, for the given reason.
    Restart(String),
    /// The node refused to start, with the given error.
    Refused(String),
    /// The node failed, with the given error.
    Failed(String),
}

/// The channel between the simulation driver and one process of a broker.
#[derive(Default)]
pub(crate) struct Control {
    /// Requests a graceful shutdown.
    pub stop: Notify,
    /// Tokio runtime of the process. Its paused clock is the node's monotonic clock.
    pub runtime: OnceLock<Handle>,
    /// Set when the node has started.
    pub running: OnceLock<NodeHandles>,
    /// Set when the process has exited.
    pub exit: OnceLock<Exit>,
}

impl Control {
    /// Records the first reason for the exit.
    pub fn exit(&self, exit: Exit) {
        self.exit.get_or_init(|| exit);
    }
}

/// One run of `quorumlog serve`.
pub(crate) struct BrokerProcess {
    pub config: Config,
    /// The `--alone` flag.
    pub alone: bool,
    /// Whether the node repairs damage. Without faults that damage files, damage is a bug that
    /// repair must not hide.
    pub repairs: bool,
    /// Size in bytes of the cache of recent log entries, or `None` for the production size.
    pub cache_bytes: Option<usize>,
    pub disk: FaultyFiles,
    /// Offset of the system clock from simulated time, in milliseconds.
    pub clock_offset: Arc<AtomicI64>,
    pub on_apply: OnApply,
}

impl BrokerProcess {
    /// Runs the node until it exits, and then sets [`Control::exit`].
    pub async fn run(self, interface: Interface, control: Arc<Control>) {
        control.runtime.get_or_init(Handle::current);
        let (failing, record) = (control.clone(), self.on_apply);
        let (repairs, cache_bytes) = (self.repairs, self.cache_bytes);
        let options = StartOptions {
            alone: self.alone,
            on_fatal: Box::new(move |why| failing.exit(Exit::Failed(why))),
            wrap_machine: Box::new(|machine| Box::new(RecordingMachine { machine, record })),
            adjust_raft: Box::new(move |raft: &mut RaftConfig| {
                raft.repairs = repairs;
                raft.cache_bytes = cache_bytes.unwrap_or(raft.cache_bytes);
            }),
            ..StartOptions::default()
        };
        let is_witness = self.config.is_witness;
        let env = env(self.disk, interface, self.clock_offset);
        let node = tokio::select! {
            biased;
            () = control.stop.notified() => return control.exit(Exit::Stopped),
            node = node::start(self.config, env, options) => node,
        };
        let node = match node {
            Ok(node) => node,
            Err(error) => return control.exit(Exit::Refused(error.to_string())),
        };
        // A witness has no store.
        if !is_witness {
            let handles = NodeHandles::of(&node).await;
            control.running.get_or_init(|| handles);
        }
        let exit = tokio::select! {
            biased;
            () = control.stop.notified() => Exit::Stopped,
            why = node.must_restart() => Exit::Restart(why.to_string()),
        };
        node.shutdown().await;
        control.exit(exit);
    }
}

/// Simulated time as a node's clock.
pub(crate) struct SimClock {
    /// Wall-clock time at the start of the run, in milliseconds since the Unix epoch.
    pub start_ms: i64,
    /// Error of the node's wall clock, in milliseconds.
    pub offset: Arc<AtomicI64>,
}

impl Clock for SimClock {
    fn wall_ms(&self) -> i64 {
        self.start_ms + self.boot_ms() + self.offset.load(Ordering::Relaxed)
    }

    fn boot_ms(&self) -> i64 {
        elapsed().as_millis() as i64
    }

    fn now(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }
}

/// State machine wrapper that passes every applied entry to `record`.
struct RecordingMachine<M> {
    machine: M,
    record: OnApply,
}

impl<M: StateMachine> StateMachine for RecordingMachine<M> {
    fn restored(&self) -> Option<AppliedMark> {
        self.machine.restored()
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        let result = self.machine.apply(entry);
        (self.record)(entry);
        result
    }

    fn advance(&mut self, entry: &Committed) {
        self.machine.advance(entry);
        (self.record)(entry);
    }
}
