//! One outgoing peer connection, which matches responses to requests by id.
//!
//! When the connection ends, all pending requests fail immediately.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{RPCError, Unreachable};
use parking_lot::Mutex;
use quorumlog_runtime::env::PeerStream;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::io::{ReadHalf, WriteHalf};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::Instant;

use crate::history::History;
use crate::peer::wire::frame::{Frame, FrameReader, Kind, MAX_FRAME_BYTES, OutFrame};
use crate::peer::wire::handshake::Welcome;
use crate::peer::wire::writer::{
    FrameLanes, HARD_IDLE_TIMEOUT, Outgoing, Progress, Ticket, lanes, write_frames,
};
use crate::storage::entry::TypeConfig;

/// A ping is sent when nothing has been received for this long, or nothing has been sent for twice
/// as long. The peer closes a connection without input even while it sends large responses on it.
const PING_EVERY: Duration = Duration::from_millis(500);

/// Reason why a request got no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    /// No byte of the request was written to the socket.
    #[error("not sent: {0}")]
    NotSent(String),
    /// The peer rejected the request without executing it.
    #[error("rejected by the peer: {0}")]
    Refused(String),
    /// The peer may have executed the request.
    #[error("no response: {0}")]
    NoAnswer(String),
}

/// Pending requests by id, and the reason if the connection has ended.
#[derive(Debug, Default)]
struct Waiting {
    ended: Option<String>,
    by_id: BTreeMap<u64, oneshot::Sender<Frame>>,
}

/// Handle for sending requests on a connection. The connection lives as long as the future returned
/// by [`Conn::start`], not as long as this handle.
pub(crate) struct Conn {
    lanes: FrameLanes,
    waiting: Arc<Mutex<Waiting>>,
    next_id: AtomicU64,
    pub progress: Arc<Progress>,
    /// The peer's lease duration, as reported in the handshake.
    pub lease: Duration,
    /// Random id of the peer's process, as reported in the handshake.
    pub incarnation: u64,
    /// The shortest time in which a control request has had its response, in microseconds.
    round_trip_us: AtomicU64,
    /// The same minimum since the last call of [`Conn::renew_round_trip`].
    recent_trip_us: AtomicU64,
}

/// A pending response. Dropping it unregisters the request.
pub(crate) struct Answer {
    pub id: u64,
    receiver: oneshot::Receiver<Frame>,
    waiting: Arc<Mutex<Waiting>>,
}

impl Answer {
    /// Waits for the peer's response. Fails with `NoAnswer` if the connection ends. Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Frame, RequestError> {
        (&mut self.receiver).await.map_err(|_| {
            let reason = self.waiting.lock().ended.clone();
            RequestError::NoAnswer(reason.unwrap_or_else(|| "the connection ended".into()))
        })
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.waiting.lock().by_id.remove(&self.id);
    }
}

impl Conn {
    /// Wraps a connection that has completed the handshake. The returned future drives the
    /// connection and resolves to the reason why it ended.
    pub(crate) fn start(
        mut reader: FrameReader<ReadHalf<Box<dyn PeerStream>>>,
        writer: WriteHalf<Box<dyn PeerStream>>,
        welcome: Welcome,
        history: History,
    ) -> (Arc<Conn>, impl Future<Output = String> + Send) {
        let (lanes, mut ends) = lanes();
        ends.history = Some(history.subscribe());
        let progress = Arc::new(Progress::new());
        let waiting = Arc::new(Mutex::new(Waiting::default()));
        let conn = Arc::new(Conn {
            lanes: lanes.clone(),
            waiting: waiting.clone(),
            next_id: AtomicU64::new(1),
            progress: progress.clone(),
            lease: welcome.lease,
            incarnation: welcome.incarnation,
            round_trip_us: AtomicU64::new(u64::MAX),
            recent_trip_us: AtomicU64::new(u64::MAX),
        });
        reader.set_bounds(MAX_FRAME_BYTES, HARD_IDLE_TIMEOUT);
        let work = async move {
            let guard = EndGuard(waiting.clone());
            let writing = write_frames(writer, ends, progress.clone());
            let reason = tokio::select! {
                reason = read_answers(&mut reader, &waiting, &progress) => reason,
                error = writing => format!("write failed: {error}"),
                reason = watch(&lanes.control, &progress) => reason,
            };
            guard.end(&reason);
            reason
        };
        (conn, work)
    }

