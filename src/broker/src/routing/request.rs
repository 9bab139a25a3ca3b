//! A request with its routing state.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Caller, ClientChannel, ClientRequest, Failure, Payload, REPLY_WITHIN};
use quorumlog_limits::{Limits, ResponseMemory};
use quorumlog_protocol::frame::Frame;
use quorumlog_raft::NodeId;
use quorumlog_store::{ForwardedId, WriteId};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

/// The part of a request's time that is reserved for the leader's response to travel back.
pub(crate) const RESPONSE_MARGIN: Duration = Duration::from_millis(100);
/// The amount by which a peer's estimate of log time may trail that of the leader.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);
/// The largest write that is proposed whatever its owner has queued, in bytes. The connections'
/// flow control bounds the number of such writes.
pub(super) const SMALL_WRITE_BYTES: usize = 16 * 1024;
/// The most bytes of records for a forwarded poll that has waited at the leader.
const WAITING_RESPONSE_BYTES_MAX: usize = 64 * 1024;

/// A decoded request on its way through the router and a handler.
#[derive(Clone)]
pub(crate) struct Request {
    /// The operation and its arguments.
    pub body: ClientRequest,
    /// The original sender, also if a peer forwarded the request.
    pub caller: Caller,
    /// The client's connection, if the client is connected to this node.
    pub channel: Option<Arc<dyn ClientChannel>>,
    /// Whether a local client has sent the request, and expects no response.
    pub is_one_way: bool,
    /// The size of the request as it was received, in bytes.
    pub wire_bytes: usize,
    /// Upper bound on the size of a write's outcome in bytes, if it can exceed that of the request.
    pub outcome_bytes: usize,
    /// The peer that forwarded the request. A forwarded request is never forwarded again.
    pub forwarded_by: Option<NodeId>,
    /// The time at which this node received the request, or last resumed its long poll.
    pub arrived: Instant,
    /// The time that the request has spent before `arrived`: a send in the flow control of its
    /// connection, and a long poll here or at the forwarding peer.
    pub waited: Duration,
    /// The time by which the response is due, not counting a long poll.
    pub deadline: Instant,
    /// The longest permitted long poll. A forwarding peer may lower it.
    pub long_poll_max: Duration,
    /// The idempotency key of a write. It is the same for every attempt.
    pub id: Option<WriteId>,
    /// Whether a leader may already have proposed another attempt of this write.
    pub is_retry: bool,
    /// Whether `wire_bytes` already counts against this node's write queue.
    pub is_counted: bool,
    /// The id of the latest attempt of a read that was forwarded to the leader.
    pub forwarded_id: Option<ForwardedId>,
    /// For a long poll, a signal that is set when its filter is outdated.
    pub filter_change: Option<Arc<SetOnce<()>>>,
}

impl Request {
    /// Creates a request that has no connection and has not been forwarded.
    pub fn new(body: ClientRequest, caller: Caller, arrived: Instant) -> Request {
        Request {
            body,
            caller,
            channel: None,
            is_one_way: false,
            wire_bytes: 0,
            outcome_bytes: 0,
            forwarded_by: None,
            arrived,
            waited: Duration::ZERO,
            deadline: arrived + REPLY_WITHIN,
            long_poll_max: ClientRequest::LONG_POLL_MAX,
            id: None,
            is_retry: false,
            is_counted: false,
            forwarded_id: None,
            filter_change: None,
        }
    }

    /// Returns whether [`Request::filter_changes`] has resolved.
    pub fn has_outdated_filter(&self) -> bool {
        self.filter_change
            .as_deref()
            .is_some_and(SetOnce::initialized)
    }

