//! The gate: admission control for proposals and lease reads.
//!
//! A write is proposed only if this node is a ready leader with a lease, enough disks have space,
//! and a majority stores entries. A write that the gate rejects is in no log, so the client can be
//! given a definite refusal.

pub(crate) mod admission;
mod backup_links;
mod blocked;
pub(crate) mod disk_space;
pub(crate) mod proposal;
pub(crate) mod quorum;
pub(crate) mod storing;
