//! Read paths of the log.

pub(crate) mod entries;
pub(crate) mod reader;
