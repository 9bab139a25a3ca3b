//! Derives the health of a group from the reports of its members. The functions are pure.

use quorumlog_raft::sabotage::{self, Sabotage};

use super::health::{
    Health, Impairment, Member, NodeReport, Replica, State, active_leader, leader, reports,
};
use crate::cluster::clock::SKEW_WARNING_MS;

/// The texts for one kind of problem: singular, plural, and advice with `{}` for the node names.
type Problem = (&'static str, &'static str, &'static str);

/// The longest time for which a response to the leader shows that a connected replica runs, in ms.
const SLOW_RESPONSE_MS_MAX: u64 = 10_000;

const UNREACHABLE: Problem = (
    "is unreachable",
    "are unreachable",
    "Start {}, or check the network.",
);
const REPORT_MISSING: Problem = (
    "responds to the leader but has sent no status in time",
    "respond to the leader but have sent no status in time",
    "Check the bandwidth, the latency and the firewall of the link to {}.",
);
const FORKED: Problem = (
    "has a log with a different history",
    "have logs with a different history",
    "Do not delete the data of {} or of any other node: each history may hold the only copy of \
     some messages. Choose one (docs/guides/runbooks.md#resolve-two-histories).",
);
const OTHER_STATE: Problem = (
    "has applied the log with a different result than the leader",
    "have applied the log with a different result than the leader",
    "Check that {} and the leader have the same version, and see \
     docs/reference/durability.md#state-digests.",
);
const FULL: Problem = (
    "has a full disk",
    "have full disks",
    "Free disk space on {}.",
);
const NO_INODES: Problem = (
    "has too few free inodes",
    "have too few free inodes",
    "Delete other files on the file system of {}.",
);
const NO_SIZE: Problem = (
    "has a file system that reports a size of 0",
    "have file systems that report a size of 0",
    "Move the data of {} to another file system, or set diskReserveBytes=0.",
);
const WITNESS_FULL: Problem = (
    "is a witness with a full disk",
    "are witnesses with full disks",
    "The tail on {} is deleted when all data nodes have caught up. If they cannot, enlarge the \
     disk (docs/guides/witness.md#while-a-data-node-is-down).",
);
const DAMAGED: Problem = (
    "has a damaged log",
    "have damaged logs",
    "The log of {} is repaired automatically if another replica has the data; check the disk.",
);
const BEHIND: Problem = (
    "is behind",
    "are behind",
    "Stop no other node meanwhile. If the lag does not shrink, run `quorumlog doctor` on {}.",
);
const RESYNCING: Problem = (
    "is resyncing",
    "are resyncing",
    "Stop no node until the resync of {} is complete.",
);
const SKEWED: Problem = (
    "has a system clock that differs from group wall time",
    "have system clocks that differ from group wall time",
    "Check the time synchronization (NTP) of {}, and then of the other nodes.",
);

/// Describes the fork between a member without a report and the members with one, if there is a
/// fork.
fn fork<'a>(member: &Member, members: &'a [Member]) -> Option<&'a String> {
    let fork = reports(members).find_map(|report| report.forks.get(&member.name));
    fork.filter(|_| member.report.is_none())
}

/// Returns whether two nodes had different states at the last entry for which both have a digest.
fn has_other_state(one: &NodeReport, other: &NodeReport) -> bool {
    let mut digests = one.digests.iter().rev();
    digests.find_map(|(index, digest)| Some(other.digests.get(index)? != digest)) == Some(true)
}

/// Returns whether a remote replica has no report, although it responds to the leader. On a full
/// link, the request for the report waits behind entries.
fn is_slow_remote(member: &Member, members: &[Member]) -> bool {
    let Some(leader) = leader(members).filter(|_| member.report.is_none()) else {
        return false;
    };
    let name = &member.name;
    let replica = leader.replicas.iter().find(|replica| replica.name == *name);
    replica.is_some_and(|replica| {
        let is_recent = replica
            .last_answer_ms
            .is_some_and(|ms| ms <= SLOW_RESPONSE_MS_MAX);
        // A replica that has just been killed has a recent response too, but no connection.
        let runs = leader.reaches.contains(name) || (is_recent && leader.callers.contains(name));
        replica.is_remote && runs
    })
}

