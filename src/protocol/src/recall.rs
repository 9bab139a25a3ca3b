//! The handle with which a producer recalls a timer message.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use serde::{Deserialize, Serialize};

/// A recall handle. Its encoding is RocketMQ's five space-separated fields in URL-safe Base64, plus
/// a sixth field that clients ignore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallHandle {
    /// The real topic of the message.
    pub topic: String,
    /// The `brokerName` of the group that stores the message.
    pub broker_name: String,
    /// The delivery time, in ms since the Unix epoch.
    pub due_ms: i64,
    /// The message's `UNIQ_KEY`.
    pub unique_key: String,
    /// The offset in the timer queue. It distinguishes two sends of the same `Message` object.
    pub offset: i64,
}

impl RecallHandle {
    /// Returns the handle as it is sent to the client.
    pub fn encode(&self) -> String {
        let RecallHandle {
            topic,
            broker_name,
            due_ms,
            unique_key,
            offset,
        } = self;
        URL_SAFE.encode(format!(
            "v1 {topic} {broker_name} {due_ms} {unique_key} {offset}"
        ))
    }

    /// Parses a handle. Returns `None` if it is malformed.
    pub fn decode(handle: &str) -> Option<RecallHandle> {
        let text = String::from_utf8(URL_SAFE.decode(handle).ok()?).ok()?;
        let (words, offset) = text.strip_prefix("v1 ")?.rsplit_once(' ')?;
        let mut words = words.splitn(4, ' ');
        Some(RecallHandle {
            topic: words.next()?.to_string(),
            broker_name: words.next()?.to_string(),
            due_ms: words.next()?.parse().ok()?,
            unique_key: words.next()?.to_string(),
            offset: offset.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A producer can keep a handle across an upgrade.
    #[test]
    fn the_text_of_a_handle_is_frozen() {
        let text = "djEgdCBiIDUga2V5IDcw";
        let handle = RecallHandle::decode(text).unwrap();
        assert_eq!((&*handle.topic, &*handle.broker_name), ("t", "b"));
        assert_eq!((handle.due_ms, handle.offset), (5, 70));
        assert_eq!(handle.encode(), text);
    }
}
