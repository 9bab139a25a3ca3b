//! An in-memory network that counts replication requests. With paused time, a group on this network
//! runs deterministically.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use quorumlog_raft::env::{Net, PeerListener, PeerStream};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::{Mutex as AsyncMutex, mpsc};

const BUFFER_BYTES: usize = 1 << 20;
/// Frame kind of a replication request.
const STREAM_APPEND: u8 = 21;
/// Byte offset of the kind in a frame.
const KIND_AT: usize = 8;

#[derive(Default)]
pub struct MemoryNet {
    listening: Mutex<BTreeMap<String, mpsc::UnboundedSender<DuplexStream>>>,
    requests: Arc<AtomicUsize>,
}

impl MemoryNet {
    /// Returns the number of replication requests sent so far by all nodes.
    pub fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

struct Listener(AsyncMutex<mpsc::UnboundedReceiver<DuplexStream>>);

impl PeerListener for Listener {
    fn accept(&self) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, IpAddr)>> {
        Box::pin(async move {
            let stream = self.0.lock().await.recv().await;
            let stream = stream.ok_or(io::ErrorKind::NotConnected)?;
            Ok((
                Box::new(stream) as Box<dyn PeerStream>,
                [127, 0, 0, 1].into(),
            ))
        })
    }
}

impl Net for MemoryNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        self.listening
            .lock()
            .unwrap()
            .insert(address.into(), sender);
        let listener = Listener(AsyncMutex::new(receiver));
        Box::pin(async { Ok(Box::new(listener) as Box<dyn PeerListener>) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
        let listening = self.listening.lock().unwrap();
        let listener = listening.get(address);
        let accepted = listener.is_some_and(|listener| listener.send(theirs).is_ok());
        let stream = CountingStream {
            stream: ours,
            unread: Vec::new(),
            requests: self.requests.clone(),
        };
        Box::pin(async move {
            if accepted {
                Ok(Box::new(stream) as Box<dyn PeerStream>)
            } else {
                Err(io::ErrorKind::ConnectionRefused.into())
            }
        })
    }
}

/// The dialing end of a connection, which counts the requests that it sends.
struct CountingStream {
    stream: DuplexStream,
    /// The bytes of a partly written frame.
    unread: Vec<u8>,
    requests: Arc<AtomicUsize>,
}

impl CountingStream {
    fn count(&mut self, written: &[u8]) {
        self.unread.extend_from_slice(written);
        while let Some(length) = self.unread.first_chunk() {
            let frame = KIND_AT + u32::from_le_bytes(*length) as usize;
            if self.unread.len() < frame {
                return;
            }
            if self.unread[KIND_AT] == STREAM_APPEND {
                self.requests.fetch_add(1, Ordering::SeqCst);
            }
            self.unread.drain(..frame);
        }
    }
}

impl AsyncRead for CountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.count(&buf[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
