//! Test harness: groups of real nodes in one process, on real files and sockets, with a network
//! that can be partitioned.
#![allow(dead_code)]

pub mod disks;
pub mod memory;
pub mod net;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_raft::env::{Env, WriterMode};
use quorumlog_raft::group::Timers;
use quorumlog_raft::{
    AppliedMark, Checkpoint, Committed, EntryId, Group, NodeId, PeerService, Proposal,
    ProposeError, RaftConfig, Role, StateMachine, WriteKind,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use self::disks::{Free, TestFiles};
use self::memory::MemoryNet;
use self::net::{Cuts, TestNet};

/// Timeout for events that should happen promptly, with a margin for busy machines.
pub const PATIENCE: Duration = Duration::from_secs(40);

/// A state machine that records the applied entries and returns each entry's index.
#[derive(Clone, Default)]
pub struct Recorder {
    pub applied: Arc<Mutex<Vec<(EntryId, Bytes)>>>,
    /// The applied mark of each payload.
    pub marks: Arc<Mutex<Vec<AppliedMark>>>,
    /// A payload that makes the state machine panic.
    pub poison: Option<Bytes>,
}

impl Recorder {
    pub fn payloads(&self) -> Vec<Bytes> {
        let applied = self.applied.lock().unwrap();
        applied.iter().map(|(_, payload)| payload.clone()).collect()
    }

    pub fn entries(&self) -> Vec<(EntryId, Bytes)> {
        self.applied.lock().unwrap().clone()
    }
}

impl StateMachine for Recorder {
    fn restored(&self) -> Option<AppliedMark> {
        None
    }

    fn apply(&mut self, entry: &Committed) -> Bytes {
        assert_ne!(Some(&entry.payload), self.poison.as_ref(), "poisoned");
        self.marks.lock().unwrap().push(entry.mark.clone());
        let mut applied = self.applied.lock().unwrap();
        applied.push((entry.id, entry.payload.clone()));
        Bytes::copy_from_slice(&entry.id.index.to_le_bytes())
    }

    fn advance(&mut self, _entry: &Committed) {}
}

/// A service that echoes the caller's id, its own id and the request. The request `sleep N` delays
/// the response by N ms.
pub struct Echo {
    pub node: NodeId,
}

impl PeerService for Echo {
    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let node = self.node;
        Box::pin(async move {
            if let Some(ms) = request.strip_prefix(b"sleep ") {
                let ms = std::str::from_utf8(ms).unwrap().parse().unwrap();
                sleep(Duration::from_millis(ms)).await;
            }
            let text = format!("{from}>{node}:");
            Bytes::from([text.as_bytes(), &request].concat())
        })
    }
}

/// A running node.
pub struct Node {
    pub group: Group,
    pub machine: Recorder,
    pub fatal: Arc<Mutex<Option<String>>>,
}

/// The nodes of one group and their environment.
pub struct Cluster {
    pub dir: TempDir,
    pub cuts: Arc<Cuts>,
    pub peers: BTreeMap<NodeId, String>,
    pub nodes: BTreeMap<NodeId, Node>,
    pub poison: Option<Bytes>,
    /// Free bytes on each node's disk, initially unlimited.
    pub free: BTreeMap<NodeId, Free>,
    /// Free bytes below which a node refuses messages.
    pub disk_reserve: u64,
    pub timers: Timers,
    /// If set, replaces real sockets.
    pub memory: Option<Arc<MemoryNet>>,
    /// For each node, whether its fsyncs hang.
    pub hanging: BTreeMap<NodeId, Arc<AtomicBool>>,
}

fn plenty() -> Free {
    Arc::new(AtomicU64::new(u64::MAX))
}

/// Returns `count` loopback addresses with unused ports.
pub fn free_addresses(count: usize) -> Vec<String> {
    let listeners: Vec<std::net::TcpListener> = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        .collect();
    listeners
        .iter()
        .map(|listener| listener.local_addr().unwrap().to_string())
        .collect()
}

pub fn config(
    dir: &Path,
    group: &str,
    node: NodeId,
    peers: &BTreeMap<NodeId, String>,
) -> RaftConfig {
    let dir = dir.join(format!("node{node}"));
    RaftConfig {
        segment_bytes: 4 << 20,
        cache_bytes: 8 << 20,
        ..RaftConfig::voter(group, node, peers, &peers[&node], &dir)
    }
}

