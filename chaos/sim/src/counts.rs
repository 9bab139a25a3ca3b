//! What a run saw, counted.

use quorumlog_chaos::checker::Coverage;
use serde::{Deserialize, Serialize};

/// What happened in a run. Shows whether it means anything.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    pub crashes: u64,
    pub power_losses: u64,
    pub stops: u64,
    pub partitions: u64,
    pub holds: u64,
    pub disk_faults: u64,
    pub ended_by_disk: u64,
    pub clock_jumps: u64,
    /// Leaders cut off from all others while clocks ran at different rates.
    pub stranded: u64,
    /// Times that no node could have a majority any more.
    pub majority_losses: u64,
    /// Nodes that started again from a leader's snapshot.
    pub snapshots: u64,
    pub entries: u64,
    pub pulled: u64,
    pub simulated_ms: u64,
    /// What the checker counted.
    #[serde(flatten)]
    pub coverage: Coverage,
}