    /// Resolves when the filter of a long poll is outdated. With that filter, the poll would move
    /// past newly matching messages. The new filter would not help, because the Java client checks
    /// the response against the old tags.
    pub fn filter_changes(&self) -> impl Future<Output = ()> + use<> {
        let change = self.filter_change.clone();
        async move {
            match change {
                Some(change) => *change.wait().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Returns the typed content of the request.
    ///
    /// # Panics
    ///
    /// Panics if the request is of another kind. The router selects the handler by the request's
    /// kind, so only a wrong row in the endpoint table can cause this, and no input can.
    pub fn payload<P: Payload>(&self) -> &P {
        P::of(&self.body).expect("a handler receives only requests of its endpoint's kind")
    }

    /// Returns the frame of an admin request.
    ///
    /// # Panics
    ///
    /// Panics if the request is a data-plane request. See [`Request::payload`].
    pub fn frame(&self) -> &Frame {
        self.payload()
    }

    /// Returns the approximate memory that the request occupies, in bytes. Decoding can expand a
    /// request: one bit of a batch acknowledgement becomes an offset of eight bytes.
    pub fn memory_bytes(&self) -> usize {
        let fields = bincode::serialized_size(&self.body).unwrap_or(0) as usize;
        self.wire_bytes.max(fields + self.body.body().len())
    }

    /// Returns the amount that a waiting read counts against `maxQueuedReads`: 1 for each 4 KiB.
    pub fn read_weight(&self) -> u64 {
        1 + self.memory_bytes() as u64 / 4096
    }

    /// Returns the id of a write.
    ///
    /// # Panics
    ///
    /// Panics if the request is not a write. The stream numbers every write before its handler
    /// runs.
    pub fn write_id(&self) -> WriteId {
        self.id.expect("a write has an id")
    }

    /// Returns how long the handler may wait for a message.
    pub fn long_poll(&self) -> Duration {
        self.body.long_poll().min(self.long_poll_max)
    }

    /// Returns the time since the request arrived, including its earlier waits.
    pub fn age(&self) -> Duration {
        self.waited + self.arrived.elapsed()
    }

    /// Returns the time that a forwarded long poll has already spent, if `left` remains until the
    /// deadline of its [`ForwardedId`]. That deadline is the same for every repetition.
    pub fn waited_at_peer(&self, time_limit: Duration, left: Duration) -> Duration {
        if self.body.long_poll().is_zero() {
            return Duration::ZERO;
        }
        let lifetime = self.body.long_poll() + time_limit;
        lifetime.saturating_sub(left + RESPONSE_MARGIN + CLOCK_MARGIN)
    }

    /// Removes the remaining wait of a long poll.
    pub fn end_long_poll(&mut self) {
        self.long_poll_max = Duration::ZERO;
        // The leader would otherwise count the whole requested duration as spent.
        self.body.set_long_poll(self.waited);
    }

    /// Restarts the time limit of a long poll that has waited. The end of the poll is unchanged,
    /// and the deadline is never later than one time limit after that end.
    pub fn resume(&mut self, now: Instant) {
        let waited = now.duration_since(self.arrived).min(self.long_poll());
        self.long_poll_max = self.long_poll() - waited;
        self.arrived += waited;
        self.waited += waited;
        self.deadline += waited;
    }

    /// Returns an empty reservation for the records of the response.
    pub fn response_memory(&self, limits: &Limits) -> ResponseMemory {
        match (&self.channel, self.forwarded_by) {
            (Some(client), _) => limits.buffers.response_to_client(client.id()),
            (None, Some(peer)) => limits.buffers.response_to_peer(peer, self.caller.owner()),
            (None, None) => ResponseMemory::default(),
        }
    }

    /// Returns the most bytes of records that the response may have once the request has waited
    /// for messages. The peer that has forwarded a long poll has reserved no memory for it.
    pub fn bytes_max_after_wait(&self) -> usize {
        match self.forwarded_by {
            Some(_) if !self.long_poll().is_zero() => WAITING_RESPONSE_BYTES_MAX,
            _ => usize::MAX,
        }
    }

    /// Waits until `memory` has `bytes`. Returns [`Failure::Busy`] when the response is due.
    pub async fn wait_for(&self, memory: &mut ResponseMemory, bytes: usize) -> Result<(), Failure> {
        // The future is boxed to keep the future of an ordinary read small.
        let waited = Box::pin(timeout_at(self.end_of_waits(), memory.wait(bytes))).await;
        let why = "unread responses fill the window of this connection, or their part of \
                   maxClientBufferBytes";
        waited.map_err(|_| Failure::Busy(why.into()))
    }

    /// Like [`Request::wait_drained`], but returns [`Failure::Busy`] when the response is due.
    pub async fn wait_for_client(&self) -> Result<(), Failure> {
        let waited = Box::pin(timeout_at(self.end_of_waits(), self.wait_drained())).await;
        waited.map_err(|_| Failure::Busy("this connection has too many unread responses".into()))
    }

    fn end_of_waits(&self) -> Instant {
        self.deadline + self.long_poll() - 2 * RESPONSE_MARGIN
    }

    /// Returns whether the client reads its responses more slowly than they are produced.
    pub fn is_backlogged(&self) -> bool {
        self.channel
            .as_ref()
            .is_some_and(|channel| channel.is_backlogged())
    }

    /// Waits until the client's connection is no longer backlogged.
    pub async fn wait_drained(&self) {
        if let Some(channel) = &self.channel
            && channel.is_backlogged()
        {
            channel.drained().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_api::{BatchAckRequest, PullRequest, QueueAck};

    use super::*;

    #[test]
    fn a_resumed_long_poll_keeps_its_end() {
        let begun = Instant::now();
        let at = |seconds| begun + Duration::from_secs(seconds);
        let body = ClientRequest::Pull(PullRequest {
            long_poll: Duration::from_secs(15),
            ..PullRequest::default()
        });
        let mut request = Request::new(body, Caller::NODE, begun);
        for (now, limit_starts) in [(0, 0), (7, 7), (16, 15), (60, 15)] {
            request.resume(at(now));
            assert_eq!(request.arrived + request.long_poll(), at(15));
            assert_eq!(request.deadline, at(limit_starts) + REPLY_WITHIN);
            assert_eq!(request.arrived - request.waited, begun);
        }
    }

    #[test]
    fn a_request_that_decoding_expanded_counts_with_its_decoded_size() {
        let ack = QueueAck {
            group: "g".into(),
            topic: "t".into(),
            queue: 0,
            offsets: (0..10_000).collect(),
            pop_ms: 0,
        };
        let body = ClientRequest::BatchAck(BatchAckRequest(vec![ack]));
        let request = Request {
            wire_bytes: 1_700,
            ..Request::new(body, Caller::NODE, Instant::now())
        };
        assert!(request.memory_bytes() >= 80_000);
    }
}
