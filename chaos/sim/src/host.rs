//! One node as a host of the simulation: the real group, state machine and broker over a simulated
//! environment, and what the run sees of them from outside.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorumlog_chaos::workload;
use quorumlog_raft::env::faulty::FaultyFiles;
use quorumlog_raft::env::{Clock, Env, WriterMode};
use quorumlog_raft::group::Timers;
use quorumlog_raft::{AppliedMark, Committed, EntryId, Position, RaftConfig, Role, StateMachine};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use turmoil::Sim;
use turmoil::net::TcpListener;

use crate::broker::{self, Broker, Config, Running};
use crate::net::{Breaks, SimNet};
use crate::plan::{Node, Plan};
use crate::trace::Trace;

pub const CLIENT_PORT: u16 = 30911;
pub const PEER_PORT: u16 = 40911;
pub const DIR: &str = "/node";
/// Free bytes that nodes keep in reserve.
pub const RESERVE: u64 = 1 << 20;
/// When simulations take place: wall clock at their start, ms.
const WALL_START_MS: i64 = 1_700_000_000_000;

/// Name of a node's host.
pub fn host_name(node: Node) -> String {
    format!("n{node}")
}

/// Everything of a node that outlives its process.
pub struct Seat {
    pub node: Node,
    pub disk: FaultyFiles,
    pub config: Config,
    pub group: RaftConfig,
    /// Of the wall clock, ms.
    pub clock_offset: Arc<AtomicI64>,
    /// Tells the process to stop in good order.
    pub stop: Notify,
    pub trace: Arc<Trace>,
    /// Connections between all nodes.
    pub breaks: Arc<Breaks>,
    seen: Mutex<Seen>,
}

/// One entry as a node has applied it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedEntry {
    pub id: EntryId,
    pub payload_position: Position,
    pub payload_bytes: u64,
    pub payload_hash: u64,
    pub end: Position,
}

/// What a node's process shows to the run; taken or cleared by it.
#[derive(Default)]
pub struct Seen {
    pub running: Option<Running>,
    /// What the process runs on, and whose clock it goes by.
    pub runtime: Option<Handle>,
    /// Since the last look, in order.
    pub applied: Vec<AppliedEntry>,
    /// The process has ended: why, and whether that was in good order.
    pub ended: Option<(String, bool)>,
}

/// Adds the hosts of all nodes; they start with the simulation's next step.
pub fn add_nodes(sim: &mut Sim<'_>, plan: &Plan, trace: &Arc<Trace>) -> Vec<Arc<Seat>> {
    let ips = (1..=plan.nodes)
        .map(|node| (node, sim.lookup(host_name(node)).to_string()))
        .collect();
    let breaks = Arc::new(Breaks::default());
    let seats: Vec<Arc<Seat>> = (1..=plan.nodes)
        .map(|node| Arc::new(Seat::new(plan, node, &ips, breaks.clone(), trace.clone())))
        .collect();
    for seat in &seats {
        let seat = seat.clone();
        sim.host(host_name(seat.node), move || run(seat.clone()));
    }
    seats
}

/// The leader of the newest term.
pub fn leader(seats: &[Arc<Seat>]) -> Option<Node> {
    let views = seats.iter().filter_map(|seat| {
        let running = seat.seen().running.clone()?;
        let view = running.group.view();
        let view = view.borrow();
        (view.role == Role::Leader).then_some((view.term, seat.node))
    });
    views.max().map(|(_, node)| node)
}

impl Seat {
    fn new(
        plan: &Plan,
        node: Node,
        ips: &BTreeMap<Node, String>,
        breaks: Arc<Breaks>,
        trace: Arc<Trace>,
    ) -> Seat {
        let seed = plan.seed.wrapping_mul(31).wrapping_add(node);
        let disk = FaultyFiles::new(seed);
        disk.set_cold(plan.cold_percent);
        disk.set_pace(plan.disk_pace.0, plan.disk_pace.1);
        let config = config(plan, node, ips);
        Seat {
            node,
            disk,
            group: group_config(plan, &config),
            config,
            clock_offset: Arc::default(),
            stop: Notify::new(),
            breaks,
            trace,
            seen: Mutex::default(),
        }
    }

