//! Faults of a node's files, system calls, wall clock and packets. [`quorumlog_drills::cluster`]
//! has the faults of processes, disks and links.

pub mod clock;
pub(crate) mod damage;
pub(crate) mod fsync_fail_disk;
pub(crate) mod inject;
pub(crate) mod nfq;
pub(crate) mod proxy;
