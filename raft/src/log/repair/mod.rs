//! Local side of repair: finding damaged entries and lost files, proving copies, and writing them.
//!
//! `group::maintenance::repair` fetches the copies and describes the protocol.

pub(crate) mod damaged_segments;
pub(crate) mod gaps;
pub(crate) mod patch;
pub(crate) mod raw_directory;
pub(crate) mod replacement;
