//! One HTTP/2 connection: its settings, its pings, and the pace at which it is read.
//!
//! The socket is read in portions, and the calls run between them, so that little data is ever
//! inside `h2`, where no limit counts it. A connection that has not logged in gets small portions,
//! and none while it has a few calls in progress. Its further calls wait in the socket and are not
//! rejected, because a client that reconnects starts all of its calls at once.
//!
//! A small send takes ten times more memory as a call than in the socket. A connection with a flood
//! of sends therefore gets smaller portions, and none while its sends wait. Its reading and writing
//! use the time budget of sends, so that consumers do not queue behind the connection.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::poll_immediate;
use h2::server::Builder;
use h2::{Ping, PingPong};
use parking_lot::Mutex;
use quorumlog_limits::{Pacer, SendOrigin};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep_until, timeout};

use super::stream;
use crate::server::grpc::authority::AuthorityFilter;
use crate::server::grpc::connection::Connection;
use crate::server::grpc::framing::{Memory, STREAM_WINDOW_BYTES};

/// The most calls in progress on one connection. A push consumer has one for each queue.
const STREAMS_MAX: u32 = 4096;
/// The flow control window after the login. It is large, so that calls which wait for their turn do
/// not block the others. Before the login, the window is HTTP/2's default of 64 KiB.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// The interval of HTTP/2 pings on a silent connection, and the time limit for the answer.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// The bytes that are read before the calls run, after and before the login.
const PORTION_BYTES: usize = 256 * 1024;
const STRANGER_PORTION_BYTES: usize = 256;
/// The number of open sends above which a connection has a flood.
const FLOOD_SENDS: usize = 64;
const FLOOD_PORTION_BYTES: usize = 32 * 1024;
/// The time after which a flood ends if its sends were neither numerous nor waiting.
const FLOOD_TIME: Duration = Duration::from_secs(1);
/// The memory of a connection's calls above which waiting sends delay the next portion.
const PUSH_BACK_BYTES: usize = 1024 * 1024;
/// The number of calls after which a connection that has not logged in is closed.
const STRANGER_CALLS_MAX: usize = 128;
/// The number of invalid streams after which any connection is closed. They start no call, so no
/// other limit counts the memory that `h2` keeps for them.
const INVALID_STREAMS_MAX: usize = 128;

/// The rest of the current portion, and the time of the latest read.
struct Portion {
    bytes: usize,
    last_read: Instant,
    /// The number of streams that this portion and all earlier portions have named.
    streams: usize,
}

impl Portion {
    /// Limits the rest of the portion to the size for a flood.
    fn shorten(&mut self) {
        self.bytes = self.bytes.min(FLOOD_PORTION_BYTES);
    }
}

/// A socket that is pending at the end of a portion. The task that refills the portion must poll it
/// again, because no waker is registered.
struct Portioned<'a, R>(AuthorityFilter<R>, &'a Mutex<Portion>);

impl<R: AsyncRead + Unpin> AsyncRead for Portioned<'_, R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut portion = self.1.lock();
        if portion.bytes == 0 {
            return Poll::Pending;
        }
        let mut limited = (&mut self.0).take(portion.bytes as u64);
        ready!(Pin::new(&mut limited).poll_read(task, buffer))?;
        (portion.bytes, portion.last_read) = (limited.limit() as usize, Instant::now());
        portion.streams = self.0.streams();
        Poll::Ready(Ok(()))
    }
}

/// Runs the tasks of one connection within the budget of the [`Pacer`].
#[derive(Clone)]
struct Paced {
    pacer: Arc<Pacer>,
    lane: Arc<tokio::sync::Mutex<()>>,
    send_lane: Arc<tokio::sync::Mutex<()>>,
    flood_end: Arc<Mutex<Option<Instant>>>,
}

impl Paced {
    fn has_flood(&self) -> bool {
        let end = *self.flood_end.lock();
        end.is_some_and(|end| Instant::now() < end)
    }

    fn note_flood(&self) {
        *self.flood_end.lock() = Some(Instant::now() + FLOOD_TIME);
    }

    /// Runs the task that reads and writes the socket.
    async fn run_io<T>(self, mut work: Pin<Box<impl Future<Output = T>>>) -> T {
        // `work` can hold a place in `send_lane`, so a wait in that lane would be a deadlock.
        let own_lane = tokio::sync::Mutex::new(());
        loop {
            let step = poll_immediate(&mut work);
            let result = if self.has_flood() {
                let budget = self.pacer.sends(SendOrigin::Single);
                budget.paced_in(&own_lane, step).await
            } else {
                self.pacer.paced_in(Some(&self.lane), step).await
            };
            if let Some(result) = result {
                return result;
            }
            futures_util::pending!();
        }
    }

    async fn run<T>(self, work: Pin<Box<impl Future<Output = T>>>) -> T {
        self.pacer.paced_in(Some(&self.lane), work).await
    }

    async fn run_send<T>(self, work: Pin<Box<impl Future<Output = T>>>, _open: Arc<()>) -> T {
        let budget = self.pacer.sends(SendOrigin::Single);
        budget.paced_in(&self.send_lane, work).await
    }

    /// Waits while the connection has many calls, and sends among them wait for memory or for time.
    /// Those waits end without further input.
    async fn push_back(&self, memory: &Memory) {
        let has_flood = self.has_flood();
        while has_flood || memory.request_bytes() > PUSH_BACK_BYTES {
            if !memory.waiting_sends.is_closed() {
                memory.waiting_sends.closed().await;
            } else if self.send_lane.try_lock().is_err() {
                drop(self.send_lane.lock().await);
            } else {
                return;
            }
            if has_flood {
                self.note_flood();
            }
        }
    }
}

