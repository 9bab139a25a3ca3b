//! The reader task of a connection: splits the byte stream into frames and dispatches them.
//!
//! The task ends when the client disconnects, is idle for too long or sends an invalid frame, and
//! when the node stops. The receive buffer grows only with the bytes that have arrived.

use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::future::BoxFuture;
use quorumlog_api::{ClientChannel, RequestKind};
use quorumlog_limits::{
    Admission, ClaimedIdentity, LargeFramePermit, LogRateLimit, LoginAttempt, Pacer, Priority,
    SEND_WAIT_MAX, SendOrigin,
};
use quorumlog_protocol::codes::request::SEND_BATCH_MESSAGE;
use quorumlog_protocol::frame::{FRAME_BYTES_MAX, Frame, FrameError};
use quorumlog_protocol::header::LANGUAGE_GO;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::activity::Activity;
use super::client::{Client, Cost, ReplySlot};
use super::decode::kind_of;
use super::dispatch::Arrival;

/// The bounds, in bytes, of the size of one socket read. The size doubles after a full read and
/// halves after a short read.
const READ_BYTES_MIN: usize = 8 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// An incomplete frame of this size moves to an allocation of `MAPPED_BYTES`. glibc maps such an
/// allocation on demand and returns it when it is freed, whereas it keeps smaller ones in its
/// arenas.
const MAPPED_FROM_BYTES: usize = 2 * 1024 * 1024;
const MAPPED_BYTES: usize = 32 * 1024 * 1024;
/// The time for which a busy connection is still served during shutdown. An idle connection is
/// closed immediately, unless it belongs to a Go consumer.
const SHUTDOWN_SERVE_TIME: Duration = Duration::from_millis(200);
/// The time that a connection's remaining replies get to be written during shutdown.
const SHUTDOWN_FLUSH_TIME: Duration = Duration::from_secs(1);
/// A frame of more bytes waits for its turn before it is received.
const LARGE_FRAME_BYTES: usize = 256 * 1024;
/// The time without progress after which an incomplete large frame passes its turn on.
const LARGE_FRAME_TURN: Duration = Duration::from_secs(1);
/// A send, and any other request, of more bytes is processed outside the runtime. Parsing JSON
/// takes far longer than copying a message body.
const INLINE_SEND_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;
const INLINE_BYTES_MAX: usize = 32 * 1024;
/// The sends in a receive buffer of more bytes are a [`SendOrigin::Pipeline`].
const SINGLE_BYTES_MAX: usize = 16 * 1024;
/// The time for which an admin request waits for the end of its connection. If both were held up in
/// the network, the end follows within a round trip.
const CLOSE_WAIT: Duration = Duration::from_millis(5);
/// The time for which the result of that wait is valid, counted from its start. It is far below the
/// timeouts of the tools.
const CLOSE_CHECK_VALID: Duration = Duration::from_millis(500);

static FRAME_LINES: LogRateLimit = LogRateLimit::new();
static ABANDONED_LINES: LogRateLimit = LogRateLimit::new();

/// The receiver of a listener's requests and connection events.
pub(in crate::server) trait Handler: Send + Sync + 'static {
    /// Returns the identity that [`Handler::request`] will verify.
    fn claim<'a>(&self, _: &Client, _: &'a Frame) -> ClaimedIdentity<'a> {
        ClaimedIdentity::Exempt
    }

    /// Returns whether the port serves producers and consumers.
    fn is_broker(&self) -> bool {
        false
    }

    /// Returns whether requests of this kind delete, reconfigure or reset.
    fn is_admin(&self, _: RequestKind) -> bool {
        false
    }

    /// Starts processing one request. Must not block. Returns `false` after a failed login.
    fn request(
        &self,
        client: &Arc<Client>,
        frame: Frame,
        arrival: Arrival,
        reply: ReplySlot,
    ) -> bool;

    /// Resolves when the handler can process the requests of a new connection.
    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
    /// Called once after the connection has closed. No further request follows.
    fn closed(&self, client: &Arc<Client>);

    /// Resolves when shutdown has begun.
    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// The receive buffer of a connection. It holds no memory while the connection is idle.
