//! The report of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorumlog_api::{Reason, reasons};
use quorumlog_raft::Role;
use serde::{Deserialize, Serialize};

use super::subjects::{
    DeletionReport, DiskReport, LeaderReport, LinkReport, LogReport, ProgramReport, TrafficReport,
};

/// The status that one node reports about itself. Its JSON has the fields of all subjects at the top
/// level. A map with numbers as keys cannot be in a subject, because serde would not read it there.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    /// The node's name, such as `n0`.
    pub name: String,
    /// The name under which operators know the node. In master/slave mode it consists of the role,
    /// the `brokerId` and the address. In the other modes it equals `name`.
    pub label: String,
    /// The address that clients connect to.
    pub address: String,
    /// The `brokerId` under which name servers list the node, which is 0 for the leader.
    pub broker_id: u64,
    /// The name of the replication mode, such as `DLedger`.
    pub mode: String,
    /// The Raft role: `leader`, `follower`, `candidate`, `learner` or `stopped`.
    pub role: Role,
    /// Whether the node is a remote replica.
    pub is_remote: bool,
    /// The current Raft term.
    pub term: u64,
    /// The number of promotions in the group's history, as far as the node knows.
    pub epoch: u64,
    /// The name of the leader, if the node knows a leader.
    pub leader: Option<String>,
    /// Whether the node answers reads from its own state.
    pub serves_reads: bool,
    /// Findings that need attention, but do not affect the group's health.
    pub warnings: Vec<String>,
    /// Whether the node's state is too old for local reads.
    pub is_left_behind: bool,
    /// The reason why clients should not write through this node. The text follows the node's name.
    pub not_ready: Option<String>,
    /// Whether the node is configured as a master or a slave, without automatic failover.
    pub master_slave: bool,
    /// The name of the Raft group.
    pub group: String,
    /// Whether the node has caught up with the log. Unless it is a remote replica, it must also
    /// have applied the commits that are more than 3 s old.
    pub ready: bool,
    /// The duration of the leader lease, in milliseconds.
    pub lease_ms: u64,
    /// The same sends by latency. The key is the upper bound of a bucket, in microseconds. The map
    /// is empty if the node has no HTTP port.
    pub send_latency_us: BTreeMap<u64, u64>,
    /// Descriptions of the most recent changes to durability settings.
    pub setting_changes: Vec<String>,
    /// Descriptions of the most recent changes to the in-sync set.
    pub in_sync_changes: Vec<String>,
    /// The client addresses of all nodes that are recorded in the replicated state.
    pub addresses: Vec<String>,
    /// On a master or slave that does not lead, the prospects of its promotion.
    pub promotion: Option<Promotion>,
    /// Problems between brokers, or between broker groups, that only an operator can resolve.
    pub conflicts: Vec<String>,
    /// A description of both logs, by the name of each node that has another history than this
    /// node.
    pub forks: BTreeMap<String, String>,
    /// Recent checksums of the applied state, by the index of the last applied entry.
    pub digests: BTreeMap<u64, u32>,
    /// Whether the node has lost data, and may not vote until its resync is complete.
    pub needs_resync: bool,
    /// The rule by which the node delays an election. The text follows the node's name.
    pub election_obstacle: Option<String>,
    /// The lowest number of in-sync replicas with which the node's policy returns `SEND_OK`.
    pub copies_min: usize,
    /// Whether the node's acknowledgement policy asks for more than one copy.
    pub wants_copies: bool,
    /// The members in maintenance, by name. The value is the time in ms since the maintenance began
    /// or the leader changed, whichever is shorter.
    pub maintenance: BTreeMap<String, u64>,
    /// On a node in maintenance: the address of a client that has sent or polled in the last 30 s.
    pub recent_client: Option<String>,
    /// On a witness: the part of the log that it keeps.
    pub witness: Option<Tail>,
    /// The codes of the texts in `mode`, `warnings`, `not_ready`, `refuses` and `conflicts`, and of
    /// the labels in master/slave mode.
    pub reasons: Vec<Reason>,
    /// The `brokerName`.
    pub broker_name: Option<String>,
    /// The random id that all replicas of the log share.
    pub log_id: Option<u64>,
    /// On a data node of the main site: the group address, if it has one.
    pub group_address: Option<AddressReport>,
    /// The effective values of the keys on which members must agree.
    pub settings: BTreeMap<String, String>,
    /// The names of the voters in the loaded file.
    pub configured_peers: BTreeSet<String>,
    /// On the node that takes the scheduled backups: their state.
    pub backup: Option<BackupStatus>,
    /// On the other data nodes: the machine that takes them.
    pub backup_host: Option<String>,
    /// On a data node with a certificate: its expiry, in seconds since the Unix epoch.
    pub certificate_expiry_seconds: Option<u64>,
    /// In master/slave mode: `totalReplicas`, or 0.
    pub total_replicas: usize,
    /// The binary of a node, and its process.
    #[serde(flatten)]
    pub program: ProgramReport,
    /// The ends of the log.
    #[serde(flatten)]
    pub log: LogReport,
    /// The disk of the data directory.
    #[serde(flatten)]
    pub disk: DiskReport,
    /// The deletion of old messages, and what hinders it.
    #[serde(flatten)]
    pub deletion: DeletionReport,
    /// The messages that a node has received, served and refused.
    #[serde(flatten)]
    pub traffic: TrafficReport,
    /// The connections to the other nodes.
    #[serde(flatten)]
    pub links: LinkReport,
    /// The fields that only a leader fills.
    #[serde(flatten)]
    pub leading: LeaderReport,
}

