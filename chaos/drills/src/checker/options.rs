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
    /// How long after its own timeout a client may complete a send.
    pub grace: Duration,
    /// Whether old messages may be deleted during the run, so that a queue may start above 0.
    pub retention: bool,
    /// With `retention`, the minimum age of a deleted message. `None` disables the check, for runs
    /// in which disk usage triggers deletion or the wall clock jumps.
    pub kept_for: Option<Duration>,
    /// How far the reported committed index may lag behind the reported applied index.
    pub committed_lag: Duration,
    /// Time allowed after healing for electing one leader and catching up all nodes.
    pub recovers_within: Duration,
    /// Number of sends that must be acknowledged within the recovery time after all faults have
    /// ended.
    pub recovers_acks: usize,
    /// How long a fault that leaves a majority may interrupt writes.
    pub takeover: Duration,
    /// Number of acknowledgements required during a fault that leaves a majority, after the time
    /// allowed for a takeover.
    pub goes_on_acks: usize,
    /// Upper limits on the resource usage of each node.
    pub limits: Limits,
    /// Minimum numbers of operations and faults that make a run conclusive.
    pub floor: Floor,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            deduplication: true,
            lease: Duration::from_millis(400),
            grace: Duration::from_secs(1),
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
    /// Maximum resident memory of a node, in bytes (`procRssBytes`).
    pub rss_bytes: Option<u64>,
    /// Maximum number of open file descriptors of a node (`procFds`).
    pub fds: Option<u64>,
    /// Maximum number of threads of a node (`procThreads`).
    pub threads: Option<u64>,
    /// Maximum number of new Raft terms in the whole group within any minute.
    pub terms_per_minute: Option<u64>,
}

/// Minimum coverage of a conclusive run (I-23). The default requires nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Floor {
    /// Minimum number of acknowledged send attempts.
    pub acknowledged: usize,
    /// Minimum number of refused send attempts.
    pub refused: usize,
    /// Minimum number of send attempts with an unknown outcome.
    pub unknown: usize,
    /// Minimum number of status reports from the nodes.
    pub observations: usize,
    /// Minimum number of final drains. A final drain reads all messages of one queue on one node
    /// after all faults and sends have ended.
    pub last_drains: usize,
    /// Minimum number of leader changes.
    pub leader_changes: usize,
    /// Minimum number of node process starts.
    pub boots: usize,
    /// Minimum number of logs that were read offline from stopped nodes.
    pub dumps: usize,
    /// Minimum number of successfully injected faults of any kind.
    pub faults: usize,
    /// Whether every kind of fault that was attempted must have been injected at least once.
    pub all_faults: bool,
}
