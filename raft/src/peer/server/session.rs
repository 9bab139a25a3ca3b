//! One accepted peer connection: reads requests, dispatches them, and writes the responses.
//!
//! The requests of a replication stream are processed in order. Application calls start in arrival
//! order. Calls and all other requests run concurrently, up to fixed limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryFutureExt, stream};
use quorumlog_runtime::begin;
use quorumlog_runtime::env::PeerStream;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::inbound::{Inbound, InboundError, Response, Responses};
use crate::checksum::Checksummed;
use crate::history::{Forked, History, Summary};
use crate::peer::client::link::CALLS_PER_LINK;
use crate::peer::wire::codec::{self, CodecError};
use crate::peer::wire::frame::{Frame, FrameError, FrameReader, Kind, MAX_FRAME_BYTES, OutFrame};
use crate::peer::wire::handshake::{Hello, read_history};
use crate::peer::wire::writer::{
    APPEND_FRAMES, FrameLanes, Outgoing, Progress, lanes, write_frames,
};
use crate::storage::entry::{AppendEntriesRequest, StreamAppendResult};
use crate::types::{NodeId, NodeName};

/// Read timeout of an incoming peer connection. A live peer that is idle sends a ping every 500 ms.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent control requests, such as votes and heartbeats. A healthy peer
/// sends far fewer.
const REQUESTS: usize = 64;
/// Timeout for serving an application call from a peer. Callers use much shorter deadlines.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of replication streams that the Raft core may still be reading: the current
/// stream, plus abandoned ones.
const STREAMS: usize = 4;
/// Call responses of up to this many bytes are sent in the queue for control frames.
const SMALL_ANSWER_BYTES: usize = 4 << 10;
/// Responses of up to this many bytes, such as the results of many writes, take turns with larger
/// ones. They use the queue for append requests, of which this side sends none.
const MEDIUM_ANSWER_BYTES: usize = 64 << 10;

