//! The reader task of a connection: splits the byte stream into frames and dispatches them.
//!
//! The task ends when the client disconnects, is idle for too long or sends an invalid frame, and
//! when the node stops. The receive buffer grows only with the bytes that have arrived.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures_util::future::BoxFuture;
use quorumlog_raft::sabotage::{self, Sabotage};
use tokio::net::tcp::OwnedReadHalf;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, sleep_until};

use super::activity::Activity;
use super::client::{Client, ReplySlot};
use super::partial_frames::PartialFramesShare;
use crate::api::ClientChannel;
use crate::config::Access;
use crate::protocol::frame::{FRAME_BYTES_MAX, Frame, FrameError};
use crate::server::log_rate_limit::LogRateLimit;

/// The bounds, in bytes, of the size of one socket read. The size doubles after a full read and
/// halves after a short read.
const READ_BYTES_MIN: usize = 8 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// The time for which a busy connection is still served during shutdown. An idle connection is
/// closed immediately.
const SHUTDOWN_SERVE_TIME: Duration = Duration::from_millis(200);
/// The time that a connection's remaining replies get to be written during shutdown.
const SHUTDOWN_FLUSH_TIME: Duration = Duration::from_secs(1);
/// The longest time that the reader task dispatches requests without yielding to other tasks.
const TIME_SLICE: Duration = Duration::from_millis(1);

static FRAME_LINES: LogRateLimit = LogRateLimit::new();

/// The receiver of a listener's requests and connection events.
pub(in crate::server) trait Handler: Send + Sync + 'static {
    /// Starts processing one request. Must not block.
    fn request(&self, client: &Arc<Client>, frame: Frame, arrived: Instant, reply: ReplySlot);
    /// Called once after the connection has closed. No further request follows.
    fn closed(&self, client: &Arc<Client>);
    fn access(&self) -> &Access;
    /// Resolves when shutdown has begun.
    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// Reads and dispatches frames until either side closes the connection.
pub(in crate::server) async fn read_requests(
    read: OwnedReadHalf,
    connection: &Arc<Client>,
    handler: &dyn Handler,
    activity: &Activity,
    mut part: PartialFramesShare,
) {
    // An idle connection holds no buffer memory.
    let mut buffer = BytesMut::new();
    let mut read_size = READ_BYTES_MIN;
    // The arrival time of the first bytes of the incomplete frame.
    let mut begun: Option<Instant> = None;
    let mut announced: Vec<u8> = Vec::new();
    let idle = sleep_until(activity.idle_at());
    tokio::pin!(idle);
    let stopping = async {
        handler.stopping().await;
        wait_answered(connection, SHUTDOWN_SERVE_TIME).await;
    };
    tokio::pin!(stopping);
    loop {
        let wait = async {
            connection.may_read().await;
            tokio::select! {
                ready = read.readable() => ready.is_ok() && !connection.is_closed(),
                () = connection.closing() => false,
            }
        };
        tokio::select! {
            is_open = wait => if !is_open { return },
            () = &mut stopping => return wait_answered(connection, SHUTDOWN_FLUSH_TIME).await,
            () = &mut idle => {
                let now = Instant::now();
                if connection.is_reading_paused() {
                    // Restart the frame timeout, because this side has paused reading.
                    begun = begun.map(|_| now);
                }
                let due = begun.map(|begun| begun + activity.idle_max);
                let due = due.map_or(activity.idle_at(), |due| due.min(activity.idle_at()));
                if due <= now {
                    return;
                }
                idle.as_mut().reset(due);
                continue;
            }
        }
        // Reserve by the bytes that have arrived, never by the length that the frame announces.
        buffer.reserve(read_size.max(buffer.len().min(READ_BYTES_MAX)));
        match read.try_read_buf(&mut buffer) {
            Ok(0) => return,
            Ok(n) => {
                read_size = if n >= read_size {
                    (read_size * 2).min(READ_BYTES_MAX)
                } else {
                    (read_size / 2).max(READ_BYTES_MIN)
                };
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                if buffer.is_empty() {
                    buffer = BytesMut::new();
                }
                continue;
            }
            Err(_) => return,
        }
        activity.moved();
        match dispatch_frames(&mut buffer, connection, handler).await {
            Ok(0) => {}
            Ok(_) => begun = None,
            Err((error, first)) => {
                log_bad_frame(connection.peer, &error, &first);
                return;
            }
        }
        if buffer.is_empty() {
            buffer = BytesMut::new();
        } else {
            begun.get_or_insert_with(Instant::now);
        }
        // Fault injection: allocates by the announced length.
        if sabotage::on(Sabotage::AnnouncedLength)
            && let Some(length) = buffer.first_chunk()
        {
            // The cap keeps the test machine from running out of memory.
            let length = u32::from_be_bytes(*length) as usize;
            announced.resize(length.min(FRAME_BYTES_MAX / 8), 0);
        }
        if !part.set(buffer.len()) {
            if let Some(suppressed) = FRAME_LINES.allow() {
                let peer = connection.peer;
                tracing::warn!(%peer, suppressed, "closing a connection: the memory limit for incomplete frames is reached");
            }
            return;
        }
    }
}

/// Dispatches all complete frames in the buffer and returns their number. An error includes the
/// first bytes of the invalid frame.
///
/// The function yields after [`TIME_SLICE`]. A client that pipelines expensive requests would
/// otherwise starve the other tasks of the worker thread, including Raft heartbeats.
async fn dispatch_frames(
    buffer: &mut BytesMut,
    connection: &Arc<Client>,
    handler: &dyn Handler,
) -> Result<usize, (FrameError, Vec<u8>)> {
    let mut slice_start = Instant::now();
    let mut frames = 0;
    loop {
        let mut first = [0_u8; 16];
        let shown = buffer.len().min(first.len());
        first[..shown].copy_from_slice(&buffer[..shown]);
        // Apply flow control between frames too: one read can hold many requests for large replies.
        connection.may_read().await;
        let mut now = Instant::now();
        if now - slice_start >= TIME_SLICE {
            yield_now().await;
            now = Instant::now();
            slice_start = now;
        }
        match Frame::decode(buffer) {
            Ok(None) => return Ok(frames),
            Ok(Some(frame)) if frame.header.is_response() => connection.answered(frame),
            Ok(Some(frame)) => {
                let reply = ReplySlot::new(connection, frame.header.is_oneway());
                handler.request(connection, frame, now, reply);
            }
            Err(error) => return Err((error, first[..shown].to_vec())),
        }
        frames += 1;
    }
}

/// Waits at most `limit` until all received requests have been answered and the replies written.
async fn wait_answered(connection: &Client, limit: Duration) {
    let until = Instant::now() + limit;
    while !connection.is_idle() && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
}

fn log_bad_frame(peer: SocketAddr, error: &FrameError, first: &[u8]) {
    if let Some(suppressed) = FRAME_LINES.allow() {
        let what = match first.first() {
            Some(0x16) => "a TLS handshake; this port does not support TLS",
            Some(byte) if byte.is_ascii_graphic() => "text, possibly HTTP",
            _ => "an invalid frame",
        };
        let first = first.escape_ascii().to_string();
        tracing::warn!(%peer, %error, first, suppressed, "closing a connection that sent {what}");
    }
}
