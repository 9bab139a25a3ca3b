//! The leader's pipelined stream of AppendEntries requests to one replica (Raft thesis section
//! 10.2.2).
//!
//! The requests in flight are bounded in number and by a [`Window`], and responses arrive in order.
//! A stream that makes no progress fails, because openraft has no timeout for it.
//!
//! openraft sends an empty request for each new commit index. The stream delays such a request
//! briefly. Under load the next entries carry the commit index instead, which halves the number of
//! requests.

use std::collections::VecDeque;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::Peekable;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::errors::RPCError;
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::mpsc::OwnedPermit;
use tokio::time::Instant;

use super::activity::Recipient;
use super::conn::{Answer, Conn, RequestError, accepted, unreachable};
use super::lease_grant::LeaseGrant;
use super::link::Link;
use super::window::{SAMPLE_BYTES_MIN, Window};
use crate::peer::wire::codec;
use crate::peer::wire::frame::{Frame, Kind, OutFrame};
use crate::peer::wire::writer::{APPEND_FRAMES, Outgoing};
use crate::storage::entry::{
    AppendEntriesRequest, LogEntry, RaftLogId, StreamAppendResult, TypeConfig,
};
use crate::types::Position;

/// The window lets entries queue in the network for one part in this many of the replica's lease.
const QUEUE_FRACTION: u32 = 3;
/// At most one more request follows a request that has had no response for this long. A replica
/// with a stuck disk still reads frames, so each further request would look like progress.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// The time that a request needs at the measured rate postpones the timeouts, if it is in this
/// range. The stream of a narrow link would otherwise repeat its first request for ever.
const DRAIN_TIMES: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(10);
/// Replaces [`DEAD_AFTER`] until a retry has its first response. Its requests wait behind those that
/// have timed out, so with the same timeout a large entry would be repeated for ever.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a stream waits for a connection before it reports the replica as unreachable.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// Maximum delay of an empty request that only carries a new commit index.
const COMMIT_WAIT: Duration = Duration::from_millis(3);

type AnswerResult = Result<StreamAppendResult, RPCError<TypeConfig>>;

/// A request in flight.
struct Sent {
    answer: Answer,
    bytes: usize,
    /// The bytes that were in flight with this request, including its own.
    bytes_ahead: usize,
    /// The term in which this node sent the request as leader.
    term: u64,
    at: Instant,
    /// End position of the request's last entry; 0 if it has no entries.
    end: Position,
    /// The request's last entry, if it has entries.
    last: Option<RaftLogId>,
}

/// A request that is sent at `until`: the rest of a request that was too large for the window, or
/// an empty request. A request with entries replaces an empty one.
struct Held {
    request: AppendEntriesRequest,
    until: Instant,
}

impl Held {
    fn has_entries(&self) -> bool {
        !self.request.entries.is_empty()
    }
}

/// The requests of openraft. It holds its log reader while it prepares one, and its core can wait for
/// that reader. A started read must therefore complete, even if the request has to wait.
struct Input<S: Stream> {
    requests: Peekable<S>,
    is_reading: bool,
}

impl<S: Stream + Unpin> Input<S> {
    /// Returns whether no request is left.
    fn has_ended(&mut self) -> bool {
        let peeked = Pin::new(&mut self.requests).peek().now_or_never();
        self.is_reading = peeked.is_none();
        matches!(peeked, Some(None))
    }

    /// Reserves a slot in the append lane, then takes the next request. Unless that `is_wanted`, it
    /// only completes a started read, and never returns. Cancel safe.
    async fn take(
        &mut self,
        conn: &Conn,
        is_wanted: bool,
    ) -> Option<(OwnedPermit<Outgoing>, Option<S::Item>)> {
        if self.is_reading {
            Pin::new(&mut self.requests).peek().await;
            self.is_reading = false;
        }
        if !is_wanted {
            return std::future::pending().await;
        }
        let permit = conn.reserve_append().await?;
        self.is_reading = true;
        let request = self.requests.next().await;
        self.is_reading = false;
        Some((permit, request))
    }
}

