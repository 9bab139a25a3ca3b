//! Admission of proposals.

pub(crate) mod admission;
pub(crate) mod disk_space;
pub(crate) mod proposal;
pub(crate) mod quorum;
