//! Adapter between the simulation and the broker crate: read access to a running node, and a client
//! port on the simulated network.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorumlog::api::{Listener, Principal};
use quorumlog::broker::context::node::Node;
use quorumlog::cluster::router::Router;
use quorumlog::node::RunningNode;
use quorumlog::protocol::filter::Filter;
use quorumlog::protocol::frame::{Frame, Reply};
use quorumlog::server::remoting::{Origin, dispatch};
use quorumlog::store::{ClockState, ReadLimits, ReadOutcome, Store, Wait};
use quorumlog_raft::{Group, Status};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use turmoil::net::TcpListener;

/// Request router of one node.
pub(crate) type Broker = Router<Node>;

/// Handles through which the checks observe a running node.
#[derive(Clone)]
pub(crate) struct NodeHandles {
    pub group: Group,
    /// Status right after the start, before the node has received any message.
    pub boot: Status,
    store: Store,
}

impl NodeHandles {
    /// Takes the handles of a node that has just started.
    pub async fn of(node: &RunningNode) -> NodeHandles {
        let cluster = &node.router().node.cluster;
        NodeHandles {
            boot: cluster.group.status().await,
            group: cluster.group.clone(),
            store: cluster.store.clone(),
        }
    }

    /// Returns the first offset of a queue and the offset after its last message.
    pub fn queue_bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        self.store.queue_bounds(topic, queue).unwrap_or((0, 0))
    }

    /// Returns the records from offset `from` in wire format, and the offset that follows them.
    pub fn read(&self, topic: &str, queue: i32, from: i64) -> Result<(Bytes, i64), String> {
        let limits = ReadLimits {
            messages_max: 64,
            bytes_max: 1 << 20,
        };
        let host = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1);
        let read = self
            .store
            .read(topic, queue, from, limits, &Filter::All, host, Wait::Yes);
        match read.map_err(|error| error.to_string())? {
            ReadOutcome::Found { records, next, .. } => Ok((records, next)),
            other => Err(format!("{other:?}")),
        }
    }

    /// Returns the clocks of the state machine.
    pub fn clock(&self) -> ClockState {
        self.store.clock()
    }

    /// Returns the queue offset up to which messages of a delay level have been delivered.
    pub fn delivered(&self, level: u32) -> i64 {
        self.store.delay_progress(level)
    }

    pub fn consumer_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.store.consumer_offset(group, topic, queue)
    }

    /// Formats the clock, topics, consumer groups and members for comparison between nodes.
    pub fn tables(&self) -> String {
        let store = &self.store;
        format!(
            "{} {:?} {:?} {:?}",
            store.clock().log_time_ms,
            store.topics(),
            store.groups(),
            store.nodes()
        )
    }
}

/// Accepts client connections and passes their requests to the broker's router. This replaces the
/// production listeners, so the simulation does not test their connection limits.
pub(crate) async fn serve(port: u16, broker: &Arc<Broker>) -> io::Result<()> {
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    loop {
        let (stream, from) = listener.accept().await?;
        let (read, write) = stream.into_split();
        let broker = broker.clone();
        let handler = move |frame| handle(&broker, from, frame);
        tokio::spawn(serve_connection(read, write, handler));
    }
}

/// Starts the writer of a remoting connection, and returns the future that passes its requests to
/// `handler`. The future completes when the connection has closed.
pub(crate) fn serve_connection(
    read: impl AsyncRead + Unpin,
    write: impl AsyncWrite + Unpin + Send + 'static,
    handler: impl Fn(Frame) -> oneshot::Receiver<Reply>,
) -> impl Future<Output = ()> {
    let (replies, queued) = mpsc::unbounded_channel();
    tokio::spawn(write_replies(write, queued));
    read_requests(read, handler, replies)
}

async fn read_requests(
    mut read: impl AsyncRead + Unpin,
    handler: impl Fn(Frame) -> oneshot::Receiver<Reply>,
    replies: mpsc::UnboundedSender<oneshot::Receiver<Reply>>,
) {
    let mut buffer = BytesMut::new();
    loop {
        match Frame::decode(&mut buffer) {
            Ok(Some(frame)) => {
                // Stop reading once the writer has failed.
                let Ok(()) = replies.send(handler(frame)) else {
                    return;
                };
                continue;
            }
            Ok(None) => {}
            Err(_) => return,
        }
        match read.read_buf(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(_) => {}
        }
    }
}

/// Passes a request to the router, and returns the receiver of its response.
fn handle(broker: &Arc<Broker>, address: SocketAddr, frame: Frame) -> oneshot::Receiver<Reply> {
    let (reply, replied) = oneshot::channel();
    let origin = Origin {
        principal: Principal::Admin,
        is_peer: true,
        address,
        listener: Listener::Broker,
        channel: None,
    };
    dispatch(broker, origin, frame, Instant::now(), |frame| {
        drop(reply.send(frame))
    });
    replied
}

/// Writes responses in request order. That is sufficient, because each simulated client has at most
/// one request in flight.
async fn write_replies(
    mut write: impl AsyncWrite + Unpin,
    mut queued: mpsc::UnboundedReceiver<oneshot::Receiver<Reply>>,
) {
    while let Some(replied) = queued.recv().await {
        // If a handler drops a request without a response, the client times out.
        let Ok(reply) = replied.await else { continue };
        let mut frame = BytesMut::new();
        reply.encode(&mut frame);
        if write.write_all(&frame).await.is_err() {
            return;
        }
    }
}
