//! State that the log handle, the readers and the writer share.

pub(crate) mod cache;
pub(crate) mod open_files;
pub(crate) mod queue;
pub(crate) mod state;
