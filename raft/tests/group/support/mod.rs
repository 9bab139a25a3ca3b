//! Test harness: groups of real nodes on one thread with paused time. The nodes use real files, and
//! an in-memory network that can be partitioned.

pub mod disks;
pub mod net;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorumlog_raft::group::{FlushMode, Timers};
use quorumlog_raft::{
    AppliedMark, Checkpoint, Committed, EntryId, Group, Level, NodeId, PeerService, Proposal,
    ProposeError, RaftConfig, Role, StateMachine, WriteKind,
};
use quorumlog_runtime::env::Env;
use quorumlog_runtime::env::memory::MemoryNet;
use tempfile::TempDir;
use tokio::time::{Instant, sleep, timeout};

use self::disks::{Disk, TestFiles};
use self::net::{Cuts, TestNet};

/// Timeout for events that must happen, in simulated time.
pub const PATIENCE: Duration = Duration::from_secs(20);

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
    pub disks: BTreeMap<NodeId, Arc<Disk>>,
    /// Free bytes below which a node refuses messages.
    pub disk_reserve: u64,
    pub timers: Timers,
    pub flush: FlushMode,
    /// The highest format level of the nodes that start from now on.
    pub level_max: Level,
    pub net: MemoryNet,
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
        let peers: BTreeMap<NodeId, String> = (1..=count)
            .map(|node| (node, format!("127.0.0.1:{node}")))
            .collect();
        let cuts = Arc::new(Cuts::new(&peers));
        Cluster {
            dir: tempfile::tempdir().unwrap(),
            cuts,
            peers,
            nodes: BTreeMap::new(),
            poison: None,
            disks: (1..=count).map(|node| (node, Arc::default())).collect(),
            disk_reserve: 0,
            timers: Timers::default(),
            flush: FlushMode::Sync,
            level_max: Level::FIRST,
            net: MemoryNet::default(),
        }
    }

    /// Returns the number of replication requests that all nodes have sent.
    pub fn requests(&self) -> usize {
        self.cuts.requests.load(Ordering::SeqCst)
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
            flush: self.flush,
            level_max: self.level_max,
            ..config(self.dir.path(), "g", node, &self.peers)
        }
    }

    pub fn env(&self, node: NodeId) -> Env {
        let files = TestFiles {
            real: Env::real().files,
            disk: self.disks.get(&node).cloned().unwrap_or_default(),
        };
        let mut env = Env::in_memory(files, &self.net);
        env.net = Arc::new(TestNet::new(node, env.net, self.cuts.clone()));
        env
    }

    pub async fn start_node(&mut self, node: NodeId) {
        self.start_node_with(node, self.config(node)).await;
    }

    pub async fn start_node_with(&mut self, node: NodeId, config: RaftConfig) {
        let started = self.starting(node, config).await;
        self.nodes.insert(node, started);
    }

    /// Returns the start of a node, which can wait for other nodes. The caller adds it to `nodes`.
    pub fn starting(&self, node: NodeId, config: RaftConfig) -> impl Future<Output = Node> + use<> {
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
        );
        async move {
            Node {
                group: group.await.unwrap(),
                machine,
                fatal,
            }
        }
    }

    /// Sets the free bytes that a node's disk reports.
    pub fn set_free(&self, node: NodeId, bytes: u64) {
        self.disks[&node].free_bytes.store(bytes, Ordering::SeqCst);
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
            let before = node.fatal.lock().unwrap().clone();
            node.group.shutdown().await;
            assert_eq!(*node.fatal.lock().unwrap(), before, "a stop is not fatal");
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

    /// Returns the path of the segment to which a node appends.
    pub fn active_segment(&self, node: NodeId) -> PathBuf {
        let reader = self.group(node).reader();
        let (first, _) = reader.segments().pop().unwrap();
        reader.dir().join(format!("{first:020}.seg"))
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