    /// Allocates a request id and registers it for a response. Fails with `NotSent` if the
    /// connection has ended.
    pub(crate) fn register(&self) -> Result<Answer, RequestError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        if let Some(reason) = &waiting.ended {
            return Err(RequestError::NotSent(reason.clone()));
        }
        waiting.by_id.insert(id, sender);
        Ok(Answer {
            id,
            receiver,
            waiting: self.waiting.clone(),
        })
    }

    pub(crate) fn ended(&self) -> bool {
        self.waiting.lock().ended.is_some()
    }

    /// Returns the latency of the path without any queue, or zero until it is known.
    pub(crate) fn round_trip(&self) -> Duration {
        match self.round_trip_us.load(Ordering::Relaxed) {
            u64::MAX => Duration::ZERO,
            us => Duration::from_micros(us),
        }
    }

    /// Drops the latencies from before the previous call, because a path can become longer.
    pub(crate) fn renew_round_trip(&self) {
        let recent = self.recent_trip_us.swap(u64::MAX, Ordering::Relaxed);
        if recent < u64::MAX {
            self.round_trip_us.store(recent, Ordering::Relaxed);
        }
    }

    /// Waits until the connection has ended.
    pub(crate) async fn lost(&self) {
        self.lanes.appends.closed().await;
    }

    /// Reserves a slot in the append lane. Returns `None` if the connection has ended.
    pub(crate) async fn reserve_append(&self) -> Option<mpsc::OwnedPermit<Outgoing>> {
        self.lanes.appends.clone().reserve_owned().await.ok()
    }

    /// Sends a small request on the control lane and waits for the response. The caller must apply
    /// a timeout.
    pub(crate) async fn ask(&self, kind: Kind, head: &[u8]) -> Result<Frame, RequestError> {
        let mut answer = self.register()?;
        let frame = OutFrame::new(kind, answer.id, head, &[])
            .map_err(|error| RequestError::NotSent(error.to_string()))?;
        let sent = Instant::now();
        self.lanes.control.try_send(frame.into()).map_err(|_| {
            RequestError::NotSent(
                "the connection's queue of control messages is full or closed".into(),
            )
        })?;
        let frame = answer.receive().await?;
        let took_us = sent.elapsed().as_micros() as u64;
        self.round_trip_us.fetch_min(took_us, Ordering::Relaxed);
        self.recent_trip_us.fetch_min(took_us, Ordering::Relaxed);
        accepted(frame)
    }

    /// Queues an application call in the call lane. `place` is the call's share of the calls that
    /// the peer serves concurrently.
    pub(crate) async fn begin_call(
        &self,
        request: Bytes,
        ticket: &Arc<Ticket>,
        place: OwnedSemaphorePermit,
    ) -> Result<Call, RequestError> {
        let answer = self.register()?;
        let frame = OutFrame::new(Kind::Call, answer.id, &[], &[request.into()])
            .map_err(|error| RequestError::NotSent(error.to_string()))?;
        let outgoing = Outgoing {
            frame,
            ticket: Some(ticket.clone()),
            stream: 0,
        };
        if self.lanes.calls.send(outgoing).await.is_err() {
            return Err(RequestError::NotSent("the connection ended".into()));
        }
        Ok(Call {
            pending: Some((answer, place)),
            ticket: ticket.clone(),
            control: self.lanes.control.clone(),
        })
    }
}

/// An application call in flight. Dropping it withdraws the request, or cancels it at the peer.
pub(crate) struct Call {
    /// `None` once the call has ended.
    pending: Option<(Answer, OwnedSemaphorePermit)>,
    ticket: Arc<Ticket>,
    control: mpsc::Sender<Outgoing>,
}