/// Serves calls until the connection ends. Sends GOAWAY when the connection begins to drain.
pub(super) fn serve(
    read: impl AsyncRead + Unpin,
    write: impl AsyncWrite + Unpin,
    connection: &Arc<Connection>,
) -> impl Future<Output = Result<(), h2::Error>> {
    let paced = Paced {
        pacer: connection.service.router.node.routing.limits.pacer.clone(),
        lane: Arc::default(),
        send_lane: Arc::default(),
        flood_end: Arc::default(),
    };
    paced
        .clone()
        .run_io(Box::pin(accept_calls(read, write, connection, paced)))
}

async fn accept_calls(
    read: impl AsyncRead + Unpin,
    write: impl AsyncWrite + Unpin,
    connection: &Arc<Connection>,
    paced: Paced,
) -> Result<(), h2::Error> {
    let portion = Mutex::new(Portion {
        bytes: portion_bytes(connection),
        last_read: Instant::now(),
        streams: 0,
    });
    let read = AuthorityFilter::new(read, connection.cancellations.clone());
    let handshake = Builder::new()
        .max_concurrent_streams(STREAMS_MAX)
        .max_local_error_reset_streams(Some(INVALID_STREAMS_MAX))
        .max_header_list_size(4096)
        .initial_window_size(STREAM_WINDOW_BYTES as u32)
        .handshake(tokio::io::join(Portioned(read, &portion), write));
    let mut http2 = handshake.await?;
    let pings = http2.ping_pong().expect("the pings are taken only once");
    let mut silent = pin!(becomes_silent(pings, &portion));
    let mut admitted = pin!(connection.admission.admitted().fuse());
    let mut draining = pin!(connection.draining().fuse());
    // The calls end with the connection. If they waited for a turn to notice the end, an evicted
    // connection would keep its memory while new connections take its place.
    let (mut tasks, mut calls) = (JoinSet::new(), 0);
    // Each open send holds a clone.
    let open_sends = Arc::new(());
    loop {
        tokio::select! {
            biased;
            () = &mut admitted => {
                http2.set_target_window_size(CONNECTION_WINDOW_BYTES);
                portion.lock().bytes = PORTION_BYTES;
            }
            () = &mut draining => http2.graceful_shutdown(),
            accepted = after_ready_calls(&mut tasks, http2.accept()) => {
                let Some((request, respond)) = accepted.transpose()? else {
                    return Ok(());
                };
                calls += 1;
                let is_send = stream::is_send(&request);
                if is_send && Arc::strong_count(&open_sends) > FLOOD_SENDS {
                    paced.note_flood();
                    portion.lock().shorten();
                }
                let call = Box::pin(stream::serve(connection, request, respond));
                if is_send {
                    tasks.spawn(paced.clone().run_send(call, open_sends.clone()));
                } else {
                    tasks.spawn(paced.clone().run(call));
                }
            }
            () = once(&portion, |read| read.streams > calls + INVALID_STREAMS_MAX) => return Ok(()),
            () = refill(&portion, connection, &paced, calls) => {}
            () = &mut silent => return Ok(()),
        }
    }
}

/// Runs `io`, which reads and writes the socket, and removes the calls that have ended.
///
/// The calls of one log entry end together, but the response of the first call wakes the
/// connection, which Tokio then runs next. The connection lets the other calls run first, so that
/// their responses share one write.
async fn after_ready_calls<T>(calls: &mut JoinSet<()>, io: impl Future<Output = T>) -> T {
    let mut io = pin!(io);
    loop {
        if calls.try_join_next().is_some() && !calls.is_empty() {
            yield_now().await;
        }
        while calls.try_join_next().is_some() {}
        match futures_util::poll!(&mut io) {
            Poll::Ready(result) => return result,
            Poll::Pending => futures_util::pending!(),
        }
    }
}

fn portion_bytes(connection: &Connection) -> usize {
    if connection.admission.is_stranger() {
        STRANGER_PORTION_BYTES
    } else {
        PORTION_BYTES
    }
}

/// Resolves once `condition` holds. Must be polled after each poll of the socket.
async fn once(portion: &Mutex<Portion>, condition: impl Fn(&Portion) -> bool) {
    poll_fn(move |_| match condition(&portion.lock()) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await
}

/// Grants the next portion when it is due. Must be polled after each poll of the socket.
async fn refill(portion: &Mutex<Portion>, connection: &Connection, paced: &Paced, calls: usize) {
    once(portion, |read| read.bytes == 0).await;
    yield_now().await;
    if connection.admission.is_stranger() {
        if calls >= STRANGER_CALLS_MAX {
            connection.drain();
            return pending().await;
        }
        connection.memory.becomes_small().await;
    }
    paced.push_back(&connection.memory).await;
    portion.lock().bytes = portion_bytes(connection);
    if paced.has_flood() {
        portion.lock().shorten();
    }
}

/// Resolves when the client has not answered a ping.
async fn becomes_silent(mut pings: PingPong, portion: &Mutex<Portion>) {
    loop {
        let due = portion.lock().last_read + PING_INTERVAL;
        if due > Instant::now() {
            sleep_until(due).await;
        } else if let Err(_) | Ok(Err(_)) = timeout(PING_INTERVAL, pings.ping(Ping::opaque())).await
        {
            return;
        }
    }
}
