//! Configuration of a node, and its startup errors.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;

use crate::log::FlushMode;
use crate::types::NodeId;

/// Raft timing parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout.
    pub election_min: Duration,
    /// Maximum election timeout, which is also the lease duration.
    ///
    /// A leader proposes for this long after a majority has responded, and a follower refuses to
    /// vote for this long after a message from its leader. Reads use half of it; see
    /// [`Group::lease_read`](super::Group::lease_read).
    pub election_max: Duration,
}

impl Default for Timers {
    /// Returns 50, 150 and 300 ms. With these values, writes resume 430 to 580 ms after the leader
    /// is killed, and a saturated disk causes no elections.
    fn default() -> Self {
        Timers {
            heartbeat: Duration::from_millis(50),
            election_min: Duration::from_millis(150),
            election_max: Duration::from_millis(300),
        }
    }
}

/// Role with which a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartRole {
    /// The node is one of the voters in `peers`. If it is the only voter, the role equals
    /// [`StartRole::SoleVoter`] with the default wait.
    Voter,
    /// The only voter, which learners may follow. Before it leads, it asks its learners whether one
    /// of them was promoted while it was down.
    SoleVoter(LearnerWait),
    /// A former learner that an operator promotes to the only voter, in a new epoch.
    Promote(LearnerWait),
    /// A node that replicates the log without a vote. It never bootstraps the group or leads.
    Learner {
        /// Peer addresses of possible leaders, which the learner's log may not list yet.
        leaders: BTreeMap<NodeId, String>,
    },
    /// A former sole voter or learner whose `peers` now lists several nodes. The former sole voter
    /// makes all of them voters.
    ExpandToVoters,
}

/// Limits how long a sole voter waits for unreachable learners before it leads. The default waits
/// for all learners without a time limit. Entries that only a skipped learner has are lost.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LearnerWait {
    /// Time after which the node leads without the unreachable learners. `None` means no limit.
    pub timeout: Option<Duration>,
    /// Learners that an operator has declared lost. The node does not wait for them.
    pub lost: BTreeSet<NodeId>,
}

/// Configuration of one node of a Raft group.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Name of the group (`dLegerGroup`). Data directories and peers of other groups are rejected.
    pub group: String,
    /// This node's id.
    pub node: NodeId,
    /// The peer address (`host:port`) of every voter, including this node. In master/slave mode it
    /// lists only this node.
    pub peers: BTreeMap<NodeId, String>,
    /// Role with which the node starts. Startup changes it to [`StartRole::Learner`] if another
    /// node has been promoted in the meantime.
    pub role: StartRole,
    /// Address of the peer listener.
    pub listen: String,
    /// Networks that may connect to the peer port, in addition to this machine and the members.
    pub peer_whitelist: Vec<IpNet>,
    /// The node's data directory, which holds `log/`, `vote`, `node.id` and `LOCK`.
    pub dir: PathBuf,
    /// Capacity of a segment in bytes. An entry never spans two segments.
    pub segment_bytes: u64,
    /// Policy that decides when an append is acknowledged.
    pub flush: FlushMode,
    /// Heartbeat, election and lease timing.
    pub timers: Timers,
    /// Free disk bytes below which messages are rejected. Below half of this value, entries from
    /// the leader are rejected too.
    pub disk_reserve: u64,
    /// Disk usage in percent above which messages are rejected.
    pub disk_percent_max: u8,
    /// Maximum rate, in bytes per second, at which a replica that is far behind reduces its lag
    /// while writes are committing.
    pub catch_up_rate: u64,
    /// Size in bytes of the in-memory cache of recent log entries, which serves replication.
    pub cache_bytes: usize,
    /// Skips the resync of an empty data directory (`--accept-empty`).
    ///
    /// The operator asserts that the reachable nodes hold every acknowledged entry; if they do not,
    /// entries are lost. Without this flag, an empty node neither votes nor follows until all other
    /// voters have responded.
    pub accept_empty: bool,
    /// Enables scrubbing and repair. The simulation disables them, because damage there would
    /// indicate a bug.
    pub repairs: bool,
    /// Further configuration keys and values that must be equal on all nodes. A mismatch is only
    /// logged.
    pub must_match: Vec<(&'static str, String)>,
}

impl RaftConfig {
    /// Returns the default configuration of a voter, with no disk reserve.
    pub fn voter(
        group: &str,
        node: NodeId,
        peers: &BTreeMap<NodeId, String>,
        listen: &str,
        dir: &Path,
    ) -> RaftConfig {
        RaftConfig {
            group: group.to_string(),
            node,
            peers: peers.clone(),
            role: StartRole::Voter,
            listen: listen.to_string(),
            peer_whitelist: Vec::new(),
            dir: dir.to_path_buf(),
            segment_bytes: 64 << 20,
            flush: FlushMode::Sync,
            timers: Timers::default(),
            disk_reserve: 0,
            disk_percent_max: 100,
            catch_up_rate: 32 << 20,
            // Enough for a follower that lags slightly.
            cache_bytes: 8 << 20,
            accept_empty: false,
            repairs: true,
            must_match: Vec::new(),
        }
    }

    /// Returns whether the node may start after losing its vote file, which requires enough other
    /// voters for a resync.
    pub(super) fn tolerates_lost_vote(&self) -> bool {
        self.repairs && self.peers.len() > 2 && !self.expands_to_voters() && !self.accept_empty
    }

    /// Returns whether this node is the sole voter.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.peers.len() == 1 && !self.is_learner()
    }

    pub(super) fn is_learner(&self) -> bool {
        matches!(self.role, StartRole::Learner { .. })
    }

    pub(super) fn expands_to_voters(&self) -> bool {
        self.role == StartRole::ExpandToVoters
    }

    pub(super) fn requests_promotion(&self) -> bool {
        matches!(self.role, StartRole::Promote(_))
    }

    /// Returns the peer addresses of a learner's possible leaders.
    pub(super) fn leaders(&self) -> BTreeMap<NodeId, String> {
        match &self.role {
            StartRole::Learner { leaders } => leaders.clone(),
            _ => BTreeMap::new(),
        }
    }
}

/// Reason why a node cannot start. The message names the file or address and, where possible, the
/// remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be opened.
    #[error("{0}")]
    Log(#[from] crate::log::OpenError),
    /// The peer listener cannot bind its address.
    #[error(
        "cannot listen for peers on {address}: {source}. Is another process using the port (dLegerPeers)?"
    )]
    Listen {
        /// The address that could not be bound.
        address: String,
        /// The underlying error.
        source: std::io::Error,
    },
    /// The configuration is invalid.
    #[error("invalid group configuration: {0}")]
    Config(String),
    /// The state machine cannot be restored, or the stored state does not allow the configured
    /// role.
    #[error("{0}")]
    State(String),
    /// The Raft core or one of the startup steps failed.
    #[error("cannot start the Raft node: {0}")]
    Core(String),
}
