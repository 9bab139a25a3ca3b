//! The state of a running scenario: its cluster, workloads, history, random generator and findings.
//! `fault` adds fault injection, and `evidence` adds assertions on the history.

mod evidence;
pub mod fault;

use std::any::Any;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_drills::checker;
use quorumlog_drills::cluster::disk::{Disk, Disks};
use quorumlog_drills::cluster::{Cluster, ClusterError, Network, Setup, Site, observe_all};
use quorumlog_drills::history::{Event, QUORUM_LOSS, Recorder};
use quorumlog_drills::retry::retry;
use quorumlog_drills::rng::Rng;
use quorumlog_drills::workload::{Client, FixedRate, Offsets, Producers, Readers, Running};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::error::{Result, ScenarioError, invalid};
use super::verdict::Found;
use crate::offline::NodeFiles;
use crate::scenario::timer_lag::TimerLag;

/// The topic of every scenario's workload. It has `QUEUES` queues.
pub const TOPIC: &str = "chaos";
pub const QUEUES: i32 = 4;
/// Time allowed for progress on a healthy cluster. It is generous, because test machines are busy.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed from a fault to the next acknowledgements. The goal on an idle machine is 3 s.
pub const RECOVERS_WITHIN: Duration = Duration::from_secs(15);
/// Request timeout of the clients.
pub const CLIENT_LIMIT: Duration = Duration::from_secs(3);
/// The configuration key that bounds the leader's lease.
const ELECTION_TIMEOUT: &str = "raftElectionTimeoutMax";
const STEADY_EVERY: Duration = Duration::from_millis(20);
const READ_WITHIN: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_millis(20);

type Undo = Box<dyn FnOnce() -> Result<(), ClusterError>>;

/// One run of a scenario.
pub struct Run {
    pub seed: u64,
    /// The source of all random choices in the scenario.
    pub rng: Rng,
    /// The run's directory.
    pub dir: PathBuf,
    pub server: PathBuf,
    pub site: Arc<Site>,
    pub recorder: Arc<Recorder>,
    /// The guarantees and limits against which the history is checked.
    pub options: checker::Options,
    /// The cluster. It has no nodes until [`Run::start`].
    pub cluster: Cluster,
    /// One disk per node, if the scenario created disks.
    pub disks: Disks,
    pub(super) loads: Vec<Running>,
    /// Number of workloads started, including stopped workloads. It makes their keys unique.
    pub(super) loads_made: usize,
    pub(super) reading: Option<Running>,
    pub(super) committing: Option<Running>,
    /// The tasks that record the nodes' status reports in the history.
    pub(super) observer: JoinSet<()>,
    pub(super) undo: Vec<Undo>,
    pub(super) kept: Vec<Box<dyn Any>>,
    pub(super) timer_lag: Option<TimerLag>,
    /// Whether any fault has been injected.
    pub(super) has_faults: bool,
    pub(super) found: Found,
    /// The highest number of open file descriptors of any node before the first fault.
    pub(super) fds_at_start: u64,
    /// The files of all nodes, read after they were stopped.
    pub(super) files: Vec<NodeFiles>,
}

