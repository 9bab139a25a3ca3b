//! The machine of one voter in the Raft world, with the state that the checks observe.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::mpsc::{Receiver, Sender, channel};

use quorumlog_config::Config;
use quorumlog_drills::workload;
use quorumlog_raft::{Committed, EntryId, Position};
use quorumlog_runtime::env::faulty::FaultyFiles;

use super::broker::NodeHandles;
use super::process::{BrokerProcess, CLIENT_PORT, broker_config};
use super::simulation::{Process, Simulation};
use super::tcp::{Interface, Machine};
use crate::plan::{CLIENTS, Node, Plan};

const PEER_PORT: u16 = 40911;
/// Value of `diskReserveBytes`: the number of free disk bytes below which a node refuses messages.
pub(crate) const RESERVE: u64 = 1 << 20;

/// Returns the name of a node in the history.
pub(crate) fn host_name(node: Node) -> String {
    format!("n{node}")
}

fn ip(node: Node) -> IpAddr {
    [10, 0, 1, node as u8].into()
}

/// Returns the network interface of the clients' machine.
pub fn clients_interface(simulation: &Simulation) -> Interface {
    simulation
        .network
        .attach(CLIENTS as Machine, ip(CLIENTS), false)
}

/// Returns the running node that is leader in the highest term, if there is one.
pub fn leader(hosts: &[Host]) -> Option<Node> {
    let leadership = |host: &Host| Some((host.running()?.leader_term()?, host.node));
    hosts
        .iter()
        .filter_map(leadership)
        .max()
        .map(|(_, node)| node)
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

/// The machine of one node.
pub struct Host {
    pub(crate) node: Node,
    /// Simulated disk.
    pub disk: FaultyFiles,
    /// Copies of the disk from just before each loss of a file, oldest first.
    pub(crate) before_losses: Vec<FaultyFiles>,
    /// Offset of the wall clock from simulated time, in milliseconds.
    pub(crate) clock_offset: Arc<AtomicI64>,
    /// The current process, or `None` while the node is down.
    pub(crate) process: Option<Process>,
    /// The entries that the latest process has applied since the last check, in order.
    pub(crate) applied: Receiver<AppliedEntry>,
}

impl Host {
    /// Creates a machine with an empty disk and without a process.
    pub fn new(plan: &Plan, node: Node) -> Host {
        let seed = plan.seed.wrapping_mul(31).wrapping_add(node);
        let disk = FaultyFiles::new(seed);
        disk.set_cold(plan.cache_miss_percent);
        // About one file system in seven has no direct I/O.
        disk.set_direct_io(!seed.is_multiple_of(7));
        disk.set_pace(plan.disk_latency.0, plan.disk_latency.1);
        Host {
            node,
            disk,
            before_losses: Vec::new(),
            clock_offset: Arc::default(),
            process: None,
            applied: channel().1,
        }
    }

    /// Starts the node with the next step.
    ///
    /// # Panics
    ///
    /// Panics if the node already has a process.
    pub fn start(&mut self, simulation: &mut Simulation, plan: &Plan) {
        assert!(self.process.is_none(), "n{} is running", self.node);
        let (applies, applied) = channel();
        let broker = BrokerProcess {
            config: config(plan, self.node),
            alone: false,
            repairs: plan.has_file_faults(),
            cache_bytes: Some(plan.cache_bytes),
            disk: self.disk.clone(),
            clock_offset: self.clock_offset.clone(),
            on_apply: Box::new(move |entry| record(entry, &applies)),
        };
        self.applied = applied;
        self.process = Some(simulation.start_broker(self.node as Machine, broker));
    }

    /// Returns the handles of the node, or `None` if the node is down or still starting.
    pub(crate) fn running(&self) -> Option<&NodeHandles> {
        self.process.as_ref()?.running()
    }

    pub(crate) fn has_lost_files(&self) -> bool {
        !self.before_losses.is_empty()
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
            address: SocketAddr::new(ip(self.node), CLIENT_PORT),
        }
    }
}

fn record(entry: &Committed, applies: &Sender<AppliedEntry>) {
    let applied = AppliedEntry {
        id: entry.id,
        payload_position: entry.payload_position,
        payload_bytes: entry.payload.len() as u64,
        payload_hash: workload::hash(&entry.payload),
        end: entry.mark.end,
    };
    applies.send(applied).expect("a host outlives its process");
}

fn config(plan: &Plan, node: Node) -> Config {
    let peer = |node: Node| format!("n{}-{}:{PEER_PORT}", node - 1, ip(node));
    let peers: Vec<String> = (1..=plan.nodes).map(peer).collect();
    let keys = format!(
        "enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\ndLegerSelfId=n{}\n\
         slaveReadEnable={}\ndiskReserveBytes={RESERVE}\nwriteFronts=false\n\
         raftHeartbeatInterval={}\nraftElectionTimeoutMin={}\nraftElectionTimeoutMax={}\n\
         brokerDeduplication={}\nmessageDelayLevel=1s 2s\n",
        peers.join(";"),
        node - 1,
        plan.follower_reads,
        plan.heartbeat.as_millis(),
        plan.election.0.as_millis(),
        plan.election.1.as_millis(),
        plan.deduplication,
    );
    let mut config = broker_config(ip(node), plan.segment_bytes, &keys);
    config.direct_io = plan.seed % 3 != node % 3;
    config.flush_mark = plan.seed % 10 == 4;
    // These values are below the minimums that the parser accepts.
    if plan.has_file_faults() {
        // Deleting a few segments must be able to restore the reserve.
        config.disk_reserve = 4096;
    }
    config.retention.bytes = plan.retention_bytes;
    config.retention.interval /= 5;
    config
}
