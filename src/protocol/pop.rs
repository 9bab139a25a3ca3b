//! Fields and bodies of POP, and of the assignment of queues by the broker.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::body::{MessageModel, MessageQueue};
use super::header::{Ext, FieldError};

/// What POP_MESSAGE 200050, PEEK_MESSAGE 200052 and NOTIFICATION 200054 have in common.
#[derive(Clone, Copy, Debug)]
pub struct PopRequest<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// Negative: all.
    pub queue: i32,
    /// How long it may be held.
    pub poll_ms: i64,
    pub orderly: bool,
    pub attempt: Option<&'a str>,
}

impl PopRequest<'_> {
    pub fn read(ext: &Ext) -> Result<PopRequest<'_>, FieldError> {
        const ATTEMPT_BYTES_MAX: usize = 128;
        let attempt = ext.text("attemptId").filter(|id| !id.is_empty());
        if let Some(long) = attempt.filter(|id| id.len() > ATTEMPT_BYTES_MAX) {
            return Err(FieldError::unreadable(
                "attemptId",
                "text of 128 bytes at most",
                long,
            ));
        }
        Ok(PopRequest {
            group: ext.required("consumerGroup")?,
            topic: ext.required("topic")?,
            queue: ext.required_i32("queueId")?,
            poll_ms: ext.i64("pollTime")?.unwrap_or(0),
            orderly: ext.bool("order")?.unwrap_or(false),
            attempt,
        })
    }
}

/// `extraInfo` of ACK_MESSAGE 200051 and CHANGE_MESSAGE_INVISIBLETIME 200053, which a client puts together from a pop's reply:
/// start offset, pop time, invisible time, revive queue, retry flag, broker name, queue, offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExtraInfo {
    pub pop_ms: i64,
    pub revive_queue: i32,
}

impl ExtraInfo {
    pub fn read(ext: &Ext) -> Result<ExtraInfo, FieldError> {
        let text = ext.required("extraInfo")?;
        let word = |at| text.split(' ').nth(at);
        let read = || {
            word(5)?;
            Some(ExtraInfo {
                pop_ms: word(1)?.parse().ok()?,
                revive_queue: word(3)?.parse().ok()?,
            })
        };
        read()
            .ok_or_else(|| FieldError::unreadable("extraInfo", "receipt of a popped message", text))
    }
}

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
#[derive(Debug, Deserialize)]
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
