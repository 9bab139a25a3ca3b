//! Reads everything that each node has of a topic, into the history. First one more message is sent to each
//! queue, and all nodes must be ready and show the same ends behind it: a group that has not applied its log yet after
//! a restart, and a follower that is only behind, must not be taken for ones that lost something. A node that is not
//! ready would answer, too, but in the leader's words.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Client, Environment, Node, body, got_of};
use crate::history::{Call, Got, Reply, What};
use crate::retry::retry;
use crate::wire::{Message, Pull, SendOutcome, WireError};

/// Why a drain did not come to its end. A run with such an error proves nothing.
#[derive(Debug, thiserror::Error)]
pub enum DrainError {
    #[error("node {node}, queue {queue}: {source}")]
    Wire {
        node: String,
        queue: i32,
        source: WireError,
    },
    #[error("there is no node to read from")]
    NoNodes,
    #[error("no node takes a message for queue {queue}: {outcome:?}")]
    Barrier { queue: i32, outcome: SendOutcome },
    #[error("after {after:?} the nodes still differ, or are not ready: {ends}")]
    Apart { after: Duration, ends: String },
}

/// Between two looks at a group that is not ready.
const PAUSE: Duration = Duration::from_millis(50);

/// Reads a topic from all nodes.
#[derive(Clone, Debug)]
pub struct Drainer {
    pub nodes: Vec<Node>,
    pub topic: String,
    pub queues: i32,
    /// For one request.
    pub timeout: Duration,
    /// For the nodes to show the same ends, and for each to answer.
    pub settle: Duration,
}

impl Drainer {
    pub fn new(nodes: Vec<Node>, topic: &str, queues: i32) -> Drainer {
        Drainer {
            nodes,
            topic: topic.to_owned(),
            queues,
            timeout: Duration::from_secs(5),
            settle: Duration::from_secs(40),
        }
    }

    /// The last drain of a run: sends are over, all nodes are up. Returns the number of records in the queues.
    pub async fn drain_all(&self, environment: impl Into<Environment>) -> Result<u64, DrainError> {
        let environment = &environment.into();
        let ends = self.send_barriers(environment).await?;
        self.wait_level(environment, &ends).await?;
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

    /// One acknowledged message at the end of each queue; returns the offsets behind them.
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

    async fn wait_level(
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
            level.then_some(()).ok_or_else(|| DrainError::Apart {
                after: self.settle,
                ends: format!("{ends:?}"),
            })
        };
        retry(self.settle, PAUSE, level).await
    }

    /// Max offsets of all queues, as the node itself serves them; none while it passes reads to the leader.
    async fn ends(&self, environment: &Environment, node: &Node) -> Result<Vec<i64>, WireError> {
        let connection = (environment.dial)(node.address, self.timeout).await?;
        let mut ends = Vec::new();
        // Brokers of other makes do not say; they answer for themselves.
        let ready = connection.runtime_info().await?.remove("raftReady");
        if ready.is_some_and(|ready| ready != "true") {
            return Ok(ends);
        }
        for queue in 0..self.queues {
            let pull = Pull::new("chaos_drain", &self.topic, queue, i64::from(i32::MAX));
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
        // An election or a busy machine may fail it; what was read so far is read again.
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
        let mut pull = Pull::new("chaos_drain", &self.topic, queue, i64::from(i32::MAX));
        let ends = connection.pull(&pull).await.map_err(wire)?;
        pull.offset = ends.min;
        let records = connection.pull_up_to(pull, ends.max).await.map_err(wire)?;
        let got = records
            .iter()
            .map(|record| got_of(record, &self.topic, queue));
        let got: Vec<Got> = got.collect();
        // Sends are over, but a record of an unknown send may have arrived since the ends were asked for.
        let max = got
            .last()
            .map_or(ends.max, |last| last.off + 1)
            .max(ends.max);
        Ok((got, ends.min, max))
    }
}

fn reached(ends: &Result<Vec<i64>, WireError>, at_least: &[i64]) -> bool {
    ends.as_ref().is_ok_and(|ends| {
        ends.len() == at_least.len() && ends.iter().zip(at_least).all(|(end, least)| end >= least)
    })
}
