//! The lifecycle of one remoting connection: identification, serving and cleanup.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::activity::Activity;
use super::client::Client;

use super::read::{Handler, read_requests};
use super::write::write_replies;
use crate::api::{ClientChannel, Owner, Principal};
use crate::limits::{LogRateLimit, Permit};
use crate::server::gateway::Gateway;
use crate::server::proxy::read_header;
use crate::tls::{Accepted, Acceptor, Transport};

/// The number of connections that a TLS connection counts as, because of its buffers.
const TLS_WEIGHT: u64 = 4;
/// The longest time that a new connection waits for a starting node. It is below the clients'
/// timeout.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// Serves one connection until it closes. This task reads requests, and a second task writes
/// replies.
pub(in crate::server) async fn run_connection(
    stream: TcpStream,
    peer: SocketAddr,
    handler: Arc<dyn Handler>,
    gateway: &Gateway,
    mut permit: Permit,
) {
    let opening = open(stream, peer, gateway, &mut permit);
    let opened = tokio::select! {
        biased;
        opened = timeout(gateway.idle_max, opening) => opened,
        () = handler.stopping() => return,
    };
    let Ok(Some((client, read, write))) = opened else {
        return;
    };
    // After the timeout, the handler rejects the requests that it cannot process yet.
    let _ = timeout(READY_TIMEOUT, handler.ready()).await;
    let connection = Arc::new(client);
    let activity = Arc::new(Activity::new(gateway.idle_max));
    let pacer = &gateway.limits.pacer;
    let writer = write_replies(write, connection.clone(), activity.clone(), pacer.clone());
    let writer = tokio::spawn(writer);
    tokio::select! {
        biased;
        () = read_requests(read, &connection, handler.as_ref(), &activity, pacer) => {}
        () = connection.account.evicted() => {}
    }
    connection.close();
    // Unregister first, so a client that sees the socket close has already left its groups.
    handler.closed(&connection);
    // The writer may wait for a client that does not read, and holds half of the socket.
    writer.abort();
    let _ = writer.await;
    drop(permit);
}

/// Identifies the client and performs the TLS handshake, if there is one. Returns `None` if the
/// connection must be closed.
async fn open(
    mut stream: TcpStream,
    socket: SocketAddr,
    gateway: &Gateway,
    permit: &mut Permit,
) -> Option<(Client, Reader, Writer)> {
    static LINES: LogRateLimit = LogRateLimit::new();
    let mut client = identify(&mut stream, socket, gateway).await?;
    let (peer, limits) = (client.peer, &gateway.limits);
    // Behind a load balancer, the connection counts for the client and not for the balancer.
    if peer.ip() != socket.ip().to_canonical() {
        permit.release(1);
        *permit = (limits.connections.acquire(Owner::of_address(peer.ip()), 1)).ok()?;
    }
    let why = match Acceptor::transport(&stream).await.ok()? {
        Transport::Plain if gateway.tls.accepts_plain() => {
            let (read, write) = stream.into_split();
            return Some((client, Box::new(read), Box::new(write)));
        }
        Transport::Plain => "the client does not use TLS, but tls.server.mode is enforcing".into(),
        Transport::Tls => {
            permit.resize(TLS_WEIGHT).ok()?;
            // The future is boxed to keep the task of a plain connection small.
            match Box::pin(limits.pacer.paced(gateway.tls.accept(stream))).await {
                Ok(Accepted { stream, is_node }) => {
                    if is_node {
                        (client.principal, client.is_peer) = (Principal::Node, true);
                    }
                    let (read, write) = tokio::io::split(stream);
                    return Some((client, Box::new(read), Box::new(write)));
                }
                Err(error) => format!("the TLS handshake failed: {error}"),
            }
        }
    };
    if let Some(suppressed) = LINES.allow() {
        tracing::warn!(%peer, suppressed, "closing a connection: {why}");
    }
    None
}

