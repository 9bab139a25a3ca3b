//! The set of all responses.

use bytes::Bytes;
use quorumlog_protocol::body::{MessageQueue, TopicRoute};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;

use super::consume::{AssignmentResponse, HeartbeatResponse, OffsetResponse, PullResponse};
use super::layout::LayoutResponse;
use super::membership::MembersResponse;
use super::pop::{ChangeInvisibleResponse, NotificationResponse, PeekResponse, PopResponse};
use super::produce::{AckStatus, RecallResponse, SendResponse};

/// The result of a request that was carried out.
#[derive(Clone, Debug, PartialEq)]
pub enum ClientResponse {
    /// The request succeeded and has no result.
    Done,
    /// The messages of a send are stored.
    Send(SendResponse),
    /// The waiting producer received a reply message. Holds the queue id of the request.
    Reply(i32),
    /// A timer message was recalled.
    Recall(RecallResponse),
    /// The result of a pull.
    Pull(PullResponse),
    /// The result of a pop.
    Pop(PopResponse),
    /// The result of a peek.
    Peek(PeekResponse),
    /// The result of a notification request.
    Notification(NotificationResponse),
    /// The invisible time of a popped message was changed.
    ChangeInvisible(ChangeInvisibleResponse),
    /// A consumer offset or a position in a queue.
    Offset(OffsetResponse),
    /// The store time of a queue's first message in ms since the Unix epoch, if there is a message.
    StoreTime(Option<i64>),
    /// The brokers that serve a topic.
    Route(TopicRoute),
    /// The queues that the broker assigns to a consumer.
    Assignment(AssignmentResponse),
    /// The client is registered.
    Heartbeat(HeartbeatResponse),
    /// The sorted client ids of a consumer group.
    Consumers(Vec<String>),
    /// The requested queues that are now locked for the consumer.
    Locked(Vec<MessageQueue>),
    /// A peer's delivery rate, in messages per second.
    DeliveryRate(f64),
    /// A peer's status report, as JSON.
    NodeReport(String),
    /// A peer's member records.
    Members(MembersResponse),
    /// The broker groups that serve a topic to gRPC clients.
    Layout(LayoutResponse),
    /// The response to an admin request, as a remoting reply.
    Admin(Box<Reply>),
    /// A node's command was applied at or before this log index.
    Applied(u64),
}

quorumlog_tagged::tagged!(ClientResponse {
    0 => Done,
    1 => Send(response),
    2 => Reply(queue),
    3 => Recall(response),
    4 => Pull(response),
    5 => Pop(response),
    6 => Peek(response),
    7 => Notification(response),
    8 => ChangeInvisible(response),
    9 => Offset(response),
    10 => StoreTime(time_ms),
    11 => Route(route),
    12 => Assignment(response),
    13 => Heartbeat(response),
    14 => Consumers(clients),
    15 => Locked(queues),
    16 => DeliveryRate(rate),
    17 => NodeReport(json),
    18 => Members(response),
    19 => Layout(response),
    20 => Admin(reply),
    21 => Applied(index),
});

impl ClientResponse {
    /// Returns whether this is an empty response to a poll, although messages remain.
    pub fn is_deferred(&self) -> bool {
        match self {
            ClientResponse::Pull(pull) => pull.is_deferred(),
            ClientResponse::Pop(pop) => pop.records.is_empty() && pop.remaining > 0,
            _ => false,
        }
    }

    /// Returns whether this is the response to a poll that found no message.
    pub fn is_empty(&self) -> bool {
        match self {
            ClientResponse::Pull(pull) => pull.status.is_caught_up(),
            ClientResponse::Pop(pop) => pop.records.is_empty(),
            ClientResponse::Notification(notification) => !notification.has_message,
            _ => false,
        }
    }

    /// Records the replication status in the response to a write that waits for replicas.
    #[must_use]
    pub fn with_status(mut self, replication: AckStatus) -> ClientResponse {
        if let ClientResponse::Send(SendResponse { status, .. })
        | ClientResponse::Recall(RecallResponse { status, .. }) = &mut self
        {
            *status = replication;
        }
        self
    }

    /// Marks a successful response as possibly stale, if its format has room for a mark. Returns
    /// `None` for a response that must not be based on stale state.
    pub fn unconfirmed(self) -> Option<ClientResponse> {
        const REMARK: &str = "no majority confirmed these values, so they may be stale";
        match self {
            ClientResponse::Admin(reply) if reply.code == response::SUCCESS => {
                Some(reply.with_remark(REMARK).into())
            }
            ClientResponse::Offset(found) => Some(ClientResponse::Offset(OffsetResponse {
                confirmed: false,
                ..found
            })),
            ClientResponse::StoreTime(_) | ClientResponse::Assignment(_) => Some(self),
            _ => None,
        }
    }

    /// Returns the reply of an admin response, or `None` for other responses.
    pub fn into_reply(self) -> Option<Reply> {
        match self {
            ClientResponse::Admin(reply) => Some(*reply),
            _ => None,
        }
    }

    /// Returns the stored records that the response carries, which serialization skips.
    pub fn records_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            ClientResponse::Pull(PullResponse { records, .. })
            | ClientResponse::Pop(PopResponse { records, .. })
            | ClientResponse::Peek(PeekResponse { records, .. }) => Some(records),
            _ => None,
        }
    }
}

impl From<Reply> for ClientResponse {
    fn from(reply: Reply) -> ClientResponse {
        ClientResponse::Admin(Box::new(reply))
    }
}
