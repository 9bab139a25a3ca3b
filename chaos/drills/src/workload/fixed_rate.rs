//! The fixed-rate probe. It sends small messages to the nodes in turn, and queries a queue's
//! maximum offset with every fifth send. The schedule does not wait for responses, so an
//! unresponsive node affects only its own attempts.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use super::client::Link;
use super::running::{Signals, join_all, resume_panic};
use super::{Client, Environment, Node, Running};

/// Number of connections to each node, used in turn.
const CONNECTIONS: u64 = 2;
/// Number of writes for each read that the workload sends.
const WRITES_PER_READ: u64 = 5;

/// Parameters of the probe.
#[derive(Clone, Debug)]
pub struct FixedRate {
    /// The nodes, which receive the sends in turn.
    pub nodes: Vec<Node>,
    /// The topic, which must exist.
    pub topic: String,
    /// The number of queues of the topic.
    pub queues: i32,
    /// Interval between two sends, across all nodes.
    pub every: Duration,
    /// Timeout for connecting, and separately for the request.
    pub timeout: Duration,
    /// Prefix of keys and actor names, which separates workloads in one history.
    pub prefix: String,
    /// Whether the reads must be linearizable.
    pub linear: bool,
}

impl FixedRate {
    /// Starts the probe. Without nodes, it sends nothing.
    pub fn start(&self, environment: impl Into<Environment>) -> Running {
        let mut running = Running::new();
        if !self.nodes.is_empty() {
            let environment = environment.into();
            running.spawn(|signals| self.clone().run(environment, signals));
        }
        running
    }

    async fn run(self, environment: Environment, mut signals: Signals) {
        let mut ticks = interval_at(Instant::now() + self.every, self.every);
        // If this process stalls, skip the missed sends instead of sending a burst.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let nodes = self.nodes.len() as u64;
        let links: Vec<Arc<Link>> = (0..nodes * CONNECTIONS).map(|_| Arc::default()).collect();
        let mut attempts = JoinSet::new();
        for number in 0_u64.. {
            tokio::select! {
                () = signals.stopped() => break,
                _ = ticks.tick() => {}
            }
            let queue = (number / nodes % self.queues.max(1) as u64) as i32;
            let client = |what: &str| {
                let node = self.nodes[(number % nodes) as usize].clone();
                let actor = format!("{}-{what}{number}", self.prefix);
                let client =
                    Client::new(&actor, node, &self.topic, self.timeout, environment.clone());
                let link = &links[(number % links.len() as u64) as usize];
                (client.over(link), actor)
            };
            let (mut sender, key) = client("");
            let signals = signals.clone();
            attempts.spawn(async move {
                let outcome = sender.send(queue, &key).await;
                signals.count(u64::from(outcome.stored().is_some()));
            });
            if number.is_multiple_of(WRITES_PER_READ) {
                let (mut reader, _) = client("read");
                reader.linear = self.linear;
                attempts.spawn(async move {
                    // The outcome is recorded in the history.
                    let _recorded = reader.max_offset(queue).await;
                });
            }
            while let Some(ended) = attempts.try_join_next() {
                resume_panic(ended);
            }
        }
        join_all(&mut attempts).await;
    }
}
