//! Status reports of nodes and of the group, including the health verdict.
//!
//! The functions are pure. The field names are part of `/status.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorumlog_api::{Reason, reasons};
use quorumlog_raft::{Role, is_remote};
use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use super::retention::{DeletionEffect, ProtectionReport, RetentionLimits};

/// The extension field that requests a report. Its value is `node` or `group`.
pub const FIELD: &str = "report";

/// The lag in seconds above which a remote replica degrades the group.
const REMOTE_LAG_MAX: f64 = 60.0;
/// The lag in bytes above which a remote replica is behind if its lag in time is unknown.
const REMOTE_LAG_BYTES_MAX: u64 = 1 << 20;

/// The status that one node reports about itself. Positions are byte offsets in the log.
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
    /// The quorumlog version.
    pub version: String,
    /// The group's format level, as far as the node has applied the log.
    pub format_level: u16,
    /// The highest format level that the node's binary reads. It reads all lower levels too.
    pub format_level_max: u16,
    /// The format level that a binary must read to start with the node's data directory.
    pub format_level_required: u16,
    /// The process id.
    pub process: u32,
    /// The address of the HTTP port, if it is open.
    pub web: Option<String>,
    /// The start time in ms since the Unix epoch, by the node's system clock.
    pub started_ms: i64,
    /// The time of this report in ms since the Unix epoch, by the node's system clock.
    pub now_ms: i64,
    /// The node's system time minus group wall time in ms, if the node has learned the latter.
    pub clock_skew_ms: Option<i64>,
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
    /// The number of dead letters that have been neither resent nor purged.
    pub dead_letters: u64,
    /// The number of consumer groups that have such dead letters.
    pub dead_letter_groups: u64,
    /// Whether disk usage is forcing the node to delete messages that have not expired.
    pub deletes_forcibly: bool,
    /// Whether a forced deletion would free space on the node's disk.
    pub deletion_effect: DeletionEffect,
    /// The findings about the consumer groups that keep their unread messages.
    pub protection: ProtectionReport,
    /// On the leader: the reason why retention frees no space, with its remedy.
    pub space_advice: Option<String>,
    /// Findings that need attention, but do not affect the group's health.
    pub warnings: Vec<String>,
    /// The position of the oldest retained log entry.
    pub first_position: u64,
    /// The position up to which the log is applied to the state machine.
    pub applied_position: u64,
    /// The position up to which the log is fsynced.
    pub durable_position: u64,
    /// The position after the last log entry.
    pub end_position: u64,
    /// The number of free bytes on the file system of the data directory.
    pub disk_free: u64,
    /// The size of the data directory's file system in bytes, if known.
    pub disk_bytes: Option<u64>,
    /// The label of a leader that is known to work, even if this node cannot connect to it.
    pub active_leader: Option<String>,
    /// Whether the node's state is too old for local reads.
    pub is_left_behind: bool,
    /// Whether the leader has accepted the node's write stream.
    pub has_write_stream: bool,
    /// The reason why clients should not write through this node. The text follows the node's name.
    pub not_ready: Option<String>,
    /// The names of the nodes that respond on this node's connections.
    pub reaches: BTreeSet<String>,
    /// The names of the nodes that have a connection to this node.
    pub callers: BTreeSet<String>,
    /// Whether the disk is too full to store messages.
    pub disk_full: bool,
    /// Whether the disk counts as full because it has too few free inodes.
    #[serde(default)]
    pub lacks_inodes: bool,
    /// The number of damaged log segments awaiting repair.
    pub damaged_segments: u64,
    /// A description of the oldest damage, and of anything that blocks its repair.
    pub damage: Option<String>,
    /// On a leader that currently rejects sends, the reason for rejecting them.
    pub refuses: Option<String>,
    /// Whether the node is a leader that stores sends but returns `SLAVE_NOT_AVAILABLE`.
    pub lacks_slaves: bool,
    /// On a leader, the time until its lease expires, in ms.
    pub lease_left_ms: Option<u64>,
    /// On a leader, the replication state of the other members.
    pub replicas: Vec<Replica>,
    /// The number of messages stored while this node was the leader, since it started.
    pub messages_in: u64,
    /// The number of messages that the node has delivered to consumers since it started.
    pub messages_out: u64,
    /// The sends of this node's producers that did not return `SEND_OK`, since the node started.
    pub refused: Vec<FailedSends>,
    /// The time during which the group accepted no sends, if the node has a record of it.
    pub outages: Option<Outages>,
    /// Whether the node is configured as a master or a slave, without automatic failover.
    pub master_slave: bool,
    /// The name of the Raft group.
    pub group: String,
    /// Whether the node has caught up with the log. Unless it is a remote replica, it must also
    /// have applied the commits that are more than 3 s old.
    pub ready: bool,
    /// The index of the last log entry, which may not be durable yet.
    pub appended: Option<u64>,
    /// The index of the last entry that is durable on this node.
    pub durable: Option<u64>,
    /// The index of the last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
    /// The duration of the leader lease, in milliseconds.
    pub lease_ms: u64,
    /// On a leader: the time since a quorum last responded, in milliseconds.
    pub since_quorum_ms: Option<u64>,
    /// On a leader: the number of in-sync replicas, including the leader.
    pub in_sync: Option<usize>,
    /// The number of sends of this node's producers since its start, by result (such as `SEND_OK`).
    pub send_results: BTreeMap<String, u64>,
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
    /// On a leader: the names of the group's preferred leaders, best first.
    pub preferred_leaders: Vec<String>,
    /// On a leader that should hand over: the reason why the leadership does not move.
    pub placement: Option<String>,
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
    /// On a data node: the retention limits in its file.
    pub retention: Option<RetentionLimits>,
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
    /// The bytes that the node has sent to its peers and consumers in the last second.
    pub output_bytes_per_second: u64,
    /// Whether the node is a leader whose own disk is slow.
    pub has_slow_disk: bool,
    /// Whether the node refuses sends because its link to the leader is congested.
    pub forwards_slowly: bool,
    /// Whether the node has resigned because of slow links within the last 30 minutes.
    pub has_given_way: bool,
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

