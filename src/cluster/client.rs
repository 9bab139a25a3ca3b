//! A connected client as the rest of the program sees it: a handle that takes frames and returns the client's answers.
//! Sockets are the server's, which writes what waits here.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use crate::config::Access;
use crate::protocol::codes::response;
use crate::protocol::frame::{Frame, Reply, encode_request};
use crate::protocol::header::{FLAG_ONEWAY, SentExt};

/// Reading pauses while more bytes of replies than this wait to be written.
pub const QUEUED_BYTES_PAUSE: usize = 1024 * 1024;
/// A connection whose waiting replies exceed this is closed: its client does not read.
pub const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Reading pauses while more requests than this wait for their reply.
pub const IN_FLIGHT_MAX: usize = 4096;
/// Bodies up to this are copied behind their header; larger ones are written from where they are.
const COPIED_BODY_BYTES_MAX: usize = 8 * 1024;
/// Replies to what a client sent together mostly come together: there is room at once for so many, of so many bytes each.
const REPLIES_TOGETHER: usize = 16;
const REPLY_BYTES: usize = 512;

const _: () = assert!(QUEUED_BYTES_PAUSE < QUEUED_BYTES_MAX);

/// One connection of a client, shared by everything that may send on it.
pub struct Client {
    /// Unique in this process.
    pub id: u64,
    pub peer: SocketAddr,
    /// Where a PROXY header came: of its address and the socket's, the one that is not `peer`.
    other_address: Option<IpAddr>,
    buffer: Mutex<SendBuffer>,
    closed: AtomicBool,
    /// Wakes the writer: something is queued, or the connection is closed.
    writer: Notify,
    /// Wakes the reader: it may read on, or the connection is closed.
    reader: Notify,
    /// Wakes those who hold replies back: few enough wait again, or the connection is closed.
    drained: Notify,
    calls: Calls,
}

/// Requests of this node that the client has yet to answer.
#[derive(Default)]
struct Calls {
    last_opaque: AtomicI32,
    waiting: Mutex<BTreeMap<i32, oneshot::Sender<Frame>>>,
}

/// Forgets a call when its caller stops waiting.
struct OpenCall<'a>(&'a Client, i32);

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.calls().remove(&self.1);
    }
}

/// The client did not answer: it is gone, or took too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the client did not answer")]
pub struct NoAnswer;

/// What waits to be written, and who waits for it.
#[derive(Default)]
struct SendBuffer {
    chunks: VecDeque<Bytes>,
    /// Small pieces, gathered until the writer takes them or a large body follows.
    tail: BytesMut,
    /// Bytes queued and not yet written, those that the writer holds included.
    bytes: usize,
    in_flight: usize,
    writer_waits: bool,
    reader_waits: bool,
}

/// What the writer finds.
pub(crate) enum Outgoing {
    Chunks(VecDeque<Bytes>),
    Nothing,
    Closed,
}

impl Client {
    pub(crate) fn new(id: u64, peer: SocketAddr) -> Client {
        Client {
            id,
            peer,
            other_address: None,
            buffer: Mutex::new(SendBuffer::default()),
            closed: AtomicBool::new(false),
            writer: Notify::new(),
            reader: Notify::new(),
            drained: Notify::new(),
            calls: Calls::default(),
        }
    }

    /// One that a PROXY header has `told` of. Anybody can send such a header.
    pub(crate) fn behind(id: u64, socket: SocketAddr, told: SocketAddr, access: &Access) -> Client {
        let (peer, other) = if access.is_proxy(socket.ip()) && !told.ip().is_unspecified() {
            (told, socket)
        } else {
            (socket, told)
        };
        Client {
            other_address: Some(other.ip()),
            ..Client::new(id, peer)
        }
    }

    /// The refusal for a client that may not delete, reconfigure or reset.
    pub fn refusal_as_admin(&self, access: &Access) -> Option<Reply> {
        let mut addresses = std::iter::once(self.peer.ip()).chain(self.other_address);
        let stranger = addresses.find(|ip| !access.is_admin(*ip))?;
        let remark = format!(
            "{stranger} may not administer this server: ask from its own machine, or add the address to adminWhitelist in its configuration"
        );
        Some(Reply::new(response::NO_PERMISSION).with_remark(remark))
    }

