//! Payload types of the pop commands in the log.

use serde::{Deserialize, Serialize};

/// The parameters of one POP request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pop {
    /// Consumer group.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// Log time of the pop, in Unix milliseconds. Receipts contain this value.
    pub pop_ms: i64,
    /// Time in milliseconds for which the popped messages stay invisible.
    pub invisible_ms: i64,
    /// If set, a queue delivers nothing while one of its messages is invisible.
    pub orderly: bool,
    /// The client's `attemptId`. An orderly pop that repeats the id gets the same messages again.
    pub attempt: Option<String>,
}

/// The messages that a pop has read from one queue, and asks apply to make invisible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PopSelection {
    /// Queue id.
    pub queue: i32,
    /// Queue offsets of the messages that the pop selected.
    pub offsets: Vec<i64>,
    /// For messages that were never popped, the first examined offset and the offset to continue
    /// from. `None` for a redelivery.
    pub new: Option<(i64, i64)>,
}

/// Identifies one delivery of popped messages from one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// Consumer group.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// Queue offsets of the popped messages.
    pub offsets: Vec<i64>,
    /// Log time, in Unix milliseconds, at which the messages were popped, or their invisible time
    /// was last changed.
    pub pop_ms: i64,
}
