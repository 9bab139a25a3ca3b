//! The age of this node's state: the requests that it permits, and the wait for a newer state.

pub(super) mod barrier;
pub(crate) mod verdict;
