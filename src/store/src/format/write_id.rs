//! The identity of a write, which all of its attempts in the log share.

use serde::{Deserialize, Serialize};

/// Maximum number of writes from the lowest open number of a session to its highest number.
pub const OPEN_NUMBERS_MAX: u64 = 65_536;

/// Idempotency key of a write. The node that received the request assigns it, and uses it for every
/// attempt that it sends to a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteId {
    /// Id of the receiving node's session.
    pub session: u64,
    /// Number of the write within the session, from 1.
    pub number: u64,
    /// The lowest number for which the node still awaited an outcome. It is at most `number`, and
    /// less than [`OPEN_NUMBERS_MAX`] below it.
    pub lowest: u64,
    /// The time after which apply refuses the write.
    pub deadline: Deadline,
}

/// A point in log time. Log time can resume from an earlier value, so the point includes the
/// generation of the clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadline {
    /// The low bits of the clock's generation.
    pub generation: u32,
    /// Log time in milliseconds.
    pub ms: i64,
}

/// One attempt of a write in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbered {
    /// The write.
    pub id: WriteId,
    /// For an ordered write, the number of the ordered write that the leader proposed before this
    /// attempt, or 0. `None` for an unordered write.
    pub after: Option<u64>,
}

/// One attempt of a read or a pop that a node forwards to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForwardedId {
    /// Random id of the request.
    pub request: u64,
    /// The number of earlier attempts. The node awaits only the response to its latest attempt.
    pub repeats: u32,
    /// The time after which the node awaits no response.
    pub deadline: Deadline,
}