fn problem(member: &Member, members: &[Member]) -> Option<Problem> {
    let leader = leader(members);
    let states = member.report.as_ref().zip(leader);
    if states.is_some_and(|(report, leader)| has_other_state(report, leader)) {
        return Some(OTHER_STATE);
    }
    match member.reliable(leader) {
        Err(Impairment::Unreachable) if fork(member, members).is_some() => Some(FORKED),
        Err(Impairment::Unreachable) if is_slow_remote(member, members) => Some(REPORT_MISSING),
        Err(Impairment::Unreachable) => Some(UNREACHABLE),
        Err(Impairment::NoInodes) => Some(NO_INODES),
        Err(Impairment::NoDiskSize) => Some(NO_SIZE),
        Err(Impairment::DiskFull) if member.is_witness => Some(WITNESS_FULL),
        Err(Impairment::DiskFull) => Some(FULL),
        Err(Impairment::Damaged) => Some(DAMAGED),
        Err(Impairment::Behind) => Some(BEHIND),
        Err(Impairment::Resyncing) => Some(RESYNCING),
        Ok(report) => {
            let skew_ms = report.clock_skew_ms.unwrap_or(0);
            (skew_ms.unsigned_abs() > SKEW_WARNING_MS).then_some(SKEWED)
        }
    }
}

/// Describes each connection that is missing between two running members. Any voter may become the
/// leader, so only the links between two other members are not needed.
fn missing_links(members: &[Member]) -> Vec<String> {
    let is_seen = |name| {
        reports(members)
            .any(|report| report.reaches.contains(name) || report.callers.contains(name))
    };
    let running = members
        .iter()
        // Late responses do not show whether a connection is missing.
        .filter(|member| !is_slow_remote(member, members))
        .filter(|member| member.report.is_some() || is_seen(&member.name));
    let pairs = running
        .clone()
        .flat_map(|from| running.clone().map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from.name != to.name && (from.votes || to.votes))
        .filter(|(from, to)| match (&from.report, &to.report) {
            // Responses wait behind a large entry. The witness resigns if the bytes stop moving.
            (Some(caller), Some(callee)) if caller.passes_tail() => {
                !callee.callers.contains(&from.name)
            }
            (Some(caller), _) => !caller.reaches.contains(&to.name),
            (None, Some(callee)) => !callee.callers.contains(&from.name),
            (None, None) => false,
        })
        .map(|(from, to)| format!("{} cannot connect to {}", from.label, to.label))
        .collect()
}

/// Returns a warning if a leader that should have replicas stores messages without them.
fn single_copy(leader: &NodeReport) -> Option<&'static str> {
    let is_replicated = leader.wants_copies || !leader.replicas.is_empty();
    let is_alone = leader.master_slave && leader.in_sync == Some(1) && leader.refuses.is_none();
    (is_replicated && is_alone).then_some("new messages have only one copy")
}

/// Returns whether the group has several voters, and all of them except one are witnesses.
fn has_one_data_voter(members: &[Member]) -> bool {
    let voters = members.iter().filter(|member| member.votes);
    voters.clone().count() > 1 && voters.filter(|voter| !voter.is_witness).count() == 1
}

/// Returns whether a data node is down, and no running data node can continue with the tail of a
/// witness.
fn lacks_full_log(members: &[Member]) -> bool {
    let witnesses = reports(members).filter(|report| report.witness.is_some());
    let Some(tail_start) = witnesses.map(|report| report.first_position).min() else {
        return false;
    };
    let voters = members.iter().filter(|member| member.votes);
    let data_nodes = voters.filter(|voter| !voter.is_witness);
    let mut running = data_nodes.clone().filter_map(|node| node.report.as_ref());
    running.clone().count() < data_nodes.count()
        && running.all(|report| report.needs_resync || report.end_position < tail_start)
}

