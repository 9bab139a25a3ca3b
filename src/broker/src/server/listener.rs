//! TCP listeners of the client ports: binding, connection limits and the accept loop.

use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_api::{Listener, RequestKind};
use quorumlog_config::LimitsConfig;
use quorumlog_limits::{Admission, ClaimedIdentity, LogRateLimit, machine_memory_bytes};
use quorumlog_protocol::frame::Frame;
use quorumlog_runtime::env::{self, ClientListener, ClientSocket, Ports};
use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, getrlimit};
use tokio::task::{JoinSet, yield_now};
use tokio::time::sleep;

use super::gateway::Gateway;
use super::remoting::client::{Client, ReplySlot};
use super::remoting::connection::run_connection;
use super::remoting::read::Handler;
use super::remoting::{Arrival, claim, dispatch};
use crate::handlers::{Node, connection_closed};
use crate::routing::router::Router;

pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The maximum number of file descriptors that clients may not use. A quarter of the process limit
/// is reserved up to this number, because the node stops if the log cannot open a segment.
const RESERVED_DESCRIPTORS_MAX: u64 = 256;
/// The most file descriptors for which the kernel's table is grown at the start, at 8 bytes each.
const PREPARED_DESCRIPTORS_MAX: u64 = 1_000_000;
/// The number of connections that a listener starts before the other tasks run, including Raft's.
const ACCEPTS_PER_ROUND: u64 = 32;

static ACCEPT_LINES: LogRateLimit = LogRateLimit::new();

/// Dispatches the requests of one listener to the router.
struct Routed {
    listener: Listener,
    router: Arc<Router<Node>>,
}

impl Handler for Routed {
    fn claim<'a>(&self, client: &Client, frame: &'a Frame) -> ClaimedIdentity<'a> {
        claim(self.router.authorizer(), client.principal, frame)
    }

    fn is_broker(&self) -> bool {
        self.listener != Listener::NameServer
    }

    fn is_admin(&self, kind: RequestKind) -> bool {
        self.router.endpoints().is_admin(self.listener, kind)
    }

    fn request(
        &self,
        client: &Arc<Client>,
        frame: Frame,
        arrival: Arrival,
        slot: ReplySlot,
    ) -> bool {
        let origin = client.origin(self.listener);
        dispatch(&self.router, origin, frame, arrival, |reply| {
            slot.send(reply)
        })
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        // A client has other name servers to ask, if it does not spend its time here.
        if self.listener == Listener::NameServer {
            return Box::pin(async {});
        }
        Box::pin(self.router.authorizer().loaded())
    }

    fn closed(&self, client: &Arc<Client>) {
        connection_closed(&self.router.node, client.id);
    }

    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.router.node.routing.stopping())
    }
}

/// Serves a listener until the node stops or the socket fails permanently.
pub(crate) async fn serve(
    socket: Box<dyn ClientListener>,
    listener: Listener,
    router: Arc<Router<Node>>,
    gateway: Arc<Gateway>,
) {
    serve_with(socket, Arc::new(Routed { listener, router }), gateway).await;
}

/// A port that is bound but not yet listening. Connections are refused until the node is ready, so
/// clients fail over to another node immediately.
pub struct BoundPort {
    socket: Box<dyn env::BoundPort>,
    address: SocketAddr,
    key: &'static str,
}

/// Binds a port without listening on it. `key` is the configuration key that sets the port.
///
/// # Errors
///
/// Fails if the address cannot be bound.
pub fn bind(
    ports: &dyn Ports,
    address: SocketAddr,
    key: &'static str,
) -> Result<BoundPort, ListenError> {
    let socket = ports.bind(address);
    Ok(BoundPort {
        socket: socket.map_err(|error| ListenError::Client(address, key, error))?,
        address,
        key,
    })
}

impl BoundPort {
    /// Starts listening. Must be called within a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if the socket cannot listen.
    pub fn listen(self) -> Result<Box<dyn ClientListener>, ListenError> {
        let listener = self.socket.listen();
        listener.map_err(|error| ListenError::Client(self.address, self.key, error))
    }
}

/// Reason why a port cannot be opened. Each message names the configuration key to change.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// A client port, with its address and its key.
    #[error("cannot listen on {0} ({1}): {2}: {cause}; change {1}", cause = cause_of(.2))]
    Client(SocketAddr, &'static str, io::Error),
    /// The HTTP port, with its host and its number.
    #[error(
        "cannot listen on {0}:{1} for the web page and /metrics: {2}. Change \
         metricsPromExporterPort or metricsPromExporterHost"
    )]
    Http(String, u16, io::Error),
}

fn cause_of(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "another process is using the port",
        io::ErrorKind::PermissionDenied => "this user is not permitted to bind the port",
        io::ErrorKind::AddrNotAvailable => "the address does not belong to this machine",
        _ => "the port cannot be used",
    }
}

