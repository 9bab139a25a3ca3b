//! Background maintenance of a node.

pub(crate) mod install;
pub(crate) mod purge;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod watchdog;
