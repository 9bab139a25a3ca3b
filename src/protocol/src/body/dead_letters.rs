//! Response bodies of the requests that list, resend and purge dead letters. These requests are
//! quorumlog extensions.

use serde::{Deserialize, Serialize};

/// Maximum number of dead letters in one request or response.
pub const BATCH_MAX: usize = 512;

/// Some of a consumer group's waiting dead letters.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page {
    /// Whether the consumer group exists. Its dead letters outlast it.
    pub exists: bool,
    /// The number of all waiting dead letters of the group.
    pub waiting: u64,
    /// The queue offset that the next dead letter will get.
    pub end: i64,
    /// The first dead letters from the requested offset on. Empty only if there are none.
    pub letters: Vec<Letter>,
}

/// The description of one dead letter.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Letter {
    /// Queue offset in the dead-letter topic.
    pub offset: i64,
    /// Position in the commit log.
    pub position: u64,
    /// The message's `UNIQ_KEY`, or else the offset message id of the dead letter.
    pub id: String,
    /// The topic from which the group received the message, if the dead letter records it.
    pub topic: Option<String>,
    /// The message's keys, separated by spaces.
    pub keys: Option<String>,
    /// The message's tag.
    pub tag: Option<String>,
    /// The time at which the message became a dead letter, in Unix milliseconds.
    pub stored_ms: i64,
    /// The reason why a resend would be refused now, with the remedy.
    pub obstacle: Option<String>,
}

/// The result of a resend or a purge.
#[derive(Debug, Serialize, Deserialize)]
pub struct Settled {
    /// The number of dead letters that this request has resent or purged.
    pub count: usize,
    /// The requested offsets that are still waiting, and need another request.
    pub remaining: Vec<i64>,
}
