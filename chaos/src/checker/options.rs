//! Checker options: the guarantees to verify, and the minimum coverage of a conclusive run.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The broker's configured guarantees and the limits against which a run is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// Whether the broker deduplicates retries with the same key (`brokerDeduplication`).
    pub deduplication: bool,
    /// How long after the loss of its majority a leader may still acknowledge sends that began
    /// before the loss.
    pub lease: Duration,
    /// Whether old messages may be deleted during the run, so that a queue may start above 0.
    pub retention: bool,
    /// With `retention`, the minimum age of a deleted message. `None` disables the check, for runs
    /// in which disk usage triggers deletion or the wall clock jumps.
    pub kept_for: Option<Duration>,
    /// How far the reported committed index may lag behind the reported applied index.
    pub committed_lag: Duration,
    /// Time allowed after healing for electing one leader and catching up all nodes.
    pub recovers_within: Duration,
    /// Number of sends that must be acknowledged within `recovers_within`.
    pub recovers_acks: usize,
    /// How long a fault that leaves a majority may interrupt writes.
    pub takeover: Duration,
    /// Number of acknowledgements required in the remainder of such a fault.
    pub goes_on_acks: usize,
    /// Resource limits.
    pub limits: Limits,
    /// Minimum coverage.
    pub floor: Floor,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            deduplication: true,
            lease: Duration::from_millis(400),
            retention: false,
            kept_for: None,
            committed_lag: Duration::from_secs(10),
            recovers_within: Duration::from_secs(30),
            recovers_acks: 1,
            takeover: Duration::from_secs(5),
            goes_on_acks: 100,
            limits: Limits::default(),
            floor: Floor::default(),
        }
    }
}

/// Upper limits on the observed resource usage of each node. `None` disables a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Resident memory in bytes (`procRssBytes`).
    pub rss_bytes: Option<u64>,
    /// Open file descriptors (`procFds`).
    pub fds: Option<u64>,
    /// Threads (`procThreads`).
    pub threads: Option<u64>,
    /// New Raft terms in the whole group within any minute.
    pub terms_per_minute: Option<u64>,
}

/// Minimum coverage of a conclusive run (I-23). The default requires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Floor {
    /// Acknowledged send attempts.
    pub acknowledged: usize,
    /// Refused send attempts.
    pub refused: usize,
    /// Send attempts with an unknown outcome.
    pub unknown: usize,
    /// Status reports from the nodes.
    pub observations: usize,
    /// Final drains, each of one queue on one node.
    pub last_drains: usize,
    /// Leader changes.
    pub leader_changes: usize,
    /// Process starts.
    pub boots: usize,
    /// Offline log dumps.
    pub dumps: usize,
    /// Successfully injected faults of any kind.
    pub faults: usize,
    /// Whether every kind of fault that was attempted must have been injected at least once.
    pub all_faults: bool,
}
