//! One phase of a drill. The probe and ordinary clients work on a new topic and record one history.
//! At the end of the phase, all messages are read back and the history is checked.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::created::{Created, Resources};
use super::error::DrillError;
use super::judge::claims::Claims;
use super::judge::{Judged, judge};
use crate::cluster::{Observed, observe_all};
use crate::history::{HistoryError, Recorder, nanos};
use crate::measure::Measured;
use crate::measure::speed::{Speed, StallMonitor};
use crate::wire::Topic;
use crate::workload::{self, Drainer, FixedRate, Node, Offsets, Producers, Running};

/// Lowest timeout of one send by the probe, which is the client that measures availability.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// Prefix of the probe's actor names in the history.
const PROBE: &str = "probe";
/// Duration of the calibration at the start of each phase.
pub const CALIBRATION: Duration = Duration::from_secs(1);
const QUEUES: i32 = 4;
const TOPIC_WITHIN: Duration = Duration::from_secs(30);
/// The default request timeout of RocketMQ's clients.
const CLIENT_WITHIN: Duration = Duration::from_secs(3);
/// Time allowed at the end of a phase for the nodes to catch up and rebuild their queues.
const SETTLE: Duration = Duration::from_secs(90);

/// Parameters of a drill.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Number of repetitions of each drill.
    pub repeat: u32,
    /// Number of sends per second by the client that measures availability, summed over all nodes.
    pub rate: u32,
    /// Lowest timeout of one send by the client that measures availability. The calibration raises
    /// it on a slow machine.
    pub probe_timeout: Duration,
    /// Seed for the workload and for the timing of the faults.
    pub seed: u64,
    /// Output directory for the histories and the report.
    pub out: PathBuf,
    /// Whether to keep the histories of phases without a violation too.
    pub keep_histories: bool,
    /// Whether the drills of a group omit the clients that follow routes.
    pub downtime_only: bool,
    /// Receives the topics and consumer groups that the caller must remove from an existing group.
    pub created: Created,
}

/// Collects samples on one time axis across all phases of a drill.
pub struct Meter {
    begun: Instant,
    probe: Arc<Mutex<Measured>>,
    all: Arc<Mutex<Measured>>,
    pub stalls: StallMonitor,
}

impl Meter {
    /// Starts the clock. `is_local` states whether the group runs on this machine.
    pub fn start(is_local: bool) -> Meter {
        Meter::since(Instant::now(), is_local)
    }

    /// Like [`Meter::start`], for meters that share the time axis that starts at `begun`.
    pub fn since(begun: Instant, is_local: bool) -> Meter {
        Meter {
            begun,
            probe: Arc::new(Mutex::new(Measured::of_actors(PROBE))),
            all: Arc::default(),
            stalls: StallMonitor::start(is_local),
        }
    }

    /// Returns the number of nanoseconds since the measurement started.
    pub fn now(&self) -> u64 {
        self.at(Instant::now())
    }

    /// Converts an instant to nanoseconds since the measurement started.
    pub fn at(&self, instant: Instant) -> u64 {
        nanos(instant.saturating_duration_since(self.begun))
    }

    /// Calls `look` with the probe's samples so far. Recording blocks during the call.
    pub fn look<T>(&self, look: impl FnOnce(&Measured) -> T) -> T {
        look(&self.probe.lock())
    }

    /// Like [`Meter::look`], with the samples of all clients. Verdicts use these samples, because
    /// the producers wait for responses that are too late for the probe.
    pub fn look_at_all<T>(&self, look: impl FnOnce(&Measured) -> T) -> T {
        look(&self.all.lock())
    }

    /// Returns the speed that the sends of all clients have shown since the time `since`.
    pub fn latency_since(&self, since: u64) -> Speed {
        self.look_at_all(|all| {
            let recent = all.writes.iter().rev();
            Speed::of_sends(recent.take_while(|sample| sample.done >= since))
        })
    }

    /// Returns a recorder that feeds its events to this meter and keeps them in memory.
    pub fn recorder_in_memory(&self) -> Arc<Recorder> {
        let begun = self.begun;
        self.fed_by(Recorder::in_memory(move || nanos(begun.elapsed())))
    }

    /// Creates a recorder that writes a history to `path` and feeds its events to this meter.
    fn recorder(&self, path: &Path) -> Result<Arc<Recorder>, HistoryError> {
        Ok(self.fed_by(Recorder::create_since(self.begun.into(), path)?))
    }

    fn fed_by(&self, recorder: Recorder) -> Arc<Recorder> {
        let (probe, all) = (Arc::clone(&self.probe), Arc::clone(&self.all));
        Arc::new(recorder.watched(move |event| {
            probe.lock().add(event);
            all.lock().add(event);
        }))
    }
}

/// The nodes and the topic that a phase runs against.
pub struct PhaseTarget {
    pub nodes: Vec<Node>,
    pub name_servers: Vec<SocketAddr>,
    /// Index of the current master, for brokers such as RocketMQ in which only the master stores
    /// consumer offsets.
    pub master: Option<watch::Receiver<usize>>,
    pub claims: Claims,
    /// An existing topic.
    pub topic: String,
}

/// A running phase: its clients, observer and history.
pub struct Phase {
    target: PhaseTarget,
    path: PathBuf,
    pub recorder: Arc<Recorder>,
    /// The machine's speed during the calibration.
    pub speed: Speed,
    /// The probe's timeout after the calibration.
    pub probe_timeout: Duration,
    clients: Vec<Running>,
    offsets: Offsets,
    /// The consumer group of the final read.
    drain_group: String,
    observer: JoinSet<()>,
}

