//! Receipt handles and transaction ids. Clients treat both as opaque text.

use std::fmt;

use quorumlog_api::{AckRequest, HalfMessageRef, MessageReceipt};
use quorumlog_protocol::names::pop_retry_topic;

/// Identifies one delivery of a message, given the group and the topic of the call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ReceiptHandle {
    /// Whether the message is in the retry queue of the group and topic.
    pub is_retry: bool,
    pub queue: i32,
    pub offset: i64,
    pub pop_ms: i64,
    /// The end of the invisible time when the handle was issued, in log time.
    pub expires_ms: i64,
    pub broker_name: String,
}

impl ReceiptHandle {
    pub fn parse(text: &str) -> Option<ReceiptHandle> {
        let mut words = text.splitn(6, ' ');
        Some(ReceiptHandle {
            is_retry: words.next()?.parse().ok()?,
            queue: words.next()?.parse().ok()?,
            offset: words.next()?.parse().ok()?,
            pop_ms: words.next()?.parse().ok()?,
            expires_ms: words.next()?.parse().ok()?,
            broker_name: words.next()?.to_string(),
        })
    }

    /// Returns the popped message as typed requests name it.
    pub fn message(&self, group: &str, topic: &str) -> AckRequest {
        AckRequest {
            group: group.to_string(),
            topic: if self.is_retry {
                pop_retry_topic(group, topic)
            } else {
                topic.to_string()
            },
            queue: self.queue,
            offset: self.offset,
            receipt: Ok(MessageReceipt {
                pop_ms: self.pop_ms,
                revive_queue: 0,
            }),
        }
    }
}

impl fmt::Display for ReceiptHandle {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} {} {} {} {} {}",
            self.is_retry, self.queue, self.offset, self.pop_ms, self.expires_ms, self.broker_name
        )
    }
}

pub(super) fn transaction_id(half: &HalfMessageRef) -> String {
    format!("{}-{}-{}", half.offset, half.position, half.producer_group)
}

pub(super) fn parse_transaction_id(text: &str) -> Option<HalfMessageRef> {
    let mut parts = text.splitn(3, '-');
    Some(HalfMessageRef {
        offset: parts.next()?.parse().ok()?,
        position: parts.next()?.parse().ok()?,
        producer_group: parts.next()?.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client can return a handle to a node of another version.
    #[test]
    fn the_text_of_handles_is_frozen() {
        let handle = ReceiptHandle {
            is_retry: true,
            queue: 1,
            offset: 2,
            pop_ms: 3,
            expires_ms: 4,
            broker_name: "b".into(),
        };
        assert_eq!(handle.to_string(), "true 1 2 3 4 b");
        assert_eq!(ReceiptHandle::parse("true 1 2 3 4 b"), Some(handle));
        let half = parse_transaction_id("1-2-a-b").unwrap();
        assert_eq!((half.offset, half.position), (1, 2));
        assert_eq!(transaction_id(&half), "1-2-a-b");
    }
}
