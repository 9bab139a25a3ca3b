//! What a scenario works with: the cluster, its load, the history, seeded choices, and what it finds. What hurts
//! the cluster and ends again is `fault`'s.

mod evidence;
pub mod fault;

use std::any::Any;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::error::{Result, ScenarioError, invalid};
use super::verdict::Found;
use crate::checker;
use crate::cluster::disk::{Disk, Disks};
use crate::cluster::{Cluster, ClusterError, Network, Setup, Site, TimerLag, observe_all};
use crate::history::{Event, QUORUM_LOSS, Recorder};
use crate::offline::NodeFiles;
use crate::retry::retry;
use crate::rng::Rng;
use crate::workload::{Client, FixedRate, Offsets, Producers, Readers, Running};

/// The topic of every scenario's load, and its queues.
pub const TOPIC: &str = "chaos";
pub const QUEUES: i32 = 4;
/// How long a load may take to make progress where nothing hinders it. Generous: machines are busy.
pub const PATIENCE: Duration = Duration::from_secs(60);
/// From a fault to the next acknowledged messages, at most. The goal is 3 s; machines are busy.
pub const RECOVERS_WITHIN: Duration = Duration::from_secs(15);
/// What clients wait for an answer.
pub const CLIENT_LIMIT: Duration = Duration::from_secs(3);
/// How long a leader may believe in its majority, as the configuration names it.
const ELECTION_TIMEOUT: &str = "raftElectionTimeoutMax";
const STEADY_EVERY: Duration = Duration::from_millis(20);
const READ_WITHIN: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_millis(20);

type Undo = Box<dyn FnOnce() -> Result<(), ClusterError>>;

/// One run of a scenario.
pub struct Run {
    pub seed: u64,
    /// Every choice of the scenario comes from here.
    pub rng: Rng,
    /// The run's directory.
    pub dir: PathBuf,
    pub server: PathBuf,
    pub site: Arc<Site>,
    pub recorder: Arc<Recorder>,
    /// What the checker may assume of the configuration.
    pub options: checker::Options,
    /// Without nodes until [`Run::start`].
    pub cluster: Cluster,
    /// One for each node where the scenario asked for them.
    pub disks: Disks,
    pub(super) loads: Vec<Running>,
    /// Also those that were stopped: their keys are taken.
    pub(super) loads_made: usize,
    pub(super) reading: Option<Running>,
    pub(super) committing: Option<Running>,
    /// Writes into the history what the nodes say of themselves.
    pub(super) observer: JoinSet<()>,
    pub(super) undo: Vec<Undo>,
    pub(super) kept: Vec<Box<dyn Any>>,
    pub(super) timer_lag: Option<TimerLag>,
    /// A fault was done.
    pub(super) is_hurt: bool,
    pub(super) found: Found,
    /// Most descriptors of a node before the first fault.
    pub(super) fds_at_start: u64,
    /// Of all nodes, once they stand still.
    pub(super) files: Vec<NodeFiles>,
}

