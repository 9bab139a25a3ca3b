//! A network wrapper that can partition links in either direction without closing them, can
//! hold back responses, and counts replication requests. It can make the links of a node slow.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_raft::{NodeId, is_remote};
use quorumlog_runtime::env::{Net, PeerListener, PeerStream};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, duplex, split};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// One-way delay between a remote replica and any other node.
pub const REMOTE_DELAY: Duration = Duration::from_millis(50);
/// Frame kind of a replication request.
const STREAM_APPEND: u8 = 21;
/// Byte offset of the kind in a frame.
const KIND_AT: usize = 8;

/// The properties of all links of one node, in each direction.
#[derive(Clone, Copy)]
pub struct Uplink {
    pub delay: Duration,
    pub bytes_per_ms: Option<u64>,
}

/// The current partitions, shared by all nodes of a group.
pub struct Cuts {
    nodes: BTreeMap<String, NodeId>,
    cut: Mutex<BTreeSet<(NodeId, NodeId)>>,
    /// The pairs in which the first node cannot dial the second, but can respond to it.
    undialed: Mutex<BTreeSet<(NodeId, NodeId)>>,
    uplinks: Mutex<BTreeMap<NodeId, Uplink>>,
    /// For each (requester, responder) whose responses are held, the bytes that may still pass.
    held: Mutex<BTreeMap<(NodeId, NodeId), usize>>,
    /// Number of replication requests that all nodes have sent.
    pub requests: AtomicUsize,
}

impl Cuts {
    pub fn new(peers: &BTreeMap<NodeId, String>) -> Cuts {
        Cuts {
            nodes: peers.iter().map(|(id, at)| (at.clone(), *id)).collect(),
            cut: Mutex::default(),
            undialed: Mutex::default(),
            uplinks: Mutex::default(),
            held: Mutex::default(),
            requests: AtomicUsize::new(0),
        }
    }

    /// Blocks traffic from `from` to `to`.
    pub fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.cut.lock().unwrap().insert((from, to));
    }

    /// Blocks the connections that `from` opens to `to`, like a firewall.
    pub fn block_dialing(&self, from: NodeId, to: NodeId) {
        self.undialed.lock().unwrap().insert((from, to));
    }

    /// Sets the properties of the connections from and to `node`. A connection that began without
    /// any properties is not affected.
    pub fn set_uplink(&self, node: NodeId, uplink: Uplink) {
        self.uplinks.lock().unwrap().insert(node, uplink);
    }

    fn uplink(&self, node: NodeId) -> Option<Uplink> {
        let remote = is_remote(node).then_some(Uplink {
            delay: REMOTE_DELAY,
            bytes_per_ms: None,
        });
        self.uplinks.lock().unwrap().get(&node).copied().or(remote)
    }

    fn blocks_requests(&self, from: NodeId, to: NodeId) -> bool {
        self.is_cut(from, to) || self.undialed.lock().unwrap().contains(&(from, to))
    }

    /// Blocks traffic between two nodes in both directions.
    pub fn cut_off(&self, one: NodeId, other: NodeId) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Partitions a node from all others.
    pub fn isolate(&self, node: NodeId) {
        for other in self.nodes.values().filter(|other| **other != node) {
            self.cut_off(node, *other);
        }
    }

    /// Holds back the responses from `answerer` to `asker`. Released responses arrive despite any
    /// partition.
    pub fn hold_answers(&self, asker: NodeId, answerer: NodeId) {
        self.held.lock().unwrap().insert((asker, answerer), 0);
    }

    /// Releases `bytes` more bytes of the held responses.
    pub fn let_answers_pass(&self, asker: NodeId, answerer: NodeId, bytes: usize) {
        *self
            .held
            .lock()
            .unwrap()
            .get_mut(&(asker, answerer))
            .unwrap() += bytes;
    }

    pub fn heal(&self) {
        self.cut.lock().unwrap().clear();
        self.undialed.lock().unwrap().clear();
        self.held.lock().unwrap().clear();
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.lock().unwrap().contains(&(from, to))
    }

    /// Returns the response bytes that may pass now; `None` means unlimited.
    fn answers_left(&self, asker: NodeId, answerer: NodeId) -> Option<usize> {
        let held = self.held.lock().unwrap();
        held.get(&(asker, answerer)).copied()
    }

    fn answers_arrived(&self, asker: NodeId, answerer: NodeId, bytes: usize) {
        if let Some(left) = self.held.lock().unwrap().get_mut(&(asker, answerer)) {
            *left -= bytes;
        }
    }
}

pub struct TestNet {
    me: NodeId,
    inner: Arc<dyn Net>,
    cuts: Arc<Cuts>,
}

