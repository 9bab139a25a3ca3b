//! Pull consumption: reads, consumer offsets, queue locks and queue assignment.

pub(super) mod assignment;
pub(super) mod locks;
pub(super) mod offset_commits;
pub(super) mod offsets;
pub(super) mod read;
pub(super) mod read_replica;
pub(super) mod rules;