/// Derives the group's health from the members' reports.
pub(crate) fn assess(members: &[Member]) -> Health {
    let leader = leader(members);
    let (state, first, otherwise) = writes(members, leader);
    let (mut summary, mut advice) = (vec![first], Vec::new());
    for kind @ (of_one, of_several, to_do) in [
        FORKED,
        OTHER_STATE,
        UNREACHABLE,
        REPORT_MISSING,
        FULL,
        NO_INODES,
        NO_SIZE,
        WITNESS_FULL,
        DAMAGED,
        BEHIND,
        RESYNCING,
        SKEWED,
    ] {
        let hit = members
            .iter()
            .filter(|member| problem(member, members) == Some(kind));
        let hit: Vec<&str> = hit.map(|member| member.label.as_str()).collect();
        let (names, what) = match &hit[..] {
            [] => continue,
            [one] => (one.to_string(), of_one),
            [some @ .., last] => (format!("{} and {last}", some.join(", ")), of_several),
        };
        summary.push(format!("{names} {what}"));
        advice.push(to_do.replace("{}", &names));
    }
    summary.extend(leader.and_then(single_copy).map(String::from));
    let replicas = leader.into_iter().flat_map(|leader| &leader.replicas);
    let remote = replicas.filter(|replica| replica.is_remote);
    summary.extend(remote.map(Replica::remote_lag));
    for member in members.iter().filter(|member| member.in_maintenance) {
        let is_named = member.label == member.name;
        let address = member.address.as_ref().filter(|_| !is_named);
        let node = address.unwrap_or(&member.name);
        summary.push(format!("{} is in maintenance", member.label));
        advice.push(format!(
            "When the work is done, run `quorumlog maintenance end {node}`."
        ));
    }
    if has_one_data_voter(members) {
        summary.push("only one voter is a data node".into());
        advice.push("Replace a witness by a data node, or the group cannot fail over.".into());
    }
    let links = missing_links(members);
    if !links.is_empty() && !sabotage::on(Sabotage::LinksIgnored) {
        summary.extend(links);
        advice.push(
            "Check the firewall and the peer addresses of those nodes, and stop no node until \
             then (docs/guides/failover.md#one-way-links)."
                .into(),
        );
    }
    advice.extend(
        members
            .iter()
            .filter_map(|member| fork(member, members).cloned()),
    );
    advice.extend(reports(members).filter_map(|report| {
        let damage = report.damage.as_ref()?;
        Some(format!("On {}, {damage}.", report.label))
    }));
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

/// Returns whether the group accepts writes, the start of the summary, and group-wide advice.
fn writes(
    members: &[Member],
    leader: Option<&NodeReport>,
) -> (State, String, Option<&'static str>) {
    let voters = members.iter().filter(|member| member.votes);
    let reachable = voters
        .clone()
        .filter(|voter| voter.report.is_some())
        .count();
    let voters = voters.count();
    let needed = voters / 2 + 1;
    let local = members.iter().filter(|member| !member.is_remote());
    let (why, advice) = match (leader, leader.and_then(|leader| leader.refuses.as_ref())) {
        (Some(leader), None) => return accepted_writes(leader, local.count()),
        (None, _) if active_leader(members).is_some() => (
            format!(
                "this node cannot connect to {}, which leads",
                active_leader(members).unwrap_or_default()
            ),
            Some("Other nodes may accept writes."),
        ),
        (None, _) if reports(members).any(|report| report.master_slave) => {
            ("there is no master".to_string(), None)
        }
        (None, _) if members.iter().any(|member| fork(member, members).is_some()) => (
            "the nodes with this node's history have no leader".to_string(),
            None,
        ),
        _ if reachable < needed => (
            format!("the majority is lost ({reachable} of {voters} nodes, {needed} are needed)"),
            Some(
                "Writes resume automatically when a majority is reachable again. Only if the data \
                 of a majority is permanently lost, run `quorumlog recover` on a surviving node: \
                 it loses the messages that this node lacks.",
            ),
        ),
        (_, Some(why)) => (why.clone(), None),
        (None, None) if lacks_full_log(members) => (
            "no running data node has the log before the tail of the witness".to_string(),
            Some("The group waits for the other data node. Do not delete its data."),
        ),
        (None, None) => no_leader(members),
    };
    (
        State::Unavailable,
        format!("writes are refused because {why}"),
        advice,
    )
}

/// Returns the reason why a running majority has no leader, and the advice.
fn no_leader(members: &[Member]) -> (String, Option<&'static str>) {
    if let Some(witness) = reports(members).find(|report| report.passes_tail()) {
        let data_nodes = reports(members).filter(|node| node.witness.is_none() && !node.is_remote);
        let receivers = data_nodes.filter(|node| node.leader.as_ref() == Some(&witness.name));
        let stored = receivers.map(|node| node.end_position).max();
        let stored = stored.unwrap_or(witness.first_position);
        let why = format!(
            "the witness {} is passing its tail to a data node ({} bytes are left)",
            witness.label,
            witness.end_position.saturating_sub(stored)
        );
        return (
            why,
            Some("Writes resume afterwards. Stop no node meanwhile."),
        );
    }
    let mut why = vec!["no leader is reachable".to_string()];
    for report in reports(members) {
        if let Some(obstacle) = &report.election_obstacle {
            why.push(format!("{} {obstacle}", report.label));
        }
    }
    let advice = "An election takes about a second. If this persists, see \
                  docs/guides/failover.md#conditions-for-a-leader. Only if the data of a majority \
                  is permanently lost, see `quorumlog recover`.";
    (why.join("; "), Some(advice))
}

/// Returns the result of [`writes`] for a group whose leader accepts writes.
fn accepted_writes(leader: &NodeReport, members: usize) -> (State, String, Option<&'static str>) {
    let replicas = leader.replicas.iter();
    let in_sync = 1 + replicas.filter(|replica| replica.in_sync).count();
    let leads = if leader.master_slave {
        "accepts writes"
    } else {
        "leads"
    };
    let text = format!("{} {leads}, {in_sync} of {members} in sync", leader.label);
    if leader.lacks_slaves {
        let text = format!("{text}; sends return SLAVE_NOT_AVAILABLE");
        let advice = "Sends return SEND_OK again when enough replicas are in sync.";
        return (State::Degraded, text, Some(advice));
    }
    (State::Healthy, text, None)
}

#[cfg(test)]
mod tests;
