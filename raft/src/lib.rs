//! The replicated log of quorumlog, built on openraft.
//!
//! This crate owns the log files (segments, vote, identity, lock), the connections between the
//! nodes of a group, leadership and the leader lease, and the *gate*: the admission check in front
//! of every proposal. Entries and their results are opaque bytes, which the caller's
//! [`StateMachine`] interprets. [`Group`] is the entry point.
//!
//! A module imports only the modules below it:
//!
//! ```text
//! offline    backup of a data directory, and recovery of a group from one directory
//! group      a running node: startup, gate, proposals, membership, promotion, repair
//! peer       peer connections: handshake, frames, pipelined AppendEntries, votes, calls
//! storage    openraft's storage traits over the log and the state machine
//! log        segments, log writer, vote file, recovery, positioned reads
//! history    detection of logs with different histories
//! types      ids, positions, entries, the state machine trait
//! thresholds the limits by which a node judges its peers
//! timeline   recent times of entries and of background work
//! checksum   byte buffers with a cached CRC32C
//! ```
//!
//! On every node, `purged <= checkpoint <= applied <= committed <= appended`, and every committed
//! entry is durable on a majority of the voters. The recorded commit index is saved lazily, so
//! after a restart it can be out of this order until the next commit.
//!
//! "Raft thesis" in this crate refers to Diego Ongaro, *Consensus: Bridging Theory and Practice*
//! (Stanford University, 2014).

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod checksum;
pub mod group;
mod history;
pub mod log;
pub mod offline;
mod peer;
mod storage;
pub mod thresholds;
pub mod timeline;
pub mod types;

pub use group::{
    CallError, Done, Group, LevelError, Proposal, ProposeError, RaftConfig, StartError,
};
pub use history::{Branch, Fork};
pub use log::LogReader;
pub use peer::{
    CALL_BYTES_MAX, CALLS_PER_LINK, NoAnswer, OldMember, RollCallAnswer, roll_call,
    roll_call_with_log_id,
};
pub use types::*;
