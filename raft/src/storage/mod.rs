//! Implementations of openraft's storage traits over the log and the state machine.
//!
//! openraft types appear only here and in the `peer` and `group` modules.

pub(crate) mod entry;
pub(crate) mod forced_vote;
mod log_store;
mod machine;
mod reply;
mod runtime;

pub(crate) use log_store::{LogStore, log_entry, new_entry};
pub(crate) use machine::{AppliedAt, MachineAdapter, SnapshotData};
pub(crate) use reply::Reply;

/// The openraft instance of a node.
pub(crate) type RaftNode = openraft::Raft<entry::TypeConfig, MachineAdapter>;

#[cfg(test)]
mod tests;
