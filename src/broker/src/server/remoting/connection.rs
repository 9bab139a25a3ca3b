//! The lifecycle of one remoting connection: identification, serving and cleanup.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_api::ClientChannel;
use quorumlog_limits::{Admission, Priority};
use quorumlog_protocol::codes::response::NO_PERMISSION;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_runtime::env::ClientSocket;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::activity::Activity;
use super::client::Client;
use super::read::{Handler, read_requests};
use super::write::write_replies;
use crate::server::gateway::{Gateway, Unlisted};
use crate::server::handshake::{Protocol, open};

/// The longest time that a new connection waits for a starting node. It is below the clients'
/// timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(2);
/// The estimated time to unregister a connection and to close its socket. Another task does a part
/// of that work, so it is not measured.
const DISCONNECT_TIME: Duration = Duration::from_micros(50);
/// The longest life of a connection that is not served.
const REFUSAL_TIME: Duration = Duration::from_secs(2);
/// The most bytes that are read from a connection that is not served.
const REFUSAL_BYTES_MAX: u64 = 16 * 1024;

/// Serves one connection until it closes. This task reads requests, and a second task writes
/// replies.
pub(in crate::server) async fn run_connection(
    socket: ClientSocket,
    handler: Arc<dyn Handler>,
    gateway: &Gateway,
    mut admission: Admission,
) {
    let protocol = if handler.is_broker() {
        Protocol::RemotingOrProbe
    } else {
        Protocol::Remoting
    };
    let opening = open(socket, protocol, gateway, &mut admission);
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        () = handler.stopping() => return,
    };
    let Some((identity, read, write)) = opened else {
        return;
    };
    if let Some(refusal) = identity.refusal {
        // The client may have left, or may never send a request.
        let _ = timeout(REFUSAL_TIME, Box::pin(refuse(read, write, refusal))).await;
        return;
    }
    // After the timeout, the handler rejects the requests that it cannot process yet.
    let _ = timeout(READY_TIMEOUT, handler.ready()).await;
    let connection = Arc::new(Client::of(identity, &gateway.limits.buffers));
    connection.account.set_stranger(admission.is_stranger());
    let activity = Arc::new(Activity::new(gateway.idle_max));
    let pacer = &gateway.limits.pacer;
    let writer = write_replies(write, connection.clone(), activity.clone(), pacer.clone());
    let mut writer = JoinSet::from_iter([writer]);
    tokio::select! {
        biased;
        () = read_requests(read, &connection, &admission, handler.as_ref(), &activity, pacer) => {
            // The restart of a load balancer ends all connections together. An evicted connection
            // does not wait, because its resources are already given to other connections.
            gateway.limits.disconnects.wait(Priority::High).await;
            gateway.limits.disconnects.spend(DISCONNECT_TIME);
        }
        () = connection.account.evicted() => {}
        () = admission.evicted() => {}
        () = admission.expired() => {}
    }
    connection.close();
    // Unregister first, so a client that sees the socket close has already left its groups.
    handler.closed(&connection);
    // The writer may wait for a client that does not read, and holds half of the socket.
    writer.shutdown().await;
    drop(admission);
}

/// Responds to the first request with `refusal`, so that the client's log has the remedy.
async fn refuse(
    read: impl AsyncRead + Unpin,
    mut write: impl AsyncWrite + Unpin,
    refusal: Unlisted,
) -> io::Result<()> {
    let mut read = read.take(REFUSAL_BYTES_MAX);
    let mut input = BytesMut::new();
    let request = loop {
        match Frame::decode(&mut input) {
            Ok(Some(request)) => break request,
            Ok(None) if read.read_buf(&mut input).await? > 0 => {}
            _ => return Ok(()),
        }
    };
    let reply = Reply::new(NO_PERMISSION).with_remark(refusal.to_string());
    let mut output = BytesMut::new();
    reply.answering(request.header.opaque).encode(&mut output);
    write.write_all(&output).await?;
    write.shutdown().await?;
    // Unread bytes would turn the close into a reset, which can discard the response.
    tokio::io::copy(&mut read, &mut tokio::io::sink()).await?;
    Ok(())
}
