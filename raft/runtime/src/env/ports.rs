//! The ports on which a node accepts clients.
//!
//! Client ports differ from the peer network in three ways. They are bound long before they
//! listen, their sockets have other options, and a connection is read and written by two tasks.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

const BACKLOG: u32 = 4096;
/// The bytes of a connection's responses that may wait in the kernel before they are transmitted.
/// By default, the kernel takes 4 MiB from each connection, which no limit would count. Bytes in
/// transit are not limited, so distant clients keep their throughput.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;

/// Source of client ports.
pub trait Ports: Send + Sync + 'static {
    /// Binds `address` without listening on it.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use, is not local, or needs privileges.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn BoundPort>>;
}

/// A port that refuses connections until it listens.
pub trait BoundPort: Send + Sync {
    /// Starts listening. Must be called within a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Fails if another socket that had bound the same port started to listen first.
    fn listen(self: Box<Self>) -> io::Result<Box<dyn ClientListener>>;
}

/// A listening client port.
pub trait ClientListener: Send + Sync {
    /// Waits for a connection. Cancelling the call loses no connection.
    fn accept(&self) -> BoxFuture<'_, io::Result<ClientSocket>>;
}

/// An accepted client connection. It closes when both halves are dropped.
pub struct ClientSocket {
    /// The receiving half.
    pub read: Box<dyn AsyncRead + Send + Unpin>,
    /// The sending half.
    pub write: Box<dyn AsyncWrite + Send + Unpin>,
    /// The address of the other end.
    pub peer: SocketAddr,
    /// The file descriptor of the connection, if it uses one.
    pub descriptor: Option<RawFd>,
}

impl BoundPort for TcpSocket {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn ClientListener>> {
        Ok(Box::new(TcpSocket::listen(*self, BACKLOG)?))
    }
}

impl ClientListener for TcpListener {
    fn accept(&self) -> BoxFuture<'_, io::Result<ClientSocket>> {
        Box::pin(async {
            loop {
                let (stream, peer) = TcpListener::accept(self).await?;
                // Replies are written in one piece, so Nagle's algorithm would only delay them. A
                // failure concerns this connection only.
                if stream.set_nodelay(true).is_err() {
                    continue;
                }
                // Some sandboxed kernels lack this option, and connections work without it.
                let _is_supported = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
                let descriptor = Some(stream.as_raw_fd());
                let (read, write) = stream.into_split();
                return Ok(ClientSocket {
                    read: Box::new(ResetOnCrash::new(read)),
                    write: Box::new(write),
                    peer,
                    descriptor,
                });
            }
        })
    }
}

/// The receiving half of a connection that ends with a reset if the process dies.
///
/// After a FIN, a Java 4.x client waits 30 s for its outstanding pulls. After a reset, it repeats
/// them. Dropping this half restores the orderly close, because a reset discards unsent responses.
struct ResetOnCrash(OwnedReadHalf);

impl ResetOnCrash {
    fn new(read: OwnedReadHalf) -> Self {
        let half = Self(read);
        half.set_linger(Some(Duration::ZERO));
        half
    }

    fn set_linger(&self, linger: Option<Duration>) {
        let stream: &TcpStream = self.0.as_ref();
        let _is_supported = SockRef::from(stream).set_linger(linger);
    }
}

impl Drop for ResetOnCrash {
    fn drop(&mut self) {
        self.set_linger(None);
    }
}

impl AsyncRead for ResetOnCrash {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_connection_that_was_not_dropped_ends_with_a_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (read, write) = TcpStream::connect(address).await.unwrap().into_split();
        let stream: &TcpStream = write.as_ref();
        let socket = SockRef::from(stream);

        let read = ResetOnCrash::new(read);
        assert_eq!(socket.linger().unwrap(), Some(Duration::ZERO));
        drop(read);
        assert_eq!(socket.linger().unwrap(), None);
    }
}
