//! Recorded clients of a running group, seeded where they choose: producers that try all nodes in turn, readers that follow
//! every node, consumers that commit and ask for offsets, a probe at a fixed rate, single requests, and drains of every
//! queue from every node. Judges nothing. Starting and hurting nodes is the caller's business.

mod client;
mod consume;
mod drain;
mod fixed_rate;
mod payload;
mod produce;
mod running;
#[cfg(test)]
mod tests;
mod topic;

pub(crate) use client::READERS;
pub use client::{Client, Dial, Environment};
pub use consume::{Offsets, Readers, group};
pub use drain::{DrainError, Drainer};
pub(crate) use fixed_rate::FixedRate;
pub(crate) use payload::key_of;
pub use payload::{body, got_of, hash};
pub use produce::Producers;
pub use running::Running;
pub use topic::create_topic;

use std::net::SocketAddr;

/// A node that serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    /// Its name in the history.
    pub name: String,
    pub address: SocketAddr,
}
