//! Sends one message, and classifies the result as stored, not stored or unknown.

use bytes::Bytes;
use quorumlog_api::AckStatus;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::message::push_property;

use super::connection::Connection;
use super::error::ClientError;
use super::exchange::{RawRequest, RawResponse};

/// A message to send.
#[derive(Clone, Debug, Default)]
pub struct NewMessage<'a> {
    /// The producer group.
    pub group: &'a str,
    /// The destination topic.
    pub topic: &'a str,
    /// The destination queue. If the id is negative, the broker chooses a queue.
    pub queue_id: i32,
    /// The creation time, in milliseconds since the Unix epoch.
    pub born_ms: i64,
    /// The application-defined flag.
    pub flag: i32,
    /// RocketMQ's `sysFlag`.
    pub sys_flag: i32,
    /// Number of earlier attempts to consume the message.
    pub reconsume_times: i32,
    /// Property names and values, such as `UNIQ_KEY`, `KEYS` and `TAGS`.
    pub properties: Vec<(&'a str, &'a str)>,
    /// The body, which is compressed if `sys_flag` has the compression bit.
    pub body: Bytes,
}

/// The location of a stored message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendReceipt {
    /// The queue that holds the message.
    pub queue_id: i32,
    /// The message's offset in the queue.
    pub queue_offset: i64,
    /// Whether the replicas that the replication mode requires confirmed the message.
    pub status: AckStatus,
}

/// The reason why a send was not acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The broker rejected the message, which will never be stored. Holds the broker's remark.
    #[error("{0}")]
    NotStored(String),
    /// The message may be stored, now or later. Holds the broker's remark or the network error.
    #[error("{0}")]
    Unknown(String),
}

impl Connection {
    /// Sends one message with `SEND_MESSAGE_V2`.
    ///
    /// # Errors
    ///
    /// Returns [`SendError::NotStored`] only if the response proves that the message is not stored,
    /// and [`SendError::Unknown`] for every other failure.
    pub async fn send(&self, message: &NewMessage<'_>) -> Result<SendReceipt, SendError> {
        let mut properties = Vec::new();
        for (name, value) in &message.properties {
            push_property(&mut properties, name, value);
        }
        // The field names are those of RocketMQ's `SendMessageRequestHeaderV2`.
        let request = RawRequest::new(code::SEND_MESSAGE_V2)
            .with("a", message.group)
            .with("b", message.topic)
            .with("c", "TBW102")
            .with("d", 4)
            .with("e", message.queue_id)
            .with("f", message.sys_flag)
            .with("g", message.born_ms)
            .with("h", message.flag)
            .with("i", String::from_utf8_lossy(&properties))
            .with("j", message.reconsume_times)
            .with_body(message.body.clone());
        let unknown = |error: ClientError| SendError::Unknown(error.to_string());
        let reply = self.request(&request).await.map_err(unknown)?;
        match reply.code {
            response::SUCCESS | response::SLAVE_NOT_AVAILABLE | response::FLUSH_SLAVE_TIMEOUT => {
                Ok(SendReceipt {
                    queue_id: reply.number("queueId").map_err(unknown)? as i32,
                    queue_offset: reply.number("queueOffset").map_err(unknown)?,
                    status: match reply.code {
                        response::SLAVE_NOT_AVAILABLE => AckStatus::NoSlave,
                        response::FLUSH_SLAVE_TIMEOUT => AckStatus::SlaveTimeout,
                        _ => AckStatus::Replicated,
                    },
                })
            }
            _ if proves_not_stored(&reply) => Err(SendError::NotStored(reply.remark)),
            _ => Err(SendError::Unknown(reply.remark)),
        }
    }
}

/// Returns whether an error response guarantees that the message was not stored.
fn proves_not_stored(reply: &RawResponse) -> bool {
    let marked = |prefix| reply.remark.starts_with(prefix);
    match reply.code {
        _ if marked("[UNKNOWN]") => false,
        _ if marked("[REFUSED]") => true,
        response::MESSAGE_ILLEGAL
        | response::SERVICE_NOT_AVAILABLE
        | response::NO_PERMISSION
        | response::TOPIC_NOT_EXIST
        | response::INVALID_PARAMETER => true,
        response::SYSTEM_BUSY => marked("[REJECTREQUEST]") || marked("[OVERLOAD]"),
        _ => false,
    }
}
