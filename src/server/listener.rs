//! Listeners: binding ports, what each allows, and their accept loops.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_raft::env::real::bound_socket;
use rustix::process::{Resource, getrlimit};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::log_rate_limit::LogRateLimit;
use super::remoting::client::{Client, ReplySlot};
use super::remoting::connection::run_connection;
use super::remoting::dispatch;
use super::remoting::partial_frames::{PartialFrames, PartialFramesShare};
use super::remoting::read::Handler;
use crate::api::Listener;
use crate::broker::connection_closed;
use crate::broker::context::node::Node;
use crate::cluster::router::Router;
use crate::config::Access;
use crate::protocol::frame::{FRAME_BYTES_MAX, Frame};

/// What one port allows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Connections kept open at a time; more are closed at once.
    pub connections_max: usize,
    /// A connection without reads and writes is closed after this long, and so is one whose frame is not
    /// complete this long after it began: bytes that trickle in keep no connection open.
    pub idle_max: Duration,
    /// Bytes of frames that are not complete yet, all connections together. A connection that would exceed it
    /// is closed: many half-sent frames must not take the memory of everybody else.
    pub partial_bytes_max: usize,
}

/// 10,000 connections; RocketMQ's channel idle time; 16 of the longest frames.
pub(super) const LIMITS: Limits = Limits {
    connections_max: 10_000,
    idle_max: Duration::from_secs(120),
    partial_bytes_max: 16 * FRAME_BYTES_MAX,
};

const BACKLOG: u32 = 1024;
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Of the files that this process may have open, clients leave a quarter, or this many, to the node itself: a
/// log that cannot open its next segment ends the node.
const RESERVED_DESCRIPTORS_MAX: u64 = 256;

static ACCEPT_LINES: LogRateLimit = LogRateLimit::new();

/// Hands the requests of one port to the router.
struct Routed {
    listener: Listener,
    router: Arc<Router<Node>>,
}

impl Handler for Routed {
    fn request(&self, client: &Arc<Client>, frame: Frame, arrived: Instant, slot: ReplySlot) {
        let origin = client.origin(self.listener);
        dispatch(&self.router, origin, frame, arrived, |reply| {
            slot.send(reply)
        });
    }

    fn closed(&self, client: &Arc<Client>) {
        connection_closed(&self.router.node, client.id);
    }

    fn access(&self) -> &Access {
        &self.router.node.config.access
    }

    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.router.node.stopping())
    }
}

/// Accepts connections until the process ends. Returns only when the socket is beyond repair.
pub async fn serve(socket: TcpListener, listener: Listener, router: Arc<Router<Node>>) {
    serve_with(socket, Arc::new(Routed { listener, router }), LIMITS).await;
}

/// A port that is bound, and closed until the node can answer: a client that comes goes on to the next node at once.
#[derive(Debug)]
pub struct BoundPort {
    socket: TcpSocket,
    address: SocketAddr,
    key: &'static str,
}

/// Binds a port, with an error that names the key to change.
pub fn bind(address: SocketAddr, key: &'static str) -> Result<BoundPort, String> {
    match bound_socket(address) {
        Ok(socket) => Ok(BoundPort {
            socket,
            address,
            key,
        }),
        Err(error) => Err(cannot_listen(address, key, &error)),
    }
}

impl BoundPort {
    /// Opens the port. Must be called within a runtime.
    pub fn listen(self) -> Result<TcpListener, String> {
        let listener = self.socket.listen(BACKLOG);
        listener.map_err(|error| cannot_listen(self.address, self.key, &error))
    }
}

fn cannot_listen(address: SocketAddr, key: &str, error: &io::Error) -> String {
    let fix = match error.kind() {
        io::ErrorKind::AddrInUse => "another process has the port",
        io::ErrorKind::PermissionDenied => "this user may not use the port",
        io::ErrorKind::AddrNotAvailable => "the address is not one of this machine",
        _ => "the port cannot be used",
    };
    format!("cannot listen on {address} ({key}): {error}. Here {fix}; set {key} to another one")
}

/// Accepts connections until the node stops, and then waits for their end.
pub(super) async fn serve_with(listener: TcpListener, handler: Arc<dyn Handler>, limits: Limits) {
    let places = Arc::new(Semaphore::new(limits.connections_max));
    let partial = Arc::new(PartialFrames {
        bytes: AtomicUsize::new(0),
        max: limits.partial_bytes_max,
    });
    let mut stopping = handler.stopping();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stopping => break,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_fatal(&error) => {
                tracing::error!(%error, "this listener cannot accept any more");
                return;
            }
            Err(error) => {
                // Out of file descriptors or memory: the waiting connection stays in the backlog, so an
                // immediate retry would spin.
                if let Some(more) = ACCEPT_LINES.line() {
                    tracing::warn!(%error, more, "cannot accept a connection for now");
                }
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if !leaves_descriptors(&stream) {
            if let Some(more) = ACCEPT_LINES.line() {
                tracing::warn!(%peer, more, "rejecting connection: the limit of open files (ulimit -n) is reached, the rest is reserved for the log");
            }
            continue;
        }
        let Ok(place) = places.clone().try_acquire_owned() else {
            if let Some(more) = ACCEPT_LINES.line() {
                let open = limits.connections_max;
                tracing::warn!(%peer, open, more, "closing a new connection: too many are open");
            }
            continue;
        };
        // Replies are written whole; waiting to fill a segment would only delay them.
        if stream.set_nodelay(true).is_err() {
            continue;
        }
        let handler = handler.clone();
        let part = PartialFramesShare {
            of: partial.clone(),
            bytes: 0,
        };
        tokio::spawn(async move {
            run_connection(stream, peer, handler, limits.idle_max, part).await;
            drop(place);
        });
    }
    drop(listener);
    let all = u32::try_from(limits.connections_max).unwrap_or(u32::MAX);
    let _ = places.acquire_many(all).await;
}

/// Whether the node has enough descriptors for itself although this connection stays.
pub(super) fn leaves_descriptors(stream: &impl AsFd) -> bool {
    may_keep(stream.as_fd().as_raw_fd(), descriptor_limit())
}

/// How many files this process may have open; `None`: any number.
fn descriptor_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Whether a client may keep the descriptor that its connection got. The lowest free number is given out, so all
/// below it are taken.
fn may_keep(descriptor: RawFd, limit: Option<u64>) -> bool {
    let Some(limit) = limit else { return true };
    let for_clients = limit - (limit / 4).min(RESERVED_DESCRIPTORS_MAX);
    u64::try_from(descriptor).is_ok_and(|descriptor| descriptor < for_clients)
}

fn is_fatal(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
    ) || error.raw_os_error() == Some(rustix::io::Errno::BADF.raw_os_error())
}

#[cfg(test)]
mod tests;
