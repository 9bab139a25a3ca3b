//! The sending half of a connection: three bounded queues (*lanes*) and the task that writes their
//! frames.
//!
//! The control lane carries heartbeats and votes and has priority over the append and call lanes.
//! Inside this process, a control frame waits for at most the batch being written.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use quorumlog_runtime::env::DEAD_AFTER;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::frame::OutFrame;
use super::handshake::history_frame;
use crate::history::Summary;

/// Capacity in frames of a connection's queue for control frames. The next two constants apply to
/// append requests and calls.
const CONTROL_FRAMES: usize = 256;
pub(crate) const APPEND_FRAMES: usize = 64;
const CALL_FRAMES: usize = 256;
/// Size in bytes at which a batch of outgoing frames is closed. The limit bounds how long a
/// heartbeat waits in this process, except that a batch always holds at least one frame.
const BATCH_BYTES: usize = 256 << 10;
/// Maximum number of buffers per vectored write. The kernel's limit is 1024.
const WRITE_PIECES: usize = 64;
/// The connection is closed if a write makes no progress for this long.
const WRITE_STALL: Duration = Duration::from_secs(10);

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const WITHDRAWN: u8 = 2;

/// Resolves the race between the writer sending a request and the caller withdrawing it, so that
/// the caller knows exactly whether the request was sent.
#[derive(Debug, Default)]
pub(crate) struct Ticket(AtomicU8);

impl Ticket {
    /// Claims the request for sending. Returns false if it was withdrawn.
    fn take(&self) -> bool {
        let taken = self
            .0
            .compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire);
        taken.is_ok()
    }

    /// Withdraws the request. Returns true if no byte of it was or will be written to the socket.
    pub(crate) fn withdraw(&self) -> bool {
        let withdrawn =
            self.0
                .compare_exchange(WAITING, WITHDRAWN, Ordering::AcqRel, Ordering::Acquire);
        withdrawn.is_ok() || self.0.load(Ordering::Acquire) == WITHDRAWN
    }
}

/// A queued frame, with the information needed to skip it if it has become obsolete.
pub(crate) struct Outgoing {
    pub frame: OutFrame,
    pub ticket: Option<Arc<Ticket>>,
    /// Id of the frame's replication stream, or 0. Frames of an abandoned stream are skipped.
    pub stream: u64,
}

impl From<OutFrame> for Outgoing {
    fn from(frame: OutFrame) -> Outgoing {
        Outgoing {
            frame,
            ticket: None,
            stream: 0,
        }
    }
}

/// The connection is closed when nothing has been received for this long, even if the socket still
/// accepts data.
pub(crate) const HARD_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Activity of a connection, shared by its reading and writing halves.
#[derive(Debug)]
pub(crate) struct Progress {
    start: Instant,
    /// Time at which the socket last accepted bytes of an append or a large call, in milliseconds
    /// after `start`.
    bulk_written_ms: AtomicU64,
    /// Time until which bulk data is expected to be leaving the socket's buffer, in milliseconds
    /// after `start`.
    draining_ms: AtomicU64,
    /// Time at which the socket last accepted any bytes, in milliseconds after `start`.
    written_ms: AtomicU64,
    /// Time at which the last bytes were received, in milliseconds after `start`.
    received_ms: AtomicU64,
    /// Id of the newest replication stream. Frames of older streams are skipped.
    pub stream: AtomicU64,
    /// The number of bytes that the socket has accepted.
    pub written_bytes: AtomicU64,
}

