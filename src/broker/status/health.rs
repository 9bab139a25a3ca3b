//! What each node reports of itself, and the one sentence that follows from the reports. Decisions only.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cluster::stats::Refused;

/// Nodes are named as their operator knows them (`n0`). `None`: not known.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub name: String,
    pub version: String,
    pub process: u32,
    /// Where its HTTP port listens.
    pub web: Option<String>,
    /// By its machine's clock.
    pub started_ms: i64,
    pub now_ms: i64,
    pub role: String,
    pub term: u64,
    pub leader: Option<String>,
    /// It answers reads from its own state.
    pub serves_reads: bool,
    pub first_position: u64,
    pub applied_position: u64,
    pub durable_position: u64,
    pub end_position: u64,
    pub disk_free: u64,
    pub disk_bytes: Option<u64>,
    pub disk_full: bool,
    /// Segments of the log that wait for their repair.
    pub damaged_segments: u64,
    /// On a leader: why it takes no messages now.
    pub refuses: Option<String>,
    pub lease_left_ms: Option<u64>,
    /// On a leader: the other members.
    pub replicas: Vec<Replica>,
    /// These four count since it started.
    pub messages_in: u64,
    pub messages_out: u64,
    pub refused: Vec<Refused>,
    pub seconds_without_writes: f64,
    /// The name of the Raft group.
    pub group: String,
    /// Whether the node has caught up with the log since its start.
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
    /// The number of sends since the node's start, by result (such as `SEND_OK`).
    pub send_results: BTreeMap<String, u64>,
    /// Descriptions of the most recent changes to durability settings.
    pub setting_changes: Vec<String>,
    /// Descriptions of the most recent changes to the in-sync set.
    pub in_sync_changes: Vec<String>,
    /// The client addresses of all nodes that are recorded in the replicated state.
    pub addresses: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replica {
    pub name: String,
    pub in_sync: bool,
    pub lag_bytes: Option<u64>,
    pub lag_seconds: Option<f64>,
    pub last_answer_ms: Option<u64>,
    /// The index of the last entry that the replica has confirmed as durable.
    pub matched: Option<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    /// For clients.
    pub address: Option<String>,
    pub votes: bool,
    /// `None`: it did not answer.
    pub report: Option<NodeReport>,
}

/// The group as one node sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GroupReport {
    pub health: Health,
    pub cluster: String,
    pub group: String,
    pub seen_from: String,
    pub leader: Option<String>,
    pub members: Vec<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Healthy,
    /// Writes are taken, and somebody should look.
    Degraded,
    /// Writes are refused.
    Unavailable,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    pub state: State,
    pub summary: String,
    /// What to do; empty when nothing.
    pub advice: String,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = format!("{:?}", self.state).to_lowercase();
        let stop = if self.advice.is_empty() { "" } else { ". " };
        write!(f, "{state}: {}{stop}{}", self.summary, self.advice)
    }
}

impl GroupReport {
    pub fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        reports(&self.members)
    }

    pub fn own(&self) -> Option<&NodeReport> {
        self.reports().find(|report| report.name == self.seen_from)
    }
}

fn reports(members: &[Member]) -> impl Iterator<Item = &NodeReport> {
    members.iter().filter_map(|member| member.report.as_ref())
}

/// The leader of the highest term; an isolated old one may still believe in itself.
pub fn leader(members: &[Member]) -> Option<&NodeReport> {
    reports(members)
        .filter(|report| report.role == "leader")
        .max_by_key(|report| report.term)
}

