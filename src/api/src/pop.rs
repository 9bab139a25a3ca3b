//! Requests of POP consumers, and their responses.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The queues that a pop, peek or notification request reads, and on behalf of which group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopSource {
    /// The consumer group.
    pub group: String,
    /// The topic to read.
    pub topic: String,
    /// The id of the queue to read. A negative value selects all queues.
    pub queue: i32,
    /// How long the broker may wait for a message. Zero requests an immediate response.
    pub long_poll: Duration,
    /// Whether a queue delivers nothing while one of its messages is in flight.
    pub orderly: bool,
    /// Idempotency key of a pop: a repeated pop returns the same messages, with a new receipt.
    pub attempt: Option<String>,
}

/// Takes messages and hides them from the group's other members for a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopRequest {
    /// The queues to read.
    pub source: PopSource,
    /// The maximum number of messages to pop.
    pub max_messages: i32,
    /// How long the messages stay hidden unless they are acknowledged, in ms.
    pub invisible_ms: i64,
    /// The filter expression. An empty string selects all messages.
    pub expression: String,
    /// The type of the filter expression, `TAG` or `SQL92`. An empty string means `TAG`.
    pub expression_type: String,
    /// Whether a new group starts at the first message instead of the last.
    pub start_at_first: bool,
    /// Whether the pop is also orderly if its group has `consumeMessageOrderly`.
    pub follows_group_order: bool,
    /// The id of the client that may hold the messages with a [`RenewRequest`].
    pub holder: Option<String>,
}

/// The messages that a pop took. There may be none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopResponse {
    /// The time of the pop, in ms since the Unix epoch. Acknowledgements must repeat it.
    pub pop_ms: i64,
    /// How long the popped messages stay hidden from the consumer group, in ms.
    pub invisible_ms: i64,
    /// Whether the pop was orderly: a queue then delivers nothing while one of its messages is in
    /// flight.
    pub orderly: bool,
    /// The number of messages that the group has not popped yet.
    pub remaining: i64,
    /// For each message in `records`, the number of failed orderly deliveries from its queue.
    pub retries: Vec<i32>,
    /// The messages as consecutive stored records, grouped by queue. Their reconsume counts
    /// include `retries`. A retry has the topic `%RETRY%group+topic`. Forwarding carries the
    /// records separately.
    #[serde(skip)]
    pub records: Bytes,
}

/// Reads the messages that a pop would take, without taking them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekRequest {
    /// The queues to read.
    pub source: PopSource,
    /// The maximum number of messages to return.
    pub max_messages: i32,
}

/// The messages that a peek found. There may be none.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekResponse {
    /// The number of messages that the group has not popped yet.
    pub remaining: i64,
    /// The messages as consecutive stored records. Forwarding carries them separately.
    #[serde(skip)]
    pub records: Bytes,
}

/// Waits until a pop would return a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationRequest(pub PopSource);

/// The response to a [`NotificationRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotificationResponse {
    /// Whether a pop would return a message now.
    pub has_message: bool,
    /// Whether the request could not wait because the limit on long polls was reached.
    pub polling_full: bool,
}

/// Acknowledges one popped message, so that the message is not delivered again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckRequest {
    /// The consumer group.
    pub group: String,
    /// The topic of the popped record. For a retry, this is `%RETRY%group+topic`.
    pub topic: String,
    /// The id of the queue that holds the message.
    pub queue: i32,
    /// The queue offset of the message.
    pub offset: i64,
    /// The receipt of the delivery, or the reason why it could not be decoded. The error is
    /// deferred because RocketMQ reports a wrong topic, queue or offset first.
    pub receipt: Result<MessageReceipt, String>,
}

/// Identifies one delivery of a popped message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageReceipt {
    /// The time of the pop, in ms since the Unix epoch. It is compared only for equality.
    pub pop_ms: i64,
    /// RocketMQ's `reviveQid`. The broker only returns it to the client.
    pub revive_queue: i32,
}

/// Acknowledges several popped messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchAckRequest(pub Vec<QueueAck>);

/// Acknowledges messages that one pop took from one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueAck {
    /// The consumer group.
    pub group: String,
    /// The topic of the popped records. For retries, this is `%RETRY%group+topic`.
    pub topic: String,
    /// The id of the queue that holds the acknowledged messages.
    pub queue: i32,
    /// The queue offsets of the acknowledged messages.
    pub offsets: Vec<i64>,
    /// The time of the pop, in ms since the Unix epoch.
    pub pop_ms: i64,
}

/// Changes the time at which a popped message becomes visible again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeInvisibleRequest {
    /// The popped message.
    pub message: AckRequest,
    /// How long the popped message stays hidden from its consumer group, counted from now, in ms.
    pub invisible_ms: i64,
    /// If true, the current delivery does not count as a failed attempt.
    pub suspend: bool,
}

/// The receipt of a message whose invisible time was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeInvisibleResponse {
    /// The receipt of the pop, which stays valid.
    pub receipt: MessageReceipt,
    /// The end of the invisible time minus the time in the receipt, in ms.
    pub invisible_ms: i64,
}

/// Keeps popped messages invisible for as long as their [holder](PopRequest::holder) is a member of
/// the group, for `invisible_ms` at most. Has no effect on a message whose invisible time the
/// client has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenewRequest {
    /// The receipts of the messages.
    pub messages: Vec<QueueAck>,
    /// The new invisible time, in ms from now.
    pub invisible_ms: u32,
}

/// Makes the messages visible that a client holds. Their deliveries do not count as failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseRequest {
    /// The consumer group.
    pub group: String,
    /// The [holder](PopRequest::holder) of the messages.
    pub client_id: String,
}

/// Moves a popped message to its group's dead-letter topic. Has no effect if the delivery has
/// ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetterRequest(pub AckRequest);
