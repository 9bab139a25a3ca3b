//! Types shared by the whole crate: ids, positions, entries, status and the state machine trait.
//!
//! The `log` and `peer` modules encode these types. No openraft type appears on disk or on the
//! wire.

mod level;
#[macro_use]
mod terms;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

pub use self::level::{Level, Levels};
pub(crate) use self::terms::Term;
pub use self::terms::{Stamp, Terms};

/// A node's id within its group, starting at 1: the number in its name (`n0`, `n1`, ... in
/// `dLegerPeers`) plus 1.
pub type NodeId = u64;

/// The ids of remote replicas. They are above the ids that a configuration can give to a voter.
pub const REMOTE_IDS: std::ops::Range<NodeId> = 1_000_001..1 << 31;

/// Returns whether `node` is a remote replica: a learner at another site, which counts for no
/// acknowledgement.
pub fn is_remote(node: NodeId) -> bool {
    REMOTE_IDS.contains(&node)
}

/// An error of a higher layer, such as the caller's state machine. It is only displayed.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Returns the smallest number of `voters` that is more than half of them.
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Displays a node id as operators write it, for log lines and errors: node 1 is `n0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeName(pub NodeId);

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0.saturating_sub(1))
    }
}

/// Byte offset in the log: the sum of the framed lengths of all earlier entries.
///
/// A position depends only on the log prefix, so it is the same on every replica. RocketMQ calls it
/// the physical offset.
pub type Position = u64;

/// Term and index of a log entry. By Raft's Log Matching property, they identify the entry and all
/// entries before it.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// Term of the leader that created the entry.
    pub term: u64,
    /// Index of the entry in the log, starting at 0.
    pub index: u64,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.term, self.index)
    }
}

/// Returns the epoch of a term: the number of promotions from slave to master that led to it.
pub fn epoch_of(term: u64) -> u64 {
    term >> EPOCH_SHIFT
}

pub(crate) fn first_term_of(epoch: u64) -> u64 {
    epoch << EPOCH_SHIFT
}

/// Number of low bits of a Raft term that order the terms of one epoch. The higher bits hold the
/// epoch.
const EPOCH_SHIFT: u32 = 42;

/// Returns the id under which `node` promises its own ballot and appends to its own log during a
/// takeover. openraft then treats the node as the follower of a leader that is not a member.
pub(crate) const fn proxy_of(node: NodeId) -> NodeId {
    node | 1 << 63
}

/// Returns the node that a vote was given to, also if that node was a slave voting for itself.
pub fn candidate_of(voted_for: NodeId) -> NodeId {
    voted_for & !proxy_of(0)
}

/// The candidate in the vote of a master that has learned of a later term at second hand, and of a
/// leader that ends its own term.
pub(crate) const UNKNOWN_CANDIDATE: NodeId = proxy_of(0);

/// Class of a write, which decides how much free disk space the write requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteKind {
    /// A write that frees disk space: a deletion, or a copy that must precede a deletion. Accepted
    /// until free space falls below half of the disk reserve.
    Reclaim,
    /// A metadata change, such as a consumer offset or a lock. Accepted until free space falls
    /// below three quarters of the disk reserve.
    State,
    /// Messages. Accepted until free space falls below the disk reserve.
    Messages,
}

quorumlog_tagged::tagged!(WriteKind { 0 => Reclaim, 1 => State, 2 => Messages });

/// Minimum number of voters that are not witnesses, in a group with a witness.
pub(crate) const DATA_VOTERS_MIN: usize = 2;

/// A group member as recorded in membership entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` of the member's peer listener. If empty, each node uses the address from its own
    /// configuration.
    pub address: String,
    /// Whether the member is a witness, which keeps only the tail of the log.
    pub is_witness: bool,
    /// The group's format level when this record was written. openraft's membership has no field
    /// for the whole group, so every member carries the level. See [`Members::level`].
    pub level: Level,
}

impl Peer {
    /// Returns a data node whose peer listener is at `address`.
    pub fn at(address: impl Into<String>) -> Peer {
        Peer {
            address: address.into(),
            is_witness: false,
            level: Level::FIRST,
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address)
    }
}

/// The membership of a group, as stored in entries and checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Sets of voters: one normally, two during a membership change (joint consensus, Raft thesis
    /// section 4.3).
    pub voters: Vec<Vec<NodeId>>,
    /// All members, voters and learners.
    pub nodes: BTreeMap<NodeId, Peer>,
}

impl Members {
    /// Returns the format level of the group: the highest level of any member.
    pub fn level(&self) -> Level {
        let levels = self.nodes.values().map(|peer| peer.level);
        levels.max().unwrap_or_default()
    }

