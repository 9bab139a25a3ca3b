//! Final drains: records the complete content of a topic on each node.
//!
//! A node that lags or is still replaying its log must not be mistaken for a node that lost
//! messages. The drain therefore first sends a barrier message to each queue, and waits until all
//! nodes are ready and report the same maximum offsets beyond the barriers. Readiness matters
//! because a node that is not ready forwards reads to the leader.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Client, Environment, Node, body, got_of};
use crate::history::{Call, Got, Reply, What};
use crate::retry::retry;
use crate::wire::{Message, Pull, SendOutcome, WireError};

/// An error that aborts a drain and makes the run inconclusive.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    /// A queue could not be read.
    #[error("node {node}, queue {queue}: {source}")]
    Wire {
        /// Node name.
        node: String,
        /// Queue id.
        queue: i32,
        /// Error of the last attempt to read the queue.
        source: WireError,
    },
    /// The list of nodes is empty.
    #[error("there is no node to read from")]
    NoNodes,
    /// No node acknowledged a barrier message in time.
    #[error("no node accepts the barrier message for queue {queue}: {outcome:?}")]
    Barrier {
        /// Queue id.
        queue: i32,
        /// Outcome of the last attempt to send the barrier message.
        outcome: SendOutcome,
    },
    /// The nodes did not catch up in time.
    #[error("after {after:?}, the nodes are not ready or their max offsets still differ: {ends}")]
    Apart {
        /// How long the final read waited for the nodes to catch up.
        after: Duration,
        /// The maximum offsets on each node, as text.
        ends: String,
    },
}

/// Pause between retries.
const PAUSE: Duration = Duration::from_millis(50);

/// Reads a complete topic from all nodes.
#[derive(Clone, Debug)]
pub struct Drainer {
    /// The nodes to read from.
    pub nodes: Vec<Node>,
    /// Topic name.
    pub topic: String,
    /// Number of queues in the topic.
    pub queues: i32,
    /// The consumer group of the pulls.
    pub group: String,
    /// Request timeout.
    pub timeout: Duration,
    /// Time allowed for each step: sending the barriers, catching up, and reading one queue.
    pub settle: Duration,
}

impl Drainer {
    /// The default consumer group. A broker creates it at the first pull.
    pub const GROUP: &str = "chaos_drain";

    /// Creates a drainer with a request timeout of 5 s and a `settle` time of 40 s.
    pub fn new(nodes: Vec<Node>, topic: &str, queues: i32) -> Drainer {
        Drainer {
            nodes,
            topic: topic.to_owned(),
            queues,
            group: Self::GROUP.to_owned(),
            timeout: Duration::from_secs(5),
            settle: Duration::from_secs(40),
        }
    }

    /// Records the final drains and returns the number of records in the topic. All sends must have
    /// ended, and all nodes must be running.
    ///
    /// # Errors
    ///
    /// Fails if a barrier cannot be sent, the nodes do not catch up, or a queue cannot be read.
    pub async fn drain_all(&self, environment: impl Into<Environment>) -> Result<u64, DrainError> {
        let environment = &environment.into();
        let ends = self.send_barriers(environment).await?;
        self.wait_caught_up(environment, &ends).await?;
        let mut records = 0;
        for (at, node) in self.nodes.iter().enumerate() {
            for queue in 0..self.queues {
                let read = self.drain(environment, node, queue).await?;
                if at == 0 {
                    records += read;
                }
            }
        }
        Ok(records)
    }

    /// Appends one acknowledged message to each queue, and returns the offsets after them.
    async fn send_barriers(&self, environment: &Environment) -> Result<Vec<i64>, DrainError> {
        let begun = Instant::now();
        let mut ends = Vec::new();
        let first = self.nodes.first().ok_or(DrainError::NoNodes)?.clone();
        let mut client = Client::new(
            "barrier",
            first,
            &self.topic,
            self.timeout,
            environment.clone(),
        );
        for queue in 0..self.queues {
            let key = format!("barrier-{}-{queue}", environment.recorder.now());
            let message = Message::new(&self.topic, queue, &key, body(&key, 0));
            for (number, node) in (1..).zip(self.nodes.iter().cycle()) {
                client.visit(node);
                match client.attempt(&message, number).await {
                    SendOutcome::Ok(stored) => {
                        ends.push(stored.offset + 1);
                        break;
                    }
                    outcome if begun.elapsed() > self.settle => {
                        return Err(DrainError::Barrier { queue, outcome });
                    }
                    _ => sleep(PAUSE).await,
                }
            }
        }
        Ok(ends)
    }

