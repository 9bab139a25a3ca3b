//! Retention of the log, and the recount of the limited parts of the state.

pub(super) mod deletion;
pub(super) mod recount;
