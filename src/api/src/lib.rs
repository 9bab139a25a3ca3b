//! Transport-independent requests, responses and errors.
//!
//! A transport decodes a request once into a [`ClientRequest`], identifies its [`Caller`], and
//! encodes the [`Outcome`]. The router, the data-plane handlers and forwarding between nodes use
//! only these types. They are owned and serializable.
//!
//! Admin requests exist only in the remoting protocol, so they stay frames
//! ([`ClientRequest::Admin`]).

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod caller;
mod channel;
mod consume;
mod failure;
mod layout;
mod membership;
mod pop;
mod produce;
mod reason;
pub mod reasons;
mod request;
mod response;
pub mod version;

pub use caller::{Caller, Language, Listener, Login, Owner, Principal, Sdk};
pub use channel::next_id;
pub use channel::{ClientChannel, Responder, ServerCommand};
pub use consume::{
    AssignmentResponse, CommitOffsetRequest, ConsumerListRequest, DeliveryRateRequest,
    HeartbeatResponse, LockRequest, LogPoint, OffsetResponse, PullRequest, PullResponse,
    PullStatus, QueryOffsetRequest, QueuePosition, QueuePositionRequest, UnlockRequest,
    UnregisterRequest,
};
pub use failure::{Cause, Failure, Outcome};
pub use layout::{GroupLayout, GrpcAddresses, LayoutRequest, LayoutResponse};
pub use membership::{
    MemberCursor, MemberRecord, MembersRequest, MembersResponse, Presence, Process,
};
pub use pop::{
    AckRequest, BatchAckRequest, ChangeInvisibleRequest, ChangeInvisibleResponse,
    DeadLetterRequest, MessageReceipt, NotificationRequest, NotificationResponse, PeekRequest,
    PeekResponse, PopRequest, PopResponse, PopSource, QueueAck, ReleaseRequest, RenewRequest,
};
pub use produce::{
    AckStatus, EndTransactionRequest, HalfMessageRef, MessageType, RecallRequest, RecallResponse,
    ReplyRequest, SendBackRequest, SendRequest, SendResponse, TypedSend,
};
pub use reason::{Names, Reason};
pub use request::REPLY_WITHIN;
pub use request::{
    ClientRequest, NodeReportRequest, Payload, ProposeRequest, RequestKind, RouteRequest,
};
pub use response::ClientResponse;