impl Cluster {
    /// Allocates addresses and a directory for `count` nodes, without starting them.
    pub fn new(count: u64) -> Cluster {
        let peers: BTreeMap<NodeId, String> = (1..).zip(free_addresses(count as usize)).collect();
        let cuts = Arc::new(Cuts::new(&peers));
        Cluster {
            dir: tempfile::tempdir().unwrap(),
            cuts,
            peers,
            nodes: BTreeMap::new(),
            poison: None,
            free: (1..=count).map(|node| (node, plenty())).collect(),
            disk_reserve: 0,
            timers: Timers::default(),
            memory: None,
            hanging: (1..=count).map(|node| (node, Arc::default())).collect(),
        }
    }

    /// Like [`Cluster::new`], but without threads or sockets, for tests with paused time.
    pub fn in_memory(count: u64) -> Cluster {
        let mut cluster = Cluster::new(count);
        cluster.memory = Some(Arc::default());
        cluster
    }

    /// Returns the number of replication requests that all nodes have sent.
    pub fn requests(&self) -> usize {
        self.memory.as_ref().unwrap().requests()
    }

    /// Like [`Cluster::new`], with timeouts long enough that a busy machine causes no election.
    pub fn calm(count: u64) -> Cluster {
        let mut cluster = Cluster::new(count);
        cluster.timers = Timers {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(2000),
        };
        cluster
    }

    /// Starts `count` nodes.
    pub async fn start(count: u64) -> Cluster {
        Cluster::new(count).start_all().await
    }

    /// Starts every node.
    pub async fn start_all(mut self) -> Cluster {
        for node in 1..=self.peers.len() as u64 {
            self.start_node(node).await;
        }
        self
    }

    pub fn config(&self, node: NodeId) -> RaftConfig {
        RaftConfig {
            disk_reserve: self.disk_reserve,
            timers: self.timers,
            ..config(self.dir.path(), "g", node, &self.peers)
        }
    }

    pub fn env(&self, node: NodeId) -> Env {
        let mut env = Env::real();
        env.files = Arc::new(TestFiles {
            real: env.files,
            free: self.free.get(&node).cloned().unwrap_or_else(plenty),
            hanging: self.hanging.get(&node).cloned().unwrap_or_default(),
        });
        if let Some(net) = &self.memory {
            env.net = net.clone();
            env.writer = WriterMode::Task;
        }
        env.net = Arc::new(TestNet::new(node, env.net, self.cuts.clone()));
        env
    }

    pub async fn start_node(&mut self, node: NodeId) {
        self.start_node_with(node, self.config(node)).await;
    }

    pub async fn start_node_with(&mut self, node: NodeId, config: RaftConfig) {
        let machine = Recorder {
            poison: self.poison.clone(),
            ..Recorder::default()
        };
        let fatal = Arc::new(Mutex::new(None));
        let said = fatal.clone();
        let recorder = machine.clone();
        let group = Group::start(
            config,
            self.env(node),
            |_| Ok(Box::new(recorder)),
            Arc::new(Echo { node }),
            Box::new(move |reason| {
                said.lock().unwrap().get_or_insert(reason);
            }),
        )
        .await
        .unwrap();
        let node_ = Node {
            group,
            machine,
            fatal,
        };
        self.nodes.insert(node, node_);
    }

    /// Sets the free bytes that a node's disk reports.
    pub fn set_free(&self, node: NodeId, bytes: u64) {
        self.free[&node].store(bytes, Ordering::SeqCst);
    }

    /// Starts nodes 1 and 2 with `bootstraps`, so that they bootstrap without node 3.
    pub async fn start_two_of_three(&mut self) {
        for node in [1, 2] {
            let mut config = self.config(node);
            config.bootstraps = true;
            self.start_node_with(node, config).await;
        }
    }

    /// Shuts a node down gracefully.
    pub async fn stop_node(&mut self, node: NodeId) {
        if let Some(node) = self.nodes.remove(&node) {
            node.group.shutdown().await;
        }
    }

    pub fn group(&self, node: NodeId) -> &Group {
        &self.nodes[&node].group
    }

    /// Waits until a running node accepts writes, and returns its id.
    pub async fn leader(&self) -> NodeId {
        self.leader_among(&self.nodes.keys().copied().collect::<Vec<_>>())
            .await
    }