struct AppendStream<S: Stream> {
    link: Arc<Link>,
    conn: Arc<Conn>,
    id: u64,
    input: Input<S>,
    input_ended: bool,
    held: Option<Held>,
    window: Window,
    in_flight: VecDeque<Sent>,
    bytes_in_flight: usize,
    /// Time of the last response, or the last time at which no request was in flight.
    progress: Instant,
    /// The time without progress after which the stream fails.
    timeout: Duration,
}

/// Sends the requests from `input` and yields their responses in order. The stream ends after the
/// first failure.
pub(crate) fn open<S>(link: Arc<Link>, input: S) -> impl Stream<Item = AnswerResult> + Send
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    enum State<S: Stream> {
        Closed(Arc<Link>, S),
        Open(Box<AppendStream<S>>),
        Done,
    }
    // openraft keeps polling a stream that it has closed. If ids followed the order in which the
    // streams get a connection, such a stream could replace its successor.
    let id = link.begin_stream();
    futures_util::stream::unfold(State::Closed(link, input), move |state| async move {
        let mut stream = match state {
            State::Closed(link, input) => match AppendStream::connect(link, id, input).await {
                Ok(stream) => Box::new(stream),
                Err(error) => return Some((Err(error), State::Done)),
            },
            State::Open(stream) => stream,
            State::Done => return None,
        };
        let answer = stream.next().await?;
        let done = !matches!(answer, Ok(Ok(_)));
        let state = if done {
            State::Done
        } else {
            State::Open(stream)
        };
        Some((answer, state))
    })
}