/// The time during which the group accepted no sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    /// The total duration of the group's outages that have ended, in ms. It survives restarts.
    pub total_ms: u64,
    /// The duration of the latest outage that has ended, in ms.
    pub last_ms: u64,
    /// The time since this node last confirmed that the group accepts sends, in ms, or 0 if that
    /// was less than a second ago.
    pub current_ms: u64,
}

impl Outages {
    /// Returns the duration of all outages including the current one, in seconds.
    pub fn seconds(self) -> f64 {
        self.total_ms.saturating_add(self.current_ms) as f64 / 1000.0
    }
}

/// The number of sends that did not return `SEND_OK` for one reason, with the latest example.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FailedSends {
    /// The category of the failure, such as `disk_full` or `slave_not_available`.
    pub reason: String,
    /// Whether such a message may be stored. If `false`, it was refused and never appears.
    pub may_be_stored: bool,
    /// The number of failed sends since the process started.
    pub count: u64,
    /// The explanation of the latest failure.
    pub why: Option<String>,
    /// The time since the latest failure, in ms.
    pub age_ms: Option<u64>,
}

impl NodeReport {
    /// Returns whether the node considers itself the leader.
    pub fn leads(&self) -> bool {
        self.role == Role::Leader
    }

    /// On a leader: the number of members that the main site has, or should have.
    pub fn intended_replicas(&self) -> usize {
        let local = self.replicas.iter().filter(|replica| !replica.is_remote);
        self.total_replicas.max(1 + local.count())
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

    /// Returns whether this leader's lease is valid. A leader without a lease rejects writes.
    pub fn has_majority(&self) -> bool {
        match self.since_quorum_ms {
            Some(since) => since <= self.lease_ms,
            // A new leader can accept sends before its report contains a response of the quorum.
            None => self.refuses.is_none(),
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

/// The replication state of one member, as the leader sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// The member's node name.
    pub name: String,
    /// The name under which operators know the member. See [`NodeReport::label`].
    #[serde(default)]
    pub label: String,
    /// The address that clients connect to, if the member has announced it.
    pub address: Option<String>,
    /// Whether the member is in the in-sync set.
    pub in_sync: bool,
    /// Whether the member is a remote replica, which is never in the in-sync set.
    #[serde(default)]
    pub is_remote: bool,
    /// The number of bytes of the log that the member has not stored yet, if known.
    pub lag_bytes: Option<u64>,
    /// The age in seconds of the oldest write that the member has not stored yet, if known.
    pub lag_seconds: Option<f64>,
    /// The estimated seconds until the member has caught up, if it is far behind and gains.
    pub catch_up_seconds: Option<u64>,
    /// The time since the member last responded to the leader, in ms, if it has responded.
    pub last_answer_ms: Option<u64>,
    /// The index of the last entry that the replica has confirmed as durable.
    pub matched: Option<u64>,
    /// For a witness: the part of the log that it must still copy.
    pub backlog: Option<Backlog>,
    /// The highest age of the oldest entry that the member lacked in the last second, in ms. It is
    /// absent unless the member responds.
    pub wait_ms: Option<u64>,
    /// The bytes per second that the leader has sent to the member in the last four seconds.
    pub bytes_per_second: Option<u64>,
    /// Whether the member is slow, and is not just catching up.
    pub is_slow: bool,
    /// Whether the cause is the network.
    pub has_slow_link: bool,
    /// Whether the member trails, for any cause, and the acknowledgement policy waits for it.
    pub is_awaited: bool,
}

/// The part of the leader's log that a witness lacks.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Backlog {
    /// The size in bytes. It is the whole retained log if the witness's position is unknown.
    pub bytes: u64,
    /// The last [`Tail::available_bytes`] that the leader has received since its start.
    pub available_bytes: Option<u64>,
}

impl Replica {
    /// For a witness, returns the bytes of its backlog that are not known to fit on its disk.
    pub fn shortfall_bytes(&self) -> Option<u64> {
        let backlog = self.backlog?;
        Some(match backlog.available_bytes {
            Some(available) => backlog.bytes.saturating_sub(available),
            // The first report of a running witness is about to arrive.
            None if self.in_sync => 0,
            None => backlog.bytes,
        })
    }

    /// Returns whether the member lags by more than its role allows.
    pub fn is_behind(&self) -> bool {
        match (self.is_remote, self.lag_seconds) {
            (true, Some(seconds)) => seconds > REMOTE_LAG_MAX,
            (true, None) => self
                .lag_bytes
                .is_none_or(|bytes| bytes > REMOTE_LAG_BYTES_MAX),
            (false, _) => !self.in_sync,
        }
    }

    /// Describes the lag of a remote replica, which the loss of the main site would lose.
    pub fn remote_lag(&self) -> Reason {
        let node = &self.name;
        match (self.lag_bytes, self.lag_seconds) {
            (Some(bytes), Some(seconds)) => {
                reasons::remote_lag(node, bytes, format!("{seconds:.1}"))
            }
            (Some(bytes), None) => reasons::remote_lag_bytes(node, bytes),
            (None, _) => reasons::remote_lag_unknown(node),
        }
    }
}

/// One member of the group in a [`GroupReport`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    /// The member's node name.
    pub name: String,
    /// The name under which operators know the member. See [`NodeReport::label`].
    pub label: String,
    /// The member's `brokerId`, if it is known. It is 0 for the leader or master, and a former
    /// master has none.
    pub broker_id: Option<u64>,
    /// The address that clients connect to, if the member has announced it.
    pub address: Option<String>,
    /// Whether the member is a Raft voter.
    pub votes: bool,
    /// Whether the member is a witness.
    #[serde(default)]
    pub is_witness: bool,
    /// Whether an operator has put the member into maintenance.
    #[serde(default)]
    pub in_maintenance: bool,
    /// The member's own report, or `None` if the member did not respond.
    pub report: Option<NodeReport>,
}

impl Member {
    /// Returns whether the member responds, has an intact log, and keeps up with `leader`.
    pub fn is_in_sync_with(&self, leader: &NodeReport) -> bool {
        self.reliable(Some(leader)).is_ok()
    }

