//! The HTTP port: Prometheus metrics, health checks and the web page.
//!
//! Every path is read-only. This file holds the listener and its limits.

mod bounded;
mod cluster;
mod details;
mod history;
mod login;
mod lookup;
mod paths;
mod query;
mod scrape;
mod series;
mod slots;
mod tables;
mod tracking;
mod trend;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorumlog_client::tls::{Accepted, Acceptor, Transport};
use quorumlog_config::WebConfig;
use quorumlog_runtime::env::real::bound_socket;
use quorumlog_runtime::tasks::{Spawner, Tasks};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use self::login::Visitor;
pub use self::paths::Site;
use self::slots::{Slot, Slots};
use super::listener::{ACCEPT_PAUSE, ListenError, keeps_descriptor_reserve};

/// Number of connections that are accepted before they get the chance to read their requests.
const ACCEPT_BATCH: usize = 16;
/// Time within which a client must send its request headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum lifetime of a connection. Each connection serves one request.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
const REQUEST_BYTES_MAX: usize = 32 * 1024;

/// Opens the HTTP port. Until [`Site::attach`] is called, the port reports that the node is
/// starting.
///
/// Returns `None`, after a warning, if no port is configured and none of the default ports can be
/// bound.
///
/// # Errors
///
/// Fails if the configured port cannot be bound.
pub async fn open(
    keys: &WebConfig,
    tls: &Arc<Acceptor>,
    tasks: &Tasks,
) -> Result<Option<Arc<Site>>, ListenError> {
    match bind(keys).await {
        Ok((socket, address)) => {
            let site = Arc::new(Site::new(keys.clone(), address, tls.clone()));
            tasks.spawn("HTTP port", accept(socket, site.clone(), tasks.handle()));
            tracing::info!("serving the web page and /metrics at http://{address}/");
            Ok(Some(site))
        }
        Err(error) => {
            let why = ListenError::Http(keys.host.clone(), *keys.ports().start(), error);
            if keys.port.is_some() {
                return Err(why);
            }
            tracing::warn!("{why}. The node continues without the web page and /metrics");
            Ok(None)
        }
    }
}

async fn bind(keys: &WebConfig) -> io::Result<(TcpListener, SocketAddr)> {
    for port in keys.ports() {
        let bound = match keys.host.parse() {
            Ok(ip) => {
                bound_socket(SocketAddr::new(ip, port)).and_then(|socket| socket.listen(1024))
            }
            Err(_) => TcpListener::bind((keys.host.as_str(), port)).await,
        };
        match bound {
            Ok(socket) => return socket.local_addr().map(|address| (socket, address)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

async fn accept(socket: TcpListener, site: Arc<Site>, tasks: Spawner) {
    let slots = Arc::new(Slots::default());
    for position in (0..ACCEPT_BATCH).cycle() {
        if position == 0 {
            yield_now().await;
        }
        let Ok((stream, client)) = socket.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if keeps_descriptor_reserve(stream.as_raw_fd()) {
            let (slot, site) = (slots.take(client.ip()), site.clone());
            tasks.spawn_finite("HTTP connection", async move {
                tokio::select! {
                    () = slot.evicted() => {}
                    _ = timeout(CONNECTION_TIMEOUT, serve(stream, client, &slot, site)) => {}
                }
            });
        }
    }
}

async fn serve(stream: TcpStream, address: SocketAddr, slot: &Slot, site: Arc<Site>) {
    let mut stream = BufReader::with_capacity(1, stream);
    let Ok(Ok(transport)) = timeout(HEADER_TIMEOUT, Acceptor::transport(&mut stream)).await else {
        return;
    };
    let visitor = |is_node| Visitor {
        address,
        transport,
        is_node,
    };
    match transport {
        Transport::Plain => serve_http(stream, visitor(false), slot, site).await,
        Transport::Tls => {
            if let Ok(Accepted { stream, is_node }) = site.accept_tls(Box::new(stream)).await {
                serve_http(stream, visitor(is_node), slot, site).await;
            }
        }
    }
}

async fn serve_http(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    visitor: Visitor,
    slot: &Slot,
    site: Arc<Site>,
) {
    let answer = service_fn(|request: hyper::Request<_>| {
        let site = site.clone();
        async move { Ok::<_, !>(site.answer(request.map(drop), visitor, slot).await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(REQUEST_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), answer);
    // Disconnects, timeouts and malformed requests are not worth logging.
    let _ = connection.await;
}
