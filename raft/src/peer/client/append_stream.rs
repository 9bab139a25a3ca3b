//! The leader's pipelined stream of AppendEntries requests to one replica (Raft thesis section
//! 10.2.2).
//!
//! The requests in flight are bounded in number and in bytes, and responses arrive in order. A
//! stream that makes no progress fails, because openraft has no timeout for it.
//!
//! openraft sends an empty request for each new commit index. The stream delays such a request
//! briefly. Under load the next entries carry the commit index instead, which halves the number of
//! requests.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use tokio::sync::mpsc::OwnedPermit;
use tokio::time::Instant;

use super::conn::{Answer, Conn, RequestError, accepted, unreachable};
use super::link::Link;
use crate::env::DEAD_AFTER;
use crate::peer::wire::codec;
use crate::peer::wire::frame::{Frame, Kind, OutFrame};
use crate::peer::wire::writer::{APPEND_FRAMES, Outgoing};
use crate::sabotage::{self, Sabotage};
use crate::storage::entry::{AppendEntriesRequest, LogEntry, StreamAppendResult, TypeConfig};
use crate::types::Position;

/// Maximum total size in bytes of the append requests in flight to one replica.
const WINDOW_BYTES: usize = 16 << 20;
/// Time that a stream waits for a connection before it reports the replica as unreachable.
const CONNECT_WAIT: Duration = Duration::from_secs(1);
/// Maximum delay of an empty request that only carries a new commit index.
const COMMIT_WAIT: Duration = Duration::from_millis(3);

type AnswerResult = Result<StreamAppendResult, RPCError<TypeConfig>>;

/// A request in flight.
struct Sent {
    answer: Answer,
    bytes: usize,
    /// The term in which this node sent the request as leader.
    term: u64,
    at: Instant,
    /// End position of the request's last entry; 0 if it has no entries.
    end: Position,
    /// Index of the request's last entry, if it has entries.
    last: Option<u64>,
}

/// A delayed empty request. It is sent at `until`, unless a request with entries replaces it.
struct Held {
    request: AppendEntriesRequest,
    until: Instant,
}

struct AppendStream<S> {
    link: Arc<Link>,
    conn: Arc<Conn>,
    id: u64,
    input: S,
    input_ended: bool,
    held: Option<Held>,
    window: VecDeque<Sent>,
    window_bytes: usize,
    /// Time of the last response, or the last time at which no request was in flight.
    progress: Instant,
}

