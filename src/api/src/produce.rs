//! Requests that store messages, and their responses.

use std::net::SocketAddrV4;

use bytes::Bytes;
use compact_str::CompactString;
use quorumlog_protocol::recall::RecallHandle;
use serde::{Deserialize, Serialize};

/// Stores one message, or a batch of messages in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRequest {
    /// The producer group, or an empty string.
    pub producer_group: CompactString,
    /// The destination topic. The handler validates the name.
    pub topic: CompactString,
    /// The template topic whose settings a missing `topic` is created with.
    pub default_topic: CompactString,
    /// The number of queues requested for an automatically created topic.
    pub default_topic_queue_nums: i32,
    /// The id of the destination queue. A negative value lets the broker choose.
    pub queue_id: i32,
    /// RocketMQ's `MessageSysFlag` bits: compression and transaction state.
    pub sys_flag: i32,
    /// The producer's timestamp, in ms since the Unix epoch.
    pub born_ms: i64,
    /// An application-defined value that is stored with the message.
    pub flag: i32,
    /// The message properties, in the encoding of stored records.
    pub properties: String,
    /// The number of failed deliveries, if a consumer sends the message to its retry topic.
    pub reconsume_times: i32,
    /// The consumer's retry limit, which overrides the limit of its group.
    pub max_reconsume_times: Option<i32>,
    /// Whether `body` holds several messages in RocketMQ's batch encoding.
    pub batch: bool,
    /// The broker name that the client selected from the route, if the client reports it.
    pub broker_name: Option<CompactString>,
    /// The additional fields of a send whose producer follows RocketMQ 5's message model.
    pub typed: Option<Box<TypedSend>>,
    /// The message body. Forwarding carries the body separately from the other fields.
    #[serde(skip)]
    pub body: Bytes,
}

/// The fields of a send in RocketMQ 5's message model, in which the broker selects the queue and
/// checks the message against its topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TypedSend {
    /// The type that the topic must accept.
    pub message_type: MessageType,
    /// Java's `String.hashCode` of the message group, which selects the queue.
    pub group_hash: Option<i32>,
    /// A value that is equal on all attempts of one send, and differs between sends. Only the first
    /// attempt within the deduplication window is stored.
    pub idempotency_key: Option<[u8; 16]>,
}

/// The type of a message, as in the topic attribute `message.type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageType {
    /// A message without any of the other types.
    Normal,
    /// A message with a message group.
    Fifo,
    /// A message with a delivery time.
    Delay,
    /// The half message of a transaction.
    Transaction,
}

quorumlog_tagged::tagged!(MessageType { 0 => Normal, 1 => Fifo, 2 => Delay, 3 => Transaction });

impl MessageType {
    /// All types.
    pub const ALL: [MessageType; 4] = [Self::Normal, Self::Fifo, Self::Delay, Self::Transaction];

    /// Returns the value of `message.type` that accepts only this type.
    pub fn name(self) -> &'static str {
        match self {
            Self::Normal => "NORMAL",
            Self::Fifo => "FIFO",
            Self::Delay => "DELAY",
            Self::Transaction => "TRANSACTION",
        }
    }
}

/// The location of the messages that a send stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendResponse {
    /// Whether the replicas that the acknowledgement policy requires confirmed the write.
    pub status: AckStatus,
    /// The address of the leader. Together with a position it forms an offset message id.
    pub store_host: SocketAddrV4,
    /// The log position of each message, in bytes.
    pub positions: Vec<u64>,
    /// The id of the queue that holds the messages, or will hold a pending message when it is due.
    pub queue: i32,
    /// The queue offset of the first message.
    pub queue_offset: i64,
    /// The handle with which a timer message can be recalled.
    pub recall_handle: Option<Box<RecallHandle>>,
    /// The message's `UNIQ_KEY`. A batch may have none.
    pub unique_key: Option<String>,
}

/// The replication status of a committed write. The write is stored in all three cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckStatus {
    /// All replicas that the acknowledgement policy requires have the write.
    Replicated,
    /// Enough replicas are in sync, but too few confirmed in time (`FLUSH_SLAVE_TIMEOUT`).
    SlaveTimeout,
    /// Fewer replicas are in sync than the policy requires (`SLAVE_NOT_AVAILABLE`).
    NoSlave,
}

quorumlog_tagged::tagged!(AckStatus { 0 => Replicated, 1 => SlaveTimeout, 2 => NoSlave });

/// Passes a consumer's reply message to the producer that waits for it. Nothing is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplyRequest(pub SendRequest);

/// Moves a message that a consumer failed to process to its group's retry or dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendBackRequest {
    /// The consumer group.
    pub group: String,
    /// The log position of the message, as in its offset message id.
    pub position: i64,
    /// The id under which the client knows the message, or an empty string.
    pub message_id: String,
    /// The delay level of the retry. 0 lets the broker choose, and a negative value dead-letters
    /// the message immediately.
    pub delay_level: i32,
    /// The consumer's retry limit, which overrides the limit of its group.
    pub max_reconsume_times: Option<i32>,
}

/// Reports the outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EndTransactionRequest {
    /// Makes the half message visible to consumers.
    Commit(HalfMessageRef),
    /// Discards the half message.
    Rollback(HalfMessageRef),
    /// The producer does not know the outcome yet. The transaction stays open.
    Unknown(HalfMessageRef),
}

quorumlog_tagged::tagged!(EndTransactionRequest {
    0 => Commit(half),
    1 => Rollback(half),
    2 => Unknown(half),
});

/// Identifies a half message. All fields must match the stored message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HalfMessageRef {
    /// The producer group that sent the message.
    pub producer_group: String,
    /// The message's offset in the queue of half messages.
    pub offset: i64,
    /// The message's log position, in bytes.
    pub position: i64,
}

/// Cancels a timer message that has not been delivered yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallRequest {
    /// The topic to which the message was sent.
    pub topic: String,
    /// The encoded [`RecallHandle`] from the response to the send.
    pub handle: String,
}

/// Confirms that a timer message will not be delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallResponse {
    /// Whether the replicas that the acknowledgement policy requires confirmed the recall.
    pub status: AckStatus,
    /// The `UNIQ_KEY` of the recalled message.
    pub unique_key: String,
}