impl<S> AppendStream<S>
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin,
{
    /// Waits for a connection. No request is taken from `input` before that, so no stale request is
    /// sent.
    async fn connect(
        link: Arc<Link>,
        id: u64,
        input: S,
    ) -> Result<AppendStream<S>, RPCError<TypeConfig>> {
        let conn = tokio::time::timeout(CONNECT_WAIT, link.connected())
            .await
            .ok()
            .flatten()
            .ok_or_else(|| unreachable(link.down()))?;
        conn.progress.stream.fetch_max(id, Ordering::AcqRel);
        let is_retry = link.activity.lock().unanswered.is_some();
        Ok(AppendStream {
            timeout: match is_retry && !sabotage::on(Sabotage::RetryTimeoutFixed) {
                true => RETRY_TIMEOUT,
                false => DEAD_AFTER,
            },
            link,
            conn,
            id,
            input: Input {
                requests: input.peekable(),
                is_reading: false,
            },
            input_ended: false,
            held: None,
            window: Window::INITIAL,
            in_flight: VecDeque::new(),
            bytes_in_flight: 0,
            progress: Instant::now(),
        })
    }

    async fn next(&mut self) -> Option<AnswerResult> {
        loop {
            if self.in_flight.is_empty() && self.input_ended && self.held.is_none() {
                return None;
            }
            let room = self.has_room();
            let holds = self.held.is_some();
            let has_rest = self.held.as_ref().is_some_and(Held::has_entries);
            let takes = room && !has_rest && !self.input_ended;
            let stalled_at = self.progress + self.timeout;
            tokio::select! {
                biased;
                answer = front(&mut self.in_flight), if !self.in_flight.is_empty() => {
                    return Some(self.answered(answer));
                }
                request = self.input.take(&self.conn, takes) => {
                    match request {
                        Some((permit, Some(request))) => {
                            if let Some(answer) = self.taken(permit, request) {
                                return Some(answer);
                            }
                        }
                        Some((_, None)) => self.input_ended = true,
                        None => return Some(Err(unreachable("the connection ended"))),
                    }
                }
                permit = due(&self.conn, &self.held, self.input_ended), if room && holds => {
                    let (Some(permit), Some(held)) = (permit, self.held.take()) else {
                        return Some(Err(unreachable("the connection ended")));
                    };
                    if let Err(error) = self.send(permit, held.request) {
                        return Some(Err(error));
                    }
                }
                () = self.conn.lost(), if self.in_flight.is_empty() => {
                    return Some(Err(unreachable("the connection ended")));
                }
                _ = tokio::time::sleep_until(stalled_at), if !self.in_flight.is_empty() => {
                    let quiet = self.conn.progress.since_bulk_written();
                    if quiet >= self.timeout {
                        let ms = self.timeout.as_millis();
                        let text = format!("no response to an append request for {ms} ms");
                        return Some(Err(unreachable(text)));
                    }
                    self.progress = Instant::now() - quiet;
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        self.in_flight.front().is_none_or(|oldest| {
            self.in_flight.len() < APPEND_FRAMES
                && self.bytes_in_flight < self.window.bytes()
                && (oldest.at.elapsed() < OVERDUE_AFTER || sabotage::on(Sabotage::OverdueIgnored))
        })
    }

    /// Sends a request that has entries, or delays an empty one. Returns a result if one must be
    /// yielded immediately.
    fn taken(
        &mut self,
        permit: OwnedPermit<Outgoing>,
        request: AppendEntriesRequest,
    ) -> Option<AnswerResult> {
        if request.entries.is_empty() {
            // Replace the delayed request, but keep its deadline.
            let until = match &self.held {
                Some(held) => held.until,
                None => Instant::now() + COMMIT_WAIT,
            };
            self.held = Some(Held { request, until });
            return None;
        }
        // This request supersedes the delayed one: its commit index is at least as new.
        self.held = None;
        if let Err(error) = self.send(permit, request) {
            return Some(Err(error));
        }
        // An entry counts as replicated only after the replica has acknowledged it.
        sabotage::on(Sabotage::AckOnSend).then(|| self.acknowledge_unanswered())
    }

    /// Fault injection: reports the last request as stored without waiting for its answer.
    fn acknowledge_unanswered(&mut self) -> AnswerResult {
        let last = self.in_flight.drain(..).next_back();
        self.bytes_in_flight = 0;
        Ok(Ok(last.and_then(|sent| sent.last)))
    }

    /// Sends as much of `request` as suits the window, and holds the rest.
    fn send(
        &mut self,
        permit: OwnedPermit<Outgoing>,
        mut request: AppendEntriesRequest,
    ) -> Result<(), RPCError<TypeConfig>> {
        // The writer would skip the frame, and the stream would wait for its timeout.
        if self.conn.progress.stream.load(Ordering::Acquire) > self.id {
            return Err(unreachable("a later stream has replaced this stream"));
        }
        let now = Instant::now();
        // With two requests in the window, the link does not idle while the replica stores one.
        let rest = split_off(&mut request, self.window.bytes() / 2);
        // openraft ends a probe at its first response, and would send the rest again.
        let rest = rest.filter(|_| !self.input.has_ended());
        self.held = rest.map(|request| Held {
            request,
            until: now,
        });
        let answer = self.conn.register().map_err(unreachable)?;
        let (head, body) = codec::encode_append(&request, self.id);
        let frame =
            OutFrame::new(Kind::StreamAppend, answer.id, &head, &body).map_err(unreachable)?;
        let sent = Sent {
            answer,
            bytes: frame.bytes,
            bytes_ahead: self.bytes_in_flight + frame.bytes,
            term: request.vote.leader_id.term,
            at: now,
            end: request.entries.last().map_or(0, LogEntry::end),
            last: request.entries.last().map(|entry| entry.id),
        };
        permit.send(Outgoing {
            frame,
            ticket: None,
            stream: self.id,
        });
        if self.in_flight.is_empty() {
            self.progress = sent.at;
        }
        self.bytes_in_flight += sent.bytes;
        self.in_flight.push_back(sent);
        self.publish();
        Ok(())
    }

    fn answered(&mut self, answer: Result<Frame, RequestError>) -> AnswerResult {
        let sent = self
            .in_flight
            .pop_front()
            .expect("a response has a request");
        self.bytes_in_flight -= sent.bytes;
        (self.progress, self.timeout) = (Instant::now(), DEAD_AFTER);
        let frame = answer.map_err(unreachable)?;
        if frame.kind == Kind::Failed
            && let Some(last) = sent.last
        {
            self.link.rejected(sent.term, last.index());
        }
        let frame = accepted(frame).map_err(unreachable)?;
        let answer = codec::decode_append_answer(&frame.payload).map_err(unreachable)?;
        let grant = LeaseGrant {
            term: sent.term,
            sent: sent.at,
            lease: self.conn.lease,
        };
        self.link.answered(grant, sent.end, &answer);
        if sent.last.is_some() {
            self.measure(&sent);
        }
        self.publish();
        Ok(answer)
    }

    /// Records the response to a request with entries, and adapts the window to its time.
    fn measure(&mut self, sent: &Sent) {
        let now = self.progress;
        let mut activity = self.link.activity.lock();
        activity.answered = Some(now);
        if sent.bytes_ahead >= SAMPLE_BYTES_MIN {
            activity.rate = Some(sent.bytes_ahead as f64 / (now - sent.at).as_secs_f64());
            let took = activity.network_time(sent.at..now);
            let target = self.conn.round_trip() + self.conn.lease / QUEUE_FRACTION;
            self.window = self.window.after(sent.bytes_ahead, took, target);
        }
    }
}

impl<S: Stream> AppendStream<S> {
    /// Publishes the requests in flight, unless a later stream has begun.
    fn publish(&self) {
        let mut activity = self.link.activity.lock();
        if activity.stream != self.id {
            return;
        }
        let oldest = self.in_flight.front();
        if let Some(newest) = self.in_flight.back() {
            activity.record_request(newest.bytes as u64, newest.at);
        }
        activity.oldest_sent = oldest.map(|oldest| oldest.at);
        let drained = oldest.zip(activity.rate).and_then(|(oldest, rate)| {
            let time = Duration::try_from_secs_f64(oldest.bytes as f64 / rate).ok()?;
            let begun = activity.answered.into_iter().fold(oldest.at, Instant::max);
            (time >= DRAIN_TIMES.start).then(|| begun + time.min(DRAIN_TIMES.end))
        });
        self.conn.progress.set_draining(drained);
        if let Some(sent) = self.in_flight.iter().find(|sent| sent.last.is_some()) {
            let recipient = Recipient {
                term: sent.term,
                incarnation: self.conn.incarnation,
            };
            activity.await_response(recipient, self.progress);
        }
    }
}

impl<S: Stream> Drop for AppendStream<S> {
    fn drop(&mut self) {
        self.in_flight.clear();
        self.publish();
    }
}

/// Leaves the entries of up to `bytes_max` bytes in `request`, but at least one. Returns a request
/// with the other entries, if there are any.
fn split_off(request: &mut AppendEntriesRequest, bytes_max: usize) -> Option<AppendEntriesRequest> {
    let end = request.entries.first()?.position + bytes_max as u64;
    let fitting = request.entries.partition_point(|entry| entry.end() <= end);
    let entries = request.entries.split_off(fitting.max(1));
    (!entries.is_empty()).then(|| AppendEntriesRequest {
        vote: request.vote,
        prev_log_id: request.entries.last().map(|entry| entry.id),
        entries,
        leader_commit: request.leader_commit,
    })
}

/// Waits for the response to the oldest request in flight.
async fn front(in_flight: &mut VecDeque<Sent>) -> Result<Frame, RequestError> {
    match in_flight.front_mut() {
        Some(sent) => sent.answer.receive().await,
        None => std::future::pending().await,
    }
}

/// Waits until the held request is due, then reserves a slot in the append lane. The request is
/// due immediately if the input has ended.
async fn due(conn: &Conn, held: &Option<Held>, input_ended: bool) -> Option<OwnedPermit<Outgoing>> {
    // A timer would round the time up to the next millisecond.
    let is_early = |held: &&Held| !input_ended && Instant::now() < held.until;
    if let Some(held) = held.as_ref().filter(is_early) {
        tokio::time::sleep_until(held.until).await;
    }
    conn.reserve_append().await
}