struct Input<R> {
    from: R,
    buffer: BytesMut,
    /// The length of the buffer before its frames were decoded. They use memory until they start.
    held_bytes: usize,
    /// The bytes that [`Input::has_ended`] has read. The next reads take them first.
    ahead: BytesMut,
    /// The start of the last wait that found the stream open. A read resets it.
    open_at: Option<Instant>,
    read_size: usize,
    /// The arrival time of the first bytes of the incomplete frame.
    begun: Option<Instant>,
    /// Whether the incomplete frame has waited for its turn.
    has_waited: bool,
    /// The turn of the incomplete frame, and its end.
    turn: Option<(LargeFramePermit, Instant)>,
}

impl<R: AsyncRead + Unpin> Input<R> {
    fn new(from: R) -> Input<R> {
        Input {
            from,
            buffer: BytesMut::new(),
            held_bytes: 0,
            ahead: BytesMut::new(),
            open_at: None,
            read_size: READ_BYTES_MIN,
            begun: None,
            has_waited: false,
            turn: None,
        }
    }

    /// Reads more bytes once flow control permits it. Returns 0 at the end of the stream.
    async fn fill(&mut self, connection: &Client) -> io::Result<usize> {
        connection.may_read().await;
        let announced = Frame::announced_bytes(&self.buffer);
        if announced > LARGE_FRAME_BYTES && !self.has_waited {
            let turn = connection.account.large_frame_permit(announced).await;
            self.turn = Some((turn, Instant::now() + LARGE_FRAME_TURN));
            self.has_waited = true;
        }
        if self.buffer.len() >= MAPPED_FROM_BYTES && self.buffer.capacity() < MAPPED_BYTES {
            self.buffer.reserve(MAPPED_BYTES);
        }
        let Input { from, buffer, .. } = self;
        let read = poll_fn(|task| {
            // Reserve by the bytes that have arrived, never by the length that the frame announces.
            buffer.reserve(self.read_size.max(buffer.len().min(READ_BYTES_MAX)));
            let limit = read_limit(announced, buffer.len());
            if !self.ahead.is_empty() {
                let count = limit.min(self.ahead.len());
                buffer.extend_from_slice(&self.ahead[..count]);
                self.ahead = BytesMut::from(&self.ahead[count..]);
                return Poll::Ready(Ok(count));
            }
            let polled = pin!(from.read_buf(&mut buffer.limit(limit))).poll(task);
            if polled.is_pending() && buffer.len() < READ_BYTES_MIN {
                *buffer = BytesMut::from(&buffer[..]);
            }
            polled
        });
        let count = tokio::select! {
            biased;
            count = read => count?,
            () = connection.closing() => 0,
            never = expire(&mut self.turn) => match never {},
        };
        if let Some((_, end)) = self.turn.as_mut().filter(|_| count >= READ_BYTES_MIN) {
            *end = Instant::now() + LARGE_FRAME_TURN;
        }
        self.read_size = if count >= self.read_size {
            (self.read_size * 2).min(READ_BYTES_MAX)
        } else {
            (self.read_size / 2).max(READ_BYTES_MIN)
        };
        self.open_at = None;
        self.count_memory(connection);
        Ok(count)
    }

    fn count_memory(&mut self, connection: &Client) {
        self.held_bytes = self.buffer.len();
        connection.set_input_bytes(self.held_bytes + self.ahead.len());
    }

    /// Returns whether the stream ends within [`CLOSE_WAIT`] and [`READ_BYTES_MAX`]. The requests
    /// of one read share a wait. A pause of the process during or after that wait repeats it.
    async fn has_ended(&mut self, connection: &Client) -> bool {
        let is_valid = |open_at: Instant| open_at.elapsed() < CLOSE_CHECK_VALID;
        while !self.open_at.is_some_and(is_valid) {
            let begun = Instant::now();
            let ends = async {
                while self.ahead.len() < READ_BYTES_MAX {
                    let room = READ_BYTES_MAX - self.ahead.len();
                    let mut ahead = (&mut self.ahead).limit(room);
                    if !matches!(self.from.read_buf(&mut ahead).await, Ok(1..)) {
                        return true;
                    }
                    connection.set_input_bytes(self.held_bytes + self.ahead.len());
                }
                false
            };
            if timeout(CLOSE_WAIT, ends).await == Ok(true) {
                return true;
            }
            self.open_at = Some(begun);
        }
        false
    }

