//! Producers that pipeline their sends, and never retry.

use std::iter::zip;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::coop::unconstrained;
use tokio::time::sleep;

use super::running::Signals;
use super::{Client, Environment, Node, Running};

/// The number of sends that a connection has in flight.
const BURST: usize = 32;
const PAUSE: Duration = Duration::from_millis(30);

/// Each node gets one connection for each queue. A connection writes a burst of sends, and then
/// waits for their outcomes.
pub struct Pipelines {
    /// The nodes that receive the sends.
    pub nodes: Vec<Node>,
    /// The topic, which must exist.
    pub topic: String,
    /// The number of queues of the topic.
    pub queues: i32,
    /// The timeout of each send.
    pub timeout: Duration,
}

impl Pipelines {
    /// Starts the producers. [`Running::succeeded`] counts the acknowledged messages.
    pub fn start(&self, environment: impl Into<Environment>) -> Running {
        let (environment, mut running) = (environment.into(), Running::new());
        for node in &self.nodes {
            for queue in 0..self.queues {
                let (name, link) = (format!("b{}q{queue}", node.name), Arc::default());
                let client = |at| {
                    let (actor, environment) = (format!("{name}s{at}"), environment.clone());
                    Client::new(&actor, node.clone(), &self.topic, self.timeout, environment)
                        .over(&link)
                };
                let clients = (0..BURST).map(client).collect();
                running.spawn(|signals| produce(name, queue, clients, signals));
            }
        }
        running
    }

    /// Returns the burst of a message of this workload, and its place in that burst.
    pub fn place_of(key: &str) -> Option<(&str, usize)> {
        let (burst, place) = key.rsplit_once('-')?;
        Some((burst, place.parse().ok()?))
    }
}

async fn produce(name: String, queue: i32, mut clients: Vec<Client>, signals: Signals) {
    for burst in (0_u64..).take_while(|_| !signals.is_stopped()) {
        if clients[0].connect().await.is_ok() {
            let keys: Vec<_> = (0..BURST)
                .map(|at| format!("{name}-{burst}-{at}"))
                .collect();
            let sends = zip(&mut clients, &keys).map(|(client, key)| client.send(queue, key));
            // Tokio's task budget could change the order in which the requests are written.
            let outcomes = unconstrained(join_all(sends)).await;
            let stored = outcomes.iter().filter(|one| one.stored().is_some());
            signals.count(stored.count() as u64);
        }
        sleep(PAUSE).await;
    }
}
