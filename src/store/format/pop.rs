//! Payload types of the pop commands in the log.

use serde::{Deserialize, Serialize};

/// Who pops, when and how.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pop {
    pub group: String,
    pub topic: String,
    /// By the state's clock. It stands in the receipts.
    pub pop_ms: i64,
    pub invisible_ms: i64,
    /// Nothing of a queue is given out while one of its messages is invisible.
    pub orderly: bool,
    /// An orderly pop that is repeated under the same id gets the same messages.
    pub attempt: Option<String>,
}

/// The messages that a pop has read of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopSelection {
    pub queue: i32,
    pub offsets: Vec<i64>,
    /// For new messages the first offset that was looked at, and the one to go on from.
    pub new: Option<(i64, i64)>,
}

/// Names popped messages of one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    pub group: String,
    pub topic: String,
    pub queue: i32,
    pub offsets: Vec<i64>,
    /// When they were popped, or their invisible time was changed.
    pub pop_ms: i64,
}
