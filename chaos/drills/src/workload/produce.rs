//! The producer workload. Each producer has its own connection and keys, and sends one message at a
//! time. It retries a failed send on the next node with the same key.

use std::time::Duration;

use tokio::time::sleep;

use super::running::Signals;
use super::{Client, Environment, Node, Running, body};
use crate::rng::Rng;
use crate::wire::{Message, SendForm};

/// Pause before a retry on the next node. An election takes several such pauses.
const PAUSE: Duration = Duration::from_millis(10);
/// The default send timeout of RocketMQ's clients.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// Parameters of the producer workload.
#[derive(Clone, Debug)]
pub struct Producers {
    /// The nodes to send to.
    pub nodes: Vec<Node>,
    /// Topic name.
    pub topic: String,
    /// Number of queues in the topic. Each message goes to a random queue.
    pub queues: i32,
    /// Number of producers, each with its own connection.
    pub connections: usize,
    /// Seed for the choice of queues, body lengths and request types.
    pub seed: u64,
    /// Range of body lengths in bytes. The upper bound is exclusive.
    pub body: (usize, usize),
    /// Request timeout.
    pub timeout: Duration,
    /// Maximum attempts per message. 1 disables retries.
    pub attempts: u32,
    /// Number of messages after which each producer stops.
    pub messages: u64,
    /// Pause between two messages of one producer.
    pub pace: Duration,
    /// Prefix of keys and actor names, which separates workloads in one history.
    pub prefix: String,
}

impl Producers {
    /// Creates a workload of four producers that run until stopped. Bodies are below 1 KiB, and
    /// each message gets three attempts of 3 s.
    pub fn new(nodes: Vec<Node>, topic: &str, queues: i32) -> Producers {
        Producers {
            nodes,
            topic: topic.to_owned(),
            queues,
            connections: 4,
            seed: 1,
            body: (32, 1024),
            timeout: DEFAULT_TIMEOUT,
            attempts: 3,
            messages: u64::MAX,
            pace: Duration::ZERO,
            prefix: "p".to_owned(),
        }
    }

    /// Starts the producers. [`Running::succeeded`] counts the acknowledged messages.
    pub fn start(&self, environment: impl Into<Environment>) -> Running {
        let environment = environment.into();
        let mut running = Running::new();
        for id in 0..self.connections {
            let Some(node) = self.nodes.get(id % self.nodes.len().max(1)) else {
                break;
            };
            let actor = format!("{}{id}", self.prefix);
            let (node, environment) = (node.clone(), environment.clone());
            let mut client = Client::new(&actor, node, &self.topic, self.timeout, environment);
            client.options.group = format!("group_{}", self.prefix);
            running.spawn(|signals| self.clone().produce(id, client, signals));
        }
        running
    }

    async fn produce(self, id: usize, mut client: Client, signals: Signals) {
        let seed = self.seed.wrapping_mul(1_000_003).wrapping_add(id as u64);
        let mut rng = Rng::new(seed);
        let mut at = id;
        for sequence in 0..self.messages {
            let key = format!("{}{id}-{sequence}", self.prefix);
            let (low, high) = self.body;
            let len = low + rng.below(high.saturating_sub(low));
            let queue = rng.below(self.queues.max(1) as usize) as i32;
            let message = Message::new(&self.topic, queue, &key, body(&key, len));
            for attempt in 1..=self.attempts {
                if signals.is_stopped() {
                    return;
                }
                // Exercise both header formats.
                client.options.form = if rng.percent(20) {
                    SendForm::V1
                } else {
                    SendForm::V2
                };
                let outcome = client.attempt(&message, attempt).await;
                if outcome.stored().is_some() {
                    signals.count(1);
                    break;
                }
                at += 1;
                client.visit(&self.nodes[at % self.nodes.len()]);
                sleep(PAUSE).await;
            }
            if !self.pace.is_zero() {
                sleep(self.pace).await;
            }
        }
    }
}
