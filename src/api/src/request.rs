//! The set of all requests.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_protocol::body::{CheckClientConfig, Heartbeat};
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::pop::QueryAssignment;
use serde::{Deserialize, Serialize};

use super::consume::{
    CommitOffsetRequest, ConsumerListRequest, DeliveryRateRequest, LockRequest, PullRequest,
    QueryOffsetRequest, QueuePositionRequest, UnlockRequest, UnregisterRequest,
};
use super::layout::LayoutRequest;
use super::membership::MembersRequest;
use super::pop::{
    AckRequest, BatchAckRequest, ChangeInvisibleRequest, DeadLetterRequest, NotificationRequest,
    PeekRequest, PopRequest, ReleaseRequest, RenewRequest,
};
use super::produce::{
    EndTransactionRequest, RecallRequest, ReplyRequest, SendBackRequest, SendRequest,
};

/// The default time from the arrival of a request to its response. It is below the clients'
/// default timeout of 3 s.
pub const REPLY_WITHIN: Duration = Duration::from_millis(2600);

/// The content of one variant of [`ClientRequest`].
pub trait Payload {
    /// Returns the content of `request`, or `None` if `request` is another variant.
    fn of(request: &ClientRequest) -> Option<&Self>;
}

/// Defines [`ClientRequest`], [`RequestKind`] and the [`Payload`] implementations from one list.
macro_rules! requests {
    ($($tag:literal => $variant:ident($payload:ident),)*) => {
        /// A decoded request.
        #[derive(Clone, Debug)]
        pub enum ClientRequest {
            $(#[doc = concat!("See [`", stringify!($payload), "`].")] $variant($payload),)*
            /// A request of an admin tool, as a remoting frame.
            Admin(Box<Frame>),
        }

        quorumlog_tagged::tagged!(ClientRequest {
            $($tag => $variant(payload),)*
            31 => Admin(frame),
        });

        /// The type of a request. It selects the endpoint that handles the request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum RequestKind {
            $(#[doc = concat!("See [`", stringify!($payload), "`].")] $variant,)*
            /// A request of an admin tool, with its remoting request code.
            Admin(i32),
        }

        impl ClientRequest {
            /// Returns the type of the request.
            pub fn kind(&self) -> RequestKind {
                match self {
                    $(ClientRequest::$variant(_) => RequestKind::$variant,)*
                    ClientRequest::Admin(frame) => RequestKind::Admin(frame.header.code),
                }
            }
        }

        $(impl Payload for $payload {
            fn of(request: &ClientRequest) -> Option<&Self> {
                match request {
                    ClientRequest::$variant(payload) => Some(payload),
                    _ => None,
                }
            }
        })*
    };
}

requests! {
    0 => Send(SendRequest),
    1 => Reply(ReplyRequest),
    2 => SendBack(SendBackRequest),
    3 => EndTransaction(EndTransactionRequest),
    4 => Recall(RecallRequest),
    5 => Pull(PullRequest),
    6 => Pop(PopRequest),
    7 => Peek(PeekRequest),
    8 => Notification(NotificationRequest),
    9 => Ack(AckRequest),
    10 => BatchAck(BatchAckRequest),
    11 => ChangeInvisible(ChangeInvisibleRequest),
    12 => CommitOffset(CommitOffsetRequest),
    13 => QueryOffset(QueryOffsetRequest),
    14 => QueuePosition(QueuePositionRequest),
    15 => QueryRoute(RouteRequest),
    16 => QueryAssignment(QueryAssignment),
    17 => Heartbeat(Heartbeat),
    18 => Unregister(UnregisterRequest),
    19 => CheckSubscription(CheckClientConfig),
    20 => ConsumerList(ConsumerListRequest),
    21 => Lock(LockRequest),
    22 => Unlock(UnlockRequest),
    23 => DeliveryRate(DeliveryRateRequest),
    24 => NodeReport(NodeReportRequest),
    25 => Members(MembersRequest),
    26 => Layout(LayoutRequest),
    27 => Renew(RenewRequest),
    28 => Release(ReleaseRequest),
    29 => DeadLetter(DeadLetterRequest),
    30 => Propose(ProposeRequest),
}

impl RequestKind {
    /// Returns whether producers or consumers write to the log with requests of this kind.
    pub fn is_write(self) -> bool {
        use RequestKind::*;
        matches!(
            self,
            Send | SendBack
                | EndTransaction
                | Recall
                | Ack
                | BatchAck
                | ChangeInvisible
                | CommitOffset
                | Lock
                | Unlock
                | Renew
                | Release
                | DeadLetter
        )
    }

    /// Returns whether requests of this kind can wait for a message.
    pub fn is_poll(self) -> bool {
        matches!(
            self,
            RequestKind::Pull | RequestKind::Pop | RequestKind::Notification
        )
    }
}

impl Payload for Frame {
    fn of(request: &ClientRequest) -> Option<&Frame> {
        match request {
            ClientRequest::Admin(frame) => Some(frame),
            _ => None,
        }
    }
}

/// Looks up the brokers and queues that serve a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRequest {
    /// The topic. `None` is answered like an unknown topic, as in RocketMQ.
    pub topic: Option<String>,
}

/// Asks a peer for its status report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReportRequest;

/// Writes an encoded command of the state machine on behalf of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposeRequest(pub Vec<u8>);

impl ClientRequest {
    /// The maximum time that a long poll waits for a message, even if the request asks for more.
    /// Clients time out after 30 s.
    pub const LONG_POLL_MAX: Duration = Duration::from_secs(30);

    /// Returns how long the request may wait for a message, at most [`Self::LONG_POLL_MAX`].
    pub fn long_poll(&self) -> Duration {
        let requested = match self {
            ClientRequest::Pull(pull) => pull.long_poll,
            ClientRequest::Pop(PopRequest { source, .. })
            | ClientRequest::Notification(NotificationRequest(source)) => source.long_poll,
            _ => Duration::ZERO,
        };
        requested.min(Self::LONG_POLL_MAX)
    }

    /// Replaces the requested duration of a long poll. Has no effect on other requests.
    pub fn set_long_poll(&mut self, duration: Duration) {
        match self {
            ClientRequest::Pull(pull) => pull.long_poll = duration,
            ClientRequest::Pop(PopRequest { source, .. })
            | ClientRequest::Notification(NotificationRequest(source)) => {
                source.long_poll = duration
            }
            _ => {}
        }
    }

    /// Returns the message body, which serialization skips.
    pub fn body_mut(&mut self) -> Option<&mut Bytes> {
        match self {
            ClientRequest::Send(send) | ClientRequest::Reply(ReplyRequest(send)) => {
                Some(&mut send.body)
            }
            _ => None,
        }
    }

    /// Returns the message body, which serialization skips. Most requests have none.
    pub fn body(&self) -> &[u8] {
        match self {
            ClientRequest::Send(send) | ClientRequest::Reply(ReplyRequest(send)) => &send.body,
            _ => &[],
        }
    }

    /// Copies a small body or frame out of the transport's receive buffer. Without the copy, a
    /// request that waits would keep the whole buffer allocated.
    pub fn detach(&mut self) {
        if let ClientRequest::Admin(frame) = self {
            frame.detach();
        } else if let Some(body) = self.body_mut()
            && body.len() <= Frame::DETACHED_BYTES_MAX
        {
            *body = Bytes::copy_from_slice(body);
        }
    }
}