impl Phase {
    /// Starts all clients, recording to `history-{name}.jsonl` in the output directory. The probe
    /// first runs with a long timeout, to find a timeout that suits the machine.
    pub async fn begin(
        target: PhaseTarget,
        name: &str,
        settings: &Settings,
        meter: &Meter,
    ) -> Result<Phase, DrillError> {
        let mut groups = create_groups(&target, name, &settings.created).await?;
        let drain_group = groups.remove(0);
        let path = settings.out.join(format!("history-{name}.jsonl"));
        let recorder = meter.recorder(&path)?;
        let (nodes, topic) = (target.nodes.clone(), &target.topic);
        let quorumlog = target.claims.quorumlog;
        let probe = FixedRate {
            nodes: nodes.clone(),
            topic: topic.clone(),
            queues: QUEUES,
            every: Duration::from_secs(1) / settings.rate.max(1),
            timeout: CLIENT_WITHIN,
            prefix: format!("{PROBE}-calibration"),
            linear: quorumlog,
        };
        let producers = Producers {
            connections: 3,
            pace: Duration::from_millis(20),
            seed: settings.seed,
            prefix: "c".to_owned(),
            ..Producers::new(nodes.clone(), topic, QUEUES)
        };
        let offsets = Offsets {
            every: Duration::from_millis(100),
            linear: quorumlog,
            master: target.master.clone(),
            groups,
            ..Offsets::new(nodes.clone(), topic, QUEUES, CLIENT_WITHIN)
        };
        // Only quorumlog nodes report their Raft state.
        let observed = nodes.into_iter().filter(|_| quorumlog).map(Observed::from);
        let observer = observe_all(observed.collect(), &recorder);
        let mut clients = vec![producers.start(&recorder), offsets.start(&recorder)];
        let speed = calibrate(&probe, &recorder, meter).await;
        let probe = FixedRate {
            timeout: speed
                .send_timeout()
                .min(CLIENT_WITHIN)
                .max(settings.probe_timeout),
            prefix: PROBE.to_owned(),
            ..probe
        };
        clients.insert(0, probe.start(&recorder));
        Ok(Phase {
            speed,
            probe_timeout: probe.timeout,
            clients,
            offsets,
            drain_group,
            observer,
            target,
            path,
            recorder,
        })
    }

    /// Stops the clients after their in-flight requests complete.
    pub async fn stop_clients(&mut self) {
        for clients in self.clients.drain(..) {
            clients.stop().await;
        }
        self.observer.shutdown().await;
    }

    /// Reads all messages back and checks the history. The read goes to every node if each serves
    /// reads from its own files, and otherwise to the leader.
    ///
    /// `slowdown` is the machine's worst slowdown during the phase. The clients must have stopped
    /// and the group must be healthy. A history without a violation is deleted unless `keep` is
    /// set.
    pub async fn judge(
        self,
        leader: usize,
        slowdown: f64,
        judged: &mut Judged,
        keep: bool,
    ) -> Result<(), DrillError> {
        let PhaseTarget {
            nodes,
            claims,
            topic,
            ..
        } = self.target;
        let pick = |all| {
            if all {
                nodes.clone()
            } else {
                vec![nodes[leader].clone()]
            }
        };
        let mut drainer = Drainer::new(pick(claims.every_node), &topic, QUEUES);
        drainer.settle = SETTLE;
        drainer.group = self.drain_group;
        drainer.drain_all(&self.recorder).await?;
        let asked = pick(claims.quorumlog);
        self.offsets.ask_all(&asked, &self.recorder).await?;
        let green = judge(&self.recorder.events()?, claims, slowdown, judged);
        if green && !keep {
            // A leftover history file is harmless.
            let _removed = fs_err::remove_file(&self.path);
        }
        Ok(())
    }
}

/// Runs `probe` without a fault, and returns the speed that it observes.
async fn calibrate(probe: &FixedRate, recorder: &Arc<Recorder>, meter: &Meter) -> Speed {
    let since = meter.now();
    meter.stalls.reset();
    let running = probe.start(recorder);
    tokio::time::sleep(CALIBRATION).await;
    running.stop().await;
    meter.latency_since(since).slowest(meter.stalls.speed())
}

/// Creates one consumer group for the final read and one for each node, and returns their names.
async fn create_groups(
    target: &PhaseTarget,
    name: &str,
    created: &Created,
) -> Result<Vec<String>, DrillError> {
    let prefix = unique_name(name);
    let groups: Vec<String> = (0..=target.nodes.len())
        .map(|at| format!("{prefix}_{at}"))
        .collect();
    let resources = Resources {
        nodes: target.nodes.clone(),
        name_servers: target.name_servers.clone(),
        topics: Vec::new(),
        groups: groups.clone(),
    };
    created.add(resources).await?;
    Ok(groups)
}

/// Returns a unique name for a topic or a consumer group. Process ids repeat across containers, so
/// the name also includes the time.
pub fn unique_name(what: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap_or_default().as_millis();
    format!("drill_{what}_{}_{now}", std::process::id())
}

/// Creates the topic through any node, and waits until every node serves it.
pub async fn create_topic(nodes: &[Node], topic: &str) -> Result<(), DrillError> {
    let made = workload::create_topic(nodes, &Topic::new(topic, QUEUES), TOPIC_WITHIN).await;
    made.map_err(|source| DrillError::Topic {
        topic: topic.to_owned(),
        source,
    })
}
