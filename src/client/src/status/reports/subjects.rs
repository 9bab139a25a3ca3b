//! The parts of a [`NodeReport`](super::NodeReport), by subject.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::status::retention::{DeletionEffect, ProtectionReport, RetentionLimits};

/// The binary of a node, and its process.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgramReport {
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
}

/// The ends of the log. Positions are byte offsets.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReport {
    /// The position of the oldest retained log entry.
    pub first_position: u64,
    /// The position up to which the log is applied to the state machine.
    pub applied_position: u64,
    /// The position up to which the log is fsynced.
    pub durable_position: u64,
    /// The position after the last log entry.
    pub end_position: u64,
    /// The index of the last log entry, which may not be durable yet.
    pub appended: Option<u64>,
    /// The index of the last entry that is durable on this node.
    pub durable: Option<u64>,
    /// The index of the last entry that this node knows to be committed.
    pub committed: Option<u64>,
    /// The index of the last applied entry.
    pub applied: Option<u64>,
}

/// The disk of the data directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskReport {
    /// The number of free bytes on the file system of the data directory.
    pub disk_free: u64,
    /// The size of the data directory's file system in bytes, if known.
    pub disk_bytes: Option<u64>,
    /// Whether the disk is too full to store messages.
    pub disk_full: bool,
    /// Whether the disk counts as full because it has too few free inodes.
    pub lacks_inodes: bool,
    /// The number of damaged log segments awaiting repair.
    pub damaged_segments: u64,
    /// A description of the oldest damage, and of anything that blocks its repair.
    pub damage: Option<String>,
    /// Whether the node is a leader whose own disk is slow.
    pub has_slow_disk: bool,
}

/// The deletion of old messages, and what hinders it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletionReport {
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
    /// On a data node: the retention limits in its file.
    pub retention: Option<RetentionLimits>,
}

/// The messages that a node has received, served and refused.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficReport {
    /// The number of messages stored while this node was the leader, since it started.
    pub messages_in: u64,
    /// The number of messages that the node has delivered to consumers since it started.
    pub messages_out: u64,
    /// The sends of this node's producers that did not return `SEND_OK`, since the node started.
    pub refused: Vec<FailedSends>,
    /// The time during which the group accepted no sends, if the node has a record of it.
    pub outages: Option<Outages>,
    /// The number of sends of this node's producers since its start, by result (such as `SEND_OK`).
    pub send_results: BTreeMap<String, u64>,
    /// The bytes that the node has sent to its peers and consumers in the last second.
    pub output_bytes_per_second: u64,
}

/// The connections to the other nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkReport {
    /// The label of a leader that is known to work, even if this node cannot connect to it.
    pub active_leader: Option<String>,
    /// Whether the leader has accepted the node's write stream.
    pub has_write_stream: bool,
    /// The names of the nodes that respond on this node's connections.
    pub reaches: BTreeSet<String>,
    /// The names of the nodes that have a connection to this node.
    pub callers: BTreeSet<String>,
    /// Whether the node refuses sends because its link to the leader is congested.
    pub forwards_slowly: bool,
    /// Whether the node has resigned because of slow links within the last 30 minutes.
    pub has_given_way: bool,
}

/// The fields that only a leader fills.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LeaderReport {
    /// On a leader that currently rejects sends, the reason for rejecting them.
    pub refuses: Option<String>,
    /// Whether the node is a leader that stores sends but returns `SLAVE_NOT_AVAILABLE`.
    pub lacks_slaves: bool,
    /// On a leader, the time until its lease expires, in ms.
    pub lease_left_ms: Option<u64>,
    /// On a leader, the replication state of the other members.
    pub replicas: Vec<Replica>,
    /// On a leader: the time since a quorum last responded, in milliseconds.
    pub since_quorum_ms: Option<u64>,
    /// On a leader: the number of in-sync replicas, including the leader.
    pub in_sync: Option<usize>,
    /// On a leader: the names of the group's preferred leaders, best first.
    pub preferred_leaders: Vec<String>,
    /// On a leader that should hand over: the reason why the leadership does not move.
    pub placement: Option<String>,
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

/// The replication state of one member, as the leader sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// The member's node name.
    pub name: String,
    /// The name under which operators know the member. See [`NodeReport::label`](super::NodeReport::label).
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
    /// The last [`Tail::available_bytes`](super::Tail::available_bytes) that the leader has received since its start.
    pub available_bytes: Option<u64>,
}
