//! The peer network on turmoil's TCP.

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

/// Connections between nodes, of one of them.
pub struct SimNet {
    pub us: IpAddr,
    pub breaks: Arc<Breaks>,
}

/// All connections between nodes, so that a lossy link can end them. turmoil's TCP sends nothing twice: after a
/// loss a connection would stay open and deliver nothing, as no real one does.
#[derive(Default)]
pub struct Breaks {
    open: Mutex<Vec<(IpAddr, IpAddr, Weak<Break>)>>,
    frames: AtomicU64,
}

#[derive(Default)]
struct Break {
    broken: AtomicBool,
    reader: Mutex<Option<Waker>>,
    writer: Mutex<Option<Waker>>,
}

impl Breaks {
    /// Frames that nodes have sent each other.
    pub fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    fn wrap(self: &Arc<Self>, stream: TcpStream, us: IpAddr, them: IpAddr) -> Box<dyn PeerStream> {
        let breaks = Arc::new(Break::default());
        let mut open = lock(&self.open);
        open.retain(|(_, _, known)| known.strong_count() > 0);
        open.push((us, them, Arc::downgrade(&breaks)));
        Box::new(Breakable {
            stream,
            breaks,
            all: self.clone(),
            sent: FrameCounter::default(),
        })
    }

    /// Resets all connections between two nodes.
    pub fn reset(&self, a: IpAddr, b: IpAddr) {
        let between = |from: &IpAddr, to: &IpAddr| (*from, *to) == (a, b) || (*from, *to) == (b, a);
        let all: Vec<Arc<Break>> = lock(&self.open)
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

impl Break {
    /// Fails when the connection was reset; otherwise wakes the task when it is.
    fn check(&self, side: &Mutex<Option<Waker>>, cx: &Context<'_>) -> io::Result<()> {
        if self.broken.load(Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        *lock(side) = Some(cx.waker().clone());
        Ok(())
    }
}

/// A stream that can be reset from outside.
struct Breakable {
    stream: TcpStream,
    breaks: Arc<Break>,
    all: Arc<Breaks>,
    sent: FrameCounter,
}

/// Finds the frames among bytes that are sent piece by piece.
#[derive(Default)]
struct FrameCounter {
    /// What has been sent of a frame's length field.
    length: Vec<u8>,
    /// Bytes to come of a frame that was counted.
    rest: usize,
}

impl FrameCounter {
    /// Frames whose length field is complete with these bytes.
    fn add(&mut self, mut bytes: &[u8]) -> u64 {
        let mut frames = 0;
        while !bytes.is_empty() {
            if self.rest == 0 {
                self.length.push(bytes[0]);
                bytes = &bytes[1..];
                if let Ok(length) = self.length.as_slice().try_into() {
                    // The checksum stands between the length and what it counts.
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

impl AsyncRead for Breakable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.breaks.check(&self.breaks.reader, cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for Breakable {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.breaks.check(&self.breaks.writer, cx)?;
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
    us: IpAddr,
    breaks: Arc<Breaks>,
}

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            Ok((self.breaks.wrap(stream, self.us, from.ip()), from.ip()))
        })
    }
}

impl Net for SimNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = Listener {
                listener: TcpListener::bind(address).await?,
                us: self.us,
                breaks: self.breaks.clone(),
            };
            Ok(Box::new(listener) as Box<dyn PeerListener>)
        })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            let them = stream.peer_addr()?.ip();
            Ok(self.breaks.wrap(stream, self.us, them))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_counted_however_they_are_cut() {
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
