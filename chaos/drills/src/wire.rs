//! A small client of the RocketMQ remoting protocol that shares no code with the broker.
//!
//! `frame` and `record` are the codec, `connection` multiplexes requests on one socket, `calls`
//! builds the individual requests, and `outcome` classifies the response to a send. The caller is
//! responsible for retries and for choosing a node.

mod calls;
mod connection;
mod frame;
mod identity;
mod kinds;
mod outcome;
mod record;
mod route;
#[cfg(test)]
pub(crate) mod sample;
mod send;

pub use calls::{Consumer, GroupOffset, Pull, Pulled, Topic};
pub use connection::{Connection, WireError};
#[cfg(test)]
pub(crate) use frame::{FLAG_ONE_WAY, FLAG_RESPONSE};
pub use frame::{FRAME_BYTES_MAX, Frame, FrameError, HeaderKind, split};
pub use identity::{Identity, Signer};
pub use kinds::Popped;
pub use outcome::{SendOutcome, Stored, classify};
pub use record::{Record, RecordError, decode_records};
pub use route::{
    BrokerData, Cluster, FRONT, QueueData, ResolveError, Route, first_answer, resolve,
};
pub use send::{Message, SendForm, SendOptions, batch_body};

/// The request and response codes that the tests use.
pub mod code {
    /// RocketMQ's `RequestCode.SEND_MESSAGE`.
    pub const SEND: i32 = 10;
    /// RocketMQ's `RequestCode.PULL_MESSAGE`.
    pub const PULL: i32 = 11;
    /// RocketMQ's `RequestCode.QUERY_MESSAGE`.
    pub const QUERY_MESSAGE: i32 = 12;
    /// RocketMQ's `RequestCode.QUERY_CONSUMER_OFFSET`.
    pub const QUERY_OFFSET: i32 = 14;
    /// RocketMQ's `RequestCode.UPDATE_CONSUMER_OFFSET`.
    pub const UPDATE_OFFSET: i32 = 15;
    /// RocketMQ's `RequestCode.UPDATE_AND_CREATE_TOPIC`.
    pub const CREATE_TOPIC: i32 = 17;
    /// RocketMQ's `RequestCode.GET_BROKER_CONFIG`.
    pub const BROKER_CONFIG: i32 = 26;
    /// RocketMQ's `RequestCode.GET_BROKER_RUNTIME_INFO`.
    pub const RUNTIME_INFO: i32 = 28;
    /// RocketMQ's `RequestCode.SEARCH_OFFSET_BY_TIMESTAMP`.
    pub const SEARCH_OFFSET: i32 = 29;
    /// RocketMQ's `RequestCode.GET_MAX_OFFSET`.
    pub const MAX_OFFSET: i32 = 30;
    /// RocketMQ's `RequestCode.GET_MIN_OFFSET`.
    pub const MIN_OFFSET: i32 = 31;
    /// RocketMQ's `RequestCode.VIEW_MESSAGE_BY_ID`.
    pub const VIEW_MESSAGE: i32 = 33;
    /// RocketMQ's `RequestCode.HEART_BEAT`.
    pub const HEARTBEAT: i32 = 34;
    /// RocketMQ's `RequestCode.UNREGISTER_CLIENT`.
    pub const UNREGISTER: i32 = 35;
    /// RocketMQ's `RequestCode.CONSUMER_SEND_MSG_BACK`.
    pub const SEND_BACK: i32 = 36;
    /// RocketMQ's `RequestCode.END_TRANSACTION`.
    pub const END_TRANSACTION: i32 = 37;
    /// RocketMQ's `RequestCode.GET_CONSUMER_LIST_BY_GROUP`.
    pub const CONSUMER_LIST: i32 = 38;
    /// RocketMQ's `RequestCode.NOTIFY_CONSUMER_IDS_CHANGED`.
    pub const NOTIFY_CONSUMERS_CHANGED: i32 = 40;
    /// RocketMQ's `RequestCode.LOCK_BATCH_MQ`.
    pub const LOCK: i32 = 41;
    /// RocketMQ's `RequestCode.UNLOCK_BATCH_MQ`.
    pub const UNLOCK: i32 = 42;
    /// RocketMQ's `RequestCode.GET_ROUTEINFO_BY_TOPIC`.
    pub const ROUTE: i32 = 105;
    /// RocketMQ's `RequestCode.GET_BROKER_CLUSTER_INFO`.
    pub const CLUSTER_INFO: i32 = 106;
    /// RocketMQ's `RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP`.
    pub const CREATE_GROUP: i32 = 200;
    /// RocketMQ's `RequestCode.DELETE_SUBSCRIPTIONGROUP`.
    pub const DELETE_GROUP: i32 = 207;
    /// RocketMQ's `RequestCode.DELETE_TOPIC_IN_BROKER`.
    pub const DELETE_TOPIC: i32 = 215;
    /// RocketMQ's `RequestCode.DELETE_TOPIC_IN_NAMESRV`.
    pub const DELETE_ROUTE: i32 = 216;
    /// RocketMQ's `RequestCode.SEND_MESSAGE_V2`.
    pub const SEND_V2: i32 = 310;
    /// RocketMQ's `RequestCode.SEND_BATCH_MESSAGE`.
    pub const SEND_BATCH: i32 = 320;
    /// RocketMQ's `RequestCode.RECALL_MESSAGE`.
    pub const RECALL: i32 = 370;
    /// RocketMQ's `RequestCode.POP_MESSAGE`.
    pub const POP: i32 = 200_050;
    /// RocketMQ's `RequestCode.ACK_MESSAGE`.
    pub const ACK: i32 = 200_051;
    /// RocketMQ's `RequestCode.CHANGE_MESSAGE_INVISIBLETIME`.
    pub const CHANGE_INVISIBLE_TIME: i32 = 200_053;

