//! An environment without sockets, threads or system clocks, for tests on Tokio's paused time.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::{
    BoundPort, ClientListener, ClientSocket, Clock, Env, Files, Net, PeerListener, PeerStream,
    Ports, WriterMode,
};

/// Bytes that each direction of a connection buffers.
const BUFFER_BYTES: usize = 64 << 10;
/// Wall time at the creation of an environment, in milliseconds since the Unix epoch.
const START_MS: i64 = 1_800_000_000_000;
/// The source address of the connections of [`Net::connect`].
pub const LOCAL_CALLER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 40_000);

impl Env {
    /// Returns an environment on `files` and `net`. Disk I/O runs inline, and the clocks follow
    /// Tokio's time.
    pub fn in_memory(files: impl Files, net: &MemoryNet) -> Env {
        Env {
            files: Arc::new(files),
            net: Arc::new(net.clone()),
            ports: Arc::new(net.clone()),
            clock: Arc::new(TokioClock(Instant::now())),
            writer: WriterMode::Task,
        }
    }
}

struct TokioClock(Instant);

impl Clock for TokioClock {
    fn wall_ms(&self) -> i64 {
        START_MS + self.boot_ms()
    }

    fn boot_ms(&self) -> i64 {
        self.0.elapsed().as_millis() as i64
    }

    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// The accepting end of a connection, and the address of its caller.
type Incoming = (DuplexStream, SocketAddr);

/// A network of in-memory pipes without latency, for peers and clients. Addresses are compared as
/// text. Clones share the same listeners.
#[derive(Clone, Default)]
pub struct MemoryNet(Arc<Mutex<BTreeMap<String, mpsc::UnboundedSender<Incoming>>>>);

impl MemoryNet {
    /// Connects to `address` as a caller at `from`.
    ///
    /// # Errors
    ///
    /// Fails with `ConnectionRefused` if nothing listens on `address`.
    pub fn dial(&self, from: SocketAddr, address: &str) -> io::Result<DuplexStream> {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        match self.0.lock().get(address) {
            Some(listener) if listener.send((far, from)).is_ok() => Ok(near),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }

    fn check_unused(&self, address: &str) -> io::Result<()> {
        match self.0.lock().get(address) {
            Some(listener) if !listener.is_closed() => Err(io::ErrorKind::AddrInUse.into()),
            _ => Ok(()),
        }
    }

    fn open(&self, address: &str) -> io::Result<Listener> {
        self.check_unused(address)?;
        let (sender, receiver) = mpsc::unbounded_channel();
        self.0.lock().insert(address.into(), sender);
        Ok(Listener(receiver.into()))
    }
}

impl Net for MemoryNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async { Ok(Box::new(self.open(address)?) as Box<dyn PeerListener>) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async { Ok(Box::new(self.dial(LOCAL_CALLER, address)?) as Box<dyn PeerStream>) })
    }
}

impl Ports for MemoryNet {
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn BoundPort>> {
        let (net, address) = (self.clone(), address.to_string());
        net.check_unused(&address)?;
        Ok(Box::new(Bound { net, address }))
    }
}

struct Bound {
    net: MemoryNet,
    address: String,
}

impl BoundPort for Bound {
    fn listen(self: Box<Self>) -> io::Result<Box<dyn ClientListener>> {
        Ok(Box::new(self.net.open(&self.address)?))
    }
}

struct Listener(tokio::sync::Mutex<mpsc::UnboundedReceiver<Incoming>>);

impl Listener {
    async fn next(&self) -> Incoming {
        match self.0.lock().await.recv().await {
            Some(incoming) => incoming,
            // The network was dropped, so no caller is left.
            None => std::future::pending().await,
        }
    }
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async {
            let (stream, from) = self.next().await;
            Ok((Box::new(stream) as Box<dyn PeerStream>, from.ip()))
        })
    }
}

impl ClientListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<ClientSocket>> {
        Box::pin(async {
            let (stream, peer) = self.next().await;
            let (read, write) = tokio::io::split(stream);
            Ok(ClientSocket {
                read: Box::new(read),
                write: Box::new(write),
                peer,
                descriptor: None,
            })
        })
    }
}
