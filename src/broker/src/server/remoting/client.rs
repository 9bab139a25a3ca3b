//! The state of one remoting connection: its send buffer, flow control and open calls.
//!
//! Any task may queue frames. The connection's writer task drains them, and its reader task pauses
//! while too many bytes or requests are outstanding. Handlers see a [`ClientChannel`].

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use quorumlog_api::{
    Cause, ClientChannel, ClientResponse, Listener, Outcome, Owner, Principal, RequestKind,
    ServerCommand,
};
use quorumlog_limits::{Account, BACKLOG_BYTES, Buffers, UNRESERVED_BYTES_MAX, WriteClass};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::{Frame, Reply, encode_request};
use quorumlog_protocol::header::{FLAG_ONEWAY, Header};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use super::dispatch::FrameOrigin;
use super::{encode, send_back};
use crate::server::handshake::Identity;

/// Reading from a client's connection pauses while the send buffer holds more bytes than this.
pub(crate) const QUEUED_BYTES_PAUSE: usize = 1024 * 1024;
/// A connection is closed if its send buffer exceeds this number of bytes, because its client is
/// not reading.
pub(crate) const QUEUED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Reading from a client's connection pauses while this many requests are waiting for their
/// replies.
pub(crate) const IN_FLIGHT_MAX: usize = 4096;
/// The memory of a request in progress beyond its frame, in bytes.
const REQUEST_BYTES: usize = 1024;
/// A write counts as at least this many bytes, which bounds the number of writes in progress.
const WRITE_BYTES_MIN: usize = 4 * 1024;
/// Bodies of up to this many bytes are copied into the send buffer. Larger bodies are written
/// without a copy, so that records keep their reservation until they are written.
const COPIED_BODY_BYTES_MAX: usize = UNRESERVED_BYTES_MAX;
/// The send buffer preallocates `REPLY_BYTES` for each request in flight, up to this many requests.
const PREALLOCATED_REPLIES_MAX: usize = 16;
const REPLY_BYTES: usize = 512;

const _: () = assert!(QUEUED_BYTES_PAUSE < QUEUED_BYTES_MAX);

/// One client connection, shared by all tasks that send on it.
pub(crate) struct Client {
    /// An identifier of the connection that is unique within this process.
    pub id: u64,
    pub peer: SocketAddr,
    pub principal: Principal,
    /// See [`Caller::is_peer`](quorumlog_api::Caller::is_peer).
    pub is_peer: bool,
    /// The connection's share of `maxClientBufferBytes`.
    pub account: Account,
    buffer: Mutex<SendBuffer>,
    closed: AtomicBool,
    /// Wakes the writer task when data is queued or the connection closes.
    writer: Notify,
    /// Wakes the reader task when it may resume or the connection closes.
    reader: Notify,
    /// Wakes waiting handlers when the backlog clears or the connection closes.
    drained: Notify,
    calls: Calls,
}

/// The broker's requests to the client that await a response, by `opaque`.
#[derive(Default)]
struct Calls {
    last_opaque: AtomicI32,
    waiting: Mutex<BTreeMap<i32, oneshot::Sender<Frame>>>,
}

/// Removes a call from [`Calls`] when its future completes or is dropped.
struct OpenCall<'a>(&'a Client, i32);

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.calls.waiting.lock().remove(&self.1);
    }
}

/// The unwritten data and the flow control state of a connection.
#[derive(Default)]
struct SendBuffer {
    chunks: VecDeque<Bytes>,
    /// Small frames, coalesced until the writer takes them or a large body follows.
    tail: BytesMut,
    /// The number of unwritten bytes, including the bytes that the writer has taken.
    bytes: usize,
    in_flight: usize,
    /// The size of the receive buffer, in bytes.
    input_bytes: usize,
    /// The memory of the requests in progress, and of the writes among them by class, in bytes.
    request_bytes: usize,
    write_bytes: [usize; 2],
    writer_waits: bool,
    reader_waits: bool,
    /// The end of a pause for the client's rate of writes.
    resumes_at: Option<Instant>,
}

impl SendBuffer {
    fn seal_tail(&mut self) {
        if !self.tail.is_empty() {
            let tail = std::mem::take(&mut self.tail).freeze();
            self.chunks.push_back(tail);
        }
    }

