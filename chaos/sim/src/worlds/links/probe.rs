//! The requests with which clients, a load balancer and an operator observe the nodes.

use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_client::status::GroupReport;
use quorumlog_drills::wire::{
    Connection, Frame, Message, Pull, Route, SendOptions, Topic, WireError,
};
use quorumlog_protocol::codes::{request, response};
use tokio::time::sleep;

use crate::clients::connect;
use crate::host::tcp::{Interface, Machine};
use crate::member::address;

const TOPIC: &str = "links";
const GROUP: &str = "readers";
/// Time in which a follower learns of a commit.
const REPLICATION: Duration = Duration::from_millis(200);

/// The claims and the behaviour of one node.
pub(super) struct Observation {
    pub report: GroupReport,
    /// The route, or `None` if the node has refused it.
    pub route: Option<Route>,
    pub accepts_sends: bool,
    /// Whether a pull found the newest message, or `None` if it failed.
    pub finds_newest: Option<bool>,
    /// Whether the node returned a consumer offset that a later commit has replaced.
    pub has_stale_offset: bool,
}

/// A client that reaches every node.
#[derive(Clone)]
pub(super) struct Client(pub Interface);

impl Client {
    async fn connect(&self, node: Machine) -> Option<Connection> {
        let connection = connect(&self.0, address(node)).await.ok()?;
        Some(connection.with_timeout(Duration::from_secs(4)))
    }

    /// Creates the topic and the group, and gives the group an offset.
    pub async fn prepare(self, node: Machine) -> Option<()> {
        let to = self.connect(node).await?;
        to.create_topic(&Topic::new(TOPIC, 1)).await.ok()?;
        to.pull(&Pull::new(GROUP, TOPIC, 0, 0)).await.ok()?;
        to.commit_offset(GROUP, TOPIC, 0, 0).await.ok()
    }

    pub async fn report(self, node: Machine) -> Option<GroupReport> {
        let request = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "group");
        let response = self.connect(node).await?.call(request).await.ok()?;
        serde_json::from_slice(&response.body).ok()
    }

    /// Sends a message, and returns its offset if it is acknowledged.
    pub async fn send(self, node: Machine) -> Option<i64> {
        let (to, message) = (
            self.connect(node).await?,
            Message::new(TOPIC, 0, "k", "body"),
        );
        Some(
            to.send(&message, &SendOptions::default())
                .await
                .stored()?
                .offset,
        )
    }

    /// Sends an admin request, and returns the response if it succeeds.
    pub async fn call(self, node: Machine, request: Frame) -> Option<Frame> {
        self.connect(node).await?.call(request).await.ok()
    }

    /// Requests a transfer, and returns the response if there is one.
    pub async fn elect(self, leader: Machine, successor: Machine) -> Option<Frame> {
        let request =
            Frame::request(request::CONTROLLER_ELECT_MASTER).with("brokerId", successor + 1);
        self.connect(leader).await?.request(request).await.ok()
    }

    /// Sends through every node, commits the newest offset, and then queries every node. Returns
    /// `None` if a node has no report, or does not respond to the query of a route.
    pub async fn observe(&self, voters: usize) -> Option<Vec<Observation>> {
        let sent = &join_all((0..voters).map(|node| self.clone().send(node))).await;
        let (newest, writer) = sent.iter().copied().zip(0..).max()?;
        if let Some(offset) = newest {
            self.connect(writer)
                .await?
                .commit_offset(GROUP, TOPIC, 0, offset)
                .await
                .ok()?;
        }
        sleep(REPLICATION).await;
        let observe = async |node| {
            let (to, pull) = (
                self.connect(node).await?,
                Pull::new(GROUP, TOPIC, 0, newest.unwrap_or(0)),
            );
            let (report, route, pulled, offset) = tokio::join!(
                self.clone().report(node),
                to.route(TOPIC),
                to.pull(&pull),
                to.consumer_offset(GROUP, TOPIC, 0)
            );
            Some(Observation {
                report: report?,
                route: match route {
                    Err(WireError::Code { code, .. }) if code != response::TOPIC_NOT_EXIST => None,
                    route => Some(route.ok()?),
                },
                accepts_sends: sent[node].is_some(),
                finds_newest: pulled.ok().map(|pulled| !pulled.records.is_empty()),
                has_stale_offset: offset.is_ok_and(|offset| offset < newest),
            })
        };
        join_all((0..voters).map(observe))
            .await
            .into_iter()
            .collect()
    }
}
