//! Invariant checks. They observe the nodes from outside and never change their state.

pub(crate) mod disks;
pub(crate) mod end_of_run;
pub(crate) mod step;