impl Call {
    /// Waits for the response.
    pub(crate) async fn response(mut self) -> Result<Frame, RequestError> {
        let (answer, _) = self.pending.as_mut().expect("a call ends only once");
        let received = answer.receive().await;
        self.pending = None;
        match received {
            Err(RequestError::NoAnswer(reason)) if self.ticket.withdraw() => {
                Err(RequestError::NotSent(reason))
            }
            received => accepted(received?),
        }
    }
}

impl Drop for Call {
    #[expect(clippy::disallowed_methods, reason = "ends with one request")]
    fn drop(&mut self) {
        let sent = self.pending.take().filter(|_| !self.ticket.withdraw());
        // Without a runtime the process is exiting, which closes the connection.
        let (Some((mut answer, place)), Ok(runtime)) = (sent, Handle::try_current()) else {
            return;
        };
        let control = self.control.clone();
        runtime.spawn(async move {
            if let Ok(cancel) = OutFrame::new(Kind::Cancel, answer.id, &[], &[]) {
                let _ = control.send(cancel.into()).await;
            }
            // The peer counts the call until it has responded, and refuses calls beyond its limit.
            let _ = answer.receive().await;
            drop(place);
        });
    }
}

/// Wraps a failure as `Unreachable`, which makes openraft back off before it retries.
pub(crate) fn unreachable(text: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(text))
}

/// Converts `Refused` and `Failed` frames to errors.
pub(crate) fn accepted(frame: Frame) -> Result<Frame, RequestError> {
    let text = || String::from_utf8_lossy(&frame.payload).into_owned();
    match frame.kind {
        Kind::Refused => Err(RequestError::Refused(text())),
        Kind::Failed => Err(RequestError::NoAnswer(text())),
        _ => Ok(frame),
    }
}

/// Fails all waiting requests, also when the connection's task is dropped.
struct EndGuard(Arc<Mutex<Waiting>>);

impl EndGuard {
    fn end(&self, reason: &str) {
        let mut waiting = self.0.lock();
        if waiting.ended.is_none() {
            waiting.ended = Some(reason.to_string());
        }
        waiting.by_id.clear();
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        self.end("the connection was closed locally");
    }
}

async fn read_answers(
    reader: &mut FrameReader<ReadHalf<Box<dyn PeerStream>>>,
    waiting: &Mutex<Waiting>,
    progress: &Progress,
) -> String {
    loop {
        let frame = match reader.next_reporting(|| progress.received()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return "the peer closed the connection".into(),
            Err(error) => return error.to_string(),
        };
        match frame.kind {
            Kind::Pong => {}
            Kind::VoteAnswer
            | Kind::PreVoteAnswer
            | Kind::AppendAnswer
            | Kind::TransferAnswer
            | Kind::StatusAnswer
            | Kind::CallAnswer
            | Kind::EntriesAnswer
            | Kind::ReportAnswer
            | Kind::CopiesAnswer
            | Kind::SnapshotAnswer
            | Kind::Refused
            | Kind::Failed => {
                // There is no waiter if the request was cancelled.
                if let Some(waiter) = waiting.lock().by_id.remove(&frame.id) {
                    let _ = waiter.send(frame);
                }
            }
            kind => return format!("unexpected {kind:?} frame"),
        }
    }
}

/// Pings an idle connection, and returns the reason once the connection is dead.
async fn watch(control: &mpsc::Sender<Outgoing>, progress: &Progress) -> String {
    loop {
        tokio::time::sleep(PING_EVERY / 2).await;
        let idle = progress.since_received();
        if progress.is_dead() {
            return format!("nothing received for {} ms", idle.as_millis());
        }
        let is_quiet =
            progress.since_written() >= 2 * PING_EVERY && !sabotage::on(Sabotage::PingOnlyWhenIdle);
        if (idle >= PING_EVERY || is_quiet)
            && let Ok(ping) = OutFrame::new(Kind::Ping, 0, &[], &[])
        {
            // If the control lane is full, the responses to its queued frames replace the ping.
            let _ = control.try_send(ping.into());
        }
    }
}