    /// Sets the format level of every member.
    pub fn set_level(&mut self, level: Level) {
        self.nodes.values_mut().for_each(|peer| peer.level = level);
    }
}

/// Progress of a state machine: every entry up to and including `id` has been applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedMark {
    /// The last applied entry.
    pub id: EntryId,
    /// Log position of the first byte after the last applied entry.
    pub end: Position,
    /// The last membership entry at or before the last applied entry, if there was one.
    pub members_id: Option<EntryId>,
    /// The membership in effect at the last applied entry.
    pub members: Members,
    /// The terms up to the last applied entry.
    pub terms: Terms,
}

impl AppliedMark {
    /// Returns the format level that is in effect after the last applied entry.
    pub fn level(&self) -> Level {
        self.members.level()
    }
}

/// A committed entry. The state machine receives entries in log order.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Term and index of the entry.
    pub id: EntryId,
    /// First position of the segment that holds the entry. When this value grows, all earlier
    /// entries are in sealed segments.
    pub segment: Position,
    /// Position of the first byte of `payload` (not of the entry's header).
    pub payload_position: Position,
    /// The payload as it was proposed. Empty for blank and membership entries.
    pub payload: Bytes,
    /// The state machine's progress once this entry is applied, for use in checkpoints.
    pub mark: AppliedMark,
}

/// A serialized image of a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The last entry that the state machine's image includes.
    pub mark: AppliedMark,
    /// The serialized image of the state machine. Opaque to this crate.
    pub bytes: Bytes,
}

/// The application state that committed entries are applied to.
///
/// The methods are called from one task, in log order, and never for an entry that
/// [`StateMachine::restored`] covers.
pub trait StateMachine: Send + 'static {
    /// Returns the progress that the state machine restored from its newest checkpoint, or `None`
    /// if the state is empty.
    ///
    /// Called before the first `apply`. Replay starts after the returned mark, which must not be
    /// older than the log's snapshot. A newer checkpoint must have been taken when the next entry
    /// of the log was applied, so it proves that this entry is committed too.
    fn restored(&self) -> Option<AppliedMark>;

    /// Applies a proposed entry and returns the result for its proposer.
    ///
    /// Must be deterministic: the new state and the result may depend only on the entries applied
    /// so far.
    fn apply(&mut self, entry: &Committed) -> Bytes;

    /// Advances past a blank or membership entry, which Raft created. The payload is empty; only
    /// `segment` and `mark` are meaningful.
    fn advance(&mut self, entry: &Committed);
}

/// Handler for application requests from other nodes of the group, such as client requests that a
/// follower forwards to the leader.
pub trait PeerService: Send + Sync + 'static {
    /// Handles one request from the node `from`, whose id the handshake has checked.
    ///
    /// The handler does not know the caller's deadline and must bound its own work. The returned
    /// futures are first polled in arrival order for each peer, so work that must keep that order
    /// has to happen before the first await point.
    fn call(&self, from: NodeId, request: Bytes)
    -> futures_util::future::BoxFuture<'static, Bytes>;
}

/// Reason for rejecting a write before it is proposed. A rejected write is in no log and never will
/// be.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader {
        /// The current leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The leader's lease has expired: a majority has not responded recently.
    #[error(
        "the leader has had no response from a majority for {since_ms} ms (lease {lease_ms} \
         ms)"
    )]
    NoLease {
        /// Milliseconds since the newest request that a majority answered was sent.
        since_ms: u64,
        /// The applicable lease duration in milliseconds.
        lease_ms: u64,
    },
    /// A majority needs a voter that responds, but stores no entries.
    #[error(
        "too few replicas store new entries, although they respond. Check the disks of all \
         nodes, and whether their links carry large packets"
    )]
    ReplicasStalled,
    /// A majority needs a voter that is far behind.
    #[error(
        "a majority needs a replica that is far behind. Start the nodes that are down, or wait \
         until that replica has caught up"
    )]
    ReplicasBehind,
    /// The leader has not applied the entries of earlier terms yet, or is transferring leadership.
    #[error("the new leader is not ready yet")]
    NotReady,
    /// Free space on this node's disk is below the reserve.
    #[error("the disk has only {free} bytes left, {reserve} are kept in reserve")]
    DiskFull {
        /// Number of free bytes on the disk.
        free: u64,
        /// Number of free disk bytes that the rejected kind of write requires.
        reserve: u64,
    },
    /// Too many voters have full disks for a majority to store the entry.
    #[error("fewer than a majority of nodes have free disk space")]
    ReplicasFull,
    /// The entry needs the witness for a majority, and the witness has no space.
    #[error(
        "the disk of the witness is full, and a data node is down or behind. Start that node and \
         let it catch up, or free disk space on the witness"
    )]
    WitnessFull,
    /// This node is shutting down or must restart.
    #[error("this node is stopping")]
    Stopping,
    /// The entry exceeds the size limit. A retry fails in the same way.
    #[error("an entry of {bytes} bytes exceeds the limit of {limit} bytes")]
    TooLarge {
        /// Size of the payload in bytes.
        bytes: u64,
        /// Maximum size of a payload in bytes.
        limit: u64,
    },
}

