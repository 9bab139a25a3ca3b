//! One history of a drill: the probe and ordinary clients at work on a topic of their own, and everything read back and
//! judged at the end.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::claims::Claims;
use super::error::DrillError;
use super::judge::{Judged, judge};
use crate::cluster::{Observed, observe_all};
use crate::history::{HistoryError, Recorder, nanos};
use crate::measure::Measured;
use crate::wire::Topic;
use crate::workload::{self, Drainer, FixedRate, Node, Offsets, Producers, Running};

/// What an attempt of the probe waits.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// Actors of the probe begin so.
const PROBE: &str = "probe";
const QUEUES: i32 = 4;
const TOPIC_WITHIN: Duration = Duration::from_secs(30);
/// The stock clients' own limit.
const CLIENT_WITHIN: Duration = Duration::from_secs(3);
/// For a group to come together at the end, and for queues to be built.
const SETTLE: Duration = Duration::from_secs(90);

/// How a drill is run.
#[derive(Clone, Debug)]
pub struct Settings {
    pub repeat: u32,
    /// Sends of the probe in a second, over all nodes.
    pub rate: u32,
    /// What one attempt of the probe waits for its answer.
    pub probe_timeout: Duration,
    pub seed: u64,
    /// Where histories and the report go.
    pub out: PathBuf,
    /// Histories of stretches without a violation are kept, too.
    pub keep_histories: bool,
}

/// What the probe measured, on one time axis for all histories of a drill.
#[derive(Clone)]
pub struct Meter {
    begun: Instant,
    measured: Arc<Mutex<Measured>>,
}

impl Meter {
    pub fn start() -> Meter {
        Meter {
            begun: Instant::now(),
            measured: Arc::new(Mutex::new(Measured::of_actors(PROBE))),
        }
    }

    /// Nanoseconds since the start.
    pub fn now(&self) -> u64 {
        nanos(self.begun.elapsed())
    }

    /// Hands what was measured so far to `look`.
    pub fn look<T>(&self, look: impl FnOnce(&Measured) -> T) -> T {
        look(&self.measured.lock())
    }

    /// Measures what is recorded in a new history.
    fn recorder(&self, path: &Path) -> Result<Arc<Recorder>, HistoryError> {
        let measured = Arc::clone(&self.measured);
        let recorder = Recorder::create_since(self.begun, path)?.watched(move |event| {
            let mut measured = measured.lock();
            measured.add(event);
        });
        Ok(Arc::new(recorder))
    }
}

/// Where a stretch takes place.
pub struct Ground {
    pub nodes: Vec<Node>,
    /// Index of the only node that keeps consumer offsets, where the others do not: RocketMQ's master.
    pub master: Option<watch::Receiver<usize>>,
    pub claims: Claims,
    /// It is there already.
    pub topic: String,
}

/// Clients at work.
pub struct Stretch {
    ground: Ground,
    path: PathBuf,
    pub recorder: Arc<Recorder>,
    clients: Vec<Running>,
    offsets: Offsets,
    observer: JoinSet<()>,
}

impl Stretch {
    /// Starts all clients, with a history in the file `name`.
    pub fn begin(
        ground: Ground,
        name: &str,
        settings: &Settings,
        meter: &Meter,
    ) -> Result<Stretch, DrillError> {
        let path = settings.out.join(format!("history-{name}.jsonl"));
        let recorder = meter.recorder(&path)?;
        let (nodes, topic) = (ground.nodes.clone(), &ground.topic);
        let quorumlog = ground.claims.quorumlog;
        let probe = FixedRate {
            nodes: nodes.clone(),
            topic: topic.clone(),
            queues: QUEUES,
            every: Duration::from_secs(1) / settings.rate.max(1),
            timeout: settings.probe_timeout,
            prefix: PROBE.to_owned(),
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
            master: ground.master.clone(),
            ..Offsets::new(nodes.clone(), topic, QUEUES, CLIENT_WITHIN)
        };
        // Others say nothing of themselves.
        let observed = nodes.into_iter().filter(|_| quorumlog).map(Observed::from);
        Ok(Stretch {
            clients: vec![
                probe.start(&recorder),
                producers.start(&recorder),
                offsets.start(&recorder),
            ],
            offsets,
            observer: observe_all(observed.collect(), &recorder),
            ground,
            path,
            recorder,
        })
    }

    /// Lets every request that is under way come to its end.
    pub async fn stop_clients(&mut self) {
        for clients in self.clients.drain(..) {
            clients.stop().await;
        }
        self.observer.shutdown().await;
    }

    /// Reads everything back, from every node where each answers itself, else from the leader, and judges it. The clients
    /// must have stopped, and the group be whole. A history without a violation goes, unless `keep`.
    pub async fn judge(
        self,
        leader: usize,
        judged: &mut Judged,
        keep: bool,
    ) -> Result<(), DrillError> {
        let Ground {
            nodes,
            claims,
            topic,
            ..
        } = self.ground;
        let pick = |all| {
            if all {
                nodes.clone()
            } else {
                vec![nodes[leader].clone()]
            }
        };
        let mut drainer = Drainer::new(pick(claims.every_node), &topic, QUEUES);
        drainer.settle = SETTLE;
        drainer.drain_all(&self.recorder).await?;
        let asked = pick(claims.quorumlog);
        self.offsets.ask_all(&asked, &self.recorder).await?;
        let green = judge(&self.recorder.events()?, claims, judged);
        if green && !keep {
            // It stays when it cannot be removed; that hurts nobody.
            let _removed = fs_err::remove_file(&self.path);
        }
        Ok(())
    }
}

/// A name that no drill before this one has used, in whatever container: topics stay on the group.
pub fn new_topic(what: &str) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.unwrap_or_default().as_millis();
    format!("drill_{what}_{}_{now}", std::process::id())
}

/// Makes it by whichever node takes the request, and waits until every node serves it.
pub async fn create_topic(nodes: &[Node], topic: &str) -> Result<(), DrillError> {
    let made = workload::create_topic(nodes, &Topic::new(topic, QUEUES), TOPIC_WITHIN).await;
    made.map_err(|source| DrillError::Topic {
        topic: topic.to_owned(),
        source,
    })
}