    fn is_full(&self) -> bool {
        self.bytes > QUEUED_BYTES_PAUSE || self.in_flight >= IN_FLIGHT_MAX
    }
}

/// The result of polling the send buffer.
pub(crate) enum Outgoing {
    Chunks(VecDeque<Bytes>),
    Nothing,
    Closed,
}

impl Client {
    /// Creates the state of a new connection.
    pub(crate) fn of(identity: Identity, buffers: &Arc<Buffers>) -> Client {
        Client {
            id: identity.id,
            peer: identity.peer,
            principal: identity.principal,
            is_peer: identity.is_peer,
            account: buffers.open(identity.id, Owner::of_address(identity.peer.ip())),
            buffer: Mutex::new(SendBuffer::default()),
            closed: AtomicBool::new(false),
            writer: Notify::new(),
            reader: Notify::new(),
            drained: Notify::new(),
            calls: Calls::default(),
        }
    }

    /// Returns a connection of an admin on loopback, without limits.
    #[cfg(test)]
    pub(crate) fn local(id: u64) -> Arc<Client> {
        let limits = quorumlog_limits::Limits::new(&Default::default());
        let identity = Identity {
            id,
            peer: ([127, 0, 0, 1], 4000).into(),
            principal: Principal::Admin,
            is_peer: false,
            refusal: None,
        };
        Arc::new(Client::of(identity, &limits.buffers))
    }

    /// Records the size of the receive buffer.
    pub(crate) fn set_input_bytes(&self, bytes: usize) {
        let mut buffer = self.lock();
        buffer.input_bytes = bytes;
        self.update_account(&buffer);
    }

    fn update_account(&self, buffer: &SendBuffer) {
        let held = buffer.input_bytes + buffer.request_bytes + buffer.bytes;
        self.account.set(held, buffer.write_bytes);
    }

    /// Delivers the client's response to the call that waits for it. Other responses are dropped.
    pub(crate) fn answered(&self, answer: Frame) {
        let waiting = self.calls.waiting.lock().remove(&answer.header.opaque);
        if let Some(waiting) = waiting {
            let _ = waiting.send(answer);
        }
    }

    /// Queues a reply without blocking. Closes the connection if the send buffer exceeds its limit.
    fn send(&self, reply: Reply, cost: Cost) {
        let mut buffer = self.lock();
        if buffer.tail.is_empty() {
            let replies = buffer.in_flight.clamp(1, PREALLOCATED_REPLIES_MAX);
            buffer.tail.reserve(replies * REPLY_BYTES);
        }
        let before = buffer.tail.len();
        reply.encode_head(&mut buffer.tail);
        buffer.bytes += buffer.tail.len() - before;
        push(&mut buffer, reply.body);
        request_ended(&mut buffer, cost);
        self.queued(buffer);
    }

    /// Queues an encoded request from the broker to the client.
    pub fn send_frame(&self, frame: Bytes) {
        let mut buffer = self.lock();
        push(&mut buffer, frame);
        self.queued(buffer);
    }

    fn send_request(&self, opaque: i32, flag: i32, command: ServerCommand) {
        let (code, ext, body) = encode::command(command);
        let mut frame = BytesMut::new();
        encode_request(code, opaque, flag, &ext, &body, &mut frame);
        self.send_frame(frame.freeze());
    }

