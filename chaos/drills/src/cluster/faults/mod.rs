//! Faults of a node's disk.

pub mod disk;
pub mod mount;
