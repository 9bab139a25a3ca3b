//! Files, sockets, clocks and tasks of a node, in a form that the simulation can replace.
//!
//! ```text
//! env        traits for files, network and clock, with real and simulated implementations
//! input      the files and lines that a user supplies
//! tasks      supervised tasks
//! timing     durations of work and of waits for locks
//! begin      polling a future before it is spawned, to preserve order
//! crc        the checksum of files and frames
//! sabotage   deliberate bugs for mutation tests
//! ```

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod begin;
pub mod crc;
pub mod env;
pub mod input;
pub mod sabotage;
pub mod tasks;
pub mod timing;

pub use begin::{begin, poll_once};
