//! The producer and the bystanders, and the record of their sends.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_client::status::GroupReport;
use quorumlog_drills::wire::{Connection, Frame, Message, SendOutcome, Topic, classify};
use quorumlog_protocol::codes::request;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::plan::Load;
use crate::clients::{connect, send_request};
use crate::host::scheduler::elapsed;
use crate::host::tcp::{Interface, Machine};
use crate::member::address;

pub(super) const TOPIC: &str = "zones";
/// The size of a bystander's message. It exceeds the size of a packet.
const BYSTANDER_BYTES: usize = 1500;
const BYSTANDER_INTERVAL: Duration = Duration::from_millis(60);
const BACKLOG_MESSAGE_BYTES: usize = 1 << 20;
/// The pause after a failed send, and between two checks of a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The result of a send, as an operator understands it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Acknowledged,
    /// A refusal with `IN_SYNC_REPLICAS_NOT_ENOUGH`.
    ReplicasMissing,
    /// Any other refusal.
    Busy,
    Unknown,
    /// The connection has ended, or the node has not read the send in time.
    None,
}

impl Answer {
    /// Returns the name of the coverage counter.
    pub fn counter(self) -> &'static str {
        match self {
            Answer::Acknowledged => "acknowledged",
            Answer::ReplicasMissing => "replicas_missing",
            Answer::Busy => "busy",
            Answer::Unknown => "unknown",
            Answer::None => "unanswered",
        }
    }
}

/// One send that has ended.
#[derive(Debug)]
pub(super) struct Sent {
    pub node: Machine,
    pub is_bystander: bool,
    /// The size of the message's body.
    pub bytes: usize,
    pub begun_ms: u64,
    pub ended_ms: u64,
    pub answer: Answer,
    pub remark: String,
}

/// The clients of a run. Clones share their state.
#[derive(Clone)]
pub(super) struct Clients {
    interface: Interface,
    /// The sends that have ended, in that order.
    pub sent: Rc<RefCell<Vec<Sent>>>,
    /// Ends the sends of the producer and the bystanders.
    pub stops: Rc<Cell<bool>>,
}

impl Clients {
    pub fn new(interface: Interface) -> Clients {
        Clients {
            interface,
            sent: Rc::default(),
            stops: Rc::default(),
        }
    }

    /// Returns the same clients on another machine.
    pub fn at(&self, interface: Interface) -> Clients {
        Clients {
            interface,
            ..self.clone()
        }
    }

    async fn call(&self, node: Machine, frame: Frame) -> bool {
        match connect(&self.interface, address(node)).await {
            Ok(connection) => connection.call(frame).await.is_ok(),
            Err(_) => false,
        }
    }

    /// Creates the topic through `node`, and returns whether that succeeded.
    pub async fn create_topic(self, node: Machine) -> bool {
        self.call(node, Topic::new(TOPIC, 1).request()).await
    }

    /// Asks `leader` for a transfer, and returns whether that succeeded.
    pub async fn elect(self, leader: Machine, successor: Machine) -> bool {
        let frame = Frame::request(request::CONTROLLER_ELECT_MASTER);
        self.call(leader, frame.with("brokerId", successor + 1))
            .await
    }

    /// Makes `leader` the preferred leader, and returns whether that succeeded.
    pub async fn prefer(self, leader: Machine) -> bool {
        let frame = Frame::request(request::UPDATE_BROKER_CONFIG);
        let setting = format!("preferredLeaderId=n{leader}");
        self.call(leader, frame.with_body(setting)).await
    }

