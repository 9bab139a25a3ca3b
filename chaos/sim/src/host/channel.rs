//! A client connection of a simulated broker.
//!
//! As in production, responses are written in the order in which they become ready, the broker can
//! send requests to the client, and handlers see when the connection closes. There is no flow
//! control.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use quorumlog::api::{ClientChannel, Listener, Outcome, Principal, ServerCommand};
use quorumlog::broker::connection_closed;
use quorumlog::protocol::frame::{Frame, Reply, encode_request};
use quorumlog::protocol::header::FLAG_ONEWAY;
use quorumlog::server::remoting::{Origin, dispatch, encode_command};
use quorumlog_raft::env::PeerStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{SetOnce, mpsc};
use tokio::time::Instant;

use super::broker::Broker;

struct Channel {
    id: u64,
    address: SocketAddr,
    outgoing: mpsc::UnboundedSender<BytesMut>,
    closed: SetOnce<()>,
}

/// Serves one connection until either side closes it.
pub(super) async fn serve(
    broker: Arc<Broker>,
    id: u64,
    address: SocketAddr,
    mut stream: Box<dyn PeerStream>,
) {
    let (outgoing, mut frames) = mpsc::unbounded_channel();
    let channel = Arc::new(Channel {
        id,
        address,
        outgoing,
        closed: SetOnce::new(),
    });
    let mut input = BytesMut::new();
    while !channel.is_closed() {
        let is_open = tokio::select! {
            biased;
            () = channel.closed() => false,
            Some(frame) = frames.recv() => stream.write_all(&frame).await.is_ok(),
            read = stream.read_buf(&mut input) => matches!(read, Ok(1..)),
        };
        while let Some(frame) = Frame::decode(&mut input).expect("the clients send valid frames") {
            channel.dispatch(&broker, frame);
        }
        if !is_open {
            channel.close();
        }
    }
    connection_closed(&broker.node, id);
}

impl Channel {
    fn dispatch(self: &Arc<Self>, broker: &Arc<Broker>, frame: Frame) {
        let origin = Origin {
            principal: Principal::Admin,
            is_peer: true,
            address: self.address,
            listener: Listener::Broker,
            channel: Some(self.clone()),
        };
        let channel = self.clone();
        let respond = move |reply: Reply| channel.send(|frame| reply.encode(frame));
        dispatch(broker, origin, frame, Instant::now(), respond);
    }

    fn send(&self, encode: impl FnOnce(&mut BytesMut)) {
        let mut frame = BytesMut::new();
        encode(&mut frame);
        // Sending fails only if the connection has closed.
        drop(self.outgoing.send(frame));
    }
}

impl ClientChannel for Channel {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.address
    }

    fn close(&self) {
        let _was_closed = self.closed.set(());
    }

    fn is_closed(&self) -> bool {
        self.closed.initialized()
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { *self.closed.wait().await })
    }

    fn is_backlogged(&self) -> bool {
        false
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn push(&self, command: ServerCommand) {
        let (code, ext, body) = encode_command(command);
        self.send(|frame| encode_request(code, 0, FLAG_ONEWAY, &ext, &body, frame));
    }

    /// The simulated clients do not respond to requests, so a call ends when the connection closes.
    fn call(&self, command: ServerCommand) -> BoxFuture<'_, Option<Outcome>> {
        self.push(command);
        Box::pin(async {
            self.closed().await;
            None
        })
    }
}
