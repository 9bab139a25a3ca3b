//! Coverage counters of one run.

use std::collections::BTreeMap;

use quorumlog_drills::checker::Coverage;
use serde::{Deserialize, Serialize};

/// Numbers of faults and operations in a run of the Raft world. A sweep uses them to check its
/// coverage.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Number of injected process crashes.
    pub crashes: u64,
    /// Number of power losses, including power losses after a disk failure.
    pub power_losses: u64,
    /// Number of graceful node shutdowns.
    pub stops: u64,
    /// Number of network partitions that drop messages.
    pub partitions: u64,
    /// Number of network faults that delay messages until the fault ends.
    pub holds: u64,
    /// Number of injected full disks, slow disks and I/O errors.
    pub disk_faults: u64,
    /// Number of processes that exited because of an injected I/O error.
    pub ended_by_disk: u64,
    /// Number of injected jumps of a node's wall clock.
    pub clock_jumps: u64,
    /// Number of leaders that were isolated from all other nodes while the clocks ran at different
    /// rates.
    pub stranded: u64,
    /// Number of transitions to a state in which no node can reach a majority.
    pub majority_losses: u64,
    /// Number of restarts of a node to install a snapshot from the leader.
    pub snapshots: u64,
    /// Number of committed log entries.
    pub entries: u64,
    /// Number of messages that readers pulled.
    pub pulled: u64,
    /// Length of the run in simulated milliseconds.
    pub simulated_ms: u64,
    /// Counters of the history checker.
    #[serde(flatten)]
    pub coverage: Coverage,
}

/// Numbers of faults, operator actions and outcomes in one run, by name.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Counters(BTreeMap<String, u64>);

impl Counters {
    /// Returns the value of a counter.
    pub fn get(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn set(&mut self, name: &str, value: u64) {
        self.0.insert(name.to_string(), value);
    }

    pub(crate) fn add(&mut self, name: &str) {
        self.set(name, self.get(name) + 1);
    }

    /// Sets a counter that counts seeds instead of events.
    pub(crate) fn mark(&mut self, name: &str) {
        self.set(name, 1);
    }
}