/// What may be wrong with a member: said of one, said of several, and what to do.
type Trouble = (&'static str, &'static str, &'static str);

const SILENT: Trouble = (
    "does not answer",
    "do not answer",
    "Start {}, or mend the network.",
);
const FULL: Trouble = ("has a full disk", "have full disks", "Make room on {}.");
const DAMAGED: Trouble = (
    "has a damaged log",
    "have damaged logs",
    "The log of {} is repaired from any node that has the bytes; check the disk.",
);
const BEHIND: Trouble = (
    "is behind",
    "are behind",
    "If the lag does not shrink, run `quorumlog doctor` on {}.",
);

fn trouble(member: &Member, leader: Option<&NodeReport>) -> Option<Trouble> {
    let mut replicas = leader.into_iter().flat_map(|leader| &leader.replicas);
    let is_behind = replicas.any(|replica| replica.name == member.name && !replica.in_sync);
    match &member.report {
        None => Some(SILENT),
        Some(report) if report.disk_full => Some(FULL),
        Some(report) if report.damaged_segments > 0 => Some(DAMAGED),
        Some(_) => is_behind.then_some(BEHIND),
    }
}

pub fn judge(members: &[Member]) -> Health {
    let leader = leader(members);
    let (state, first, otherwise) = writes(members, leader);
    let (mut summary, mut advice) = (vec![first], Vec::new());
    for kind @ (of_one, of_several, to_do) in [SILENT, FULL, DAMAGED, BEHIND] {
        let hit = members
            .iter()
            .filter(|member| trouble(member, leader) == Some(kind));
        let hit: Vec<&str> = hit.map(|member| member.name.as_str()).collect();
        let (names, what) = match &hit[..] {
            [] => continue,
            [one] => (one.to_string(), of_one),
            [some @ .., last] => (format!("{} and {last}", some.join(", ")), of_several),
        };
        summary.push(format!("{names} {what}"));
        advice.push(to_do.replace("{}", &names));
    }
    let state = match state {
        State::Healthy if !advice.is_empty() => State::Degraded,
        state => state,
    };
    advice.extend(otherwise.map(str::to_string));
    Health {
        state,
        summary: summary.join("; "),
        advice: advice.join(" "),
    }
}

/// Whether writes are taken, that in words, and advice beyond that for single members.
fn writes(
    members: &[Member],
    leader: Option<&NodeReport>,
) -> (State, String, Option<&'static str>) {
    let voters = members.iter().filter(|member| member.votes);
    let there = voters
        .clone()
        .filter(|voter| voter.report.is_some())
        .count();
    let voters = voters.count();
    let needed = voters / 2 + 1;
    let (why, advice) = match (leader, leader.and_then(|leader| leader.refuses.as_ref())) {
        (Some(leader), None) => {
            let in_sync = 1 + leader
                .replicas
                .iter()
                .filter(|replica| replica.in_sync)
                .count();
            let text = format!(
                "{} leads, {in_sync} of {} in sync",
                leader.name,
                members.len()
            );
            return (State::Healthy, text, None);
        }
        _ if there == 0 && voters <= 1 => (
            "there is no master".to_string(),
            Some("If the master is lost for good, run `quorumlog promote` on a slave."),
        ),
        _ if there < needed => (
            format!("the majority is lost ({there} of {voters} nodes, {needed} are needed)"),
            Some("Writes go on by themselves as soon as a majority is back."),
        ),
        (_, Some(why)) => (why.clone(), None),
        (None, None) => (
            "no leader answers".to_string(),
            Some(
                "An election takes about a second; if this stays, the nodes' logs say why one may not vote.",
            ),
        ),
    };
    (
        State::Unavailable,
        format!("writes are refused because {why}"),
        advice,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter a node: Leads, leads and Refuses, Old leader, follows, is behind, has a full disk, is a slave; `x` is damaged, `-` is silent.
    fn group(letters: &str) -> Vec<Member> {
        let replica = |(at, letter)| Replica {
            name: format!("n{at}"),
            in_sync: "fds".contains(letter),
            ..Replica::default()
        };
        let member = |(at, letter): (usize, char)| Member {
            name: format!("n{at}"),
            address: None,
            votes: letter != 's',
            report: (letter != '-').then(|| NodeReport {
                name: format!("n{at}"),
                role: if letter.is_uppercase() {
                    "leader"
                } else {
                    "follower"
                }
                .to_string(),
                term: u64::from(letter != 'O'),
                disk_full: letter == 'd',
                damaged_segments: u64::from(letter == 'x'),
                refuses: (letter == 'R').then(|| "it says so".to_string()),
                replicas: letters
                    .char_indices()
                    .filter(|(other, _)| *other != at)
                    .map(replica)
                    .collect(),
                ..NodeReport::default()
            }),
        };
        letters.char_indices().map(member).collect()
    }

    #[test]
    fn the_sentence_says_what_is_wrong_and_what_to_do() {
        assert_eq!(
            judge(&group("fLf")).to_string(),
            "healthy: n1 leads, 3 of 3 in sync"
        );
        for (letters, begins) in [
            ("L", "healthy: n0 leads, 1 of 1 in sync"),
            (
                "Lfx",
                "degraded: n0 leads, 2 of 3 in sync; n2 has a damaged log.",
            ),
            (
                "Lf-",
                "degraded: n0 leads, 2 of 3 in sync; n2 does not answer. Start n2, or",
            ),
            (
                "LfO",
                "degraded: n0 leads, 2 of 3 in sync; n2 is behind. If the lag",
            ),
            (
                "Lbdf-",
                "degraded: n0 leads, 3 of 5 in sync; n4 does not answer; n2 has a full disk; n1 is behind. Start n4",
            ),
            (
                "Rdd",
                "unavailable: writes are refused because it says so; n1 and n2 have full disks. Make room on n1 and n2.",
            ),
            (
                "R--",
                "unavailable: writes are refused because the majority is lost (1 of 3 nodes, 2 are needed); n1 and n2 do not",
            ),
            (
                "-f-s",
                "unavailable: writes are refused because the majority is lost (1 of 3",
            ),
            (
                "-ff",
                "unavailable: writes are refused because no leader answers; n0 does not answer.",
            ),
            (
                "-s",
                "unavailable: writes are refused because there is no master; n0 does not answer.",
            ),
        ] {
            let sentence = judge(&group(letters)).to_string();
            assert!(sentence.starts_with(begins), "{letters}: {sentence}");
        }
    }
}
