//! Black-box testing for quorumlog: fault injection, recorded histories and a checker.
//!
//! - [`wire`] is an independent client of the RocketMQ remoting protocol.
//! - [`workload`] runs clients that record their operations in a [`history`].
//! - [`checker`] finds violated invariants in a history, and [`measure`] computes recovery times.
//! - [`offline`] reads a node's data directory.
//! - [`cluster`] runs real server processes and injects faults.
//! - [`simulator`] lets a simulator run those servers instead, on virtual time.
//! - [`drill`] (for operators) and `scenario` (for developers) combine these parts.
//!
//! The crate shares no code with the broker or its log, so a bug in their codecs cannot be masked
//! by the same bug in the checker.

#![warn(missing_docs, clippy::missing_errors_doc)]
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
pub mod simulator;
pub mod wire;
pub mod workload;
