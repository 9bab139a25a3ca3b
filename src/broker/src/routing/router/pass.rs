//! The progress of one pass of a write stream.

use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::routing::stream::PassId;

#[derive(Default)]
pub(super) struct Pass {
    pub id: PassId,
    /// The number of batches so far.
    pub batches: u64,
    /// The number of the latest ordered write that was submitted to the proposer, or 0.
    pub last: u64,
    /// Whether a write was returned or is missing, so that no later write may be proposed.
    pub is_broken: bool,
}

impl Pass {
    pub fn new(id: PassId) -> Pass {
        Pass {
            id,
            ..Pass::default()
        }
    }

    /// Counts a batch of the pass `id`, and returns whether its writes may be started.
    pub fn admit_batch(&mut self, id: PassId, number: u64) -> bool {
        let is_next = id == self.id && number == self.batches;
        self.batches += u64::from(is_next);
        is_next || sabotage::on(Sabotage::PassUnchecked)
    }
}