impl NodeReport {
    /// Returns whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// Records the code of `reason`, and returns its text for another field of the report.
    pub fn record(&mut self, reason: Reason) -> String {
        let text = reason.text.clone();
        self.reasons.push(reason);
        text
    }

    /// Returns a text of this report with its code.
    pub fn reason(&self, text: &str) -> Reason {
        let recorded = self.reasons.iter().find(|reason| reason.text == text);
        recorded.cloned().unwrap_or_else(|| reasons::other(text))
    }

    /// Returns whether this node is a witness that passes its tail to a data node.
    pub fn passes_tail(&self) -> bool {
        self.witness.is_some_and(|tail| tail.is_passing)
    }
}

/// The file `backup-status`, which the scheduled backup writes into the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupStatus {
    /// The start of the last good backup, in seconds since the Unix epoch.
    pub good_seconds: Option<i64>,
    /// The start of the last attempt, in seconds since the Unix epoch.
    pub begun_seconds: i64,
    /// The result of the last attempt.
    pub result: BackupResult,
    /// The last step of that attempt, such as `upload`.
    pub step: String,
    /// The age from which the last good backup is reported as old.
    pub alert_after_hours: u32,
    /// The ids of the backups in the same storage that the log does not continue.
    pub other_backups: Vec<String>,
}

/// The result of a scheduled backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupResult {
    /// The attempt has not ended, or its machine has crashed.
    Running,
    /// All steps have succeeded.
    Good,
    /// The node has removed the links, because it needed their disk space.
    LinksRemoved,
    /// A step has failed, or the result is unknown.
    #[default]
    #[serde(other)]
    Failed,
}

/// The group address, as one node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressReport {
    /// The `brokerGroupAddress`.
    pub address: String,
    /// The result of the latest probe, or `None` if the node does not check the address.
    pub probe: Option<Probe>,
    /// The time between the first and the last of the consecutive probes with that result, in ms.
    pub stable_ms: u64,
    /// Whether keepalived has recently probed the node, or `None` if the node does not expect that.
    pub has_keepalived: Option<bool>,
}

/// The result of a request to the group address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Probe {
    /// The data node with this name has responded.
    ServedBy(String),
    /// A server has responded with this error, and has not identified itself.
    Refused(String),
    /// The server at this address has responded, but it is no data node of the group.
    Misdirected(String),
    /// The request has failed with this error, or the server has denied access.
    Failed(String),
}

impl Probe {
    /// Returns whether clients can be assumed to reach the group.
    pub fn responds(&self) -> bool {
        matches!(self, Probe::ServedBy(_) | Probe::Refused(_))
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Probe::ServedBy(node) => write!(f, "served by {node}"),
            Probe::Refused(error) => write!(f, "served by an unknown node ({error})"),
            Probe::Misdirected(server) => write!(f, "{server} is no data node of this group"),
            Probe::Failed(error) => write!(f, "no response ({error})"),
        }
    }
}

/// The part of the log that a witness keeps.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Tail {
    /// The size of the tail in bytes.
    pub bytes: u64,
    /// The number of bytes by which the tail can grow before the witness refuses messages.
    pub available_bytes: u64,
    /// The time until then at the recent rate, or `None` if the tail does not grow.
    pub seconds_left: Option<u64>,
    /// Whether the witness leads, in order to pass the tail to a data node.
    pub is_passing: bool,
}

/// The state of a broker's promotion to master, or the state that a promotion would reach now.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Promotion {
    /// The path of the broker's configuration file.
    pub config_file: String,
    /// Whether the broker is trying to become the master.
    pub is_running: bool,
    /// The reason why the broker cannot become the master.
    pub blocker: Option<String>,
    /// Whether `--alone` overrides the blocker.
    pub can_be_accepted: bool,
}