/// Sends the requests from `input` and yields their responses in order. The stream ends after the
/// first failure.
pub(crate) fn open<S>(link: Arc<Link>, input: S) -> impl Stream<Item = AnswerResult> + Send
where
    S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
{
    enum State<S> {
        Closed(Arc<Link>, S),
        Open(AppendStream<S>),
        Done,
    }
    // openraft keeps polling a stream that it has closed. If ids followed the order in which the
    // streams get a connection, such a stream could replace its successor.
    let id = link.begin_stream();
    futures_util::stream::unfold(State::Closed(link, input), move |state| async move {
        let mut stream = match state {
            State::Closed(link, input) => match AppendStream::connect(link, id, input).await {
                Ok(stream) => stream,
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
        Ok(AppendStream {
            link,
            conn,
            id,
            input,
            input_ended: false,
            held: None,
            window: VecDeque::new(),
            window_bytes: 0,
            progress: Instant::now(),
        })
    }

    async fn next(&mut self) -> Option<AnswerResult> {
        loop {
            if self.window.is_empty() && self.input_ended && self.held.is_none() {
                return None;
            }
            let room = self.window.len() < APPEND_FRAMES && self.window_bytes < WINDOW_BYTES;
            let holds = self.held.is_some();
            let stalled_at = self.progress + DEAD_AFTER;
            tokio::select! {
                biased;
                answer = front(&mut self.window), if !self.window.is_empty() => {
                    return Some(self.answered(answer));
                }
                request = take(&self.conn, &mut self.input), if room && !self.input_ended => {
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
                    if let Err(error) = self.send(permit, &held.request) {
                        return Some(Err(error));
                    }
                }
                () = self.conn.lost(), if self.window.is_empty() => {
                    return Some(Err(unreachable("the connection ended")));
                }
                _ = tokio::time::sleep_until(stalled_at), if !self.window.is_empty() => {
                    let quiet = self.conn.progress.since_bulk_written();
                    if quiet >= DEAD_AFTER {
                        let ms = DEAD_AFTER.as_millis();
                        let text = format!("no response to an append request for {ms} ms");
                        return Some(Err(unreachable(text)));
                    }
                    self.progress = Instant::now() - quiet;
                }
            }
        }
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
        if let Err(error) = self.send(permit, &request) {
            return Some(Err(error));
        }
        // An entry counts as replicated only after the replica has acknowledged it.
        if sabotage::on(Sabotage::AckOnSend) {
            return Some(self.acknowledge_unanswered(&request));
        }
        None
    }

    /// Fault injection: reports `request` as stored by the replica without waiting for its answer.
    fn acknowledge_unanswered(&mut self, request: &AppendEntriesRequest) -> AnswerResult {
        self.window.clear();
        let last = request.entries.last().map(|entry| entry.id);
        Ok(Ok(last.or(request.prev_log_id)))
    }

    fn send(
        &mut self,
        permit: OwnedPermit<Outgoing>,
        request: &AppendEntriesRequest,
    ) -> Result<(), RPCError<TypeConfig>> {
        // The writer would skip the frame, and the stream would wait for its timeout.
        if self.conn.progress.stream.load(Ordering::Acquire) > self.id {
            return Err(unreachable("a later stream has replaced this stream"));
        }
        let answer = self.conn.register().map_err(unreachable)?;
        let (head, body) = codec::encode_append(request, self.id);
        let frame =
            OutFrame::new(Kind::StreamAppend, answer.id, &head, &body).map_err(unreachable)?;
        let sent = Sent {
            answer,
            bytes: frame.bytes,
            term: request.vote.leader_id.term,
            at: Instant::now(),
            end: request.entries.last().map_or(0, LogEntry::end),
            last: request.entries.last().map(|entry| entry.id.index()),
        };
        permit.send(Outgoing {
            frame,
            ticket: None,
            stream: self.id,
        });
        if self.window.is_empty() {
            self.progress = sent.at;
        }
        self.window_bytes += sent.bytes;
        self.window.push_back(sent);
        self.publish_window();
        Ok(())
    }

    fn answered(&mut self, answer: Result<Frame, RequestError>) -> AnswerResult {
        let sent = self.window.pop_front();
        self.window_bytes -= sent.as_ref().map_or(0, |sent| sent.bytes);
        self.progress = Instant::now();
        let frame = answer.map_err(unreachable)?;
        if frame.kind == Kind::Failed
            && let Some((term, Some(last))) = sent.as_ref().map(|sent| (sent.term, sent.last))
        {
            self.link.rejected(term, last);
        }
        let frame = accepted(frame).map_err(unreachable)?;
        let answer = codec::decode_append_answer(&frame.payload).map_err(unreachable)?;
        if let Some(sent) = sent {
            self.link.answered(sent.term, sent.at, sent.end, &answer);
            self.publish_window();
            if sent.last.is_some() {
                self.link.activity.lock().answered = Some(self.progress);
            }
        }
        Ok(answer)
    }
}

impl<S> AppendStream<S> {
    /// Publishes the time of the oldest request in flight, unless a later stream has begun.
    fn publish_window(&self) {
        let mut activity = self.link.activity.lock();
        if activity.stream == self.id {
            activity.oldest_sent = self.window.front().map(|oldest| oldest.at);
        }
    }
}

impl<S> Drop for AppendStream<S> {
    fn drop(&mut self) {
        self.window.clear();
        self.publish_window();
    }
}

/// Waits for the response to the oldest request in flight.
async fn front(window: &mut VecDeque<Sent>) -> Result<Frame, RequestError> {
    match window.front_mut() {
        Some(sent) => sent.answer.receive().await,
        None => std::future::pending().await,
    }
}

/// Waits until the delayed request is due, then reserves a slot in the append lane. The request is
/// due immediately if the input has ended.
async fn due(conn: &Conn, held: &Option<Held>, input_ended: bool) -> Option<OwnedPermit<Outgoing>> {
    if let Some(held) = held.as_ref().filter(|_| !input_ended) {
        tokio::time::sleep_until(held.until).await;
    }
    conn.reserve_append().await
}

/// Reserves a slot in the append lane, then takes the next request. Cancel safe.
async fn take<S>(
    conn: &Conn,
    input: &mut S,
) -> Option<(OwnedPermit<Outgoing>, Option<AppendEntriesRequest>)>
where
    S: Stream<Item = AppendEntriesRequest> + Unpin,
{
    let permit = conn.reserve_append().await?;
    let request = input.next().await;
    Some((permit, request))
}
