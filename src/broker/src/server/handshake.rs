//! The start of a client connection on any port: the PROXY header, the client's identity, and TLS.

use std::io::ErrorKind;
use std::net::SocketAddr;

use futures_util::FutureExt;
use quorumlog_api::{Principal, next_id};
use quorumlog_client::tls::{Acceptor, Transport};
use quorumlog_limits::{Admission, LogRateLimit};
use quorumlog_runtime::env::ClientSocket;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncWrite, BufReader};
use tokio::time::{Instant, timeout_at};

use super::gateway::{Gateway, Unlisted, check_address};
use super::probe;
use super::proxy::read_header;

/// The size of the buffer for the first bytes of a connection. Larger reads bypass the buffer.
const PREFIX_BYTES: usize = 16;

type Reader = Box<dyn AsyncRead + Send + Unpin>;
type Writer = Box<dyn AsyncWrite + Send + Unpin>;

/// The protocol of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Remoting,
    /// Remoting at the broker port of a data node, to which a group address may lead.
    RemotingOrProbe,
    Grpc,
}

/// The client of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Identity {
    /// An identifier of the connection that is unique within this process.
    pub id: u64,
    pub peer: SocketAddr,
    pub principal: Principal,
    /// See [`Caller::is_peer`](quorumlog_api::Caller::is_peer).
    pub is_peer: bool,
    /// Set if the client is not served. The transport must send it nothing but this refusal.
    pub refusal: Option<Unlisted>,
}

/// Identifies the client and performs the TLS handshake, if there is one. Returns `None` if the
/// connection must be closed.
pub(super) async fn open(
    socket: ClientSocket,
    protocol: Protocol,
    gateway: &Gateway,
    admission: &mut Admission,
) -> Option<(Identity, Reader, Writer)> {
    let deadline = admission
        .deadline()
        .unwrap_or_else(|| Instant::now() + gateway.idle_max);
    tokio::select! {
        biased;
        () = admission.evicted() => None,
        opened = timeout_at(deadline, negotiate(socket, protocol, gateway, admission)) => {
            opened.ok()?
        }
    }
}

