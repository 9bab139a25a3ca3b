//! The health of the peers, of this node's state, and of its process.
//!
//! - `peer`: the record of one peer, from which the gate, the in-sync set and the monitor decide.
//! - `slowness` and `monitor`: the speed of the replicas over the last seconds.
//! - `progress`: the lag of this node behind the commits of its group.
//! - `pauses`: the pauses of this process, during which a silent peer is no evidence.
//!
//! [`crate::thresholds`] has the limits.

pub(crate) mod monitor;
pub(crate) mod pauses;
pub(crate) mod peer;
pub(crate) mod progress;
pub(crate) mod slowness;