    pub fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As clients know it.
    pub fn address(&self) -> workload::Node {
        workload::Node {
            name: host_name(self.node),
            address: SocketAddr::new(self.ip(), CLIENT_PORT),
        }
    }

    pub fn ip(&self) -> IpAddr {
        self.config.broker_ip.into()
    }

    fn env(&self) -> Env {
        Env {
            files: Arc::new(self.disk.clone()),
            net: Arc::new(SimNet {
                us: self.ip(),
                breaks: self.breaks.clone(),
            }),
            clock: Arc::new(SimClock(self.clock_offset.clone())),
            writer: WriterMode::Task,
        }
    }

    fn ended(&self, why: String, well: bool) {
        self.trace.note(format_args!("n{} ends: {why}", self.node));
        self.seen().ended.get_or_insert((why, well));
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
    let mut config = broker::parse_config(&text);
    config.retention.bytes = plan.kept_bytes;
    config.retention.interval /= 5;
    // They go by the machine's time zone.
    config.retention.delete_hours.clear();
    config
}

fn group_config(plan: &Plan, config: &Config) -> RaftConfig {
    let (group, listen) = (&config.group, config.peer_listen());
    RaftConfig {
        segment_bytes: plan.segment_bytes,
        timers: Timers {
            heartbeat: plan.heartbeat,
            election_min: plan.election.0,
            election_max: plan.election.1,
        },
        disk_reserve: RESERVE,
        cache_bytes: plan.cache_bytes,
        repairs: false,
        ..RaftConfig::voter(&group.name, group.node, &group.peers, &listen, &config.dir)
    }
}

/// The process of a node: from start until it is told to stop or cannot go on. A host whose software has
/// returned cannot be crashed, so it never returns.
pub async fn run(seat: Arc<Seat>) -> turmoil::Result {
    seat.seen().runtime = Some(Handle::current());
    seat.trace.recorder.boot(&host_name(seat.node));
    let observed = seat.clone();
    let observe = |machine| Witnessed {
        machine,
        seat: observed,
    };
    let dying = seat.clone();
    let on_fatal = Box::new(move |why: String| dying.ended(why, false));
    let started = broker::start(
        seat.config.clone(),
        seat.group.clone(),
        seat.env(),
        observe,
        on_fatal,
    );
    match started.await {
        Ok((running, broker)) => {
            let group = running.group.clone();
            seat.seen().running = Some(running);
            tokio::select! {
                biased;
                () = seat.stop.notified() => {
                    group.shutdown().await;
                    seat.ended("told to stop".to_string(), true);
                }
                why = group.must_restart() => {
                    group.shutdown().await;
                    seat.ended(why.to_string(), true);
                }
                served = serve(broker) => seat.ended(format!("the client port: {served:?}"), false),
            }
        }
        Err(why) => seat.ended(format!("cannot start: {why}"), false),
    }
    std::future::pending().await
}

async fn serve(broker: Arc<Broker>) -> std::io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", CLIENT_PORT)).await?;
    broker::serve(listener, broker).await
}

/// The simulation's time, and a node's own idea of the time of day.
struct SimClock(Arc<AtomicI64>);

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

/// The state machine, with a note of everything it is given.
struct Witnessed<M> {
    machine: M,
    seat: Arc<Seat>,
}

impl<M> Witnessed<M> {
    fn note(&self, entry: &Committed) {
        self.seat.seen().applied.push(AppliedEntry {
            id: entry.id,
            payload_position: entry.payload_position,
            payload_bytes: entry.payload.len() as u64,
            payload_hash: workload::hash(&entry.payload),
            end: entry.mark.end,
        });
    }
}

impl<M: StateMachine> StateMachine for Witnessed<M> {
    fn restored(&self) -> Option<AppliedMark> {
        self.machine.restored()
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        let result = self.machine.apply(entry);
        self.note(entry);
        result
    }

    fn advance(&mut self, entry: &Committed) {
        self.machine.advance(entry);
        self.note(entry);
    }
}