    /// Sends the client a request that it does not answer.
    pub fn notify(&self, code: i32, ext: &SentExt, body: &[u8]) {
        let opaque = self.calls.last_opaque.fetch_add(1, Ordering::Relaxed);
        let mut frame = BytesMut::new();
        encode_request(code, opaque, FLAG_ONEWAY, ext, body, &mut frame);
        self.send_frame(frame.freeze());
    }

    /// Sends the client a request and waits for its answer.
    pub async fn call(
        &self,
        code: i32,
        ext: &SentExt,
        body: &[u8],
        within: Duration,
    ) -> Result<Frame, NoAnswer> {
        let opaque = self.calls.last_opaque.fetch_add(1, Ordering::Relaxed);
        let (answer, answered) = oneshot::channel();
        self.calls().insert(opaque, answer);
        let _call = OpenCall(self, opaque);
        let mut frame = BytesMut::new();
        encode_request(code, opaque, 0, ext, body, &mut frame);
        self.send_frame(frame.freeze());
        let answer = tokio::select! {
            answer = timeout(within, answered) => answer.ok().and_then(Result::ok),
            () = self.wait_closed() => None,
        };
        answer.ok_or(NoAnswer)
    }

    /// The client answered a request of this node. An answer that nobody waits for is dropped.
    pub(crate) fn answered(&self, answer: Frame) {
        let waiting = self.calls().remove(&answer.header.opaque);
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer);
        }
    }

    fn calls(&self) -> MutexGuard<'_, BTreeMap<i32, oneshot::Sender<Frame>>> {
        let waiting = &self.calls.waiting;
        waiting.lock()
    }

    /// Waits until the connection is closed, from whichever side.
    pub async fn wait_closed(&self) {
        loop {
            // Before the look: a wake-up from then on is not missed.
            let changed = self.drained.notified();
            if self.is_closed() {
                return;
            }
            changed.await;
        }
    }

    /// Queues the reply to one request. Never blocks; a connection whose queue is beyond its bound is closed.
    pub fn send(&self, reply: Reply) {
        let mut buffer = self.lock();
        if buffer.tail.is_empty() {
            let replies = buffer.in_flight.clamp(1, REPLIES_TOGETHER);
            buffer.tail.reserve(replies * REPLY_BYTES);
        }
        let before = buffer.tail.len();
        reply.encode_head(&mut buffer.tail);
        buffer.bytes += buffer.tail.len() - before;
        push(&mut buffer, reply.body);
        request_ended(&mut buffer);
        self.queued(buffer);
    }

    /// Queues a whole frame that answers nothing (a server-initiated request).
    pub fn send_frame(&self, frame: Bytes) {
        let mut buffer = self.lock();
        push(&mut buffer, frame);
        self.queued(buffer);
    }

    /// Queues the reply to one request that another node has encoded.
    pub(crate) fn send_reply_frame(&self, frame: Bytes) {
        let mut buffer = self.lock();
        push(&mut buffer, frame);
        request_ended(&mut buffer);
        self.queued(buffer);
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Closes the connection: what is queued and not yet written is dropped.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        {
            let mut buffer = self.lock();
            buffer.chunks.clear();
            buffer.tail = BytesMut::new();
        }
        self.writer.notify_one();
        self.reader.notify_one();
        self.drained.notify_waiters();
    }

    /// Whether all requests were answered, and all replies written.
    pub fn has_nothing_under_way(&self) -> bool {
        let buffer = self.lock();
        buffer.bytes == 0 && buffer.in_flight == 0
    }

    /// Whether so many replies wait that what can wait should not add to them.
    pub fn is_backlogged(&self) -> bool {
        !self.is_closed() && self.lock().bytes > QUEUED_BYTES_PAUSE
    }

    /// Waits until the client has taken enough of its replies, or the connection is closed.
    pub async fn wait_drained(&self) {
        loop {
            // Before the look: a wake-up from then on is not missed.
            let drained = self.drained.notified();
            if !self.is_backlogged() {
                return;
            }
            drained.await;
        }
    }

    /// A request was read.
    pub(crate) fn request_read(&self) {
        self.lock().in_flight += 1;
    }

    /// A request has ended without a reply.
    pub(super) fn ended_without_reply(&self) {
        let mut buffer = self.lock();
        request_ended(&mut buffer);
        self.wake_reader(&mut buffer);
    }

    /// Waits until the reader may go on: few enough replies and requests wait. Returns at once when closed.
    pub(crate) async fn may_read(&self) {
        loop {
            {
                let mut buffer = self.lock();
                let paused = buffer.bytes > QUEUED_BYTES_PAUSE || buffer.in_flight >= IN_FLIGHT_MAX;
                buffer.reader_waits = paused;
                if !paused || self.is_closed() {
                    return;
                }
            }
            self.reader.notified().await;
        }
    }

    /// Whether the reader waits for replies to be taken.
    pub(crate) fn reading_pauses(&self) -> bool {
        self.lock().reader_waits
    }

    /// Resolves when the connection was closed from this side.
    pub(crate) async fn closing(&self) {
        while !self.is_closed() {
            self.reader.notified().await;
        }
    }

    /// Takes everything that is queued.
    pub(crate) fn take(&self) -> Outgoing {
        if self.is_closed() {
            return Outgoing::Closed;
        }
        let mut buffer = self.lock();
        if !buffer.tail.is_empty() {
            let tail = std::mem::take(&mut buffer.tail).freeze();
            buffer.chunks.push_back(tail);
        }
        buffer.writer_waits = buffer.chunks.is_empty();
        if buffer.writer_waits {
            return Outgoing::Nothing;
        }
        Outgoing::Chunks(std::mem::take(&mut buffer.chunks))
    }

    /// Waits until something is queued or the connection is closed.
    pub(crate) async fn something_queued(&self) {
        self.writer.notified().await;
    }

    /// `bytes` of what was taken have reached the socket.
    pub(crate) fn written(&self, bytes: usize) {
        let mut buffer = self.lock();
        let was_backlogged = buffer.bytes > QUEUED_BYTES_PAUSE;
        buffer.bytes = buffer.bytes.saturating_sub(bytes);
        self.wake_reader(&mut buffer);
        if was_backlogged && buffer.bytes <= QUEUED_BYTES_PAUSE {
            self.drained.notify_waiters();
        }
    }

    fn queued(&self, mut buffer: MutexGuard<'_, SendBuffer>) {
        if self.is_closed() {
            buffer.chunks.clear();
            buffer.tail = BytesMut::new();
            return;
        }
        if buffer.bytes > QUEUED_BYTES_MAX {
            let bytes = buffer.bytes;
            drop(buffer);
            tracing::warn!(peer = %self.peer, bytes, "closing a connection whose client does not read its replies");
            self.close();
            return;
        }
        let wake = std::mem::take(&mut buffer.writer_waits);
        self.wake_reader(&mut buffer);
        drop(buffer);
        if wake {
            self.writer.notify_one();
        }
    }

    fn wake_reader(&self, buffer: &mut SendBuffer) {
        if buffer.reader_waits
            && buffer.bytes <= QUEUED_BYTES_PAUSE
            && buffer.in_flight < IN_FLIGHT_MAX
        {
            buffer.reader_waits = false;
            self.reader.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, SendBuffer> {
        self.buffer.lock()
    }
}

fn push(buffer: &mut SendBuffer, bytes: Bytes) {
    buffer.bytes += bytes.len();
    if bytes.len() <= COPIED_BODY_BYTES_MAX {
        buffer.tail.extend_from_slice(&bytes);
        return;
    }
    if !buffer.tail.is_empty() {
        let tail = std::mem::take(&mut buffer.tail).freeze();
        buffer.chunks.push_back(tail);
    }
    buffer.chunks.push_back(bytes);
}

fn request_ended(buffer: &mut SendBuffer) {
    // A reply beyond those that were asked for would be a bug of a handler, not of this client.
    debug_assert!(buffer.in_flight > 0, "a reply without a request");
    buffer.in_flight = buffer.in_flight.saturating_sub(1);
}

#[cfg(test)]
mod tests;