/// Serves remoting connections with `handler` until it stops.
pub(super) async fn serve_with(
    listener: Box<dyn ClientListener>,
    handler: Arc<dyn Handler>,
    gateway: Arc<Gateway>,
) {
    let run = |socket, admission| {
        let (handler, gateway) = (handler.clone(), gateway.clone());
        async move { run_connection(socket, handler, &gateway, admission).await }
    };
    accept(listener, &gateway, handler.stopping(), run).await;
}

/// Spawns `run` for each new connection until `stopping` resolves, and then waits for all
/// connections to close. Aborts the connections if it is dropped, or if the socket fails.
pub(super) async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: Box<dyn ClientListener>,
    gateway: &Gateway,
    mut stopping: BoxFuture<'_, ()>,
    run: impl Fn(ClientSocket, Admission) -> F,
) {
    let mut connections = JoinSet::new();
    let mut started: u64 = 0;

    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = &mut stopping => break,
            Some(ended) = connections.join_next() => match ended {
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                _ => continue,
            },
        };
        let socket = match accepted {
            Ok(socket) => socket,
            Err(error) if is_fatal(&error) => {
                tracing::error!(%error, "the listener has failed and accepts no more connections");
                return;
            }
            Err(error) => {
                // Out of file descriptors or memory: the waiting connection stays in the backlog,
                // so an immediate retry would spin.
                if let Some(suppressed) = ACCEPT_LINES.allow() {
                    tracing::warn!(%error, suppressed, "cannot accept a connection; retrying");
                }
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let peer = socket.peer;
        if !socket.descriptor.is_none_or(keeps_descriptor_reserve) {
            if let Some(suppressed) = ACCEPT_LINES.allow() {
                tracing::warn!(
                    %peer, suppressed,
                    "rejecting connection: the limit of open files (ulimit -n) is reached, the \
                     rest is reserved for the log"
                );
            }
            continue;
        }
        if let Some(admission) = gateway.arrive(peer.ip()) {
            connections.spawn(run(socket, admission));
            started += 1;
            if started.is_multiple_of(ACCEPTS_PER_ROUND) {
                yield_now().await;
            }
        }
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Returns whether keeping a connection leaves the node its reserved file descriptors.
pub(super) fn keeps_descriptor_reserve(descriptor: RawFd) -> bool {
    may_keep(descriptor, descriptor_limit())
}

/// Returns the process's limit on open files, or `None` if it is unlimited.
fn descriptor_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Returns whether a client may keep `descriptor`. The kernel allocates the lowest free number, so
/// all lower descriptors are in use.
fn may_keep(descriptor: RawFd, limit: Option<u64>) -> bool {
    let Some(limit) = limit else { return true };
    u64::try_from(descriptor).is_ok_and(|descriptor| descriptor < for_clients(limit))
}

fn for_clients(descriptor_limit: u64) -> u64 {
    let reserve = (descriptor_limit / 4).min(RESERVED_DESCRIPTORS_MAX);
    descriptor_limit - reserve - extra_segment_files(descriptor_limit)
}

/// Returns the number of open segment files that the reserve does not cover.
fn extra_segment_files(descriptor_limit: u64) -> u64 {
    (env::open_segments_within(descriptor_limit) - env::OPEN_SEGMENTS_MIN) as u64
}

/// Fits the limits to the memory and to the limit on open files, and prepares the process for that
/// many connections. Blocks, so call it before the runtime starts.
pub fn fit_to_machine(limits: &mut LimitsConfig) {
    let descriptors = descriptor_limit().map_or(u64::MAX, for_clients);
    limits.fit_to_machine(machine_memory_bytes(), descriptors);
    tracing::info!(
        bytes = limits.memory_bytes(),
        "memory for the default limits (machineMemoryBytes)"
    );
    grow_descriptor_table(descriptors_needed(limits).min(descriptors));
}

/// Returns a limit on open files that does not lower `maxClientConnections`.
pub fn descriptors_needed(limits: &LimitsConfig) -> u64 {
    let least = limits
        .connections()
        .saturating_add(RESERVED_DESCRIPTORS_MAX);
    (least..u64::MAX)
        .find(|limit| for_clients(*limit) >= limits.connections())
        .unwrap_or(u64::MAX)
}

/// Makes the kernel's table of file descriptors large enough for `count` of them.
///
/// Linux doubles that table on demand. In a process with threads, `accept` then blocks its worker
/// for an RCU grace period, which is long on a busy machine. The table never shrinks.
fn grow_descriptor_table(count: u64) {
    let highest = count.min(PREPARED_DESCRIPTORS_MAX) as RawFd;
    if let Err(error) = fcntl_dupfd_cloexec(io::stderr(), highest) {
        tracing::debug!(%error, "cannot grow the table of file descriptors in advance");
    }
}

fn is_fatal(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
    ) || error.raw_os_error() == Some(rustix::io::Errno::BADF.raw_os_error())
}

#[cfg(test)]
mod tests;