    fn next_opaque(&self) -> i32 {
        self.calls.last_opaque.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns whether no request is in flight and all replies are written.
    pub fn is_idle(&self) -> bool {
        let buffer = self.lock();
        buffer.bytes == 0 && buffer.in_flight == 0
    }

    /// Waits until flow control allows reading, or until the connection is closed.
    pub(crate) async fn may_read(&self) {
        let resumes_at = self.lock().resumes_at;
        if let Some(time) = resumes_at {
            // The future is boxed to keep the task of an ordinary connection small.
            Box::pin(sleep_until(time)).await;
            self.lock().resumes_at = None;
        }
        loop {
            {
                let mut buffer = self.lock();
                let paused = buffer.is_full();
                buffer.reader_waits = paused;
                if !paused || self.is_closed() {
                    return;
                }
            }
            self.reader.notified().await;
        }
    }

    /// Returns whether [`Client::may_read`] would wait.
    pub(crate) fn is_paused(&self) -> bool {
        let buffer = self.lock();
        buffer.is_full() || buffer.resumes_at.is_some()
    }

    /// Returns whether flow control has paused the reader task.
    pub(crate) fn is_reading_paused(&self) -> bool {
        self.lock().reader_waits
    }

    /// Resolves when this side has closed the connection. Only the reader task may call this
    /// method.
    pub(crate) async fn closing(&self) {
        while !self.is_closed() {
            self.reader.notified().await;
        }
    }

    /// Removes and returns all queued data.
    pub(crate) fn take(&self) -> Outgoing {
        if self.is_closed() {
            return Outgoing::Closed;
        }
        let mut buffer = self.lock();
        buffer.seal_tail();
        buffer.writer_waits = buffer.chunks.is_empty();
        if buffer.writer_waits {
            return Outgoing::Nothing;
        }
        Outgoing::Chunks(std::mem::take(&mut buffer.chunks))
    }

    /// Waits until data is queued or the connection is closed.
    pub(crate) async fn wait_queued(&self) {
        self.writer.notified().await;
    }

    /// Records that the writer task has written `bytes` bytes to the socket.
    pub(crate) fn written(&self, bytes: usize) {
        let mut buffer = self.lock();
        let was_backlogged = buffer.bytes > BACKLOG_BYTES;
        buffer.bytes = buffer.bytes.saturating_sub(bytes);
        self.update_account(&buffer);
        self.wake_reader(&mut buffer);
        if was_backlogged && buffer.bytes <= BACKLOG_BYTES {
            self.drained.notify_waiters();
        }
    }

    fn queued(&self, mut buffer: MutexGuard<'_, SendBuffer>) {
        if self.is_closed() || self.account.is_evicted() {
            drop(buffer);
            return self.close();
        }
        self.update_account(&buffer);
        if buffer.bytes > QUEUED_BYTES_MAX {
            let bytes = buffer.bytes;
            drop(buffer);
            tracing::warn!(
                peer = %self.peer, bytes,
                "closing a connection whose client does not read its replies"
            );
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

    async fn wait_until(&self, condition: impl Fn() -> bool) {
        loop {
            // Registered before the check, so that no notification is missed.
            let changed = self.drained.notified();
            if condition() {
                return;
            }
            changed.await;
        }
    }

    /// Describes the connection for the requests that arrive on it.
    pub(crate) fn origin(self: &Arc<Self>, listener: Listener) -> FrameOrigin {
        FrameOrigin {
            principal: self.principal,
            is_peer: self.is_peer,
            address: self.peer,
            listener,
            channel: Some(self.clone()),
        }
    }

    fn wake_reader(&self, buffer: &mut SendBuffer) {
        if buffer.reader_waits && !buffer.is_full() {
            buffer.reader_waits = false;
            self.reader.notify_one();
        }
    }

    fn lock(&self) -> MutexGuard<'_, SendBuffer> {
        self.buffer.lock()
    }
}

impl ClientChannel for Client {
    fn id(&self) -> u64 {
        self.id
    }

    fn address(&self) -> SocketAddr {
        self.peer
    }

    fn pause(&self, time: Duration) {
        self.lock().resumes_at = Some(Instant::now() + time);
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        {
            let mut buffer = self.lock();
            buffer.chunks.clear();
            buffer.tail = BytesMut::new();
            (buffer.bytes, buffer.input_bytes) = (0, 0);
            self.update_account(&buffer);
        }
        self.writer.notify_one();
        self.reader.notify_one();
        self.drained.notify_waiters();
    }

    fn is_backlogged(&self) -> bool {
        !self.is_closed() && self.lock().bytes > BACKLOG_BYTES
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until(|| self.is_closed()))
    }

    fn drained(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until(|| !self.is_backlogged()))
    }

    fn push(&self, command: ServerCommand) {
        self.send_request(self.next_opaque(), FLAG_ONEWAY, command);
    }

