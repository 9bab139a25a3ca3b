//! Fields and bodies of POP, and of the assignment of queues by the broker.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::body::{MessageModel, MessageQueue};

/// BATCH_ACK_MESSAGE 200151.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct BatchAcks {
    pub acks: Option<Vec<BatchAck>>,
}

#[derive(Debug, Deserialize)]
pub struct BatchAck {
    #[serde(rename = "c", alias = "consumerGroup")]
    pub group: String,
    #[serde(rename = "t", alias = "topic")]
    pub topic: String,
    #[serde(rename = "q", alias = "queueId")]
    pub queue: i32,
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_ms: i64,
    #[serde(rename = "so", alias = "startOffset")]
    start: i64,
    /// A Java `BitSet`: bit n is the offset `start` + n.
    #[serde(rename = "b", alias = "bitSet")]
    bits: String,
}

impl BatchAck {
    /// `None`: the bits are no Base64.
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Mode {
    #[default]
    Pull,
    Pop,
}

/// How a group consumes a topic whose queues the broker assigns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestMode {
    pub mode: Mode,
    /// A member pops the queues of so many others, too; 0 and less: of all.
    pub share: i32,
}

/// SET_MESSAGE_REQUEST_MODE 401.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SetRequestMode {
    pub topic: String,
    pub consumer_group: String,
    pub mode: Option<Mode>,
    pub pop_share_queue_num: Option<i32>,
}

/// QUERY_ASSIGNMENT 400.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueryAssignment {
    pub topic: String,
    pub consumer_group: String,
    pub client_id: String,
    pub message_model: MessageModel,
    #[serde(default)]
    pub strategy_name: String,
}

/// The answer to 400. Without a list the client keeps the queues that it has.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignments {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<Assignment>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    pub message_queue: MessageQueue,
    pub mode: Mode,
}
