//! Building blocks for repairing damaged entries.

pub(crate) mod damaged_segments;
pub(crate) mod patch;
pub(crate) mod raw_directory;
