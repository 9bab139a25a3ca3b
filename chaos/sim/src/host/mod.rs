//! Simulated hosts. Each host runs one real node on a simulated disk, network and clock, and
//! exposes the node's state to the checks.

pub(crate) mod broker;
mod channel;
pub(crate) mod clocks;
pub(crate) mod grpc;
mod net;
pub(crate) mod process;
pub(crate) mod tcp;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorumlog::config::Config;
use quorumlog::node::{self, StartOptions};
use quorumlog_chaos::workload;
use quorumlog_raft::env::faulty::FaultyFiles;
use quorumlog_raft::env::{Clock, Env, WriterMode};
use quorumlog_raft::{AppliedMark, Committed, EntryId, Position, Role, StateMachine};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use turmoil::Sim;

use self::broker::NodeHandles;
pub use self::net::PeerConnections;
use self::net::SimNet;
use crate::plan::{Node, Plan};
use crate::trace::Trace;

const CLIENT_PORT: u16 = 30911;
const PEER_PORT: u16 = 40911;
/// Data directory of every node on its simulated disk.
pub(crate) const DIR: &str = "/node";
/// Value of `diskReserveBytes`: the number of free disk bytes below which a node refuses messages.
pub(crate) const RESERVE: u64 = 1 << 20;
/// Wall-clock time at the start of every run, in milliseconds since the Unix epoch.
pub(crate) const WALL_START_MS: i64 = 1_700_000_000_000;

/// Returns the turmoil host name of a node.
pub(crate) fn host_name(node: Node) -> String {
    format!("n{node}")
}

/// The machine of one node: all state that survives a restart of the node's process.
pub struct Host {
    pub(crate) node: Node,
    /// Simulated disk.
    pub disk: FaultyFiles,
    /// Copies of the disk from just before each loss of a file.
    before_losses: Mutex<Vec<FaultyFiles>>,
    /// Whether the node repairs damage. Without faults that damage files, damage is a bug that
    /// repair must not hide.
    repairs: bool,
    config: Config,
    /// Size in bytes of the node's cache of recent log entries, which has no configuration key.
    cache_bytes: usize,
    /// Offset of the wall clock from simulated time, in milliseconds.
    pub(crate) clock_offset: Arc<AtomicI64>,
    /// Requests a graceful shutdown of the process.
    pub(crate) stop: Notify,
    pub(crate) trace: Arc<Trace>,
    /// Peer connections of the whole group, shared by all hosts.
    pub connections: Arc<PeerConnections>,
    process: Mutex<ProcessState>,
}

/// Identity, position and payload hash of an applied log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AppliedEntry {
    pub id: EntryId,
    pub payload_position: Position,
    pub payload_bytes: u64,
    pub payload_hash: u64,
    pub end: Position,
}

/// Observable state of a node's current process. The driver clears it when the process ends.
#[derive(Default)]
pub(crate) struct ProcessState {
    /// The handles of the running node, or `None` until the node has started.
    pub running: Option<NodeHandles>,
    /// Tokio runtime of the process. Its paused clock is the node's monotonic clock.
    pub runtime: Option<Handle>,
    /// Entries applied since the last check, in order.
    pub applied: Vec<AppliedEntry>,
    /// Set when the process has exited: the reason, and whether the exit was graceful.
    pub ended: Option<(String, bool)>,
}

/// Adds one host per node. The nodes start with the next step of the simulation.
pub fn add_nodes(sim: &mut Sim<'_>, plan: &Plan, trace: &Arc<Trace>) -> Vec<Arc<Host>> {
    let ips = (1..=plan.nodes)
        .map(|node| (node, sim.lookup(host_name(node)).to_string()))
        .collect();
    let connections = Arc::new(PeerConnections::default());
    let hosts: Vec<Arc<Host>> = (1..=plan.nodes)
        .map(|node| {
            Arc::new(Host::new(
                plan,
                node,
                &ips,
                connections.clone(),
                trace.clone(),
            ))
        })
        .collect();
    for host in &hosts {
        let host = host.clone();
        sim.host(host_name(host.node), move || run(host.clone()));
    }
    hosts
}

/// Returns the running node that is leader in the highest term, if there is one.
pub fn leader(hosts: &[Arc<Host>]) -> Option<Node> {
    let views = hosts.iter().filter_map(|host| {
        let running = host.process().running.clone()?;
        let view = running.group.view();
        let view = view.borrow();
        (view.role == Role::Leader).then_some((view.term, host.node))
    });
    views.max().map(|(_, node)| node)
}

impl Host {
    fn new(
        plan: &Plan,
        node: Node,
        ips: &BTreeMap<Node, String>,
        connections: Arc<PeerConnections>,
        trace: Arc<Trace>,
    ) -> Host {
        let seed = plan.seed.wrapping_mul(31).wrapping_add(node);
        let disk = FaultyFiles::new(seed);
        disk.set_cold(plan.cache_miss_percent);
        // About one node in seven has no direct I/O.
        disk.set_direct_io(!seed.is_multiple_of(7));
        disk.set_pace(plan.disk_latency.0, plan.disk_latency.1);
        Host {
            node,
            disk,
            before_losses: Mutex::default(),
            repairs: plan.has_file_faults(),
            config: config(plan, node, ips),
            cache_bytes: plan.cache_bytes,
            clock_offset: Arc::default(),
            stop: Notify::new(),
            connections,
            trace,
            process: Mutex::default(),
        }
    }

    pub(crate) fn process(&self) -> MutexGuard<'_, ProcessState> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the copies of the disk from just before each loss of a file, oldest first.
    pub(crate) fn before_losses(&self) -> MutexGuard<'_, Vec<FaultyFiles>> {
        let copies = self.before_losses.lock();
        copies.unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_lost_files(&self) -> bool {
        !self.before_losses().is_empty()
    }

