//! Checks quorumlog from outside: an independent client of the RocketMQ wire protocol, recorded histories,
//! the checker that says which promise a history breaks, a reader of the nodes' files, and clusters of real
//! processes that scenarios hurt meanwhile. Shares no code with the broker or the log, so that a mistake in
//! their codec cannot hide itself.

// Many fault helpers are called only by the scenarios.
#![cfg_attr(not(feature = "harness"), allow(dead_code, unused_imports))]

pub mod checker;
pub mod cluster;
pub mod drill;
pub mod history;
pub mod measure;
pub mod offline;
pub mod retry;
pub mod rng;
#[cfg(feature = "harness")]
pub mod scenario;
pub mod wire;
pub mod workload;