async fn negotiate(
    mut socket: ClientSocket,
    protocol: Protocol,
    gateway: &Gateway,
    admission: &mut Admission,
) -> Option<(Identity, Reader, Writer)> {
    static LINES: LogRateLimit = LogRateLimit::new();
    let mut read = BufReader::with_capacity(PREFIX_BYTES, socket.read);
    let claimed = read_claim(&mut read, socket.peer, gateway).await?;
    // An IPv6 socket reports IPv4 peers with IPv4-mapped addresses.
    let sender = SocketAddr::new(socket.peer.ip().to_canonical(), socket.peer.port());
    let mut client = identified(next_id(), sender, claimed, gateway);
    let (peer, limits) = (client.peer, &gateway.limits);
    // Behind a load balancer, the connection counts for the client and not for the balancer.
    if peer.ip() != sender.ip() {
        admission.occupy(peer.ip()).ok()?;
    }
    if protocol == Protocol::RemotingOrProbe
        && probe::serve(&mut read, &mut socket.write).await.ok()?
    {
        return None;
    }
    // The health check of a load balancer sends nothing, and must not be logged as a refusal.
    if read.fill_buf().await.ok()?.is_empty() {
        return None;
    }
    let why = match Acceptor::transport(&mut read).await.ok()? {
        Transport::Plain if gateway.tls.accepts_plain() => {
            client.refusal = check_client(peer, claimed, gateway).await.err();
            return Some((client, Box::new(read), socket.write));
        }
        Transport::Plain => "the client does not use TLS, but tls.server.mode is enforcing".into(),
        Transport::Tls => {
            let stream = Box::new(tokio::io::join(read, socket.write));
            // The future is boxed to keep the task of a plain connection small.
            let handshake = match protocol {
                Protocol::Remoting | Protocol::RemotingOrProbe => {
                    gateway.tls.accept(stream).boxed()
                }
                Protocol::Grpc => gateway.tls.accept_http2(stream).boxed(),
            };
            match limits.handshakes.paced(handshake).await {
                Ok(accepted) => {
                    if accepted.is_admin() {
                        client.principal = Principal::Admin;
                    } else if accepted.is_node {
                        (client.principal, client.is_peer) = (Principal::Node, true);
                        admission.admit();
                    } else {
                        client.refusal = check_client(peer, claimed, gateway).await.err();
                    }
                    let (read, write) = tokio::io::split(accepted.stream);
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

/// Checks that the client at `address` is served. So must be the address that its PROXY header has
/// `claimed`, because a proxy that is not trusted must not pass its own rights on.
async fn check_client(
    address: SocketAddr,
    claimed: Option<SocketAddr>,
    gateway: &Gateway,
) -> Result<(), Unlisted> {
    let access = gateway.access();
    let claimed = claimed.filter(|other| *other != address && !other.ip().is_unspecified());
    for from in std::iter::once(address).chain(claimed) {
        check_address(&access, gateway.group.as_ref(), from.ip()).await?;
    }
    Ok(())
}

/// Waits for the first bytes, and returns the client address that a proxy claims, if any. Returns
/// `None` if reading the PROXY header fails.
async fn read_claim(
    stream: &mut (impl AsyncBufRead + Unpin),
    peer: SocketAddr,
    gateway: &Gateway,
) -> Option<Option<SocketAddr>> {
    static LINES: LogRateLimit = LogRateLimit::new();
    let access = gateway.access();
    let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
    let claimed = match read_header(stream).await {
        // Without a PROXY header, the unknown client must not inherit the load balancer's rights.
        Ok(None) if access.is_proxy(peer.ip()) && !peer.ip().is_loopback() => {
            Some(([0, 0, 0, 0], 0).into())
        }
        Ok(None) => None,
        Ok(Some(claimed)) => {
            if !access.is_proxy(peer.ip())
                && let Some(suppressed) = LINES.allow()
            {
                tracing::warn!(
                    %peer, %claimed, suppressed,
                    "ignoring the client address in a PROXY header: the sender is not in \
                     proxyProtocolFrom"
                );
            }
            Some(claimed)
        }
        Err(error) => {
            if error.kind() == ErrorKind::InvalidData
                && let Some(suppressed) = LINES.allow()
            {
                tracing::warn!(
                    %peer, %error, suppressed,
                    "closing a connection with a malformed PROXY header"
                );
            }
            return None;
        }
    };
    Some(claimed)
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
) -> Identity {
    let access = gateway.access();
    let trusted =
        claimed.filter(|client| access.is_proxy(socket.ip()) && !client.ip().is_unspecified());
    let address = trusted.unwrap_or(socket);
    let other = trusted.map_or(claimed, |_| Some(socket));
    let ips = || std::iter::once(address).chain(other).map(|from| from.ip());
    let untrusted = ips().find(|ip| !access.is_admin(*ip));
    let principal = untrusted.map_or(Principal::Admin, Principal::Anonymous);
    let is_peer = !gateway.tls.enforces_secret() && ips().all(|ip| access.is_peer(ip));
    Identity {
        id,
        peer: address,
        principal,
        is_peer,
        refusal: None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorumlog_config::Config;
    use quorumlog_limits::Limits;

    use super::*;

    const FRAME: &str = "\0\0\0\x04";
    const V2_LOCAL: &str = "\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

    /// Returns the identity of a connection that begins with the bytes `first`.
    async fn identify(keys: &str, from: &str, first: &str) -> Identity {
        let access = Config::parse(keys, "test").unwrap().access;
        let gateway = Gateway::for_test(access, Arc::new(Limits::new(&Default::default())));
        let socket = ClientSocket {
            read: Box::new(std::io::Cursor::new(format!("{first}{FRAME}"))),
            write: Box::new(tokio::io::sink()),
            peer: SocketAddr::new(from.parse().unwrap(), 4000),
            descriptor: None,
        };
        let mut admission = gateway.arrive(socket.peer.ip()).unwrap();
        let opened = open(socket, Protocol::Remoting, &gateway, &mut admission).await;
        opened.unwrap().0
    }

    #[tokio::test]
    async fn behind_a_proxy_the_list_applies_to_the_client() {
        let keys = "clientWhitelist=203.0.113.7\nproxyProtocolFrom=203.0.113.1";
        let listed = "PROXY TCP4 203.0.113.7 10.0.0.1 9 1\r\n";
        let unlisted = "PROXY TCP4 203.0.113.8 10.0.0.1 9 1\r\n";
        for (from, first, refused) in [
            ("::ffff:203.0.113.7", FRAME, None),
            ("203.0.113.8", FRAME, Some("203.0.113.8")),
            ("203.0.113.1", listed, None),
            ("203.0.113.1", unlisted, Some("203.0.113.8")),
            ("203.0.113.1", FRAME, Some("203.0.113.1")),
            ("203.0.113.1", V2_LOCAL, Some("203.0.113.1")),
            ("203.0.113.8", listed, Some("203.0.113.8")),
            ("127.0.0.1", unlisted, Some("203.0.113.8")),
        ] {
            let expected = refused.map(|ip| Unlisted(ip.parse().unwrap()));
            let client = identify(keys, from, first).await;
            assert_eq!(client.refusal, expected, "{first:?} from {from}");
        }
    }

    #[tokio::test]
    async fn a_load_balancer_without_a_client_address_gets_no_admin_rights() {
        let keys = "adminWhitelist=203.0.113.0/24\nproxyProtocolFrom=203.0.113.1;127.0.0.1";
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
            let client = identify(keys, from, first).await;
            assert_eq!(
                client.principal == Principal::Admin,
                is_admin,
                "{first:?} from {from}"
            );
        }
    }
}
