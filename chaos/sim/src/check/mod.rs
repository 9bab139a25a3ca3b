//! Invariant checks and coverage counters. They observe the nodes, and never change their state.

pub mod counts;
pub(crate) mod disks;
pub(crate) mod end_of_run;
pub(crate) mod step;
pub(crate) mod verdict;
