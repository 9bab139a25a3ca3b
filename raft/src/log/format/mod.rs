//! On-disk formats of the data directory.

pub(crate) mod codec;
pub(crate) mod header;
pub(crate) mod identity;
pub(crate) mod names;
pub(crate) mod purged;
pub(crate) mod resync_marker;
pub(crate) mod scan;
pub(crate) mod segment;
pub(crate) mod slots;
pub(crate) mod snapshot;
pub(crate) mod table;
pub(crate) mod vote;