    pub async fn leader_among(&self, nodes: &[NodeId]) -> NodeId {
        let until = Instant::now() + PATIENCE;
        loop {
            for node in nodes {
                if self.group(*node).gate(WriteKind::Messages).is_ok() {
                    return *node;
                }
            }
            assert!(Instant::now() < until, "no leader among {nodes:?}");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Proposes on `node`, and does not wait for the result.
    pub async fn propose(&self, node: NodeId, payload: &[u8]) -> Result<Proposal, ProposeError> {
        let payload = Bytes::copy_from_slice(payload);
        self.group(node).propose(payload, WriteKind::Messages).await
    }

    /// Proposes on `node` and waits for the result.
    pub async fn write(&self, node: NodeId, payload: &[u8]) -> Result<Bytes, ProposeError> {
        let proposal = self.propose(node, payload).await?;
        timeout(PATIENCE, proposal.result())
            .await
            .unwrap()
            .map(|done| done.result)
    }

    /// Retries a write until a leader acknowledges it. A leader change can make the write apply
    /// twice.
    pub async fn acknowledge(&self, payload: &[u8]) {
        let until = Instant::now() + PATIENCE;
        loop {
            let leader = self.leader().await;
            match self.write(leader, payload).await {
                Ok(_) => return,
                Err(error) => assert!(Instant::now() < until, "{error}"),
            }
        }
    }

    /// Like [`Cluster::acknowledge`], for a metadata write.
    pub async fn acknowledge_small(&self, payload: &[u8]) {
        let until = Instant::now() + PATIENCE;
        loop {
            for node in self.nodes.values() {
                let payload = Bytes::copy_from_slice(payload);
                if let Ok(proposal) = node.group.propose(payload, WriteKind::State).await
                    && timeout(PATIENCE, proposal.result()).await.unwrap().is_ok()
                {
                    return;
                }
            }
            assert!(Instant::now() < until, "no node accepts the write");
            sleep(Duration::from_millis(5)).await;
        }
    }

    /// Writes two payloads that do not fit in one segment.
    pub async fn seal_segment(&self, leader: NodeId) {
        let half = vec![7; self.config(leader).segment_bytes as usize / 2];
        for _ in 0..2 {
            self.write(leader, &half).await.unwrap();
        }
    }

    /// Requests a purge of all sealed segments of a node, as its state machine would.
    pub fn purge_sealed_segments(&self, node: NodeId) {
        let reader = self.group(node).reader();
        let (kept, _) = reader.segments().pop().unwrap();
        let marks = self.nodes[&node].machine.marks.lock().unwrap();
        reader.purge_before(Checkpoint {
            mark: marks.iter().find(|mark| mark.end == kept).unwrap().clone(),
            bytes: Bytes::new(),
        });
    }

    pub fn has_purged(&self, node: NodeId) -> bool {
        self.group(node).reader().first_position() > 0
    }

    /// Returns the distinct first bytes of the payloads that a node has applied, in order of first
    /// occurrence.
    pub fn numbers(&self, node: NodeId) -> Vec<u8> {
        let mut numbers = Vec::new();
        for payload in self.nodes[&node].machine.payloads() {
            if !numbers.contains(&payload[0]) {
                numbers.push(payload[0]);
            }
        }
        numbers
    }

    /// Waits until every running node has applied the numbers below `end`.
    pub async fn all_have(&self, end: u8) {
        for node in self.nodes.keys() {
            eventually(&format!("node {node} has the numbers below {end}"), || {
                self.numbers(*node).len() >= usize::from(end)
            })
            .await;
            assert!(self.numbers(*node).into_iter().eq(0..end), "node {node}");
        }
    }

    /// Waits until every running node has applied `count` payloads.
    pub async fn all_applied(&self, count: usize) {
        for (id, node) in &self.nodes {
            eventually(&format!("node {id} applies {count}"), || {
                node.machine.payloads().len() >= count
            })
            .await;
        }
    }

    pub fn assert_all_the_same(&self) {
        let mut all = self.nodes.iter();
        let (first, node) = all.next().unwrap();
        let expected = node.machine.entries();
        for (other, node) in all {
            assert!(
                node.machine.entries() == expected,
                "nodes {first} and {other} differ"
            );
        }
    }

    pub fn role(&self, node: NodeId) -> Role {
        self.group(node).view().borrow().role
    }
}

/// Waits until `condition` holds.
pub async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let until = Instant::now() + PATIENCE;
    while !condition() {
        assert!(Instant::now() < until, "{what}: not within {PATIENCE:?}");
        sleep(Duration::from_millis(5)).await;
    }
}
