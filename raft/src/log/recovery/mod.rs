//! Log recovery at startup.

pub(crate) mod lost_vote;
pub(crate) mod segments;
pub(crate) mod tail;
