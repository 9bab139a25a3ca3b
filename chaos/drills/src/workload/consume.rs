//! Consumer workloads: readers that tail every queue on every node, and consumer groups that commit
//! and query offsets.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::running::Signals;
use super::{Client, Environment, Node, Running};
use crate::wire::WireError;

/// Pause between two rounds over the queues, and before reconnecting.
const READ_EVERY: Duration = Duration::from_millis(20);

/// One tailing reader per node. The checker verifies that their messages are never lost, and that a
/// connection never sees an older state than before.
#[derive(Clone, Debug)]
pub struct Readers {
    /// The nodes to read from.
    pub nodes: Vec<Node>,
    /// Topic name.
    pub topic: String,
    /// Number of queues in the topic.
    pub queues: i32,
    /// Request timeout.
    pub timeout: Duration,
}

impl Readers {
    /// Starts the readers. [`Running::succeeded`] counts the records read.
    pub fn start(&self, environment: impl Into<Environment>) -> Running {
        let environment = environment.into();
        let mut running = Running::new();
        for node in &self.nodes {
            let (load, node, environment) = (self.clone(), node.clone(), environment.clone());
            running.spawn(|signals| load.follow(node, environment, signals));
        }
        running
    }

    async fn follow(self, node: Node, environment: Environment, signals: Signals) {
        let mut next: Vec<i64> = (0..self.queues).map(|_| 0).collect();
        for connection in 1.. {
            // Each connection is a new actor, because a restarted node may serve an older state at
            // first.
            let actor = format!("tail-{}-{connection}", node.name);
            let (node, environment) = (node.clone(), environment.clone());
            let mut client = Client::new(&actor, node, &self.topic, self.timeout, environment);
            let mut connected = client.connect().await.is_ok();
            while connected && !signals.is_stopped() {
                connected = read_round(&mut client, &mut next, &signals).await.is_ok();
                sleep(READ_EVERY).await;
            }
            if signals.is_stopped() {
                return;
            }
            sleep(READ_EVERY).await;
        }
    }
}

/// Pulls once from each queue.
async fn read_round(
    client: &mut Client,
    next: &mut [i64],
    signals: &Signals,
) -> Result<(), WireError> {
    for (queue, next) in (0..).zip(next) {
        let pulled = client.pull(queue, *next, false).await?;
        signals.count(pulled.records.len() as u64);
        // A lagging node returns a smaller next offset. Keep the position until it catches up.
        *next = pulled.next.max(*next);
    }
    Ok(())
}

/// One consumer group per node. Each group commits offsets on its node, and queries the next node
/// for the committed offset and the queue's maximum offset.
#[derive(Clone, Debug)]
pub struct Offsets {
    /// The nodes on which consumer offsets are committed and queried.
    pub nodes: Vec<Node>,
    /// Topic name.
    pub topic: String,
    /// Number of queues in the topic.
    pub queues: i32,
    /// Request timeout.
    pub timeout: Duration,
    /// Pause between two rounds of offset commits of one consumer group.
    pub every: Duration,
    /// The consumer group of each node.
    pub groups: Vec<String>,
    /// Whether the queries must be linearizable.
    pub linear: bool,
    /// Index of the only node to use, for brokers in which only the master stores consumer offsets.
    pub master: Option<watch::Receiver<usize>>,
}

impl Offsets {
    /// Creates a workload with linearizable queries on all nodes and a pause of 25 ms.
    pub fn new(nodes: Vec<Node>, topic: &str, queues: i32, timeout: Duration) -> Offsets {
        Offsets {
            groups: (0..nodes.len()).map(group).collect(),
            nodes,
            topic: topic.to_owned(),
            queues,
            timeout,
            every: Duration::from_millis(25),
            linear: true,
            master: None,
        }
    }

    /// Starts the consumers. [`Running::succeeded`] counts the successful requests.
    pub fn start(&self, environment: impl Into<Environment>) -> Running {
        let environment = environment.into();
        let mut running = Running::new();
        for at in 0..self.nodes.len() {
            let (load, environment) = (self.clone(), environment.clone());
            running.spawn(|signals| load.consume(at, environment, signals));
        }
        running
    }

    async fn consume(self, at: usize, environment: Environment, signals: Signals) {
        let group = self.groups[at].clone();
        let mut commits = self.client("commit", at, at, &environment);
        let mut asks = self.client("ask", at, at + 1, &environment);
        let mut offset = 0;
        let mut known = false;
        while !signals.is_stopped() {
            if let Some(master) = &self.master {
                let master = &self.nodes[*master.borrow()];
                commits.visit(master);
                asks.visit(master);
            }
            if !known {
                // Brokers store offsets only for known groups. If the heartbeat fails, so does the
                // commit.
                let _told = commits.join(&group).await;
            }
            offset += 1;
            let queue = (offset % i64::from(self.queues.max(1))) as i32;
            known = commits.commit(&group, queue, offset).await.is_ok();
            let good = [
                known,
                asks.consumer_offset(&group, queue).await.is_ok(),
                asks.max_offset(queue).await.is_ok(),
            ];
            signals.count(good.iter().filter(|good| **good).count() as u64);
            sleep(self.every).await;
        }
    }

    fn client(&self, what: &str, at: usize, node: usize, environment: &Environment) -> Client {
        let node = self.nodes[node % self.nodes.len()].clone();
        let actor = format!("{what}-{}-{at}", node.name);
        let mut client = Client::new(&actor, node, &self.topic, self.timeout, environment.clone());
        client.linear = self.linear;
        client
    }

    /// Makes a final linearizable query of all groups' offsets on each of `nodes`.
    ///
    /// # Errors
    ///
    /// Returns the error of the first query that fails.
    pub async fn ask_all(
        &self,
        nodes: &[Node],
        environment: impl Into<Environment>,
    ) -> Result<(), WireError> {
        let mut client = self.client("last", 0, 0, &environment.into());
        client.linear = true;
        for node in nodes {
            client.visit(node);
            for group in &self.groups {
                for queue in 0..self.queues {
                    client.consumer_offset(group, queue).await?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the default name of the consumer group that commits on node `at`.
pub fn group(at: usize) -> String {
    format!("chaos_offsets_{at}")
}