impl TestNet {
    pub fn new(me: NodeId, inner: Arc<dyn Net>, cuts: Arc<Cuts>) -> TestNet {
        TestNet { me, inner, cuts }
    }
}

impl Net for TestNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        self.inner.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerStream>>> {
        Box::pin(async move {
            let address = &address.replace("localhost", "127.0.0.1");
            let to = self.cuts.nodes[address];
            while self.cuts.blocks_requests(self.me, to) || self.cuts.is_cut(to, self.me) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            let mut stream = self.inner.connect(address).await?;
            let (cuts, me) = (self.cuts.clone(), self.me);
            let uplink = move || cuts.uplink(me).or(cuts.uplink(to));
            if uplink().is_some() {
                let (near, far) = duplex(256 << 10);
                let (ours, theirs) = (split(far), split(stream));
                tokio::spawn(copy_delayed(ours.0, theirs.1, uplink.clone()));
                tokio::spawn(copy_delayed(theirs.0, ours.1, uplink));
                stream = Box::new(near);
            }
            let stream = CutStream {
                from: self.me,
                to,
                cuts: self.cuts.clone(),
                stream,
                partial: Vec::new(),
                read_later: None,
                write_later: None,
            };
            Ok(Box::new(stream) as Box<dyn PeerStream>)
        })
    }
}

/// Copies bytes with the delay and the bandwidth of `uplink`.
async fn copy_delayed(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    uplink: impl Fn() -> Option<Uplink>,
) {
    let (sender, mut in_flight) = tokio::sync::mpsc::unbounded_channel();
    let read = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            let uplink = uplink().expect("no uplink is removed");
            if let Some(rate) = uplink.bytes_per_ms {
                sleep(Duration::from_millis(count as u64 / rate)).await;
            }
            let _ = sender.send((Instant::now() + uplink.delay, buffer[..count].to_vec()));
        }
    };
    let write = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
        let _ = to.shutdown().await;
    };
    tokio::join!(read, write);
}

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// An outgoing connection, to which the partitions of both directions are applied.
struct CutStream {
    from: NodeId,
    to: NodeId,
    cuts: Arc<Cuts>,
    stream: Box<dyn PeerStream>,
    /// The bytes of a partly written frame.
    partial: Vec<u8>,
    read_later: Option<Pin<Box<Sleep>>>,
    write_later: Option<Pin<Box<Sleep>>>,
}

impl CutStream {
    fn count_requests(&mut self, written: &[u8]) {
        self.partial.extend_from_slice(written);
        while let Some(length) = self.partial.first_chunk() {
            let frame = KIND_AT + u32::from_le_bytes(*length) as usize;
            if self.partial.len() < frame {
                return;
            }
            if self.partial[KIND_AT] == STREAM_APPEND {
                self.cuts.requests.fetch_add(1, Ordering::SeqCst);
            }
            self.partial.drain(..frame);
        }
    }
}

/// Returns `Ready` once `stopped` is false.
fn passes(
    stopped: impl Fn() -> bool,
    later: &mut Option<Pin<Box<Sleep>>>,
    cx: &mut Context<'_>,
) -> Poll<()> {
    while stopped() {
        let sleep = later.get_or_insert_with(|| Box::pin(tokio::time::sleep(POLL_INTERVAL)));
        std::task::ready!(sleep.as_mut().poll(cx));
        *later = None;
    }
    Poll::Ready(())
}

impl AsyncRead for CutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        let (cuts, from, to) = (&this.cuts, this.from, this.to);
        let stopped = || match cuts.answers_left(from, to) {
            Some(left) => left == 0,
            None => cuts.is_cut(to, from),
        };
        std::task::ready!(passes(stopped, &mut this.read_later, cx));
        if let Some(left) = cuts.answers_left(from, to) {
            let mut few = vec![0; left.min(buf.remaining())];
            let mut few = ReadBuf::new(&mut few);
            std::task::ready!(Pin::new(&mut this.stream).poll_read(cx, &mut few))?;
            cuts.answers_arrived(from, to, few.filled().len());
            buf.put_slice(few.filled());
            return Poll::Ready(Ok(()));
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        if read.is_ready() && this.cuts.is_cut(this.to, this.from) {
            // The link was partitioned during the read: drop the data and reset the connection.
            buf.set_filled(before);
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        read
    }
}

impl AsyncWrite for CutStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = &mut *self;
        let stopped = || this.cuts.blocks_requests(this.from, this.to);
        std::task::ready!(passes(stopped, &mut this.write_later, cx));
        let written = std::task::ready!(Pin::new(&mut this.stream).poll_write(cx, buf))?;
        this.count_requests(&buf[..written]);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