    /// Returns whether the member is a remote replica.
    pub fn is_remote(&self) -> bool {
        let number = self.name.trim_start_matches('n').parse::<u32>();
        number.is_ok_and(|number| is_remote(u64::from(number) + 1))
    }

    /// Returns the member's report if the group can rely on the member. The health, the placement
    /// of leaders and maintenance all use this definition.
    ///
    /// # Errors
    ///
    /// Returns the first reason why the group cannot rely on the member.
    pub fn reliable(&self, leader: Option<&NodeReport>) -> Result<&NodeReport, Impairment> {
        let report = self.report.as_ref().ok_or(Impairment::Unreachable)?;
        let is_behind = leader
            .filter(|leader| leader.name != self.name)
            .is_some_and(|leader| {
                let replica = leader
                    .replicas
                    .iter()
                    .find(|replica| replica.name == self.name);
                // A remote replica may lag, so it is not ready for a while after each election.
                !(report.ready || report.is_remote) || replica.is_none_or(Replica::is_behind)
            });
        if report.lacks_inodes {
            Err(Impairment::NoInodes)
        } else if report.disk_full && report.disk_bytes.is_none() {
            Err(Impairment::NoDiskSize)
        } else if report.disk_full {
            Err(Impairment::DiskFull)
        } else if report.damaged_segments > 0 {
            Err(Impairment::Damaged)
        } else if is_behind {
            Err(Impairment::Behind)
        } else if report.needs_resync {
            Err(Impairment::Resyncing)
        } else {
            Ok(report)
        }
    }
}

/// The reason why the group cannot rely on a member if another member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// The node has not responded.
    Unreachable,
    /// Its file system has no free inodes.
    NoInodes,
    /// The file system reports a size of 0, and therefore counts as full.
    NoDiskSize,
    /// Its disk is full.
    DiskFull,
    /// Its log has damaged segments.
    Damaged,
    /// The member has not stored, or has not applied, the leader's entries.
    Behind,
    /// The member has lost data, and may not vote.
    Resyncing,
}