    async fn wait_caught_up(
        &self,
        environment: &Environment,
        at_least: &[i64],
    ) -> Result<(), DrainError> {
        let level = async || {
            let mut ends = Vec::new();
            for node in &self.nodes {
                ends.push(self.ends(environment, node).await);
            }
            let level = ends.first().is_some_and(|first| {
                reached(first, at_least) && ends.iter().all(|ends| ends == first)
            });
            level.ok_or_else(|| DrainError::Apart {
                after: self.settle,
                ends: format!("{ends:?}"),
            })
        };
        retry(self.settle, PAUSE, level).await
    }

    /// Returns the node's own maximum offsets, or an empty list while it forwards reads to the
    /// leader.
    async fn ends(&self, environment: &Environment, node: &Node) -> Result<Vec<i64>, WireError> {
        let connection = (environment.dial)(node.address, self.timeout).await?;
        let mut ends = Vec::new();
        // Other broker implementations do not report readiness, and always serve reads locally.
        let ready = connection.runtime_info().await?.remove("raftReady");
        if ready.is_some_and(|ready| ready != "true") {
            return Ok(ends);
        }
        for queue in 0..self.queues {
            let pull = Pull::new(&self.group, &self.topic, queue, i64::from(i32::MAX));
            ends.push(connection.pull(&pull).await?.max);
        }
        Ok(ends)
    }

    async fn drain(
        &self,
        environment: &Environment,
        node: &Node,
        queue: i32,
    ) -> Result<u64, DrainError> {
        let actor = format!("drain-{}", node.name);
        let call = Call::Drain {
            topic: self.topic.clone(),
            q: queue,
            node: node.name.clone(),
            last: true,
        };
        let recorder = &environment.recorder;
        let op = recorder.invoke(&actor, call);
        // An election or an overloaded machine may fail the read, which then restarts from the
        // beginning.
        let read = async || self.read(environment, node, queue).await;
        let (got, min, max) = retry(self.settle, PAUSE, read).await?;
        let records = got.len() as u64;
        recorder.complete(&actor, op, What::Ok(Reply::Drain { got, min, max }));
        Ok(records)
    }

    async fn read(
        &self,
        environment: &Environment,
        node: &Node,
        queue: i32,
    ) -> Result<(Vec<Got>, i64, i64), DrainError> {
        let wire = |source| DrainError::Wire {
            node: node.name.clone(),
            queue,
            source,
        };
        let connection = (environment.dial)(node.address, self.timeout)
            .await
            .map_err(wire)?;
        let pull = |offset| Pull::new(&self.group, &self.topic, queue, offset);
        let beyond = pull(i64::from(i32::MAX));
        let ends = connection.pull(&beyond).await.map_err(wire)?;
        let records = connection.pull_up_to(pull(ends.min), ends.max).await;
        let records = records.map_err(wire)?;
        // Retention may have deleted messages during the read. They must not look like a gap.
        let min = connection.pull(&beyond).await.map_err(wire)?.min;
        let deleted = ends.min..min;
        let got = records
            .iter()
            .filter(|record| !deleted.contains(&record.offset))
            .map(|record| got_of(record, &self.topic, queue));
        let got: Vec<Got> = got.collect();
        // A send with an unknown outcome may have been stored after the maximum offset was queried.
        let max = got
            .last()
            .map_or(ends.max, |last| last.off + 1)
            .max(ends.max);
        Ok((got, min, max))
    }
}

fn reached(ends: &Result<Vec<i64>, WireError>, at_least: &[i64]) -> bool {
    ends.as_ref().is_ok_and(|ends| {
        ends.len() == at_least.len() && ends.iter().zip(at_least).all(|(end, least)| end >= least)
    })
}
