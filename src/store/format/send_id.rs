//! The number of a send: tells its copies from all other sends.

use serde::{Deserialize, Serialize};

/// What tells a numbered send from all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendId {
    pub session: u64,
    pub number: u64,
    /// The lowest number of the session that waits for its outcome.
    pub lowest: u64,
    /// The latest time, by the state's clock, at which it may be stored.
    pub latest_ms: i64,
}
