//! The requests that change the group's state, and those that observe a node.
//!
//! The state has a *version*. At version `n`, the topic has `n` queues, its last queue has a
//! message, and the user `n` exists.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorumlog_client::status::GroupReport;
use quorumlog_drills::wire::{
    Frame, Message, Pull, Route, SendOutcome, Signer, Topic, WireError, classify,
};
use quorumlog_protocol::codes::request;
use serde_json::json;
use tokio::time::sleep;

use crate::clients::{connect, send_request};
use crate::host::tcp::{Interface, Machine};
use crate::member::address;

pub(super) const TOPIC: &str = "changing";
pub(super) const PASSWORD: &str = "a-simulated-password";
/// The version whose user is in the configuration files.
pub(super) const INITIAL: i32 = 0;
/// The requests that need no login. The report stands in for the HTTP probes.
pub(super) const ANONYMOUS_CODES: [i32; 2] = [
    request::GET_BROKER_RUNTIME_INFO,
    request::GET_ROUTEINFO_BY_TOPIC,
];
const PROBE_INTERVAL: Duration = Duration::from_millis(50);
const BACKLOG_MESSAGE_BYTES: usize = 32 << 10;
/// The size of the message of a version. It exceeds the size of a packet.
const MESSAGE_BYTES: usize = 2000;

pub(super) fn user(version: i32) -> String {
    format!("user-{version}")
}

/// The claims and the behaviour of one node.
pub(super) struct Observation {
    /// The node's reports before and after the other requests.
    pub reports: [GroupReport; 2],
    pub route: Result<Route, WireError>,
    pub sent: SendOutcome,
    /// The response code of a pull of the version's message.
    pub pulled: Result<i32, WireError>,
}

/// A client that reaches every node.
#[derive(Clone)]
pub(super) struct Client(pub Interface);

impl Client {
    /// Sends a request as the user of `version`.
    async fn request(&self, node: Machine, version: i32, frame: Frame) -> Result<Frame, WireError> {
        let signed = Signer::new(&user(version), PASSWORD.as_bytes()).sign(frame);
        connect(&self.0, address(node)).await?.request(signed).await
    }

    async fn call(&self, node: Machine, frame: Frame) -> Option<Frame> {
        let response = self.request(node, INITIAL, frame).await.ok()?;
        (response.code == 0).then_some(response)
    }

    pub async fn report(&self, node: Machine) -> Option<GroupReport> {
        let frame = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "group");
        serde_json::from_slice(&self.call(node, frame).await?.body).ok()
    }

    /// Probes `node` continuously, and sets `was_ready` after each success.
    pub async fn probe(self, node: Machine, was_ready: Rc<Cell<bool>>) {
        loop {
            if self
                .report(node)
                .await
                .is_some_and(|report| report.is_ready_for_writes())
            {
                was_ready.set(true);
            }
            sleep(PROBE_INTERVAL).await;
        }
    }

    pub async fn route(&self, node: Machine) -> Result<Route, WireError> {
        connect(&self.0, address(node)).await?.route(TOPIC).await
    }

    pub async fn send(&self, node: Machine, version: i32) -> SendOutcome {
        classify(self.request(node, version, message(0, 1)).await)
    }

    /// Raises the state to `version`. Returns `None` unless all changes are acknowledged.
    pub async fn change(&self, leader: Machine, version: i32) -> Option<()> {
        let create_user = Frame::request(request::AUTH_CREATE_USER)
            .with("username", user(version))
            .with_body(json!({"password": PASSWORD}).to_string());
        let grow_topic = Topic::new(TOPIC, version).request();
        for frame in [create_user, grow_topic, message(version - 1, MESSAGE_BYTES)] {
            self.call(leader, frame).await?;
        }
        Some(())
    }

    /// Writes about `bytes` to the log.
    pub async fn fill(&self, leader: Machine, bytes: usize) -> Option<()> {
        for _ in 0..bytes / BACKLOG_MESSAGE_BYTES {
            self.call(leader, message(0, BACKLOG_MESSAGE_BYTES)).await?;
        }
        Some(())
    }

    pub async fn elect(&self, leader: Machine, successor: Machine) -> Option<Frame> {
        let frame = Frame::request(request::CONTROLLER_ELECT_MASTER);
        self.call(leader, frame.with("brokerId", successor + 1))
            .await
    }

    /// Uses `node` as the user of `version`. Returns `None` if the node has no report.
    pub async fn observe(&self, node: Machine, version: i32) -> Option<Observation> {
        let before = self.report(node).await?;
        let pull = Pull::new("readers", TOPIC, version - 1, 0).request();
        let (route, sent, pulled) = tokio::join!(
            self.route(node),
            self.send(node, version),
            self.request(node, version, pull.with("maxMsgNums", 1)),
        );
        Some(Observation {
            reports: [before, self.report(node).await?],
            route,
            sent,
            pulled: pulled.map(|response| response.code),
        })
    }
}

fn message(queue: i32, bytes: usize) -> Frame {
    send_request(&Message::new(TOPIC, queue, "k", "x".repeat(bytes)))
}
