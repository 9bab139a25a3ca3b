//! Producers: each with its own connection and keys, one send at a time, trying the nodes in turn and
//! retrying an attempt that was not acknowledged with the same key.

use std::time::Duration;

use tokio::time::sleep;

use super::running::Signals;
use super::{Client, Environment, Node, Running, body};
use crate::rng::Rng;
use crate::wire::{Message, SendForm};

/// How often the next node is tried when one turned a send away: an election takes a few of these.
const PAUSE: Duration = Duration::from_millis(10);
/// The stock clients' own.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(3);

/// A load to run.
#[derive(Clone, Debug)]
pub struct Producers {
    pub nodes: Vec<Node>,
    pub topic: String,
    /// Queues of the topic; each message names one.
    pub queues: i32,
    pub connections: usize,
    pub seed: u64,
    /// Body lengths, bytes: from the first to below the second.
    pub body: (usize, usize),
    /// What the client waits for an answer.
    pub timeout: Duration,
    /// Attempts of one message in all. 1: never retry.
    pub attempts: u32,
    /// Messages of each connection after which it stops by itself.
    pub messages: u64,
    /// Between two messages of a connection.
    pub pace: Duration,
    /// Distinguishes the keys of several loads in one history.
    pub prefix: String,
}

impl Producers {
    /// Four connections, 1 KiB or less, three attempts within 3 s each, until stopped.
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

    /// Starts all connections. Counts the acknowledged messages.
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
                // Both spellings of the fields take part.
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
