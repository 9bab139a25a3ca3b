//! A TCP proxy that flips single bits. TCP checksums cannot detect this corruption, because it
//! happens between two connections.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumlog_drills::cluster::ClusterError;
use quorumlog_drills::rng::Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Minimum size in bytes of a forwarded chunk that may be corrupted, so that a bit flip does not
/// hit only a heartbeat.
const CHUNK_MIN: usize = 64;

/// A proxy for one address. Dropping it closes its connections.
pub struct Proxy {
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

struct Shared {
    /// Number of bit flips that are requested but not made yet.
    armed: AtomicU64,
    flipped: AtomicU64,
    connections: AtomicU64,
    rng: Mutex<Rng>,
}

impl Proxy {
    /// Listens on `listen` and forwards all connections to `to`.
    pub async fn start(
        listen: SocketAddr,
        to: SocketAddr,
        seed: u64,
    ) -> Result<Proxy, ClusterError> {
        let listener = TcpListener::bind(listen)
            .await
            .map_err(ClusterError::io(format!("a proxy at {listen}")))?;
        Ok(Proxy::over(listener, to, seed))
    }

    fn over(listener: TcpListener, to: SocketAddr, seed: u64) -> Proxy {
        let shared = Arc::new(Shared {
            armed: AtomicU64::new(0),
            flipped: AtomicU64::new(0),
            connections: AtomicU64::new(0),
            rng: Mutex::new(Rng::new(seed)),
        });
        let mut task = JoinSet::new();
        task.spawn(accept(listener, to, Arc::clone(&shared)));
        Proxy {
            shared,
            _task: task,
        }
    }

    /// Flips one bit of the next large enough chunk, in either direction.
    pub fn flip_once(&self) {
        self.shared.armed.fetch_add(1, Ordering::Relaxed);
    }

    /// Cancels the bit flips that have not been made yet.
    pub fn disarm(&self) {
        self.shared.armed.store(0, Ordering::Relaxed);
    }

    pub fn flipped(&self) -> u64 {
        self.shared.flipped.load(Ordering::Relaxed)
    }

    /// Returns the number of connections accepted so far.
    pub fn connections(&self) -> u64 {
        self.shared.connections.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, to: SocketAddr, shared: Arc<Shared>) {
    let mut passing = JoinSet::new();
    // A failed accept ends the proxy. The scenario then notices that the node is unreachable.
    while let Ok((client, _)) = listener.accept().await {
        while passing.try_join_next().is_some() {}
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let shared = Arc::clone(&shared);
        passing.spawn(async move {
            if let Ok(server) = TcpStream::connect(to).await {
                pass_both(client, server, &shared).await;
            }
        });
    }
}

/// Forwards both directions until either side closes, and then closes both.
async fn pass_both(client: TcpStream, server: TcpStream, shared: &Shared) {
    for stream in [&client, &server] {
        // A failure affects only latency.
        let _late = stream.set_nodelay(true);
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    tokio::select! {
        () = pass(from_client, to_server, shared) => {}
        () = pass(from_server, to_client, shared) => {}
    }
}

async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, shared: &Shared) {
    let mut chunk = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = from.read(&mut chunk).await {
        shared.damage(&mut chunk[..read]);
        if to.write_all(&chunk[..read]).await.is_err() {
            return;
        }
    }
}

impl Shared {
    fn damage(&self, chunk: &mut [u8]) {
        if chunk.len() < CHUNK_MIN {
            return;
        }
        let take = |armed: u64| armed.checked_sub(1);
        let armed = self
            .armed
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take);
        if armed.is_err() {
            return;
        }
        let mut rng = self.rng.lock();
        let (byte, bit) = (rng.below(chunk.len()), rng.below(8));
        chunk[byte] ^= 1 << bit;
        self.flipped.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_request_flips_exactly_one_bit() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = server.local_addr().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listen = listener.local_addr().unwrap();
        let proxy = Proxy::over(listener, to, 1);
        let mut client = TcpStream::connect(listen).await.unwrap();
        let (mut peer, _) = server.accept().await.unwrap();
        for (orders, wrong_bits) in [(0, 0), (1, 1)] {
            for _ in 0..orders {
                proxy.flip_once();
            }
            client.write_all(&[7; 1000]).await.unwrap();
            let mut arrived = [0; 1000];
            peer.read_exact(&mut arrived).await.unwrap();
            let wrong: u32 = arrived.iter().map(|byte| (byte ^ 7).count_ones()).sum();
            assert_eq!(wrong, wrong_bits);
        }
        assert_eq!((proxy.flipped(), proxy.connections()), (1, 1));
    }
}
