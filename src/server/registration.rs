//! Registers this node with RocketMQ's own name servers (`namesrvAddr`).

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_raft::Role;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::broker::context::node::Node;
use crate::broker::naming::{ALL_TOPICS, BrokerName, Registration, WANTS_HEARTBEATS, registration};
use crate::cluster::wait_for_change;
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::{Frame, encode_request};
use crate::protocol::header::{FLAG_ONEWAY, SentExt};

/// As RocketMQ does it.
const AGAIN_AFTER: Duration = Duration::from_secs(30);
/// How soon a change of topics is told. One of leadership is told at once.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Of a write front: `mqadmin` asks each one in a route, and fails if its node is silent.
const HEARTBEAT_EVERY: Duration = Duration::from_millis(500);
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const TRY_AGAIN: Duration = Duration::from_secs(1);
const CLOSED: &str = "the name server closed the connection";

/// Runs until the node stops. When a connection ends, a name server forgets one broker name: each has its own.
pub async fn run(node: Arc<Node>, server: String, name: BrokerName) {
    let mut said = String::new();
    while node.cluster.group.view().borrow().role != Role::Stopped {
        let why = match timeout(ANSWER_WITHIN, TcpStream::connect(&server)).await {
            Ok(Ok(stream)) => {
                let mut connection = Connection {
                    stream,
                    input: BytesMut::new(),
                    opaque: 0,
                    wants_heartbeats: false,
                };
                let told = stay_registered(&node, &mut connection, name, &mut said).await;
                let Err(why) = told;
                why
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "no answer".to_string(),
        };
        // The same failure comes with every attempt; it is said once.
        if why != said {
            tracing::warn!(%server, reason = %why, "not registered with the name server (namesrvAddr)");
            said = why;
        }
        sleep(TRY_AGAIN).await;
    }
}

/// Ends when the connection is of no use any more.
async fn stay_registered(
    node: &Node,
    connection: &mut Connection,
    name: BrokerName,
    said: &mut String,
) -> Result<Infallible, String> {
    let mut view = node.cluster.group.view();
    let mut last: Option<(Registration, Instant)> = None;
    let mut heartbeat_at = Instant::now();
    loop {
        view.borrow_and_update();
        let now = registration(node, name, last.is_some());
        let is_known = |now: &Registration| {
            let last = last.as_ref();
            last.is_some_and(|(last, at)| last == now && at.elapsed() < AGAIN_AFTER)
        };
        if let Some(now) = now.filter(|now| !is_known(now)) {
            connection.register(node, &now).await?;
            if last.is_none() {
                tracing::info!(broker = %now.broker, "registered with the name server");
                said.clear();
            }
            last = Some((now, Instant::now()));
        }
        if let (BrokerName::Front, Some((known, _))) = (name, &last)
            && connection.wants_heartbeats
            && heartbeat_at <= Instant::now()
        {
            heartbeat_at = Instant::now() + HEARTBEAT_EVERY;
            connection.heartbeat(node, known).await?;
        }
        wait_for_change(&mut view, LOOK_EVERY).await;
        connection.check()?;
    }
}

struct Connection {
    stream: TcpStream,
    input: BytesMut,
    opaque: i32,
    /// RocketMQ's own name server has no use for them.
    wants_heartbeats: bool,
}

fn naming(node: &Node, what: &Registration) -> SentExt {
    let mut ext = SentExt::new();
    ext.push("brokerName", &what.broker);
    ext.push("brokerAddr", &what.address);
    ext.push("clusterName", &node.config.cluster);
    ext
}

impl Connection {
    async fn heartbeat(&mut self, node: &Node, what: &Registration) -> Result<(), String> {
        let (ext, mut frame) = (naming(node, what), BytesMut::new());
        encode_request(
            code::BROKER_HEARTBEAT,
            0,
            FLAG_ONEWAY,
            &ext,
            &[],
            &mut frame,
        );
        let written = timeout(ANSWER_WITHIN, self.stream.write_all(&frame)).await;
        written
            .map_err(|_| "no answer".to_string())?
            .map_err(|error| error.to_string())
    }

    async fn register(&mut self, node: &Node, what: &Registration) -> Result<(), String> {
        let mut ext = naming(node, what);
        ext.push("haServerAddr", &what.address);
        ext.push("brokerId", what.id);
        ext.push("enableActingMaster", false);
        ext.push("compressed", false);
        ext.push(ALL_TOPICS, true);
        // 0: not to be checked.
        ext.push("bodyCrc32", 0);
        self.opaque += 1;
        let mut frame = BytesMut::new();
        let body = what.body(node.store.applied_index(), node.wall_ms());
        encode_request(
            code::REGISTER_BROKER,
            self.opaque,
            0,
            &ext,
            &body,
            &mut frame,
        );
        let exchange = async {
            self.stream
                .write_all(&frame)
                .await
                .map_err(|error| error.to_string())?;
            self.answer().await
        };
        let answer = timeout(ANSWER_WITHIN, exchange).await;
        let answer = answer.map_err(|_| "no answer".to_string())??;
        self.wants_heartbeats = answer.header.ext.text(WANTS_HEARTBEATS).is_some();
        match answer.header.code {
            response::SUCCESS => Ok(()),
            code => {
                let remark = answer.header.remark;
                let remark = remark.map(|remark| remark.as_str().to_string());
                Err(format!("code {code}: {}", remark.unwrap_or_default()))
            }
        }
    }

    /// A name server that was started again knows nobody.
    fn check(&mut self) -> Result<(), String> {
        match self.stream.try_read_buf(&mut self.input) {
            Ok(0) => Err(CLOSED.to_string()),
            Err(error) if error.kind() != std::io::ErrorKind::WouldBlock => Err(error.to_string()),
            _ => Ok(()),
        }
    }

    /// The answer to the last request. Name servers send nothing else.
    async fn answer(&mut self) -> Result<Frame, String> {
        loop {
            match Frame::decode(&mut self.input) {
                Ok(Some(frame)) if frame.header.opaque == self.opaque => return Ok(frame),
                Ok(Some(_)) => {}
                Ok(None) => match self.stream.read_buf(&mut self.input).await {
                    Ok(0) => return Err(CLOSED.to_string()),
                    Ok(_) => {}
                    Err(error) => return Err(error.to_string()),
                },
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}
