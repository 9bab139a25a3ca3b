//! What a node is started with, and why it could not.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;

use crate::log::FlushMode;
use crate::types::NodeId;

/// Raft's timers. A lease lasts `election_max`: for so long after an answer of a majority a leader proposes, and for
/// so long after a message of its leader a follower refuses its vote to others. Reads of the newest state are answered
/// for half of it; where it differs between two nodes, for half of the shorter. See [`Group::lease_read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timers {
    pub heartbeat: Duration,
    pub election_min: Duration,
    pub election_max: Duration,
}

impl Default for Timers {
    /// 50/150/300 ms: kill to first write measured at 430-580 ms, stable under a saturated disk.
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
    /// One of the voters in `peers`. If it is the only voter, this is the same as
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

/// What one node needs to know to take part in its group.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Name of the group (`dLegerGroup`); a data directory and a peer of another group are refused.
    pub group: String,
    pub node: NodeId,
    /// All voters, this node included: id to `host:port` of the peer listener. Of a learner: itself; its leader may be met later.
    pub peers: BTreeMap<NodeId, String>,
    /// Role with which the node starts. Startup changes it to [`StartRole::Learner`] if another node
    /// has been promoted in the meantime.
    pub role: StartRole,
    /// Address to listen on for peers.
    pub listen: String,
    /// Networks that may connect to the peer port, in addition to this machine and the members.
    pub peer_whitelist: Vec<IpNet>,
    /// The node's own directory. `log/`, `vote`, `node.id` and `LOCK` are made in it.
    pub dir: PathBuf,
    /// Bytes of a segment's entries before a new one is begun. An entry never spans two segments.
    pub segment_bytes: u64,
    pub flush: FlushMode,
    pub timers: Timers,
    /// Free bytes of the file system below which proposals are refused; below half of it, entries of the leader
    /// too.
    pub disk_reserve: u64,
    /// Messages are also refused while more than this percentage of the disk is used.
    pub disk_percent_max: u8,
    /// Bytes a second that a replica which is far behind may gain on its leader while writes go on.
    pub catch_up_rate: u64,
    /// Bytes of recent entries kept in memory for replication.
    pub cache_bytes: usize,
    /// An operator's word that an empty directory is missing nothing: neither this node nor any node that does
    /// not answer has confirmed anything that is not on the others. Without it, a node whose directory was
    /// made empty does nothing by itself until all others have answered.
    pub accept_empty: bool,
    /// Damaged files are looked for and repaired. Off only where damage would be a fault of this program: in the simulation.
    pub repairs: bool,
    /// What else must be the same on all nodes: key and value. A difference between two nodes is only told.
    pub must_match: Vec<(&'static str, String)>,
}

impl RaftConfig {
    /// A voter with the usual settings, which keeps no reserve of its disk.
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
            // What a follower that is a little behind reads again.
            cache_bytes: 8 << 20,
            accept_empty: false,
            repairs: true,
            must_match: Vec::new(),
        }
    }

    /// Other voters know of every vote of this node that counted.
    pub(super) fn outlives_lost_vote(&self) -> bool {
        self.repairs && self.peers.len() > 2 && !self.expands_to_voters() && !self.accept_empty
    }

    /// Nobody else has a vote.
    pub(super) fn is_alone(&self) -> bool {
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

/// Why a node could not start. The text names the file or address, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{0}")]
    Log(#[from] crate::log::OpenError),
    #[error(
        "cannot listen for peers on {address}: {source}. Is another process using the port (dLegerPeers)?"
    )]
    Listen {
        address: String,
        source: std::io::Error,
    },
    #[error("the configuration of the group is wrong: {0}")]
    Config(String),
    #[error("{0}")]
    State(String),
    #[error("raft core: {0}")]
    Core(String),
}
