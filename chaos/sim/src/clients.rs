//! Simulated clients. They share one host and run the same recorded workload as the tests on real
//! processes, over the simulated network.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::join;
use quorumlog_drills::wire::{Connection, Frame, Message, SendOptions, Topic, WireError};
use quorumlog_drills::workload::{Client, Environment, Node, Offsets, Producers};
use tokio::io::split;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::host::tcp::Interface;
use crate::plan::Plan;
use crate::trace::Trace;

pub(crate) const TOPIC: &str = "t";
/// Timeout of a client request.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// State shared between the simulation driver and the clients.
#[derive(Default)]
pub(crate) struct Signals {
    /// Set by the driver to stop the clients.
    pub stop: AtomicBool,
    /// Set by the clients after their last request has completed.
    pub stopped: AtomicBool,
    /// Number of acknowledged sends.
    pub acknowledged: AtomicU64,
    /// Number of pulled messages.
    pub pulled: AtomicU64,
    /// The maximum and minimum number of deliveries allowed for each delayed message, by message
    /// key.
    delayed: Mutex<BTreeMap<String, (usize, usize)>>,
}

impl Signals {
    pub fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    pub fn delayed(&self) -> MutexGuard<'_, BTreeMap<String, (usize, usize)>> {
        self.delayed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Connects to the client port of a simulated server. Each request has a timeout of 3 s.
///
/// # Errors
///
/// Returns [`WireError::Connect`] if the connection is refused or takes more than 500 ms.
pub async fn connect(from: &Interface, to: SocketAddr) -> Result<Connection, WireError> {
    let failed = |why: String| WireError::Connect { to, why };
    let socket = timeout(CONNECT_TIMEOUT, from.dial(to))
        .await
        .map_err(|_| failed("timed out".to_string()))?
        .map_err(|error| failed(error.to_string()))?;
    let (read, write) = split(socket);
    Ok(Connection::over(read, write, to, REQUEST_TIMEOUT))
}

/// Builds the request that sends a message.
pub fn send_request(message: &Message) -> Frame {
    let options = SendOptions {
        // The default is the time of the real machine.
        born_ms: Some(1),
        ..SendOptions::default()
    };
    options.request(message)
}

/// Runs the producers, offset committers and readers until [`Signals::stop`] is set.
pub(crate) async fn run(
    interface: Interface,
    plan: Arc<Plan>,
    nodes: Vec<Node>,
    trace: Arc<Trace>,
    signals: Arc<Signals>,
) {
    create_test_topic(&interface, &nodes, &plan, &signals).await;
    let environment = Environment {
        recorder: trace.recorder.clone(),
        dial: Arc::new(move |to, _| {
            let interface = interface.clone();
            Box::pin(async move { connect(&interface, to).await })
        }),
    };
    let producers = Producers {
        connections: plan.producers,
        seed: plan.seed,
        body: plan.body,
        attempts: plan.attempts,
        pace: plan.think_time / 2,
        ..Producers::new(nodes.clone(), TOPIC, plan.queues)
    };
    let producers = producers.start(environment.clone());
    let offsets = Offsets {
        every: plan.think_time,
        ..Offsets::new(nodes.clone(), TOPIC, plan.queues, REQUEST_TIMEOUT)
    };
    let offsets = offsets.start(environment.clone());
    let mut readers = JoinSet::new();
    for node in nodes {
        let reader = read(node, plan.clone(), environment.clone(), signals.clone());
        readers.spawn(reader);
    }
    while !signals.is_stopped() {
        let acknowledged = producers.succeeded();
        signals.acknowledged.store(acknowledged, Ordering::Relaxed);
        sleep(Duration::from_millis(10)).await;
    }
    join!(producers.stop(), offsets.stop(), readers.join_all());
    signals.stopped.store(true, Ordering::Relaxed);
}

/// Creates the test topic. Retries on each node in turn until it succeeds or the run stops.
async fn create_test_topic(from: &Interface, nodes: &[Node], plan: &Plan, signals: &Signals) {
    let topic = Topic::new(TOPIC, plan.queues);
    for node in nodes.iter().cycle() {
        if signals.is_stopped() {
            return;
        }
        if let Ok(connection) = connect(from, node.address).await
            && connection.create_topic(&topic).await.is_ok()
        {
            return;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Pulls messages from one node and queries its maximum queue offsets. Polls more often when the
/// clock rates differ, to catch stale reads.
async fn read(node: Node, plan: Arc<Plan>, environment: Environment, signals: Arc<Signals>) {
    let mut next = vec![0; plan.queues as usize];
    let pause = if plan.is_skewed() { 5 } else { 30 };
    for connection in 1.. {
        // Each connection is a new actor in the history, because a restarted node may return older
        // state at first.
        let actor = format!("r-{}-{connection}", node.name);
        let environment = environment.clone();
        let mut client = Client::new(&actor, node.clone(), TOPIC, REQUEST_TIMEOUT, environment);
        // Every second connection uses long polling.
        client.hold = (connection % 2 == 0).then_some(Duration::from_millis(300));
        for queue in (0..next.len()).cycle() {
            if signals.is_stopped() {
                return;
            }
            // Without follower reads the leader serves the pull, so the pull must be linearizable.
            let linear = !plan.follower_reads;
            let Ok(pulled) = client.pull(queue as i32, next[queue], linear).await else {
                break;
            };
            next[queue] = pulled.next.max(next[queue]);
            let count = pulled.records.len() as u64;
            signals.pulled.fetch_add(count, Ordering::Relaxed);
            if client.max_offset(queue as i32).await.is_err() {
                break;
            }
            sleep(Duration::from_millis(pause)).await;
        }
        sleep(Duration::from_millis(pause)).await;
    }
}
