//! Requests of pull consumers (pulls, offsets, membership, locks), and their responses.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_protocol::body::{LockBatch, MessageQueue};
use quorumlog_protocol::pop::Mode;
use serde::{Deserialize, Serialize};

/// Reads messages of one queue from an offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullRequest {
    /// The consumer group.
    pub group: String,
    /// The topic to read.
    pub topic: String,
    /// The id of the queue to read.
    pub queue: i32,
    /// The queue offset of the first message to return.
    pub offset: i64,
    /// The maximum number of messages to return. The handler clamps the value.
    pub max_messages: i32,
    /// The maximum size of the returned records, in bytes. The handler clamps the value.
    pub max_bytes: Option<i64>,
    /// A consumer offset to commit for this queue. A negative value commits nothing.
    pub commit_offset: Option<i64>,
    /// How long the broker may wait for a message. Zero requests an immediate response.
    pub long_poll: Duration,
    /// The filter expression that the pull carries. `overrides_subscription` decides whether it
    /// replaces the subscription from the group's heartbeats.
    pub expression: Option<String>,
    /// The type of the filter expression, `TAG` or `SQL92`. An empty string means `TAG`.
    pub expression_type: String,
    /// Whether `expression` replaces the subscription from the group's heartbeats. Otherwise the
    /// expression is used only if that subscription is older than `subscription_version`.
    pub overrides_subscription: bool,
    /// The version of the consumer's subscription.
    pub subscription_version: i64,
}

/// The result of a pull.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullResponse {
    /// Whether messages were found, and if not, why.
    pub status: PullStatus,
    /// The queue offset for the next pull.
    pub next: i64,
    /// The offset of the queue's first message.
    pub min: i64,
    /// The offset after the queue's last message.
    pub max: i64,
    /// The topic's `topicSysFlag`.
    pub topic_sys_flag: i32,
    /// The `brokerId` to which the consumer should send its next pull.
    pub suggested_broker: u64,
    /// The messages as consecutive stored records. Forwarding carries them separately.
    #[serde(skip)]
    pub records: Bytes,
}

impl PullResponse {
    /// Returns whether the response is empty, although the queue has messages at `next`.
    pub fn is_deferred(&self) -> bool {
        self.status.is_caught_up() && self.next < self.max
    }
}

/// The status of a pull, modelled on RocketMQ's `GetMessageStatus`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullStatus {
    /// The response holds at least one message.
    Found,
    /// No scanned message matched the filter. The consumer should pull again immediately.
    NoMatch,
    /// The read needs the disk. The consumer should pull again immediately.
    NotInMemory,
    /// The queue has never held a message, and the requested offset is 0.
    EmptyQueue,
    /// The requested offset is the end of the queue.
    AtEnd,
    /// The queue has never held a message, and the requested offset is not 0.
    OffsetInEmptyQueue,
    /// The requested offset is below the queue's first message.
    OffsetTooSmall,
    /// The requested offset is beyond the end of the queue.
    OffsetTooLarge,
    /// An admin reset the consumer group's offset in this queue.
    OffsetReset,
}

quorumlog_tagged::tagged!(PullStatus {
    0 => Found,
    1 => NoMatch,
    2 => NotInMemory,
    3 => EmptyQueue,
    4 => AtEnd,
    5 => OffsetInEmptyQueue,
    6 => OffsetTooSmall,
    7 => OffsetTooLarge,
    8 => OffsetReset,
});

impl PullStatus {
    /// Returns whether the consumer has read everything, so that a long poll may wait.
    pub fn is_caught_up(self) -> bool {
        matches!(self, Self::EmptyQueue | Self::AtEnd)
    }

    /// Returns whether the consumer must discard its offset and continue at the returned offset.
    pub fn is_offset_moved(self) -> bool {
        matches!(
            self,
            Self::OffsetInEmptyQueue
                | Self::OffsetTooSmall
                | Self::OffsetTooLarge
                | Self::OffsetReset
        )
    }
}

/// Stores a consumer group's offset in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitOffsetRequest {
    /// The consumer group.
    pub group: String,
    /// The topic of the queue.
    pub topic: String,
    /// The queue id.
    pub queue: i32,
    /// The offset of the next message to consume. A negative value commits nothing. `None` is
    /// rejected after the group, topic and queue have been checked, as in RocketMQ.
    pub offset: Option<i64>,
    /// For the offset that a pull carries, a point of the log that precedes the pull.
    pub pulled_after: Option<LogPoint>,
}

/// The end of an applied log entry. A later point is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogPoint {
    /// The term of the entry.
    pub term: u64,
    /// The log position after the entry, in bytes.
    pub position: u64,
}

/// Reads a consumer group's offset in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueryOffsetRequest {
    /// The consumer group.
    pub group: String,
    /// The topic of the queue.
    pub topic: String,
    /// The queue id.
    pub queue: i32,
    /// Whether a group without an offset may start at the first message of a queue that has only
    /// recent messages.
    pub may_start_at_first: bool,
}

/// A queue offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetResponse {
    /// The queue offset that was requested.
    pub offset: i64,
    /// False if no majority was reachable, so that the offset may be stale.
    pub confirmed: bool,
}

/// Looks up a position in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuePositionRequest {
    /// The topic of the queue.
    pub topic: String,
    /// The queue id.
    pub queue: i32,
    /// The position in the queue to look up: its start, its end or a store time.
    pub position: QueuePosition,
}

/// A position in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePosition {
    /// The offset of the first message.
    First,
    /// The offset after the last message.
    End,
    /// The offset of the message that was stored at a given time.
    At {
        /// The store time, in ms since the Unix epoch.
        time_ms: i64,
        /// If set, selects the last message stored at or before the given time, instead of the
        /// first message stored at or after that time.
        upper: bool,
    },
    /// The store time of the first message.
    FirstStoreTime,
}

quorumlog_tagged::tagged!(QueuePosition {
    0 => First,
    1 => End,
    2 => At { time_ms, upper },
    3 => FirstStoreTime,
});

/// The response to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatResponse {
    /// Whether the client's next heartbeat must include its subscriptions (heartbeat v2).
    pub needs_subscriptions: bool,
}

/// Removes a client from a producer group, a consumer group, or both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnregisterRequest {
    /// The client id from the client's heartbeats.
    pub client_id: String,
    /// The producer group to leave.
    pub producer_group: Option<String>,
    /// The consumer group to leave. The client's queue locks in that group are released.
    pub consumer_group: Option<String>,
}

/// Lists the client ids of a consumer group's members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerListRequest {
    /// The consumer group.
    pub group: String,
}

/// The queues that the broker assigns to one member of a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignmentResponse {
    /// Whether the consumer pulls or pops its assigned queues.
    pub mode: Mode,
    /// The assigned queues, or the reason why the member must keep its current queues.
    pub queues: Result<Vec<MessageQueue>, String>,
}

/// Acquires or renews an orderly consumer's queue locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockRequest(pub LockBatch);

/// Releases an orderly consumer's queue locks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnlockRequest(pub LockBatch);

/// Asks a peer how many messages per second it delivers to a consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryRateRequest {
    /// The consumer group.
    pub group: String,
    /// The topic whose deliveries are counted.
    pub topic: String,
}