    fn call(&self, command: ServerCommand) -> BoxFuture<'_, Option<Outcome>> {
        Box::pin(async move {
            let needs_reply = matches!(
                command,
                ServerCommand::Admin { .. } | ServerCommand::RunningInfo { .. }
            );
            let opaque = self.next_opaque();
            let (answer, answered) = oneshot::channel();
            self.calls.waiting.lock().insert(opaque, answer);
            let _call = OpenCall(self, opaque);
            self.send_request(opaque, 0, command);
            let answer = tokio::select! {
                answer = answered => answer.ok()?,
                () = self.closed() => return None,
            };
            Some(match answer.header.code {
                _ if needs_reply => Ok(Reply::from(answer).into()),
                response::SUCCESS => Ok(ClientResponse::Done),
                code => Err(Cause::Failed.refusal(format!("the client answered with code {code}"))),
            })
        })
    }
}

/// The memory that a request in progress counts for, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    bytes: usize,
    /// The amount that counts as a write in progress. It is 0 for a read.
    pub write_bytes: usize,
    pub class: WriteClass,
}

impl Cost {
    pub fn of(kind: RequestKind, frame_bytes: usize) -> Cost {
        // A poll does not keep its frame, and has limits of its own for each kind of wait.
        if kind.is_poll() {
            return Cost::default();
        }
        let bytes = frame_bytes + REQUEST_BYTES;
        let write_bytes = usize::from(kind.is_write()) * bytes.max(WRITE_BYTES_MIN);
        Cost {
            bytes,
            write_bytes,
            class: WriteClass::of(kind),
        }
    }
}

/// A request in flight on a connection. It counts against [`IN_FLIGHT_MAX`] until it is answered or
/// dropped. One-way requests count too, so they cannot bypass flow control.
pub(crate) struct ReplySlot {
    /// The connection that awaits the reply, or `None` once the reply is queued.
    client: Option<Arc<Client>>,
    one_way: bool,
    /// Whether the client would take an error as a success. See [`send_back`].
    ignores_errors: bool,
    cost: Cost,
}

impl ReplySlot {
    /// Starts a request. Its frame has just left the receive buffer.
    pub fn new(client: &Arc<Client>, one_way: bool, cost: Cost) -> ReplySlot {
        let mut buffer = client.lock();
        buffer.in_flight += 1;
        buffer.request_bytes += cost.bytes;
        buffer.write_bytes[cost.class as usize] += cost.write_bytes;
        buffer.input_bytes = buffer.input_bytes.saturating_sub(cost.bytes);
        client.update_account(&buffer);
        ReplySlot {
            client: Some(client.clone()),
            one_way,
            ignores_errors: false,
            cost,
        }
    }

    /// Starts the request that has this header.
    pub fn for_request(client: &Arc<Client>, header: &Header, cost: Cost) -> ReplySlot {
        let mut slot = ReplySlot::new(client, header.is_oneway(), cost);
        slot.ignores_errors = send_back::ignores_errors(header);
        slot
    }

    /// Queues the reply. Discards it if the request is one-way, or if it is an error that the
    /// client would take as a success.
    pub fn send(mut self, reply: Reply) {
        if self.ignores_errors
            && reply.code != response::SUCCESS
            && let Some(client) = &self.client
        {
            send_back::log_withheld(client.peer, &reply);
            return;
        }
        if let Some(client) = self.client.take_if(|_| !self.one_way) {
            client.send(reply, self.cost);
        }
    }
}

impl Drop for ReplySlot {
    fn drop(&mut self) {
        if let Some(client) = &self.client {
            let mut buffer = client.lock();
            request_ended(&mut buffer, self.cost);
            client.update_account(&buffer);
            client.wake_reader(&mut buffer);
        }
    }
}

fn push(buffer: &mut SendBuffer, bytes: Bytes) {
    buffer.bytes += bytes.len();
    if bytes.len() <= COPIED_BODY_BYTES_MAX {
        buffer.tail.extend_from_slice(&bytes);
        return;
    }
    buffer.seal_tail();
    buffer.chunks.push_back(bytes);
}

fn request_ended(buffer: &mut SendBuffer, cost: Cost) {
    buffer.request_bytes -= cost.bytes;
    buffer.write_bytes[cost.class as usize] -= cost.write_bytes;
    // Only a bug in the broker can cause a reply without a request. No client input can.
    debug_assert!(buffer.in_flight > 0, "a reply without a request");
    buffer.in_flight = buffer.in_flight.saturating_sub(1);
}

#[cfg(test)]
mod tests;
