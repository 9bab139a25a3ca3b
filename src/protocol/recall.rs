//! The handle that the sender of a timer message gets, and recalls it with.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE;
use serde::{Deserialize, Serialize};

/// RocketMQ's five words, which clients read, and a sixth that they pass over.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallHandle {
    pub topic: String,
    pub broker_name: String,
    pub due_ms: i64,
    pub unique_key: String,
    /// In the queue of timers. It tells apart two sends of one `Message` object.
    pub offset: i64,
}

impl RecallHandle {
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
