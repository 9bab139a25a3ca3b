//! A request with its routing state, and the destination of its outcome.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::api::{Caller, ClientChannel, ClientRequest, Outcome, Payload, Refusal, Responder};
use crate::protocol::frame::Frame;
use crate::store::SendId;

/// The default time from the arrival of a request to its response. It is below the clients'
/// default timeout of 3 s.
pub(crate) const REPLY_WITHIN: Duration = Duration::from_millis(2600);

/// A decoded request on its way through the router and a handler.
pub(crate) struct Request {
    /// The operation and its arguments.
    pub body: ClientRequest,
    /// The original sender, also if a peer forwarded the request.
    pub caller: Caller,
    /// The client's connection, if the client is connected to this node.
    pub channel: Option<Arc<dyn ClientChannel>>,
    /// The size of the request as it was received, in bytes.
    pub wire_bytes: usize,
    /// The peer that forwarded the request. A forwarded request is never forwarded again.
    pub forwarded_by: Option<NodeId>,
    /// The time at which this node received the request.
    pub arrived: Instant,
    /// The time by which the response is due, not counting a long poll.
    pub deadline: Instant,
    /// The longest permitted long poll. A forwarding peer may lower it.
    pub long_poll_max: Duration,
    /// Whether the request waited for a leader, a lease or a catch-up. Later requests of the same
    /// client may have overtaken it.
    pub was_delayed: bool,
    /// The idempotency key of a send. It is the same on every attempt.
    pub id: Option<SendId>,
    /// Whether a previous leader may already have proposed this write.
    pub is_retry: bool,
}

impl Request {
    /// Creates a request that has no connection and has not been forwarded.
    pub fn new(body: ClientRequest, caller: Caller, arrived: Instant) -> Request {
        Request {
            body,
            caller,
            channel: None,
            wire_bytes: 0,
            forwarded_by: None,
            arrived,
            deadline: arrived + REPLY_WITHIN,
            long_poll_max: ClientRequest::LONG_POLL_MAX,
            was_delayed: false,
            id: None,
            is_retry: false,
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
        1 + self.wire_bytes as u64 / 4096
    }

    /// Returns the refusal to report when this attempt fails with `refusal`. The refusal of a retry
    /// is never definite: a previous leader may have proposed the write, and a later leader may
    /// commit it.
    pub fn reportable(&self, refusal: Refusal) -> Refusal {
        if self.is_retry && refusal.is_definite() {
            Refusal::Unknown(refusal.to_string())
        } else {
            refusal
        }
    }

    /// Returns how long the handler may wait for a message.
    pub fn long_poll(&self) -> Duration {
        self.body.long_poll().min(self.long_poll_max)
    }

    /// Returns whether the client reads its responses more slowly than they are produced.
    pub fn is_backlogged(&self) -> bool {
        (self.channel.as_ref()).is_some_and(|channel| channel.is_backlogged())
    }

    /// Waits until the client's connection is no longer backlogged.
    pub async fn wait_drained(&self) {
        if let Some(channel) = self.channel.as_ref().filter(|it| it.is_backlogged()) {
            channel.drained().await;
        }
    }
}

/// The result of a request that a peer forwarded to this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum PeerReply {
    /// This node served the request that a peer forwarded.
    Served(Outcome),
    /// This node cannot serve the forwarded request now and has changed nothing.
    NotServed,
    /// This node lost leadership before the outcome of the write was known.
    Lost,
}

/// The destination of a request's outcome. Dropping it ends the request without a response.
pub(crate) enum ReplyTo {
    /// A client that is connected to this node.
    Client(Box<dyn Responder>),
    /// The peer that forwarded the request.
    Peer(oneshot::Sender<PeerReply>),
}

impl ReplyTo {
    pub(super) fn send(self, outcome: Outcome) {
        match self {
            ReplyTo::Client(responder) => responder.respond(outcome),
            // A peer that stopped waiting has already answered its client.
            ReplyTo::Peer(peer) => drop(peer.send(PeerReply::Served(outcome))),
        }
    }

    /// Returns a forwarded request to its peer, which then looks for another leader.
    pub(super) fn reject_forwarded(self, reason: PeerReply) {
        match self {
            ReplyTo::Peer(peer) => drop(peer.send(reason)),
            ReplyTo::Client(_) => unreachable!("only forwarded requests are returned to a peer"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{BatchAckRequest, Cause, QueueAck};

    #[test]
    fn the_refusal_of_a_retry_is_never_definite() {
        let denied = Cause::Denied.refusal("the permission was revoked");
        let unknown = Refusal::Unknown("no response".into());
        for (is_retry, refusal, expected) in [
            (false, &denied, &denied),
            (true, &denied, &Refusal::Unknown(denied.to_string())),
            (false, &unknown, &unknown),
            (true, &unknown, &unknown),
        ] {
            let body = ClientRequest::BatchAck(BatchAckRequest(Vec::new()));
            let request = Request {
                is_retry,
                ..Request::new(body, Caller::NODE, Instant::now())
            };
            assert_eq!(&request.reportable(refusal.clone()), expected);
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
