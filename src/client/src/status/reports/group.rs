//! The report of a group, as one node has collected it.

use std::fmt;

use quorumlog_api::Reason;
use serde::{Deserialize, Serialize};

use super::node::NodeReport;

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
    reports(members).find_map(|report| report.links.active_leader.as_deref())
}