    /// Returns the status of the group, as `node` collects it.
    pub async fn status(self, node: Machine) -> Option<GroupReport> {
        let connection = connect(&self.interface, address(node)).await.ok()?;
        let frame = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "group");
        serde_json::from_slice(&connection.call(frame).await.ok()?.body).ok()
    }

    /// Writes about `bytes` to the log.
    pub async fn fill(self, node: Machine, bytes: usize) {
        let connection = connect(&self.interface, address(node)).await;
        let sender = self.sender(node, false, connection.expect("the node runs"));
        for _ in 0..bytes / BACKLOG_MESSAGE_BYTES {
            sender.send(message(BACKLOG_MESSAGE_BYTES)).await;
        }
    }

    /// Runs the producer, or else a bystander, until [`Clients::stops`] is set.
    pub async fn run(self, node: Machine, load: Option<Load>) {
        while !self.stops.get() {
            if let Ok(connection) = connect(&self.interface, address(node)).await {
                let sender = self.sender(node, load.is_none(), connection);
                match load {
                    None => sender.paced(BYSTANDER_BYTES, BYSTANDER_INTERVAL).await,
                    Some(Load::Steady) => sender.paced(8 << 10, Duration::from_millis(4)).await,
                    Some(Load::Frequent) => sender.paced(1800 << 10, Duration::from_secs(1)).await,
                    Some(Load::Light) => sender.paced(4 << 10, Duration::from_millis(10)).await,
                    Some(Load::Crowd { connections }) => {
                        let interval = Duration::from_millis(4) * connections as u32;
                        sender.paced(8 << 10, interval).await;
                    }
                    Some(Load::Large) => sender.repeat(4000 << 10, Duration::from_secs(2)).await,
                    Some(Load::Flood { sends, bytes }) => {
                        let repeat = |_| spawn_local(sender.clone().repeat(bytes, Duration::ZERO));
                        join_all((0..sends).map(repeat)).await;
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn sender(&self, node: Machine, is_bystander: bool, connection: Connection) -> Rc<Sender> {
        Rc::new(Sender {
            clients: self.clone(),
            node,
            is_bystander,
            connection,
        })
    }
}

/// One connection of a client.
struct Sender {
    clients: Clients,
    node: Machine,
    is_bystander: bool,
    connection: Connection,
}

impl Sender {
    fn continues(&self) -> bool {
        !self.clients.stops.get() && self.connection.closed().is_none()
    }

    /// Sends at a fixed interval, without waiting for the responses.
    async fn paced(self: Rc<Self>, bytes: usize, interval: Duration) {
        let request = message(bytes);
        while self.continues() {
            let (sender, request) = (self.clone(), request.clone());
            spawn_local(async move { sender.send(request).await });
            sleep(interval).await;
        }
    }

    /// Sends one message at a time.
    async fn repeat(self: Rc<Self>, bytes: usize, pause: Duration) {
        let request = message(bytes);
        while self.continues() {
            match self.send(request.clone()).await {
                Answer::Acknowledged => sleep(pause).await,
                _ => sleep(pause.max(RETRY_INTERVAL)).await,
            }
        }
    }

    async fn send(&self, request: Frame) -> Answer {
        let begun_ms = elapsed().as_millis() as u64;
        let bytes = request.body.len();
        let (answer, remark) = match classify(self.connection.request(request).await) {
            SendOutcome::Ok(_) => (Answer::Acknowledged, String::new()),
            SendOutcome::Fail { remark, .. } if remark.contains("in-sync replicas not enough") => {
                (Answer::ReplicasMissing, remark)
            }
            SendOutcome::Fail { code: -1, remark } => (Answer::None, remark),
            SendOutcome::Fail { remark, .. } => (Answer::Busy, remark),
            SendOutcome::Info { code: None, why } => (Answer::None, why),
            SendOutcome::Info { why, .. } => (Answer::Unknown, why),
        };
        self.clients.sent.borrow_mut().push(Sent {
            node: self.node,
            is_bystander: self.is_bystander,
            bytes,
            begun_ms,
            ended_ms: elapsed().as_millis() as u64,
            answer,
            remark,
        });
        answer
    }
}

fn message(bytes: usize) -> Frame {
    send_request(&Message::new(TOPIC, 0, "k", vec![b'x'; bytes]))
}
