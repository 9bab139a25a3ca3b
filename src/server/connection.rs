//! One connection: its two tasks, from the first byte to the end.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use super::activity::Activity;
use super::log_rate_limit::LogRateLimit;
use super::partial_frames::PartialFramesShare;
use super::proxy::read_header;
use super::read::{Handler, read_requests};
use super::write::write_replies;
use crate::cluster::client::Client;

/// Serves one connection until it ends, with two tasks: one that reads and one that writes.
pub(super) async fn run_connection(
    mut stream: TcpStream,
    peer: SocketAddr,
    handler: Arc<dyn Handler>,
    idle_max: Duration,
    part: PartialFramesShare,
) {
    let client = tokio::select! {
    biased;
    client = timeout(idle_max, identify(&mut stream, peer, handler.as_ref())) => client,
    () = handler.stopping() => return,
    };
    let Ok(Some(client)) = client else { return };
    let connection = Arc::new(client);
    let activity = Arc::new(Activity::new(idle_max));
    let (read, write) = stream.into_split();
    let writer = tokio::spawn(write_replies(write, connection.clone(), activity.clone()));
    read_requests(read, &connection, handler.as_ref(), &activity, part).await;
    connection.close();
    // First, so that who sees the socket's end finds the client gone from its groups.
    handler.closed(&connection);
    // The writer ends by itself now; its end of the socket must be gone before the place is free.
    let _ = writer.await;
}

/// Who is at the other end, once the first bytes have come.
async fn identify(
    stream: &mut TcpStream,
    peer: SocketAddr,
    handler: &dyn Handler,
) -> Option<Client> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    static LINES: LogRateLimit = LogRateLimit::new();
    let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
    // IPv4 comes to a socket of IPv6 under a mapped address.
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    match read_header(stream).await {
        // A balancer that does not say for whom it speaks lends nobody its own rights.
        Ok(None) if handler.access().is_proxy(peer.ip()) && !peer.ip().is_loopback() => Some(
            Client::behind(id, peer, ([0, 0, 0, 0], 0).into(), handler.access()),
        ),
        Ok(None) => Some(Client::new(id, peer)),
        Ok(Some(told)) => {
            if !handler.access().is_proxy(peer.ip())
                && let Some(more) = LINES.line()
            {
                tracing::warn!(%peer, %told, more, "a PROXY header does not name the client: its sender is not in proxyProtocolFrom");
            }
            Some(Client::behind(id, peer, told, handler.access()))
        }
        Err(error) => {
            if error.kind() == ErrorKind::InvalidData
                && let Some(more) = LINES.line()
            {
                tracing::warn!(%peer, %error, more, "closing a connection with a malformed PROXY header");
            }
            None
        }
    }
}
