//! Black-box tests of quorumlog for developers. No part of this crate ships in the product.
//!
//! The crate builds on the client, the checker and the process control of [`quorumlog_drills`].
//!
//! - [`scenario`] injects faults into real processes under load, and [`doctor`] detects which
//!   faults a machine supports.
//! - [`faults`] has the faults that no drill injects.
//! - [`requests`] has valid and malformed requests for every port.
//! - [`offline`] reads a node's data directory, and [`file_checks`] verifies its content.
//!
//! The crate shares no code with the broker or its log, so a bug in their codecs cannot be masked
//! by the same bug in a check.

#![warn(missing_docs, clippy::missing_errors_doc)]

pub mod doctor;
pub mod faults;
pub mod file_checks;
pub mod offline;
pub mod requests;
pub mod scenario;