/// The status of the whole group, as collected by one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupReport {
    /// The verdict derived from the members' reports.
    pub health: Health,
    /// The `brokerClusterName`.
    pub cluster: String,
    /// The `brokerName`.
    pub group: String,
    /// The name of the replication mode, according to the leader if it responded.
    pub mode: String,
    /// The name of the node that collected the reports.
    pub seen_from: String,
    /// The name of the leader with the highest term among the members that responded.
    pub leader: Option<String>,
    /// All members, ordered by node id.
    pub members: Vec<Member>,
    /// Facts that need no action, and the checks that `health` lacks.
    #[serde(default)]
    pub notes: Vec<Reason>,
}

/// The overall health of the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// The group accepts writes, and all members are in sync and can connect to each other.
    Healthy,
    /// The group accepts writes, but at least one member needs an operator's attention.
    Degraded,
    /// The group rejects writes.
    Unavailable,
}

/// The health verdict for a group, with an explanation for operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// The overall health of the group.
    pub state: State,
    /// One sentence that names the leader or the reason for rejecting writes, and any problems.
    pub summary: String,
    /// The recommended actions, or an empty string if no action is needed.
    pub advice: String,
    /// The clauses of `summary`.
    #[serde(default)]
    pub reasons: Vec<Reason>,
    /// The parts of `advice`.
    #[serde(default)]
    pub actions: Vec<Reason>,
}

impl Health {
    /// Creates a verdict whose summary starts with `reason`.
    pub fn new(state: State, reason: Reason) -> Health {
        Health {
            state,
            summary: reason.text.clone(),
            advice: String::new(),
            reasons: vec![reason],
            actions: Vec::new(),
        }
    }

    /// Adds a finding that leaves the state unchanged.
    pub fn mention(&mut self, reason: Reason) {
        self.summary += &format!("; {reason}");
        self.reasons.push(reason);
    }

    /// Adds a finding with which the group is not healthy.
    pub fn degrade(&mut self, reason: Reason) {
        self.end_healthy();
        self.mention(reason);
    }

