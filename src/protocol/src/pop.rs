//! The JSON bodies of POP acknowledgements and of broker-side queue assignment.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::body::{MessageModel, MessageQueue};
use super::names::pop_retry_topic;

/// The body of `BATCH_ACK_MESSAGE`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct BatchAcks {
    /// The acknowledgements, or `None` if the body has no list.
    pub acks: Option<Vec<BatchAck>>,
}

/// The acknowledged messages of one pop from one queue.
#[derive(Debug, Deserialize)]
pub struct BatchAck {
    /// The consumer group.
    #[serde(rename = "c", alias = "consumerGroup")]
    pub group: String,
    #[serde(rename = "t", alias = "topic")]
    topic: String,
    /// `0` for messages of the topic, and another number for messages of its POP retry topic.
    #[serde(rename = "r", alias = "retry", default)]
    retry: String,
    /// The id of the queue.
    #[serde(rename = "q", alias = "queueId")]
    pub queue: i32,
    /// The time of the pop, in ms since the Unix epoch.
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_ms: i64,
    #[serde(rename = "so", alias = "startOffset")]
    start: i64,
    /// A Java `BitSet` in Base64. Bit n denotes the offset `start + n`.
    #[serde(rename = "b", alias = "bitSet")]
    bits: String,
}

impl BatchAck {
    /// Returns the topic that stores the acknowledged messages.
    pub fn stored_topic(&self) -> String {
        match self.retry.as_str() {
            "" | "0" => self.topic.clone(),
            _ => pop_retry_topic(&self.group, &self.topic),
        }
    }

    /// Returns the acknowledged offsets, or `None` if the bit set is not valid Base64.
    pub fn offsets(&self) -> Option<impl Iterator<Item = i64>> {
        let bytes = (0i64..).zip(STANDARD.decode(&self.bits).ok()?);
        Some(
            bytes
                .filter(|(_, byte)| *byte != 0)
                .flat_map(move |(at, byte)| {
                    let set = (0..8).filter(move |bit| byte >> bit & 1 == 1);
                    set.map(move |bit| self.start.saturating_add(8 * at + bit))
                }),
        )
    }
}

/// The consumption mode of an assigned queue (RocketMQ's `MessageRequestMode`).
///
/// Clients use the names in JSON. In bincode, the position of a variant is its tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    /// The consumer pulls and manages its offsets.
    #[default]
    Pull,
    /// The consumer pops and acknowledges individual messages.
    Pop,
}

/// The consumption settings of a group for a topic whose queues the broker assigns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestMode {
    /// Whether the group pulls or pops.
    pub mode: Mode,
    /// The number of other members whose queues each member also pops (`popShareQueueNum`). A value
    /// of 0 or less means all queues.
    pub share: i32,
}

/// The body of `SET_MESSAGE_REQUEST_MODE`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SetRequestMode {
    /// The topic to which the mode applies.
    pub topic: String,
    /// The consumer group to which the mode applies.
    pub consumer_group: String,
    /// Whether the group pulls or pops.
    pub mode: Option<Mode>,
    /// The number of other members whose queues each member also pops.
    pub pop_share_queue_num: Option<i32>,
}

/// The body of `QUERY_ASSIGNMENT`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryAssignment {
    /// The topic whose queues are assigned.
    pub topic: String,
    /// The consumer group.
    pub consumer_group: String,
    /// The client id of the requesting member.
    pub client_id: String,
    /// Whether the group consumes in clustering or in broadcasting mode.
    pub message_model: MessageModel,
    /// The allocation strategy: `AVG` or `AVG_BY_CIRCLE`.
    #[serde(default)]
    pub strategy_name: String,
}

/// The response to `QUERY_ASSIGNMENT`. If the list is absent, the client keeps its current queues.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignments {
    /// The queues of the requesting member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<Assignment>>,
}

/// One queue that is assigned to a member.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    /// The queue. An id of -1 means all queues of the broker group.
    pub message_queue: MessageQueue,
    /// Whether the member pulls or pops the queue.
    pub mode: Mode,
}
