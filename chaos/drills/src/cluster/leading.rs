//! Queries on a running cluster: finding and waiting for the leader, connecting to nodes, and
//! creating topics.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::ClusterError;
use super::processes::Cluster;
use super::view::{View, Views, agreed_leader, newest_leader, views};
use crate::retry::retry;
use crate::wire::{Connection, Topic, WireError};
use crate::workload::{Node, create_topic};

/// Time allowed for a group to start and elect a leader. It is generous, because test machines are
/// busy.
const SERVING_WITHIN: Duration = Duration::from_secs(30);
const REQUEST_WITHIN: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Waits until all running, unpaused nodes agree on a leader.
    ///
    /// # Errors
    ///
    /// Fails if a node exits unexpectedly, or the nodes do not agree within 30 s.
    pub async fn wait_serving(&mut self) -> Result<(), ClusterError> {
        let begun = Instant::now();
        loop {
            self.all_alive()?;
            let views = self.views().await;
            if agreed_leader(&views).is_some() {
                return Ok(());
            }
            if begun.elapsed() > SERVING_WITHIN {
                return Err(not_serving(&views));
            }
            sleep(POLL).await;
        }
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Errors
    ///
    /// Fails if no leader appears within 30 s.
    pub async fn leader(&self) -> Result<usize, ClusterError> {
        wait_leader(async || self.views().await).await
    }

    /// Waits for a leader, and returns its index and the highest term of any node.
    ///
    /// # Errors
    ///
    /// Fails if no leader appears within 30 s.
    pub async fn leader_and_term(&self) -> Result<(usize, u64), ClusterError> {
        let leader = self.leader().await?;
        let views = self.views().await;
        let terms = views
            .iter()
            .filter_map(|(_, view)| Some(view.as_ref()?.term));
        Ok((leader, terms.max().unwrap_or_default()))
    }

    /// Returns the Raft state of node `at`, or `None` if the node does not respond.
    pub async fn view(&self, at: usize) -> Option<View> {
        views([(at, self[at].address)]).await.pop()?.1
    }

    /// Waits for a leader, and returns the indexes of the other running nodes.
    ///
    /// # Errors
    ///
    /// Fails if no leader appears within 30 s.
    pub async fn followers(&self) -> Result<Vec<usize>, ClusterError> {
        let leader = self.leader().await?;
        let follows = |at: &usize| *at != leader && self[*at].is_started();
        Ok((0..self.len()).filter(follows).collect())
    }

    /// Returns the Raft state of each running, unpaused node.
    pub async fn views(&self) -> Views {
        views(self.awake().map(|at| (at, self[at].address))).await
    }

    /// Connects to the broker port of node `at`.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be established within 5 s.
    pub async fn connect(&self, at: usize) -> Result<Connection, ClusterError> {
        Connection::open(self[at].address, REQUEST_WITHIN)
            .await
            .map_err(|source| self.wire_error(at, source))
    }

    /// Waits for a leader, and connects to its broker port.
    ///
    /// # Errors
    ///
    /// Fails if no leader appears within 30 s, or the connection cannot be established.
    pub async fn connect_leader(&self) -> Result<Connection, ClusterError> {
        self.connect(self.leader().await?).await
    }

    /// Connects to the name server port of node `at`.
    ///
    /// # Errors
    ///
    /// Fails if the connection cannot be established within 5 s.
    pub async fn connect_name_server(&self, at: usize) -> Result<Connection, ClusterError> {
        Connection::open(self[at].name_server, REQUEST_WITHIN)
            .await
            .map_err(|source| self.wire_error(at, source))
    }

    /// Creates a topic, and waits until every running, unpaused data node serves it and returns its
    /// route.
    ///
    /// # Errors
    ///
    /// Fails if a node does not serve or route the topic in time.
    pub async fn create_topic(&self, name: &str, queues: i32) -> Result<(), ClusterError> {
        let serving: Vec<usize> = self.awake().filter(|at| !self[*at].is_witness).collect();
        let nodes: Vec<Node> = serving.iter().map(|at| self[*at].node()).collect();
        let topic = Topic::new(name, queues);
        let made = create_topic(&nodes, &topic, SERVING_WITHIN).await;
        made.map_err(|source| ClusterError::Wire {
            what: format!("topic {name}"),
            source,
        })?;
        for at in serving {
            // A name server that expects registrations closes connections just after its start.
            let route = async || {
                let name_server = self.connect_name_server(at).await?;
                let route = name_server.route(name).await;
                route.map_err(|source| self.wire_error(at, source))
            };
            retry(SERVING_WITHIN, POLL, route).await?;
        }
        Ok(())
    }

    fn all_alive(&mut self) -> Result<(), ClusterError> {
        let before = self.ended.len();
        let Some(ended) = self.unexpected_ends()?.get(before).cloned() else {
            return Ok(());
        };
        let node = self.iter().find(|node| node.name == ended.node);
        let log = node.map(|node| node.log_tail(40));
        Err(ClusterError::Ended {
            node: ended.node,
            status: ended.status,
            log: log.unwrap_or_default(),
        })
    }

    fn wire_error(&self, at: usize, source: WireError) -> ClusterError {
        ClusterError::Wire {
            what: self[at].name.clone(),
            source,
        }
    }
}

/// Polls `ask` until a node is the leader, and returns the index of the leader with the highest
/// term.
///
/// # Errors
///
/// Fails if no leader appears within 30 s.
pub async fn wait_leader(ask: impl AsyncFn() -> Views) -> Result<usize, ClusterError> {
    let newest = async || {
        let views = ask().await;
        newest_leader(&views).ok_or_else(|| not_serving(&views))
    };
    retry(SERVING_WITHIN, POLL, newest).await
}

fn not_serving(views: &[(usize, Option<View>)]) -> ClusterError {
    ClusterError::NotServing {
        within: SERVING_WITHIN,
        views: format!("{views:?}"),
    }
}