    /// RocketMQ's `ResponseCode.SUCCESS`.
    pub const SUCCESS: i32 = 0;
    /// RocketMQ's `ResponseCode.SYSTEM_ERROR`.
    pub const SYSTEM_ERROR: i32 = 1;
    /// RocketMQ's `ResponseCode.SYSTEM_BUSY`.
    pub const SYSTEM_BUSY: i32 = 2;
    /// RocketMQ's `ResponseCode.REQUEST_CODE_NOT_SUPPORTED`.
    pub const NOT_SUPPORTED: i32 = 3;
    /// RocketMQ's `ResponseCode.SLAVE_NOT_AVAILABLE`.
    pub const SLAVE_NOT_AVAILABLE: i32 = 11;
    /// RocketMQ's `ResponseCode.FLUSH_SLAVE_TIMEOUT`.
    pub const FLUSH_SLAVE_TIMEOUT: i32 = 12;
    /// RocketMQ's `ResponseCode.MESSAGE_ILLEGAL`.
    pub const MESSAGE_ILLEGAL: i32 = 13;
    /// RocketMQ's `ResponseCode.SERVICE_NOT_AVAILABLE`.
    pub const SERVICE_NOT_AVAILABLE: i32 = 14;
    /// RocketMQ's `ResponseCode.NO_PERMISSION`.
    pub const NO_PERMISSION: i32 = 16;
    /// RocketMQ's `ResponseCode.TOPIC_NOT_EXIST`.
    pub const TOPIC_NOT_EXIST: i32 = 17;
    /// RocketMQ's `ResponseCode.PULL_NOT_FOUND`.
    pub const PULL_NOT_FOUND: i32 = 19;
    /// RocketMQ's `ResponseCode.PULL_RETRY_IMMEDIATELY`.
    pub const PULL_RETRY: i32 = 20;
    /// RocketMQ's `ResponseCode.PULL_OFFSET_MOVED`.
    pub const PULL_OFFSET_MOVED: i32 = 21;
    /// RocketMQ's `ResponseCode.QUERY_NOT_FOUND`.
    pub const QUERY_NOT_FOUND: i32 = 22;
    /// RocketMQ's `ResponseCode.INVALID_PARAMETER`.
    pub const INVALID_PARAMETER: i32 = 29;
}
