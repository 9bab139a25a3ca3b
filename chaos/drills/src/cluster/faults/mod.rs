//! Faults of a node's disk, files, system calls and wall clock.

pub mod clock;
pub mod damage;
pub mod disk;
pub mod fsync_fail_disk;
pub mod inject;
mod mount;