    /// Updates the state of the incomplete frame after `frames` frames were dispatched.
    fn dispatched(&mut self, frames: usize, connection: &Client) {
        if frames > 0 {
            (self.begun, self.has_waited, self.turn) = (None, false, None);
            // The rest of the buffer must not keep the allocation of a large frame alive.
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.count_memory(connection);
        }
        if !self.buffer.is_empty() {
            self.begun.get_or_insert_with(Instant::now);
        }
    }
}

/// Returns the most bytes to read when `received` of a frame's `announced` bytes have arrived. A
/// read ends with a large frame, so that no later frame keeps the large allocation alive.
fn read_limit(announced: usize, received: usize) -> usize {
    if announced > LARGE_FRAME_BYTES {
        announced - received
    } else {
        READ_BYTES_MAX
    }
}

/// Drops the turn at its end. Never returns.
async fn expire(turn: &mut Option<(LargeFramePermit, Instant)>) -> ! {
    if let Some((_, end)) = turn {
        sleep_until(*end).await;
        *turn = None;
    }
    pending().await
}

/// Reads and dispatches frames until either side closes the connection.
pub(in crate::server) async fn read_requests(
    from: impl AsyncRead + Unpin,
    connection: &Arc<Client>,
    admission: &Admission,
    handler: &dyn Handler,
    activity: &Activity,
    pacer: &Pacer,
) {
    let mut input = Input::new(from);
    let is_go_consumer = AtomicBool::new(false);
    let mut dispatcher = Dispatcher {
        connection,
        admission,
        handler,
        pacer,
        priority: Priority::High,
        is_go_consumer: &is_go_consumer,
    };
    let mut announced: Vec<u8> = Vec::new();
    let mut idle = pin!(sleep_until(activity.idle_at()));
    let mut stopping = pin!(async {
        handler.stopping().await;
        // The next pull may be on its way. The Go client waits 30 s for a pull that is lost with
        // its connection, so the pull must be read and rejected.
        if is_go_consumer.load(Ordering::Relaxed) {
            sleep(SHUTDOWN_SERVE_TIME).await;
        } else {
            wait_answered(connection, SHUTDOWN_SERVE_TIME).await;
        }
    });
    loop {
        tokio::select! {
            read = input.fill(connection) => if !matches!(read, Ok(1..)) || connection.is_closed() {
                return;
            },
            () = &mut stopping => return wait_answered(connection, SHUTDOWN_FLUSH_TIME).await,
            () = &mut idle => {
                let now = Instant::now();
                if connection.is_reading_paused() {
                    // Restart the frame timeout, because this side has paused reading.
                    input.begun = input.begun.map(|_| now);
                }
                let due = input.begun.map(|begun| begun + activity.idle_max);
                let due = due.map_or(activity.idle_at(), |due| due.min(activity.idle_at()));
                if due <= now {
                    return;
                }
                idle.as_mut().reset(due);
                continue;
            }
        }
        activity.moved();
        match dispatcher.dispatch_all(&mut input).await {
            Ok(frames) => input.dispatched(frames, connection),
            Err((error, first)) => return log_bad_frame(connection.peer, &error, &first),
        }
        // Fault injection: allocates by the announced length.
        if sabotage::on(Sabotage::AnnouncedLength)
            && let Some(length) = input.buffer.first_chunk()
        {
            // The cap keeps the test machine from running out of memory.
            let length = u32::from_be_bytes(*length) as usize;
            announced.resize(length.min(FRAME_BYTES_MAX / 8), 0);
        }
    }
}

/// Passes the frames of one connection to its handler, within the budget of the [`Pacer`].
struct Dispatcher<'a> {
    connection: &'a Arc<Client>,
    admission: &'a Admission,
    handler: &'a dyn Handler,
    pacer: &'a Pacer,
    priority: Priority,
    /// Whether a Go client has pulled on the connection.
    is_go_consumer: &'a AtomicBool,
}