/// Retries `ask` until it succeeds. After `within`, fails with [`ScenarioError::Late`] and the last
/// error.
pub async fn wait_until<T, E: Display>(
    within: Duration,
    ask: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T> {
    let late = |lack| ScenarioError::Late(format!("after {within:?}: {lack}"));
    retry(within, ASK_EVERY, ask).await.map_err(late)
}

impl Run {
    /// Returns the default setup, using the run's directory and its disks if it has any.
    pub fn setup(&self) -> Setup {
        Setup {
            recorder: Some(Arc::clone(&self.recorder)),
            stores: self.disks.iter().map(Disk::store).collect(),
            ..Setup::new(&self.server, &self.dir)
        }
    }

    /// Returns a setup with three times the default Raft timeouts, so that a busy machine alone
    /// causes no election.
    pub fn long_timeouts(&self) -> Setup {
        self.setup()
            .with("raftHeartbeatInterval", "150")
            .with("raftElectionTimeoutMin", "450")
            .with(ELECTION_TIMEOUT, "900")
    }

    /// Starts the cluster and creates the topic. Also starts the observer, a reader on every node,
    /// and the consumer offset workload.
    pub async fn start(&mut self, setup: Setup) -> Result {
        let timeout = setup.value(ELECTION_TIMEOUT);
        if let Some(ms) = timeout.and_then(|ms| ms.parse().ok()) {
            self.options.lease = Duration::from_millis(ms) * 4 / 3;
        }
        self.cluster = Cluster::start(&self.site, &setup).await?;
        self.cluster.create_topic(TOPIC, QUEUES).await?;
        for at in 0..self.cluster.len() {
            self.fds_at_start = self.fds_at_start.max(self.cluster[at].usage()?.fds);
        }
        self.timer_lag = Some(TimerLag::start());
        self.observer = observe_all(self.cluster.observed(), &self.recorder);
        let readers = Readers {
            nodes: self.cluster.nodes(),
            topic: TOPIC.to_owned(),
            queues: QUEUES,
            timeout: READ_WITHIN,
        };
        self.reading = Some(readers.start(&self.recorder));
        let offsets = Offsets::new(self.cluster.nodes(), TOPIC, QUEUES, CLIENT_LIMIT);
        self.committing = Some(offsets.start(&self.recorder));
        Ok(())
    }

    /// Starts the cluster and the default workload, and waits for `acknowledged` messages.
    pub async fn start_loaded(&mut self, setup: Setup, acknowledged: u64) -> Result {
        self.start(setup).await?;
        self.begin_load();
        self.wait_acknowledged(acknowledged).await
    }

    /// Returns the network namespaces, if the scenario runs in them.
    pub fn network(&self) -> Result<&Network> {
        let network = self.site.network();
        network.ok_or_else(|| invalid("the scenario is not placed in namespaces"))
    }

    /// Returns a recording client of node `at`. `actor` must be unique in the run.
    pub fn client(&self, actor: &str, at: usize) -> Client {
        let node = self.cluster[at].node();
        Client::new(actor, node, TOPIC, CLIENT_LIMIT, &self.recorder)
    }

    /// Returns the history recorded so far.
    pub fn events(&self) -> Result<Vec<Event>> {
        Ok(self.recorder.events()?)
    }

    /// Starts the default producer workload on all nodes. It runs until [`Run::stop_load`] or the
    /// end of the run.
    pub fn begin_load(&mut self) {
        self.begin_load_of(|_| {});
    }

    /// Like [`Run::begin_load`], with parameters modified by `change`.
    pub fn begin_load_of(&mut self, change: impl FnOnce(&mut Producers)) {
        let mut load = Producers::new(self.cluster.nodes(), TOPIC, QUEUES);
        load.seed = self.rng.next_u64();
        load.prefix = format!("l{}p", self.loads_made);
        change(&mut load);
        self.add_load(load.start(&self.recorder));
    }

    /// Makes `load` the latest workload.
    pub fn add_load(&mut self, load: Running) {
        self.loads_made += 1;
        self.loads.push(load);
    }

    /// Starts a probe that sends to node `at` every 20 ms and queries its maximum offsets, without
    /// waiting for responses. The scenario must stop the probe.
    pub fn begin_steady(&mut self, at: usize) -> Running {
        let steady = FixedRate {
            nodes: vec![self.cluster[at].node()],
            topic: TOPIC.to_owned(),
            queues: QUEUES,
            every: STEADY_EVERY,
            timeout: CLIENT_LIMIT,
            prefix: format!("s{}n{at}", self.loads_made),
            linear: true,
        };
        self.loads_made += 1;
        steady.start(&self.recorder)
    }

    /// Returns the number of acknowledged messages of the latest workload.
    pub fn acknowledged(&self) -> u64 {
        self.loads.last().map_or(0, Running::succeeded)
    }

    /// Waits for `time`, and returns the number of messages of the latest workload acknowledged
    /// meanwhile.
    pub async fn acknowledged_in(&self, time: Duration) -> u64 {
        let before = self.acknowledged();
        sleep(time).await;
        self.acknowledged() - before
    }

    /// Waits until `more` further messages of the latest workload are acknowledged. Call this only
    /// when the cluster must make progress.
    pub async fn wait_acknowledged(&mut self, more: u64) -> Result {
        self.wait_acknowledged_within(more, PROGRESS_TIMEOUT).await
    }

    /// Like [`Run::wait_acknowledged`], with an explicit timeout.
    pub async fn wait_acknowledged_within(&mut self, more: u64, within: Duration) -> Result {
        let Some(load) = self.loads.last() else {
            return Err(invalid("no workload is running"));
        };
        if load.progress(more, within).await {
            return Ok(());
        }
        let text = format!("fewer than {more} messages were acknowledged within {within:?}");
        Err(if self.has_faults {
            ScenarioError::Late(text)
        } else {
            invalid(format!("before any fault: {text}"))
        })
    }

    /// Stops all producer workloads after their in-flight sends complete.
    pub async fn stop_load(&mut self) {
        for load in self.loads.drain(..) {
            load.stop().await;
        }
    }

    /// Returns the number of nanoseconds since the history began.
    pub fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Records the loss of the majority and returns the time. Call this once the majority is
    /// certainly lost.
    pub fn quorum_lost(&self) -> u64 {
        self.recorder.fault_start(QUORUM_LOSS, &[]);
        self.now()
    }

    /// Records that a majority may be available again and returns the time. Call this before
    /// repairing any fault.
    pub fn quorum_back(&self) -> u64 {
        let now = self.now();
        self.recorder.fault_end(QUORUM_LOSS);
        now
    }

    /// Records a violation if `holds` is false. The scenario continues.
    pub fn require(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.found.violations.push(text());
        }
    }

    /// Records an exceeded time limit if `holds` is false. The scenario continues.
    pub fn require_in_time(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.found.late.push(text());
        }
    }

    /// Requires that the resident memory of every node is below `max` bytes.
    pub fn require_resident_below(&mut self, max: u64) -> Result {
        for at in 0..self.cluster.len() {
            let resident = self.cluster[at].usage()?.resident;
            self.require(resident < max, || {
                format!("n{at} uses {resident} bytes of memory, the limit is {max}")
            });
        }
        Ok(())
    }

    /// Records a measurement for the report. A name may be used repeatedly.
    pub fn measurement(&mut self, name: impl ToString, value: f64) {
        let values = self.found.figures.entry(name.to_string());
        values.or_default().push(value);
    }

    /// Records a duration for the report, in milliseconds.
    pub fn measurement_ms(&mut self, until: impl Display, took: Duration) {
        self.measurement(format!("ms until {until}"), took.as_millis() as f64);
    }

    /// Registers `undo` to run when the run is healed or aborted. The actions run in reverse order.
    pub fn on_heal(&mut self, undo: impl FnOnce() -> Result<(), ClusterError> + 'static) {
        self.undo.push(Box::new(undo));
    }

    /// Keeps a resource, such as a disk, alive until the cluster's processes have exited.
    pub fn keep(&mut self, thing: impl Any) {
        self.kept.push(Box::new(thing));
    }

    /// Waits until node `at` reports a durable index, and returns that index.
    pub async fn durable(&self, at: usize) -> Result<u64> {
        self.wait_durable(at, 0, PROGRESS_TIMEOUT).await
    }

    /// Waits until node `at` reaches the leader's current durable index. Fails if either node does
    /// not respond.
    pub async fn catches_up(&self, at: usize, within: Duration) -> Result {
        let goal = self.durable(self.cluster.leader().await?).await?;
        self.wait_durable(at, goal, within).await.map(drop)
    }

    /// Waits until node `at` reports a durable index of at least `goal`, and returns that index.
    async fn wait_durable(&self, at: usize, goal: u64, within: Duration) -> Result<u64> {
        wait_until(within, async || match self.cluster.view(at).await {
            None => Err(format!("n{at} does not respond")),
            Some(view) => view
                .durable
                .filter(|index| *index >= goal)
                .ok_or_else(|| format!("n{at} does not have entry {goal} durable: {view:?}")),
        })
        .await
    }

    /// Returns the leader if `leads` is set, and otherwise a random follower.
    pub async fn leader_or_follower(&mut self, leads: bool) -> Result<usize> {
        if leads {
            Ok(self.cluster.leader().await?)
        } else {
            self.some_follower().await
        }
    }

    /// Returns a random running follower.
    pub async fn some_follower(&mut self) -> Result<usize> {
        let followers = self.cluster.followers().await?;
        let at = self.rng.below(followers.len());
        let follower = followers.get(at).copied();
        follower.ok_or_else(|| invalid("no follower is running"))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // Kill the processes before removing their disks.
        self.cluster.end_all();
        for undo in self.undo.drain(..).rev() {
            // Only an aborted run has actions left, and it has already recorded its error.
            let _undone = undo();
        }
        self.kept.clear();
    }
}