impl Progress {
    pub(crate) fn new() -> Progress {
        Progress {
            start: Instant::now(),
            bulk_written_ms: AtomicU64::new(0),
            draining_ms: AtomicU64::new(0),
            written_ms: AtomicU64::new(0),
            received_ms: AtomicU64::new(0),
            stream: AtomicU64::new(0),
            written_bytes: AtomicU64::new(0),
        }
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    pub(crate) fn received(&self) {
        self.received_ms.store(self.now_ms(), Ordering::Relaxed);
    }

    pub(crate) fn since_received(&self) -> Duration {
        since(&self.received_ms, self.now_ms())
    }

    /// Records a write, unless the connection is already dead. Otherwise the retries of a
    /// replication stream, which the socket buffer accepts, would hide a peer that hangs.
    fn bulk_written(&self) {
        let now_ms = self.now_ms();
        if !self.is_dead_at(now_ms) {
            self.bulk_written_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    pub(crate) fn since_written(&self) -> Duration {
        since(&self.written_ms, self.now_ms())
    }

    /// Lets the bulk data count as moving until `time`. The socket's buffer hides its progress.
    pub(crate) fn set_draining(&self, time: Option<Instant>) {
        let ms = time.map_or(0, |time| (time - self.start).as_millis() as u64);
        self.draining_ms.store(ms, Ordering::Relaxed);
    }

    pub(crate) fn since_bulk_written(&self) -> Duration {
        self.since_bulk_moved(self.now_ms())
    }

    fn since_bulk_moved(&self, now_ms: u64) -> Duration {
        since(&self.bulk_written_ms, now_ms).min(since(&self.draining_ms, now_ms))
    }

    /// Returns whether the connection is dead. A connection that receives nothing but still accepts
    /// bulk data is only slow, and gets until [`HARD_IDLE_TIMEOUT`].
    pub(crate) fn is_dead(&self) -> bool {
        self.is_dead_at(self.now_ms())
    }

    fn is_dead_at(&self, now_ms: u64) -> bool {
        let idle = since(&self.received_ms, now_ms);
        idle >= HARD_IDLE_TIMEOUT || idle.min(self.since_bulk_moved(now_ms)) >= DEAD_AFTER
    }
}

fn since(event_ms: &AtomicU64, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(event_ms.load(Ordering::Relaxed)))
}

/// The sending ends of a connection's lanes.
#[derive(Clone)]
pub(crate) struct FrameLanes {
    pub control: mpsc::Sender<Outgoing>,
    pub appends: mpsc::Sender<Outgoing>,
    pub calls: mpsc::Sender<Outgoing>,
}

/// The receiving ends, owned by the writer.
pub(crate) struct LaneEnds {
    control: mpsc::Receiver<Outgoing>,
    appends: mpsc::Receiver<Outgoing>,
    calls: mpsc::Receiver<Outgoing>,
    /// On a connection that carries requests: the summary of this node's log.
    pub history: Option<watch::Receiver<Summary>>,
}

pub(crate) fn lanes() -> (FrameLanes, LaneEnds) {
    let (control, control_end) = mpsc::channel(CONTROL_FRAMES);
    let (appends, appends_end) = mpsc::channel(APPEND_FRAMES);
    let (calls, calls_end) = mpsc::channel(CALL_FRAMES);
    (
        FrameLanes {
            control,
            appends,
            calls,
        },
        LaneEnds {
            control: control_end,
            appends: appends_end,
            calls: calls_end,
            history: None,
        },
    )
}

/// Calls of up to this many bytes do not count as bulk data: on any link, their response arrives
/// before the liveness timeout.
const SMALL_CALL_BYTES: usize = 16 << 10;

/// Frames that are written together.
#[derive(Default)]
struct Batch {
    pieces: VecDeque<Bytes>,
    bytes: usize,
    bulk: bool,
}

impl Batch {
    fn add(&mut self, outgoing: Outgoing, bulk: bool, progress: &Progress) {
        let outdated =
            outgoing.stream != 0 && outgoing.stream < progress.stream.load(Ordering::Acquire);
        if outdated || outgoing.ticket.is_some_and(|ticket| !ticket.take()) {
            return;
        }
        self.bytes += outgoing.frame.bytes;
        // Writing a small call does not show that the peer is alive: the socket buffer accepts many
        // after the peer has stopped reading.
        self.bulk |= bulk && (outgoing.stream != 0 || outgoing.frame.bytes > SMALL_CALL_BYTES);
        self.pieces.extend(outgoing.frame.pieces);
    }
}

/// Writes the frames from the lanes until a write fails or all senders are dropped, and returns the
/// error.
pub(crate) async fn write_frames<W: AsyncWrite + Unpin>(
    mut to: W,
    mut lanes: LaneEnds,
    progress: Arc<Progress>,
) -> io::Error {
    let mut batch = Batch::default();
    loop {
        let (first, bulk) = tokio::select! {
            biased;
            Some(frame) = lanes.control.recv() => (frame, false),
            Some(frame) = lanes.appends.recv() => (frame, true),
            Some(frame) = lanes.calls.recv() => (frame, true),
            else => {
                let text = "the connection is no longer in use";
                return io::Error::new(io::ErrorKind::NotConnected, text);
            }
        };
        batch.add(first, bulk, &progress);
        gather(&mut batch, &mut lanes, &progress);
        // The summary is read after the requests were queued, so it covers all of their entries.
        if let Some(history) = &mut lanes.history
            && history.has_changed().unwrap_or_default()
        {
            let frame = history_frame(&history.borrow_and_update());
            batch.pieces.push_front(frame.pieces.concat().into());
        }
        if let Err(error) = write_batch(&mut to, &mut batch, &progress).await {
            return error;
        }
    }
}

/// Fills the batch with queued frames: control frames first, then appends and calls alternately.
fn gather(batch: &mut Batch, lanes: &mut LaneEnds, progress: &Progress) {
    while batch.bytes < BATCH_BYTES
        && let Ok(frame) = lanes.control.try_recv()
    {
        batch.add(frame, false, progress);
    }
    let mut found = true;
    while found {
        found = false;
        for lane in [&mut lanes.appends, &mut lanes.calls] {
            if batch.bytes < BATCH_BYTES
                && let Ok(frame) = lane.try_recv()
            {
                batch.add(frame, true, progress);
                found = true;
            }
        }
    }
}

async fn write_batch<W: AsyncWrite + Unpin>(
    to: &mut W,
    batch: &mut Batch,
    progress: &Progress,
) -> io::Result<()> {
    while !batch.pieces.is_empty() {
        let mut slices = [IoSlice::new(&[]); WRITE_PIECES];
        let mut count = 0;
        for (slice, piece) in slices.iter_mut().zip(&batch.pieces) {
            *slice = IoSlice::new(piece);
            count += 1;
        }
        let write = to.write_vectored(&slices[..count]);
        let written = tokio::time::timeout(WRITE_STALL, write)
            .await
            .map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        progress
            .written_ms
            .store(progress.now_ms(), Ordering::Relaxed);
        let total = &progress.written_bytes;
        total.fetch_add(written as u64, Ordering::Relaxed);
        if batch.bulk {
            progress.bulk_written();
        }
        advance(&mut batch.pieces, written);
    }
    batch.bytes = 0;
    batch.bulk = false;
    to.flush().await
}

fn advance(pieces: &mut VecDeque<Bytes>, mut written: usize) {
    while let Some(piece) = pieces.front_mut() {
        if piece.len() > written {
            piece.advance(written);
            return;
        }
        written -= piece.len();
        pieces.pop_front();
    }
}

#[cfg(test)]
mod tests;
