//! Configuration of a node, and its startup errors.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ipnet::IpNet;

use super::roster::Roster;
use crate::log::{FlushMode, TrimPosition};
use crate::types::{Level, NodeId};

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
    /// The node is one of the voters in `peers`, or a single node without replicas.
    Voter,
    /// A node in master/slave mode that tries to become the master. If another node has replaced
    /// it, it runs as a slave.
    Master(MasterClaim),
    /// A node in master/slave mode that only follows a master.
    Slave,
    /// A node that replicates the log of a group of voters. It never bootstraps the group or leads.
    Learner {
        /// Peer addresses of possible leaders, which the learner's log may not list yet.
        leaders: BTreeMap<NodeId, String>,
    },
    /// A former sole voter or learner whose `peers` now lists several nodes. The former sole voter
    /// makes all of them voters.
    ExpandToVoters,
}

/// The terms on which a node tries to become the master. By default it only resumes its own earlier
/// role, and waits for all replicas without a time limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MasterClaim {
    /// Whether an operator has asked this node to replace the current master.
    pub is_promotion: bool,
    /// Whether an operator has given up the unreachable replicas, and the entries that only they
    /// have. Those replicas are removed from the membership.
    pub accepts_loss: bool,
    /// Time after which the node proceeds without unreachable replicas, which remain members.
    pub patience: Option<Duration>,
}

/// Builds the payload of the entry that a new master appends if it may lack entries that readers
/// have seen. The arguments are the wall clock in milliseconds and a description for operators.
pub type EpochPayload = fn(i64, &str) -> Bytes;

/// Looks up the brokers that the name servers list. A master or slave that cannot read its own
/// membership uses it to find the replicas from which it can repair its log.
#[derive(Clone)]
pub struct RosterSource(pub Arc<dyn Fn() -> BoxFuture<'static, Roster> + Send + Sync>);

impl fmt::Debug for RosterSource {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("RosterSource")
    }
}

/// Configuration of one node of a Raft group.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// Name of the group (`dLegerGroup`). Data directories and peers of other groups are rejected.
    pub group: String,
    /// This node's id.
    pub node: NodeId,
    /// The peer address (`host:port`) of every voter, including this node. In master/slave mode it
    /// lists only this node. [`Group::set_peers`](super::Group::set_peers) replaces it.
    pub peers: BTreeMap<NodeId, String>,
    /// Role with which the node starts.
    pub role: StartRole,
    /// Whether this voter is a witness: it has no state machine, keeps only the entries that a data
    /// node may lack, and accepts no proposals. It must match the data directory.
    pub is_witness: bool,
    /// The highest format level that this node reads.
    pub level_max: Level,
    /// Builds the entry that starts a new offset epoch.
    pub epoch_payload: EpochPayload,
    /// Finds the other replicas for a repair during startup. Used only in master/slave mode.
    pub roster_source: Option<RosterSource>,
    /// Address of the peer listener.
    pub listen: String,
    /// Networks that may connect to the peer port, in addition to this machine and the members.
    pub peer_whitelist: Vec<IpNet>,
    /// The node's data directory, which holds `log/`, `vote`, `node.id` and `LOCK`.
    pub dir: PathBuf,
    /// Capacity of a segment in bytes. An entry never spans two segments.
    pub segment_bytes: u64,
    /// Finds the deletion in an entry, so that the affected segment is sealed first.
    pub trim_position: TrimPosition,
    /// Policy that decides when an append is acknowledged.
    pub flush: FlushMode,
    /// Heartbeat, election and lease timing.
    pub timers: Timers,
    /// Free disk bytes below which messages are rejected. Below half of this value, entries from
    /// the leader are rejected too.
    pub disk_reserve: u64,
    /// Disk usage in percent above which messages are rejected.
    pub disk_percent_max: u8,
    /// Disk usage in percent above which messages may be deleted or rejected. The node removes the
    /// links of the scheduled backup shortly before.
    pub links_percent_max: u8,
    /// Maximum rate, in bytes per second, at which a replica that is far behind reduces its lag
    /// while writes are committing.
    pub catch_up_rate: u64,
    /// Size in bytes of the in-memory cache of recent log entries, which serves replication and
    /// reads at the tail.
    pub cache_bytes: usize,
    /// Whether appends that wait for an fsync use direct I/O where the file system supports it.
    pub direct_io: bool,
    /// Lets a majority of empty nodes create the group without the unreachable voters
    /// (`--bootstrap`).
    ///
    /// The operator asserts that the group has never had data. The flag has no effect if this node
    /// or a responding voter has data.
    pub bootstraps: bool,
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
            is_witness: false,
            level_max: Level::of_process(),
            epoch_payload: |_, record| Bytes::copy_from_slice(record.as_bytes()),
            roster_source: None,
            listen: listen.to_string(),
            peer_whitelist: Vec::new(),
            dir: dir.to_path_buf(),
            segment_bytes: 64 << 20,
            trim_position: |_| 0,
            flush: FlushMode::Sync,
            timers: Timers::default(),
            disk_reserve: 0,
            disk_percent_max: 100,
            links_percent_max: 100,
            catch_up_rate: 1 << 30,
            // Enough for a follower that lags slightly.
            cache_bytes: 8 << 20,
            direct_io: false,
            bootstraps: false,
            repairs: true,
            must_match: Vec::new(),
        }
    }

    /// Returns whether the node may start after losing its vote file, which requires enough other
    /// voters for a resync.
    pub(super) fn tolerates_lost_vote(&self) -> bool {
        self.repairs && self.peers.len() > 2 && !self.expands_to_voters()
    }

    /// Returns whether this node is the only voter, or wants to be.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.peers.len() == 1 && !self.is_learner()
    }

    pub(super) fn is_learner(&self) -> bool {
        matches!(self.role, StartRole::Learner { .. } | StartRole::Slave)
    }

    pub(super) fn is_master_slave(&self) -> bool {
        matches!(self.role, StartRole::Master(_) | StartRole::Slave)
    }

    /// Returns whether this node takes part in Raft's elections.
    pub(super) fn campaigns(&self) -> bool {
        !self.is_learner() && !self.is_master_slave()
    }

    pub(super) fn expands_to_voters(&self) -> bool {
        self.role == StartRole::ExpandToVoters
    }

    pub(super) fn requests_promotion(&self) -> bool {
        matches!(self.role, StartRole::Master(claim) if claim.is_promotion)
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
    /// The data directory is a backup, or its recovery was interrupted.
    #[error(
        "{0} is a backup, or its recovery or import was interrupted. A node that starts with it \
         could lose acknowledged messages and reuse queue offsets. To make a new group from it, \
         run `quorumlog recover` (docs/guides/runbooks.md#restore), or repeat `quorumlog import`. \
         To join a group that works, start with an empty directory"
    )]
    Unrecovered(PathBuf),
    /// A later generation has stopped the node of this data directory.
    #[error(
        "the group was recovered, and {0} belongs to the group before that recovery. Its file \
         `fenced` names both generations. It cannot rejoin, and may hold the only copy of messages \
         that the recovery lost. Move it to a safe place, and start this node with an empty \
         directory (docs/guides/runbooks.md#fence-the-old-group)"
    )]
    Fenced(PathBuf),
    /// The command that was writing the data directory did not finish.
    #[error(
        "{0} is incomplete, because its backup, recovery or import was interrupted or has failed. \
         Repeat that command. To join a group that works, start with an empty directory"
    )]
    Incomplete(PathBuf),
    /// The peer listener cannot bind its address.
    #[error(
        "cannot listen for peers on {address}: {source}. Is another process using the port \
         (dLegerPeers)?"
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