    /// Returns whether a disk fault explains an exit with this reason. A node tolerates some failed
    /// operations, such as its startup probe on a full disk, so the reason must name the failure.
    pub(crate) fn disk_explains(&self, why: &str) -> bool {
        let causes = ["injected failure", "no storage space", "or has failed"];
        let names_failure = causes.iter().any(|cause| why.contains(cause));
        self.has_lost_files() || (self.disk.failed() > 0 && names_failure)
    }

    /// Returns the node's name and client address.
    pub fn address(&self) -> workload::Node {
        workload::Node {
            name: host_name(self.node),
            address: SocketAddr::new(self.ip(), CLIENT_PORT),
        }
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.config.broker_ip.into()
    }

    fn env(&self) -> Env {
        Env {
            files: Arc::new(self.disk.clone()),
            net: Arc::new(SimNet {
                local: self.ip(),
                connections: self.connections.clone(),
            }),
            clock: Arc::new(SimClock(self.clock_offset.clone())),
            writer: WriterMode::Task,
        }
    }

    fn start_options(self: &Arc<Self>) -> StartOptions {
        let (failing, host, cache_bytes) = (self.clone(), self.clone(), self.cache_bytes);
        let record = move |entry: &Committed| host.record(entry);
        let repairs = self.repairs;
        StartOptions {
            open_ports: false,
            on_fatal: Box::new(move |why| failing.ended(why, false)),
            wrap_machine: Box::new(|machine| Box::new(RecordingMachine { machine, record })),
            adjust_raft: Box::new(move |raft| {
                raft.cache_bytes = cache_bytes;
                raft.repairs = repairs;
            }),
            ..StartOptions::default()
        }
    }

    fn record(&self, entry: &Committed) {
        self.process().applied.push(AppliedEntry {
            id: entry.id,
            payload_position: entry.payload_position,
            payload_bytes: entry.payload.len() as u64,
            payload_hash: workload::hash(&entry.payload),
            end: entry.mark.end,
        });
    }

    fn ended(&self, why: String, graceful: bool) {
        self.trace.note(format_args!("n{} exits: {why}", self.node));
        self.process().ended.get_or_insert((why, graceful));
    }
}

fn config(plan: &Plan, node: Node, ips: &BTreeMap<Node, String>) -> Config {
    let peers: Vec<String> = ips
        .iter()
        .map(|(node, ip)| format!("n{}-{ip}:{PEER_PORT}", node - 1))
        .collect();
    let text = format!(
        "brokerName = sim\nbrokerIP1 = {}\nlistenPort = {CLIENT_PORT}\nnamesrvListenPort = 0\n\
         storePathRootDir = {DIR}\nenableDLegerCommitLog = true\ndLegerGroup = sim\ndLegerPeers = {}\n\
         dLegerSelfId = n{}\nslaveReadEnable = {}\ndiskReserveBytes = {RESERVE}\nwriteFronts = false\n\
         raftHeartbeatInterval = {}\nraftElectionTimeoutMin = {}\nraftElectionTimeoutMax = {}\n\
         brokerDeduplication = {}\nmessageDelayLevel = 1s 2s\n",
        ips[&node],
        peers.join(";"),
        node - 1,
        plan.follower_reads,
        plan.heartbeat.as_millis(),
        plan.election.0.as_millis(),
        plan.election.1.as_millis(),
        plan.deduplication,
    );
    let mut config = Config::parse(&text, "sim").expect("the generated configuration is valid");
    // These values are below the minimums that the parser accepts.
    config.segment_bytes = plan.segment_bytes;
    if plan.has_file_faults() {
        // Deleting a few segments must be able to restore the reserve.
        config.disk_reserve = 4096;
    }
    config.retention.bytes = plan.retention_bytes;
    config.retention.interval /= 5;
    // `deleteWhen` uses the time zone of the real machine, which would break determinism.
    config.retention.delete_hours.clear();
    config
}

/// Runs the process of a node until it is stopped or fails. The future never completes, because
/// turmoil cannot crash a host whose main future has returned.
async fn run(host: Arc<Host>) -> turmoil::Result {
    host.process().runtime = Some(Handle::current());
    host.trace.recorder.boot(&host_name(host.node));
    match node::start(host.config.clone(), host.env(), host.start_options()).await {
        Ok(node) => {
            let handles = NodeHandles::of(&node).await;
            host.process().running = Some(handles);
            let (why, graceful) = tokio::select! {
                biased;
                () = host.stop.notified() => ("shutdown requested".to_string(), true),
                why = node.must_restart() => (why.to_string(), true),
                served = broker::serve(CLIENT_PORT, node.router()) => {
                    (format!("the client port failed: {served:?}"), false)
                }
            };
            if graceful {
                node.shutdown().await;
            }
            host.ended(why, graceful);
        }
        Err(why) => host.ended(format!("cannot start: {why}"), false),
    }
    std::future::pending().await
}

/// Simulated time, plus the node's wall-clock offset in milliseconds.
pub(crate) struct SimClock(pub Arc<AtomicI64>);

impl Clock for SimClock {
    fn wall_ms(&self) -> i64 {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default().as_millis() as i64;
        WALL_START_MS + elapsed + self.0.load(Ordering::Relaxed)
    }

    fn boot_ms(&self) -> i64 {
        turmoil::sim_elapsed().unwrap_or_default().as_millis() as i64
    }

    fn now(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }
}

/// State machine wrapper that passes every applied entry to `record`.
pub(crate) struct RecordingMachine<M, F> {
    pub machine: M,
    pub record: F,
}

impl<M, F> StateMachine for RecordingMachine<M, F>
where
    M: StateMachine,
    F: Fn(&Committed) + Send + Sync + 'static,
{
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
