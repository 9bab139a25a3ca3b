//! Idempotency key of a send between nodes.

use serde::{Deserialize, Serialize};

/// Idempotency key of a send. The node that received the send assigns it, and uses the same session
/// and sequence number when it retries the send with another leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendId {
    /// Id of the receiving node's session.
    pub session: u64,
    /// Sequence number of the send within the session.
    pub number: u64,
    /// The lowest sequence number for which the node still awaits an outcome.
    pub lowest: u64,
    /// Deadline of the send in log time (milliseconds). An entry that is applied after this
    /// time does not store the send.
    pub latest_ms: i64,
}
