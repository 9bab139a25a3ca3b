//! Reading a connection: cuts frames and hands them on, until the client is gone, idle, or sends what is no frame.
//! What becomes of a frame is the handler's.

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

/// A read asks for this much at first; a connection that fills it is given more.
const READ_BYTES_MIN: usize = 8 * 1024;
const READ_BYTES_MAX: usize = 256 * 1024;
/// For how long a busy client is served on when the node stops, and how long its last replies may take then. One that has
/// nothing under way is let go at once.
const SERVED_ON: Duration = Duration::from_millis(200);
const LAST_REPLIES: Duration = Duration::from_secs(1);
/// How long one connection's requests may be handled before other tasks are let in.
const TURN_MAX: Duration = Duration::from_millis(1);

static FRAME_LINES: LogRateLimit = LogRateLimit::new();

/// What becomes of the frames of a port.
pub(in crate::server) trait Handler: Send + Sync + 'static {
    /// One request. `reply` must be used exactly once.
    fn request(&self, client: &Arc<Client>, frame: Frame, arrived: Instant, reply: ReplySlot);
    /// The connection is gone; nothing more comes from it.
    fn closed(&self, client: &Arc<Client>);
    fn access(&self) -> &Access;
    /// Resolves when the node lets its clients go.
    fn stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// Reads and dispatches frames until the connection ends, from whichever side.
pub(in crate::server) async fn read_requests(
    read: OwnedReadHalf,
    connection: &Arc<Client>,
    handler: &dyn Handler,
    activity: &Activity,
    mut part: PartialFramesShare,
) {
    // Empty while idle: an open connection without traffic holds no buffer.
    let mut buffer = BytesMut::new();
    let mut ask = READ_BYTES_MIN;
    // When the frame began that is not complete yet.
    let mut begun: Option<Instant> = None;
    let mut announced: Vec<u8> = Vec::new();
    let idle = sleep_until(activity.idle_at());
    tokio::pin!(idle);
    let stopping = async {
        handler.stopping().await;
        wait_answered(connection, SERVED_ON).await;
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
            goes_on = wait => if !goes_on { return },
            () = &mut stopping => return wait_answered(connection, LAST_REPLIES).await,
            () = &mut idle => {
                let now = Instant::now();
                if connection.reading_pauses() {
                    // The rest of the frame may have come and waits for this side.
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
        // Grows with what has arrived, never with what was announced.
        buffer.reserve(ask.max(buffer.len().min(READ_BYTES_MAX)));
        match read.try_read_buf(&mut buffer) {
            Ok(0) => return,
            Ok(n) => {
                ask = if n >= ask {
                    (ask * 2).min(READ_BYTES_MAX)
                } else {
                    (ask / 2).max(READ_BYTES_MIN)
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
        // R3: memory grows with what has arrived.
        if sabotage::on(Sabotage::AnnouncedLength)
            && let Some(length) = buffer.first_chunk()
        {
            // At most an eighth of the longest frame: the machine has to survive this.
            let length = u32::from_be_bytes(*length) as usize;
            announced.resize(length.min(FRAME_BYTES_MAX / 8), 0);
        }
        if !part.set(buffer.len()) {
            if let Some(more) = FRAME_LINES.line() {
                let peer = connection.peer;
                tracing::warn!(%peer, more, "closing a connection: too many frames are half sent");
            }
            return;
        }
    }
}

/// Hands on every whole frame of the buffer; returns how many. On an error also gives the first bytes of what was no frame.
///
/// A connection that sends costly requests without a pause always finds the next one in its socket, and would
/// keep the worker from everything else, the group's heartbeats included: past [`TURN_MAX`] the others get theirs.
async fn dispatch_frames(
    buffer: &mut BytesMut,
    connection: &Arc<Client>,
    handler: &dyn Handler,
) -> Result<usize, (FrameError, Vec<u8>)> {
    let mut turn = Instant::now();
    let mut frames = 0;
    loop {
        let mut first = [0_u8; 16];
        let shown = buffer.len().min(first.len());
        first[..shown].copy_from_slice(&buffer[..shown]);
        // Between two frames, too: many small requests come with one read, and each may ask for much.
        connection.may_read().await;
        let mut now = Instant::now();
        if now - turn >= TURN_MAX {
            yield_now().await;
            now = Instant::now();
            turn = now;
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

/// Waits until the client has an answer to all that was read, at most `limit`.
async fn wait_answered(connection: &Client, limit: Duration) {
    let until = Instant::now() + limit;
    while !connection.has_nothing_under_way() && Instant::now() < until {
        sleep(Duration::from_millis(1)).await;
    }
}

fn log_bad_frame(peer: SocketAddr, error: &FrameError, first: &[u8]) {
    if let Some(more) = FRAME_LINES.line() {
        let what = match first.first() {
            Some(0x16) => "a TLS handshake; this port speaks the plain protocol",
            Some(byte) if byte.is_ascii_graphic() => "text, maybe HTTP",
            _ => "no frame",
        };
        let first = first.escape_ascii().to_string();
        tracing::warn!(%peer, %error, first, more, "closing a connection that sent {what}");
    }
}