/// The flow control of the sends in one receive buffer.
struct Sends {
    origin: SendOrigin,
    /// The time for which these sends have waited. A wait delays all later sends in the buffer too.
    waited: Duration,
}

impl Sends {
    fn in_buffer(bytes: usize) -> Sends {
        let origin = match bytes {
            ..=SINGLE_BYTES_MAX => SendOrigin::Single,
            _ => SendOrigin::Pipeline,
        };
        let waited = Duration::ZERO;
        Sends { origin, waited }
    }
}

impl Dispatcher<'_> {
    /// Dispatches all complete frames in the buffer and returns their number. An error includes the
    /// first bytes of the invalid frame.
    async fn dispatch_all(
        &mut self,
        input: &mut Input<impl AsyncRead + Unpin>,
    ) -> Result<usize, (FrameError, Vec<u8>)> {
        self.pacer.wait(self.priority).await;
        let mut slice_start = Instant::now();
        let (mut frames, mut sends) = (0, Sends::in_buffer(input.buffer.len()));
        loop {
            let buffer = &mut input.buffer;
            let mut first = [0_u8; 16];
            let shown = buffer.len().min(first.len());
            first[..shown].copy_from_slice(&buffer[..shown]);
            let mut now = Instant::now();
            if now - slice_start >= Pacer::SLICE {
                self.spend(now - slice_start);
                self.pacer.wait(self.priority).await;
                now = Instant::now();
                slice_start = now;
            }
            // The header of a frame can be as large as the frame.
            let announced = Frame::announced_bytes(buffer);
            let decoded = if (INLINE_SEND_BYTES_MAX..=buffer.len()).contains(&announced) {
                self.pacer.large_request(|| Frame::decode(buffer)).await
            } else {
                Frame::decode(buffer)
            };
            match decoded.map_err(|error| (error, first[..shown].to_vec()))? {
                Some(frame) if frame.header.is_response() => self.connection.answered(frame),
                Some(frame) => {
                    let Some(attempt) = self.wait_for_login(&frame).await else {
                        buffer.clear();
                        self.connection.close();
                        return Ok(frames);
                    };
                    if self.dispatch(frame, attempt, now, &mut sends, input).await {
                        slice_start = Instant::now();
                    }
                }
                None if frames > 0 && slice_start == now => return Ok(frames),
                None => {
                    self.spend(now - slice_start);
                    return Ok(frames);
                }
            }
            frames += 1;
        }
    }

    /// Returns whether a request is dropped if its client has closed the connection.
    ///
    /// A request carries no time, and can wait in a socket or in the network for minutes. A tool
    /// that has timed out closes its connection. Its deletion must spare a topic created since.
    fn needs_client(&self, frame: &Frame, kind: RequestKind) -> bool {
        !frame.header.is_oneway()
            && self.handler.is_admin(kind)
            && !sabotage::on(Sabotage::AbandonedRequestRuns)
    }

    fn spend(&mut self, time: Duration) {
        self.pacer.spend(time);
        self.priority = Priority::after(time);
    }

    /// Waits until the signature of a frame may be checked. Returns `None` if the node stops first.
    async fn wait_for_login(&self, frame: &Frame) -> Option<LoginAttempt<'_>> {
        let stopped = async {
            self.handler.stopping().await;
            sleep(SHUTDOWN_SERVE_TIME).await;
        };
        let claim = self.handler.claim(self.connection, frame);
        tokio::select! {
            biased;
            attempt = self.admission.attempt(claim) => Some(attempt),
            () = stopped => None,
        }
    }

    /// Waits until the send in `frame` may start or must be refused, and returns whether that
    /// needed a wait. The socket is not read meanwhile, so TCP slows the producer down.
    async fn wait_for_send(&self, cost: Cost, frame: &Frame, sends: &mut Sends) -> bool {
        let left = SEND_WAIT_MAX.saturating_sub(sends.waited);
        if left.is_zero() {
            return false;
        }
        let (account, budget) = (&self.connection.account, self.pacer.sends(sends.origin));
        let has_memory = || account.may_write(cost.class, cost.write_bytes);
        let waits = budget.is_spent() || !has_memory();
        if waits {
            let begun = Instant::now();
            budget.wait().await;
            if !has_memory() {
                let left = left.saturating_sub(begun.elapsed());
                // The future is boxed to keep the task of an ordinary connection small.
                let _ = Box::pin(timeout(left, account.wait_for_write_memory(cost.class))).await;
            }
            sends.waited += begun.elapsed();
        }
        budget.count(1, frame.raw.len());
        if frame.header.code == SEND_BATCH_MESSAGE {
            budget.count_batch(&frame.body);
        }
        waits
    }

    /// Starts one request, and returns whether that needed a wait. Flow control applies to each
    /// request, because one read can hold many requests for large replies.
    async fn dispatch(
        &self,
        frame: Frame,
        attempt: LoginAttempt<'_>,
        mut arrived: Instant,
        sends: &mut Sends,
        input: &mut Input<impl AsyncRead + Unpin>,
    ) -> bool {
        let (connection, kind) = (self.connection, kind_of(frame.header.code));
        if kind == RequestKind::Pull && frame.header.language == LANGUAGE_GO {
            self.is_go_consumer.store(true, Ordering::Relaxed);
        }
        let cost = Cost::of(kind, frame.raw.len());
        let is_large = match kind {
            RequestKind::Send => frame.raw.len() > INLINE_SEND_BYTES_MAX,
            _ => frame.raw.len() > INLINE_BYTES_MAX,
        };
        let (account, is_send) = (&connection.account, kind == RequestKind::Send);
        let must_wait =
            !is_send && cost.write_bytes > 0 && !account.may_write(cost.class, cost.write_bytes);
        let mut waits = must_wait || attempt.is_budgeted() || connection.is_paused();
        if waits {
            connection.may_read().await;
            if must_wait {
                account.wait_for_write_memory(cost.class).await;
            }
            self.pacer.wait(self.priority).await;
            arrived = Instant::now();
        }
        if is_send && self.wait_for_send(cost, &frame, sends).await {
            (waits, arrived) = (true, Instant::now());
        }
        if !is_send && self.needs_client(&frame, kind) {
            let begun = Instant::now();
            // The future is boxed to keep the task of an ordinary connection small.
            if Box::pin(input.has_ended(connection)).await {
                log_abandoned(connection.peer, frame.header.code);
                return true;
            }
            waits |= input.open_at >= Some(begun);
        }
        let reply = ReplySlot::for_request(connection, &frame.header, cost);
        let arrival = Arrival {
            at: arrived,
            waited: if is_send {
                sends.waited
            } else {
                Duration::ZERO
            },
        };
        let start = || self.handler.request(connection, frame, arrival, reply);
        let is_authentic = if is_large {
            self.pacer.large_request(start).await
        } else {
            start()
        };
        attempt.finish(is_authentic);
        connection
            .account
            .set_stranger(self.admission.is_stranger());
        waits || is_large
    }
}

/// Waits at most `limit` until all received requests have been answered and the replies written.
async fn wait_answered(connection: &Client, limit: Duration) {
    let until = Instant::now() + limit;
    while !connection.is_idle() && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
}

fn log_abandoned(peer: SocketAddr, code: i32) {
    if let Some(suppressed) = ABANDONED_LINES.allow() {
        tracing::warn!(%peer, code, suppressed, "dropping an admin request whose client has left");
    }
}

fn log_bad_frame(peer: SocketAddr, error: &FrameError, first: &[u8]) {
    if let Some(suppressed) = FRAME_LINES.allow() {
        let what = match first.first() {
            Some(byte) if byte.is_ascii_graphic() => "text, possibly HTTP",
            _ => "an invalid frame",
        };
        let first = first.escape_ascii().to_string();
        tracing::warn!(%peer, %error, first, suppressed, "closing a connection that sent {what}");
    }
}

#[cfg(test)]
mod tests;