    /// Changes the state from healthy to degraded.
    pub fn end_healthy(&mut self) {
        if self.state == State::Healthy {
            self.state = State::Degraded;
        }
    }

    /// Adds a recommended action.
    pub fn advise(&mut self, action: Reason) {
        if !self.advice.is_empty() {
            self.advice.push(' ');
        }
        self.advice += &action.text;
        self.actions.push(action);
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = format!("{:?}", self.state).to_lowercase();
        let stop = if self.advice.is_empty() { "" } else { ". " };
        write!(f, "{state}: {}{stop}{}", self.summary, self.advice)
    }
}

impl GroupReport {
    /// Returns the reports of the members that responded.
    pub fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        reports(&self.members)
    }

    /// Returns the report of the node that collected this group report.
    pub fn own(&self) -> Option<&NodeReport> {
        self.reports().find(|report| report.name == self.seen_from)
    }

    /// Returns the report of the leader with the highest term.
    pub fn leader_report(&self) -> Option<&NodeReport> {
        leader(&self.members)
    }

    /// Returns whether the collecting node is in maintenance while another node leads.
    pub fn is_drained(&self) -> bool {
        self.leader_report().is_some_and(|leader| {
            leader.name != self.seen_from && leader.maintenance.contains_key(&self.seen_from)
        })
    }

    /// Returns the report of the leader, if the collecting node follows it.
    fn own_leader(&self) -> Option<&NodeReport> {
        let own = self.own()?;
        let follows = own.leader == self.leader && !own.is_left_behind;
        leader(&self.members).filter(|_| follows)
    }

    /// Returns whether a peer names a working leader that the collecting node does not follow. A
    /// node that reaches no peer cannot tell its isolation from a lost majority.
    pub fn is_bypassed(&self) -> bool {
        match self.leader_report() {
            Some(leader) => leader.has_majority() && self.own_leader().is_none(),
            None => active_leader(&self.members).is_some(),
        }
    }

    /// Returns whether the group would keep its majority without any one voter: it accepts writes,
    /// every voter is in sync and outside maintenance, and no link is missing.
    pub fn can_spare_any_voter(&self) -> bool {
        let mut voters = self.members.iter().filter(|member| member.votes);
        let is_in_sync = self.leader_report().is_some_and(|leader| {
            voters.all(|voter| voter.is_in_sync_with(leader) && !voter.in_maintenance)
        });
        let mut reasons = self.health.reasons.iter();
        let lacks_link = reasons.any(|reason| reason.code == "link_missing");
        is_in_sync && !lacks_link && self.health.state != State::Unavailable
    }

    /// Returns whether the collecting node accepts sends, as the leader or by forwarding them.
    pub fn is_ready_for_writes(&self) -> bool {
        let forwards = self
            .own_leader()
            .and(self.own())
            .is_some_and(|own| own.not_ready.is_none());
        self.health.state != State::Unavailable
            && (forwards || sabotage::on(Sabotage::ReadyForGroup))
    }

    /// Returns the report of the node that serves the reads of the collecting node, if any.
    pub fn reader(&self) -> Option<&NodeReport> {
        self.own()
            .into_iter()
            .chain(self.own_leader())
            .find(|report| report.serves_reads)
    }
}

/// Returns the reports of the members that have responded.
pub fn reports(members: &[Member]) -> impl Iterator<Item = &NodeReport> {
    members.iter().filter_map(|member| member.report.as_ref())
}

/// Returns the leader with the highest term. A partitioned former leader may still report itself as
/// the leader.
pub fn leader(members: &[Member]) -> Option<&NodeReport> {
    leader_among(reports(members))
}

/// Like [`leader`], for any reports.
pub fn leader_among<'a>(reports: impl Iterator<Item = &'a NodeReport>) -> Option<&'a NodeReport> {
    reports
        .filter(|report| report.leads())
        .max_by_key(|report| report.term)
}

/// Returns the label of a leader that works according to any report.
pub fn active_leader(members: &[Member]) -> Option<&str> {
    reports(members).find_map(|report| report.active_leader.as_deref())
}