/// Waits for the first bytes and identifies the client. Returns `None` if reading the PROXY header
/// fails.
async fn identify(stream: &mut TcpStream, peer: SocketAddr, gateway: &Gateway) -> Option<Client> {
    static NEXT_ID: AtomicU64 = AtomicU64::new(1);
    static LINES: LogRateLimit = LogRateLimit::new();
    let (id, access) = (NEXT_ID.fetch_add(1, Ordering::Relaxed), &gateway.access);
    // An IPv6 socket reports IPv4 peers with IPv4-mapped addresses.
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    match read_header(stream).await {
        // Without a PROXY header, the unknown client must not inherit the load balancer's rights.
        Ok(None) if access.is_proxy(peer.ip()) && !peer.ip().is_loopback() => Some(identified(
            id,
            peer,
            Some(([0, 0, 0, 0], 0).into()),
            gateway,
        )),
        Ok(None) => Some(identified(id, peer, None, gateway)),
        Ok(Some(claimed)) => {
            if !access.is_proxy(peer.ip())
                && let Some(suppressed) = LINES.allow()
            {
                tracing::warn!(%peer, %claimed, suppressed, "ignoring the client address in a PROXY header: the sender is not in proxyProtocolFrom");
            }
            Some(identified(id, peer, Some(claimed), gateway))
        }
        Err(error) => {
            if error.kind() == ErrorKind::InvalidData
                && let Some(suppressed) = LINES.allow()
            {
                tracing::warn!(%peer, %error, suppressed, "closing a connection with a malformed PROXY header");
            }
            None
        }
    }
}

/// Establishes the address and the principal of a new connection.
///
/// Anyone can send a PROXY header, so its address (`claimed`) replaces the socket's address only if
/// the sender is a trusted load balancer. Admin rights require both addresses to have them.
pub(crate) fn identified(
    id: u64,
    socket: SocketAddr,
    claimed: Option<SocketAddr>,
    gateway: &Gateway,
) -> Client {
    let access = &gateway.access;
    let trusted = claimed.filter(|it| access.is_proxy(socket.ip()) && !it.ip().is_unspecified());
    let address = trusted.unwrap_or(socket);
    let other = if trusted.is_some() {
        Some(socket)
    } else {
        claimed
    };
    let ips = || std::iter::once(address).chain(other).map(|it| it.ip());
    let untrusted = ips().find(|ip| !access.is_admin(*ip));
    let principal = untrusted.map_or(Principal::Admin, Principal::Anonymous);
    let mut client = Client::new(id, address, principal, &gateway.limits.buffers);
    client.is_peer = !gateway.tls.enforces_secret() && ips().all(|ip| access.is_peer(ip));
    client
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;
    use crate::config::Config;
    use crate::limits::Limits;

    #[tokio::test]
    async fn a_load_balancer_without_a_client_address_gets_no_admin_rights() {
        const FRAME: &str = "\0\0\0\x04";
        const V2_LOCAL: &str = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";
        let keys = "adminWhitelist=203.0.113.0/24\nproxyProtocolFrom=203.0.113.1;127.0.0.1";
        let access = Config::parse(keys, "test").unwrap().access;
        let gateway = Gateway::for_test(access, Arc::new(Limits::new(&Default::default())));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for (from, first, is_admin) in [
            ("203.0.113.1", FRAME, false),
            ("::ffff:203.0.113.1", FRAME, false),
            ("203.0.113.1", V2_LOCAL, false),
            (
                "203.0.113.1",
                "PROXY TCP4 203.0.113.7 10.0.0.1 9 1\r\n",
                true,
            ),
            ("203.0.113.7", FRAME, true),
            // Tools on this machine send no header.
            ("127.0.0.1", FRAME, true),
        ] {
            let mut theirs = TcpStream::connect(address).await.unwrap();
            theirs.write_all(first.as_bytes()).await.unwrap();
            let (mut ours, _) = listener.accept().await.unwrap();
            let peer = SocketAddr::new(from.parse().unwrap(), 4000);
            let client = identify(&mut ours, peer, &gateway).await.unwrap();

            assert_eq!(
                client.principal == Principal::Admin,
                is_admin,
                "{first:?} from {from}"
            );
        }
    }
}