/// Asks again until there is an answer. What the last try lacked is the reason when that takes too long.
pub async fn wait_until<T, E: Display>(
    within: Duration,
    ask: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T> {
    let late = |lack| ScenarioError::Late(format!("after {within:?}: {lack}"));
    retry(within, ASK_EVERY, ask).await.map_err(late)
}

impl Run {
    /// The usual setup in the run's directory, on the run's disks where there are some.
    pub fn setup(&self) -> Setup {
        Setup {
            recorder: Some(Arc::clone(&self.recorder)),
            stores: self.disks.iter().map(Disk::store).collect(),
            ..Setup::new(&self.server, &self.dir)
        }
    }

    /// With timers three times as long, for scenarios in which the leader must stay: a busy machine alone moves no
    /// leadership then.
    pub fn long_timeouts(&self) -> Setup {
        self.setup()
            .with("raftHeartbeatInterval", "150")
            .with("raftElectionTimeoutMin", "450")
            .with(ELECTION_TIMEOUT, "900")
    }

    /// Starts the cluster, creates the topic, and begins to observe, to read from every node, and to commit and
    /// ask for offsets.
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

    /// Starts the cluster under the usual load, with `acknowledged` messages behind it.
    pub async fn start_loaded(&mut self, setup: Setup, acknowledged: u64) -> Result {
        self.start(setup).await?;
        self.begin_load();
        self.wait_acknowledged(acknowledged).await
    }

    /// The network between the nodes; scenarios placed in namespaces have one.
    pub fn network(&self) -> Result<&Network> {
        let network = self.site.network();
        network.ok_or_else(|| invalid("the scenario is not placed in namespaces"))
    }

    /// A recorded client of one node; `actor` must be unique in the run.
    pub fn client(&self, actor: &str, at: usize) -> Client {
        let node = self.cluster[at].node();
        Client::new(actor, node, TOPIC, CLIENT_LIMIT, &self.recorder)
    }

    /// The history so far.
    pub fn events(&self) -> Result<Vec<Event>> {
        Ok(self.recorder.events()?)
    }

    /// Starts the usual load over all nodes. It runs until the end of the run, or until [`Run::stop_load`].
    pub fn begin_load(&mut self) {
        self.begin_load_of(|_| {});
    }

    /// The same with changes.
    pub fn begin_load_of(&mut self, change: impl FnOnce(&mut Producers)) {
        let mut load = Producers::new(self.cluster.nodes(), TOPIC, QUEUES);
        load.seed = self.rng.next_u64();
        load.prefix = format!("l{}p", self.loads_made);
        change(&mut load);
        self.loads_made += 1;
        self.loads.push(load.start(&self.recorder));
    }

    /// Sends to one node every 20 ms from now on, and asks it for the ends of queues, whatever becomes of what came before.
    /// The scenario stops it.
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

    /// Acknowledged messages of the load that was begun last.
    pub fn acknowledged(&self) -> u64 {
        self.loads.last().map_or(0, Running::succeeded)
    }

    /// Messages of that load that are acknowledged within a time from now.
    pub async fn acknowledged_in(&self, time: Duration) -> u64 {
        let before = self.acknowledged();
        sleep(time).await;
        self.acknowledged() - before
    }

    /// Waits until the load that was begun last has `more` messages acknowledged: call it only where the cluster must
    /// make progress.
    pub async fn wait_acknowledged(&mut self, more: u64) -> Result {
        self.wait_acknowledged_within(more, PATIENCE).await
    }

    /// The same, soon after a fault.
    pub async fn wait_acknowledged_within(&mut self, more: u64, within: Duration) -> Result {
        let Some(load) = self.loads.last() else {
            return Err(invalid("there is no load to make progress"));
        };
        if load.progress(more, within).await {
            return Ok(());
        }
        let text = format!("fewer than {more} messages were acknowledged within {within:?}");
        Err(if self.is_hurt {
            ScenarioError::Late(text)
        } else {
            invalid(format!("before any fault: {text}"))
        })
    }

    /// Stops all loads; each attempt comes to its end.
    pub async fn stop_load(&mut self) {
        for load in self.loads.drain(..) {
            load.stop().await;
        }
    }

    /// Nanoseconds since the history began.
    pub fn now(&self) -> u64 {
        self.recorder.now()
    }

    /// Records that no majority is left: call it when the last node that it needed is certainly gone.
    pub fn quorum_lost(&self) -> u64 {
        self.recorder.fault_start(QUORUM_LOSS, &[]);
        self.now()
    }

    /// Records that a majority may be there again: call it before anything is healed.
    pub fn quorum_back(&self) -> u64 {
        let now = self.now();
        self.recorder.fault_end(QUORUM_LOSS);
        now
    }

    /// Notes a violation when `holds` is false, and goes on.
    pub fn require(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.found.violations.push(text());
        }
    }

    /// Notes that something took too long when `holds` is false, and goes on.
    pub fn require_in_time(&mut self, holds: bool, text: impl FnOnce() -> String) {
        if !holds {
            self.found.late.push(text());
        }
    }

    /// Requires that no running node holds more memory than this.
    pub fn require_resident_below(&mut self, max: u64) -> Result {
        for at in 0..self.cluster.len() {
            let resident = self.cluster[at].usage()?.resident;
            self.require(resident < max, || {
                format!("n{at} holds {resident} bytes, at most {max} are explained")
            });
        }
        Ok(())
    }

    /// A number for the report; a name may come many times.
    pub fn figure(&mut self, name: impl ToString, value: f64) {
        let values = self.found.figures.entry(name.to_string());
        values.or_default().push(value);
    }

    /// A time for the report, in milliseconds.
    pub fn figure_ms(&mut self, until: impl Display, took: Duration) {
        self.figure(format!("ms until {until}"), took.as_millis() as f64);
    }

    /// Has `undo` done when the run is healed, whatever happens until then; the last one first.
    pub fn on_heal(&mut self, undo: impl FnOnce() -> Result<(), ClusterError> + 'static) {
        self.undo.push(Box::new(undo));
    }

    /// Keeps a thing until the cluster's processes are gone (the disks they write to).
    pub fn keep(&mut self, thing: impl Any) {
        self.kept.push(Box::new(thing));
    }

    /// The last index that a node has durable, as it says itself.
    pub async fn durable(&self, at: usize) -> Option<u64> {
        self.cluster.view(at).await?.durable
    }

    /// Waits until a node has what the leader has now.
    pub async fn catches_up(&self, at: usize, within: Duration) -> Result {
        let leader = self.cluster.leader().await?;
        let goal = self.durable(leader).await;
        wait_until(within, async || match self.durable(at).await {
            has if has >= goal => Ok(()),
            has => Err(format!("n{at} has entry {has:?} of {goal:?}")),
        })
        .await
    }

    /// A running node that does not lead, by the run's own choice.
    pub async fn some_follower(&mut self) -> Result<usize> {
        let followers = self.cluster.followers().await?;
        let at = self.rng.below(followers.len());
        let follower = followers.get(at).copied();
        follower.ok_or_else(|| invalid("no node follows"))
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // The processes first, then what they stand on.
        self.cluster.end_all();
        for undo in self.undo.drain(..).rev() {
            // Only a run that was broken off comes here with something to undo; it has its error already.
            let _undone = undo();
        }
        self.kept.clear();
    }
}