/// Reason why a session ended with an error.
#[derive(Debug, thiserror::Error)]
enum SessionError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Codec(#[from] CodecError),
    #[error(transparent)]
    Forked(#[from] Forked),
    #[error("unexpected {0:?} frame")]
    Unexpected(Kind),
    #[error("stream {stream} has more than {APPEND_FRAMES} requests in flight")]
    Window { stream: u64 },
}

impl SessionError {
    fn is_malformed(&self) -> bool {
        match self {
            SessionError::Frame(error) => error.is_malformed(),
            SessionError::Forked(_) => false,
            _ => true,
        }
    }
}

/// Serves a connection that has completed the handshake. Returns the reason why it ended.
pub(crate) async fn run(
    mut reader: FrameReader<ReadHalf<Box<dyn PeerStream>>>,
    writer: WriteHalf<Box<dyn PeerStream>>,
    hello: Hello,
    history: History,
    inbound: Arc<dyn Inbound>,
) -> String {
    reader.set_bounds(MAX_FRAME_BYTES, READ_TIMEOUT);
    let (lanes, ends) = lanes();
    let from = hello.from;
    let mut session = Session {
        from,
        history,
        theirs: hello.history,
        inbound,
        lanes,
        tasks: JoinSet::new(),
        call_tasks: JoinSet::new(),
        cancels: BTreeMap::new(),
        requests: Arc::new(Semaphore::new(REQUESTS)),
        calls: Arc::new(Semaphore::new(CALLS_PER_LINK)),
        streams: Arc::new(Semaphore::new(STREAMS)),
        stream: None,
    };
    let progress = Arc::new(Progress::new());
    tokio::select! {
        ended = session.read(&mut reader) => match ended {
            Ok(()) => "closed by the peer".into(),
            Err(error) => {
                if error.is_malformed() {
                    tracing::warn!(
                        node = %NodeName(from), reason = %error,
                        "malformed data from a peer, connection closed"
                    );
                }
                error.to_string()
            }
        },
        error = write_frames(writer, ends, progress) => format!("write failed: {error}"),
    }
}

async fn respond_to_call(
    lanes: FrameLanes,
    id: u64,
    result: Result<Bytes, &'static str>,
    turn: OwnedSemaphorePermit,
) {
    let failed = |why: &str| OutFrame::new(Kind::Failed, id, why.as_bytes(), &[]);
    let frame = result.map_or_else(failed, |payload| {
        OutFrame::new(Kind::CallAnswer, id, &[], &[payload.into()])
            .or_else(|error| failed(&error.to_string()))
    });
    let Ok(frame) = frame else { return };
    let lane = if frame.bytes <= SMALL_ANSWER_BYTES {
        lanes.control
    } else if frame.bytes <= MEDIUM_ANSWER_BYTES {
        lanes.appends
    } else {
        lanes.calls
    };
    if let Ok(slot) = lane.reserve().await {
        // The peer may start its next call as soon as it has this response.
        drop(turn);
        slot.send(frame.into());
    }
}

struct Session {
    from: NodeId,
    history: History,
    /// The latest summary of the peer's log on this connection.
    theirs: Summary,
    inbound: Arc<dyn Inbound>,
    lanes: FrameLanes,
    /// Request tasks, which are aborted when the session ends.
    tasks: JoinSet<()>,
    /// The tasks of application calls. Each returns the id of its call.
    call_tasks: JoinSet<u64>,
    /// Dropping a sender cancels the call with that id.
    cancels: BTreeMap<u64, oneshot::Sender<()>>,
    requests: Arc<Semaphore>,
    calls: Arc<Semaphore>,
    streams: Arc<Semaphore>,
    stream: Option<Current>,
}

/// The current replication stream. A stream with a higher id replaces it.
struct Current {
    id: u64,
    requests: mpsc::Sender<(u64, AppendEntriesRequest)>,
    given_up: Arc<AtomicBool>,
    task: AbortHandle,
}

impl Drop for Current {
    fn drop(&mut self) {
        self.given_up.store(true, Ordering::Release);
        self.task.abort();
    }
}

impl Session {
    async fn read(
        &mut self,
        reader: &mut FrameReader<ReadHalf<Box<dyn PeerStream>>>,
    ) -> Result<(), SessionError> {
        while let Some(frame) = reader.next().await? {
            while self.tasks.try_join_next().is_some() {}
            while let Some(ended) = self.call_tasks.try_join_next() {
                ended.ok().and_then(|id| self.cancels.remove(&id));
            }
            self.handle(frame)?;
        }
        Ok(())
    }

    fn handle(&mut self, frame: Frame) -> Result<(), SessionError> {
        let Frame { kind, id, payload } = frame;
        self.history.check(self.from, &self.theirs)?;
        match kind {
            Kind::History => {
                self.theirs = read_history(&payload).ok_or(SessionError::Unexpected(kind))?;
                self.history.receive(self.from, &self.theirs)?;
            }
            // If the lane is full, its frames already show that this node is alive.
            Kind::Ping => self.try_send(Kind::Pong, id, &[])?,
            Kind::StreamAppend => {
                let (request, stream) = codec::decode_leader_append(&payload, self.from)?;
                self.feed(stream, id, request)?;
            }
            Kind::Call => self.call(id, payload.into())?,
            Kind::Cancel => drop(self.cancels.remove(&id)),
            kind => self.control(kind, id, &payload)?,
        }
        Ok(())
    }

    /// Decodes a control request and passes it to the node.
    fn control(&mut self, kind: Kind, id: u64, payload: &Checksummed) -> Result<(), SessionError> {
        let (inbound, from) = (&self.inbound, self.from);
        let (kind, work) = match kind {
            Kind::Vote => {
                let vote = inbound.vote(codec::decode_vote(payload, from)?);
                (Kind::VoteAnswer, encoded(vote, codec::encode_vote_answer))
            }
            Kind::PreVote => {
                let vote = inbound.pre_vote(codec::decode_vote(payload, from)?);
                let work = encoded(vote, codec::encode_vote_answer);
                (Kind::PreVoteAnswer, work)
            }
            Kind::Append => {
                let (request, _) = codec::decode_leader_append(payload, from)?;
                let work = encoded(inbound.append(request), codec::encode_append_answer);
                (Kind::AppendAnswer, work)
            }
            Kind::Transfer => {
                let transfer = inbound.transfer(codec::decode_transfer(payload, from)?);
                let work = encoded(transfer, codec::encode_transfer_answer);
                (Kind::TransferAnswer, work)
            }
            Kind::Status => {
                let status = inbound.peer_status().ok_or(InboundError::Repairing);
                let work = async move { Ok(codec::encode_status(&status?)) };
                (Kind::StatusAnswer, work.boxed())
            }
            Kind::Report => {
                let report = inbound.report();
                let work = async move { Ok(codec::encode_report(&report.await?)?) };
                (Kind::ReportAnswer, work.boxed())
            }
            Kind::Entries => {
                let (after, wanted) = codec::decode_entries(payload)?;
                let work = encoded(inbound.entries(after, wanted), codec::encode_single_append);
                (Kind::EntriesAnswer, work)
            }
            Kind::Copies => {
                let wanted = codec::decode_copies(payload)?;
                (Kind::CopiesAnswer, inbound.copies(wanted))
            }
            Kind::Snapshot => {
                let (part, bytes) = codec::decode_snapshot(payload)?;
                let received = inbound.snapshot(from, part, bytes);
                let work = received.map_ok(codec::encode_snapshot_answer);
                (Kind::SnapshotAnswer, work.boxed())
            }
            kind => return Err(SessionError::Unexpected(kind)),
        };
        self.answer(id, kind, work)
    }

    /// Sends a control frame, unless the lane is full.
    fn try_send(&self, kind: Kind, id: u64, payload: &[u8]) -> Result<(), SessionError> {
        let _ = self.lanes.control.try_send(small(kind, id, payload)?);
        Ok(())
    }

    /// Runs a control request in its own task and sends the response.
    fn answer(&mut self, id: u64, kind: Kind, work: Response<Vec<u8>>) -> Result<(), SessionError> {
        let Ok(turn) = self.requests.clone().try_acquire_owned() else {
            return self.try_send(Kind::Refused, id, b"too many requests in flight");
        };
        let control = self.lanes.control.clone();
        self.tasks.spawn(async move {
            let _turn: OwnedSemaphorePermit = turn;
            let frame = match work.await {
                Ok(payload) => small(kind, id, &payload),
                Err(error) => small(Kind::Failed, id, error.to_string().as_bytes()),
            };
            if let Ok(frame) = frame {
                let _ = control.send(frame).await;
            }
        });
        Ok(())
    }

    fn call(&mut self, id: u64, request: Bytes) -> Result<(), SessionError> {
        let Ok(turn) = self.calls.clone().try_acquire_owned() else {
            return self.try_send(Kind::Refused, id, b"too many calls in flight");
        };
        let lanes = self.lanes.clone();
        let call = self.inbound.call(self.from, request);
        let (cancel, cancelled) = oneshot::channel();
        self.cancels.insert(id, cancel);
        // Poll the call once before spawning it, so that the service sees calls in arrival order.
        self.call_tasks.spawn(begin(async move {
            let call = timeout(CALL_TIMEOUT, call);
            let result = tokio::select! {
                biased;
                payload = call => payload.or(Err("the request handler timed out")),
                _ = cancelled => Err("the call was cancelled"),
            };
            respond_to_call(lanes, id, result, turn).await;
            id
        }));
        Ok(())
    }

    /// Passes a request to its replication stream. A newer stream replaces the current one, and
    /// requests of older streams are dropped.
    fn feed(
        &mut self,
        stream: u64,
        id: u64,
        request: AppendEntriesRequest,
    ) -> Result<(), SessionError> {
        let current = self.stream.as_ref().map_or(0, |current| current.id);
        if stream < current {
            return Ok(());
        }
        if stream > current {
            self.stream = None;
            let Ok(turn) = self.streams.clone().try_acquire_owned() else {
                let busy = b"this node is still processing earlier append streams";
                return self.try_send(Kind::Failed, id, busy);
            };
            self.stream = Some(self.open(stream, turn));
        }
        let Some(current) = &self.stream else {
            return Ok(());
        };
        match current.requests.try_send((id, request)) {
            Ok(()) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => Err(SessionError::Window { stream }),
            // The stream ended with an error, which the peer receives as the last response.
            Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
        }
    }

    fn open(&mut self, id: u64, turn: OwnedSemaphorePermit) -> Current {
        let (sender, receiver) = mpsc::channel(APPEND_FRAMES);
        let given_up = Arc::new(AtomicBool::new(false));
        // The Raft core accepts at most 64 requests ahead of its responses (openraft,
        // raft/stream_append.rs).
        let (order, ids) = mpsc::channel(2 * APPEND_FRAMES);
        let feed = Feed {
            receiver,
            order,
            given_up: given_up.clone(),
            _turn: turn,
        };
        let requests = stream::unfold(feed, Feed::next).boxed();
        let answers = self.inbound.stream(requests);
        let control = self.lanes.control.clone();
        let task = self.tasks.spawn(pump(answers, ids, control));
        Current {
            id,
            requests: sender,
            given_up,
            task,
        }
    }
}

/// The source from which the Raft core reads a stream's requests. The core's task can outlive the
/// session, so an abandoned stream yields no more requests.
struct Feed {
    receiver: mpsc::Receiver<(u64, AppendEntriesRequest)>,
    /// Ids of the requests passed to the core, in order, for labelling the responses.
    order: mpsc::Sender<u64>,
    given_up: Arc<AtomicBool>,
    _turn: OwnedSemaphorePermit,
}

impl Feed {
    async fn next(mut self) -> Option<(AppendEntriesRequest, Feed)> {
        let (id, request) = self.receiver.recv().await?;
        if self.given_up.load(Ordering::Acquire) {
            return None;
        }
        self.order.send(id).await.ok()?;
        Some((request, self))
    }
}

/// Sends the responses of a stream, each with the id of its request.
async fn pump(
    mut answers: Responses<StreamAppendResult>,
    mut ids: mpsc::Receiver<u64>,
    control: mpsc::Sender<Outgoing>,
) {
    while let Some(answer) = answers.next().await {
        let Some(id) = ids.recv().await else { return };
        let frame = match answer {
            Ok(result) => small(
                Kind::AppendAnswer,
                id,
                &codec::encode_append_answer(&result),
            ),
            Err(error) => small(Kind::Failed, id, error.to_string().as_bytes()),
        };
        let Ok(frame) = frame else { return };
        if control.send(frame).await.is_err() {
            return;
        }
    }
}

fn encoded<T: 'static>(response: Response<T>, encode: fn(&T) -> Vec<u8>) -> Response<Vec<u8>> {
    response.map_ok(move |value| encode(&value)).boxed()
}

fn small(kind: Kind, id: u64, payload: &[u8]) -> Result<Outgoing, FrameError> {
    Ok(OutFrame::new(kind, id, payload, &[])?.into())
}
