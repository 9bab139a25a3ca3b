//! Local side of entry repair: finding damage, proving copies, and writing them in place.
//!
//! `group::maintenance::repair` fetches the copies and describes the protocol.

pub(crate) mod damaged_segments;
pub(crate) mod patch;
pub(crate) mod raw_directory;
