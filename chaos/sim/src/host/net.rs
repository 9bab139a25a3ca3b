//! The peer network, implemented on turmoil's simulated TCP.

use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker, ready};

use futures_util::future::BoxFuture;
use quorumlog_raft::env::{Net, PeerListener, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil::net::{TcpListener, TcpStream};

/// Network interface through which one node connects to its peers.
pub(super) struct SimNet {
    pub local: IpAddr,
    pub connections: Arc<PeerConnections>,
}

/// Registry of all connections between nodes, used to reset them after a partition.
///
/// turmoil's TCP does not retransmit. Without a reset, a connection that lost a segment would stay
/// open and never deliver data again.
#[derive(Default)]
pub struct PeerConnections {
    open: Mutex<Vec<(IpAddr, IpAddr, Weak<ResetSignal>)>>,
    frames: AtomicU64,
}

#[derive(Default)]
struct ResetSignal {
    broken: AtomicBool,
    reader: Mutex<Option<Waker>>,
    writer: Mutex<Option<Waker>>,
}

impl PeerConnections {
    /// Returns the total number of frames sent between nodes.
    pub fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    fn wrap(
        self: &Arc<Self>,
        stream: TcpStream,
        local: IpAddr,
        remote: IpAddr,
    ) -> Box<dyn PeerStream> {
        let reset = Arc::new(ResetSignal::default());
        let mut open = lock(&self.open);
        open.retain(|(_, _, known)| known.strong_count() > 0);
        open.push((local, remote, Arc::downgrade(&reset)));
        Box::new(ResettableStream {
            stream,
            reset,
            all: self.clone(),
            sent: FrameCounter::default(),
        })
    }

    /// Resets all connections between two nodes.
    pub(crate) fn reset(&self, a: IpAddr, b: IpAddr) {
        let between = |from: &IpAddr, to: &IpAddr| (*from, *to) == (a, b) || (*from, *to) == (b, a);
        let all: Vec<Arc<ResetSignal>> = lock(&self.open)
            .iter()
            .filter(|(from, to, _)| between(from, to))
            .filter_map(|(_, _, one)| one.upgrade())
            .collect();
        for one in all {
            one.broken.store(true, Ordering::Relaxed);
            let wakers = [lock(&one.reader).take(), lock(&one.writer).take()];
            wakers.into_iter().flatten().for_each(Waker::wake);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ResetSignal {
    /// Fails if the connection was reset. Otherwise registers the task to be woken by a reset.
    fn check(&self, side: &Mutex<Option<Waker>>, cx: &Context<'_>) -> io::Result<()> {
        if self.broken.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        *lock(side) = Some(cx.waker().clone());
        Ok(())
    }
}

/// A TCP stream that the simulation can reset.
struct ResettableStream {
    stream: TcpStream,
    reset: Arc<ResetSignal>,
    all: Arc<PeerConnections>,
    sent: FrameCounter,
}

/// Counts peer frames in a byte stream that is written in arbitrary pieces.
#[derive(Default)]
struct FrameCounter {
    /// Bytes of the current frame's length field written so far.
    length: Vec<u8>,
    /// Number of bytes that remain of the frame that was counted last.
    rest: usize,
}

impl FrameCounter {
    /// Consumes `bytes` and returns the number of length fields that they complete.
    fn add(&mut self, mut bytes: &[u8]) -> u64 {
        let mut frames = 0;
        while !bytes.is_empty() {
            if self.rest == 0 {
                self.length.push(bytes[0]);
                bytes = &bytes[1..];
                if let Ok(length) = self.length.as_slice().try_into() {
                    // A 4-byte checksum lies between the length field and the payload.
                    self.rest = 4 + u32::from_le_bytes(length) as usize;
                    self.length.clear();
                    frames += 1;
                }
            } else {
                let known = self.rest.min(bytes.len());
                self.rest -= known;
                bytes = &bytes[known..];
            }
        }
        frames
    }
}

impl AsyncRead for ResettableStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.reset.check(&self.reset.reader, cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for ResettableStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.reset.check(&self.reset.writer, cx)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        let frames = self.sent.add(&buf[..written]);
        self.all.frames.fetch_add(frames, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

struct Listener {
    listener: TcpListener,
    local: IpAddr,
    connections: Arc<PeerConnections>,
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            let stream = self.connections.wrap(stream, self.local, from.ip());
            Ok((stream, from.ip()))
        })
    }
}

impl Net for SimNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = Listener {
                listener: TcpListener::bind(address).await?,
                local: self.local,
                connections: self.connections.clone(),
            };
            Ok(Box::new(listener) as Box<dyn PeerListener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            let remote = stream.peer_addr()?.ip();
            Ok(self.connections.wrap(stream, self.local, remote))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_count_does_not_depend_on_write_boundaries() {
        let mut sent = Vec::new();
        for payload in [0, 3, 300] {
            sent.extend_from_slice(&u32::to_le_bytes(payload));
            sent.extend(vec![7; 4 + payload as usize]);
        }
        for pieces in 1..sent.len() {
            let mut counter = FrameCounter::default();
            let frames: u64 = sent.chunks(pieces).map(|piece| counter.add(piece)).sum();
            assert_eq!(frames, 3, "in pieces of {pieces} bytes");
        }
    }
}