/// Raft role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The voter that accepts proposals and replicates them.
    Leader,
    /// A voter that replicates the leader's log.
    Follower,
    /// A voter that is requesting votes.
    Candidate,
    /// A member that replicates the leader's log but does not vote.
    Learner,
    /// The Raft core has shut down.
    #[default]
    Stopped,
}

impl Role {
    /// Returns the name of the role in status reports.
    pub fn name(self) -> &'static str {
        match self {
            Role::Leader => "leader",
            Role::Follower => "follower",
            Role::Candidate => "candidate",
            Role::Learner => "learner",
            Role::Stopped => "stopped",
        }
    }
}

/// A node's current view of its group. A new view is published whenever a field changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// This node's id.
    pub node: NodeId,
    /// This node's role.
    pub role: Role,
    /// This node's current term.
    pub term: u64,
    /// The current leader, which may be this node. `None` while no leader is known.
    pub leader: Option<NodeId>,
    /// The most recent known leader. Unlike `leader`, it keeps its value during an election.
    pub last_leader: Option<NodeId>,
    /// Time at which the most recent known leader last changed.
    pub led_since: Instant,
    /// True once the known leader has changed from one node to another in this process.
    pub leader_changed: bool,
    /// True when this node's applied state includes every write that was acknowledged before this
    /// process started or the current leader took over. A node may serve reads only then.
    pub ready: bool,
    /// True once this node has been ready to serve reads at least once in this process. From then
    /// on, the applied state includes everything that this node served before its restart.
    pub replayed: bool,
    /// The voters of the effective membership.
    pub voters: Vec<NodeId>,
    /// All members, voters and learners.
    pub members: Vec<NodeId>,
    /// The members that the membership records as witnesses.
    pub witnesses: Vec<NodeId>,
}

/// Criteria that a replica must meet to count as in sync with the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InSync {
    /// To count as in sync, a replica must lag behind the leader's log by fewer bytes than this.
    pub behind_max: u64,
    /// To count as in sync, a replica must have responded within this time. The effective value is
    /// at most 2.5 s and at least three heartbeat intervals.
    pub unreachable_after: Duration,
}

/// Replication status of one member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The member's id.
    pub node: NodeId,
    /// `host:port` of the member's peer listener.
    pub address: String,
    /// Last index known to be durable on the member. `None` before its first response.
    pub matched: Option<u64>,
    /// Time since the newest request that the member has answered was sent. `None` before its first
    /// response. For a connected remote replica, it is the time since its last response arrived.
    pub last_answer: Option<Duration>,
}

/// Point-in-time status of a node, for `quorumlog status` and the drills.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// This node's id.
    pub node: NodeId,
    /// Name of the group (`dLegerGroup`).
    pub group: String,
    /// This node's role.
    pub role: Role,
    /// This node's current term.
    pub term: u64,
    /// The candidate of this node's latest vote, if it has voted.
    pub voted_for: Option<NodeId>,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// True when this node's applied state includes every write that was acknowledged before this
    /// process started or the current leader took over.
    pub ready: bool,
    /// Index of the last entry in the log, which may not be durable yet.
    pub appended: Option<u64>,
    /// Index of the last entry that is durable on this node.
    pub durable: Option<u64>,
    /// Index of the last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// Index of the last entry applied to the state machine.
    pub applied: Option<u64>,
    /// Position of the oldest entry that is still in the log.
    pub first_position: Position,
    /// Position after the last appended entry.
    pub end_position: Position,
    /// Position after the last applied entry.
    pub applied_position: Position,
    /// Position after the last durable entry.
    pub durable_position: Position,
    /// Number of free bytes on the data disk at the last check.
    pub disk_free: u64,
    /// Size of the data disk in bytes (used plus free space) at the last check.
    pub disk_bytes: u64,
    /// True if the data disk is too full to accept messages.
    pub disk_full: bool,
    /// On a leader, the time since the newest request that a majority has answered was sent.
    pub since_quorum: Option<Duration>,
    /// Duration of the leader lease (`raftElectionTimeoutMax`).
    pub lease: Duration,
    /// On a leader, the status of every other member. Empty on other nodes.
    pub replicas: Vec<ReplicaStatus>,
}
