//! Background maintenance of a node: scrubbing, repair, purging, snapshot installation and the
//! watchdog.

pub(crate) mod install;
mod lost_segments;
pub(crate) mod purge;
pub(crate) mod remedy;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod tail;
pub(crate) mod watchdog;
