//! The drills of `quorumlog drill`, and their parts. This crate ships in the `quorumlog` binary.
//!
//! - [`wire`] is an independent client of the RocketMQ remoting protocol.
//! - [`workload`] runs clients that record their operations in a [`history`].
//! - [`checker`] finds violated invariants in a history, and [`measure`] computes recovery times.
//! - [`cluster`] runs real server processes and injects faults.
//! - [`simulator`] lets a simulator run those servers instead, on virtual time.
//! - [`drill`] combines these parts. So do `quorumlog cluster`, the scenarios and the tests.
//!
//! The crate shares no code with the broker or its log, so a bug in their codecs cannot be masked
//! by the same bug in the checker.

#![warn(missing_docs, clippy::missing_errors_doc)]

pub mod checker;
pub mod cluster;
pub mod drill;
pub mod history;
pub mod measure;
pub mod retry;
pub mod rng;
pub mod simulator;
pub mod wire;
pub mod workload;
