//! Read paths of the log: by index for Raft, and by position for the state machine.

pub(crate) mod entries;
pub(crate) mod reader;
