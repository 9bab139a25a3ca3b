//! Scenarios with network partitions, degraded links and misbehaving peers.

pub mod links;
pub mod partition;
pub mod peers;
mod strangers;
