//! Clients that record their operations in a history: producers, tailing readers, consumers that
//! commit offsets, a fixed-rate probe, and final drains of all queues. Random choices are seeded.
//! The caller starts the nodes and injects faults, and the checker evaluates the history.

mod application;
mod client;
mod consume;
mod drain;
mod fixed_rate;
mod payload;
mod pipelined;
mod produce;
mod running;
#[cfg(test)]
mod tests;
mod topic;

pub use application::{Application, Audit, SendResult, Sent};
pub(crate) use application::{Ledger, Queue, Stream};
pub use client::{Client, Dial, Environment, READERS};
pub use consume::{Offsets, Readers, group};
pub use drain::{DrainError, Drainer};
pub use fixed_rate::FixedRate;
pub use payload::{BodyError, body, got_of, hash, key_of};
pub use pipelined::Pipelines;
pub use produce::Producers;
pub use running::Running;
pub use topic::create_topic;

use std::net::SocketAddr;

/// A node that serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// The node's name in the history.
    pub name: String,
    /// The broker address.
    pub address: SocketAddr,
}
