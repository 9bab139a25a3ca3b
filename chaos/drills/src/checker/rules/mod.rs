//! The checks, one file per family of invariants. Each check reads the indexed history and adds its
//! violations to the findings.

pub(super) mod coverage;
pub(super) mod elections;
pub(super) mod liveness;
pub(super) mod logs;
pub(super) mod offsets;
pub(super) mod order;
pub(super) mod progress;
pub(super) mod queues;
pub(super) mod quorum;
pub(super) mod reads;
pub(super) mod refusals;
pub(super) mod resources;
pub(super) mod retention;
pub(super) mod sends;
