//! Background maintenance of a node: scrubbing, repair, purging, snapshot installation, the watchdog,
//! and the transfer of leadership from a leader that its followers cannot reach.

pub(crate) mod install;
mod lost_segments;
pub(crate) mod purge;
pub(crate) mod reachability;
pub(crate) mod remedy;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod watchdog;
