//! The decisions of leader placement and maintenance, as pure functions.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumlog_config::node_id;
use quorumlog_raft::{NodeId, NodeName};

use super::reports;
use super::reports::{Impairment, Member, NodeReport};

/// The time for which a preferred leader must have been able to lead.
const STABLE_FOR: Duration = Duration::from_secs(10);
/// The time in ms until every client has refreshed its routes, which clients do every 30 s.
const ROUTES_KNOWN_AFTER_MS: u64 = 35_000;

/// The reason why the group cannot rely on a node. The message follows the node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    /// The node is a learner, or no member.
    #[error("is not a voter")]
    NotVoter,
    /// The node has no state from which it could serve clients.
    #[error("is a witness")]
    Witness,
    /// The node may be stopped at any time.
    #[error("is in maintenance")]
    Maintenance,
    /// The node has returned no report.
    #[error("is unreachable")]
    Unreachable,
    /// The node refuses messages.
    #[error("has a full disk")]
    DiskFull,
    /// The node needs the other nodes to restore its log.
    #[error("is repairing or resyncing its log")]
    Repairing,
    /// The node has not stored or not applied the log.
    #[error("is behind")]
    Behind,
    /// A link to or from the node is missing.
    #[error("lacks a connection with another node")]
    MissingLink,
    /// The node has been able to lead only briefly.
    #[error("has been in sync for less than {} s", STABLE_FOR.as_secs())]
    Recent,
    /// The back-off of the previous transfer has not ended.
    #[error(
        "has recently lost the leadership or failed to take it. Wait up to 4 minutes, or run \
         `quorumlog leader transfer`"
    )]
    BackOff,
    /// The node has resigned because its links were too slow.
    #[error(
        "has given way, because its links were too slow. Repair them, and then wait up to 30 \
         minutes, or run `quorumlog leader transfer`"
    )]
    GaveWay,
}

/// Two voters have different lists of preferred leaders.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("preferredLeaderId is {0} on one voter and {1} on another. Set the same value on all")]
pub struct Conflict(String, String);

/// The obstacle of each node that should lead rather than the leader.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Blocked(Vec<String>);

/// Returns the preferred leaders on which `lists` agree. The list `-` states no preference.
///
/// # Errors
///
/// Fails if two lists differ.
pub fn preference(lists: impl IntoIterator<Item = String>) -> Result<Vec<NodeId>, Conflict> {
    let mut lists: BTreeSet<String> = lists.into_iter().filter(|list| list != "-").collect();
    let list = lists.pop_first().unwrap_or_default();
    match lists.pop_first() {
        Some(other) => Err(Conflict(list, other)),
        None => Ok(list.split(';').map(str::trim).filter_map(node_id).collect()),
    }
}

/// Returns the nodes that should lead rather than `leader`, best first.
pub fn better_leaders(
    leader: NodeId,
    is_leaving: bool,
    preferred: &[NodeId],
    voters: &[NodeId],
) -> Vec<NodeId> {
    let is_other = |node: &NodeId| *node != leader;
    if is_leaving {
        let rest = voters.iter().filter(|voter| !preferred.contains(voter));
        preferred
            .iter()
            .chain(rest)
            .copied()
            .filter(is_other)
            .collect()
    } else {
        preferred.iter().copied().take_while(is_other).collect()
    }
}

/// A node that should lead rather than the leader.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The id of the node.
    pub node: NodeId,
    /// The time for which the node has been able to lead without interruption.
    pub able_for: Result<Duration, Obstacle>,
    /// Whether a recent transfer to the node has failed.
    pub backs_off: bool,
    /// Whether the node has recently given way as a slow leader.
    pub has_given_way: bool,
}

/// Returns the first candidate that may take the leadership now, or `None` if there is no
/// candidate. A leader that `is_leaving` does not wait for a candidate to prove stable.
///
/// # Errors
///
/// Returns the obstacle of each candidate, if none may lead.
pub fn choose(candidates: &[Candidate], is_leaving: bool) -> Result<Option<NodeId>, Blocked> {
    let mut obstacles = Vec::new();
    for candidate in candidates {
        let obstacle = match candidate.able_for {
            Err(obstacle) => obstacle,
            Ok(_) if candidate.has_given_way => Obstacle::GaveWay,
            Ok(_) if candidate.backs_off => Obstacle::BackOff,
            Ok(time) if time < STABLE_FOR && !is_leaving => Obstacle::Recent,
            Ok(_) => return Ok(Some(candidate.node)),
        };
        obstacles.push(format!("{} {obstacle}", NodeName(candidate.node)));
    }
    obstacles
        .is_empty()
        .then_some(None)
        .ok_or(Blocked(obstacles))
}

fn is_repairing(report: &NodeReport) -> bool {
    report.needs_resync || report.disk.damaged_segments > 0
}

/// Returns the report of a member that stores the writes of `leader`, and will continue to.
fn reliable<'a>(member: &'a Member, leader: &NodeReport) -> Result<&'a NodeReport, Obstacle> {
    match member.reliable(Some(leader)) {
        _ if member.in_maintenance => Err(Obstacle::Maintenance),
        Err(Impairment::Unreachable) => Err(Obstacle::Unreachable),
        Err(Impairment::NoInodes | Impairment::NoDiskSize | Impairment::DiskFull) => {
            Err(Obstacle::DiskFull)
        }
        Err(Impairment::Damaged | Impairment::Resyncing) => Err(Obstacle::Repairing),
        Err(Impairment::Behind) => Err(Obstacle::Behind),
        Ok(report)
            if member.name != leader.name && !report.links.reaches.contains(&leader.name) =>
        {
            Err(Obstacle::MissingLink)
        }
        Ok(report) => Ok(report),
    }
}

/// Returns the report of `member` if it would serve the group as well as `leader` does. It must
/// have every link with a voter that the leader has.
///
/// # Errors
///
/// Returns the first obstacle.
pub fn can_lead<'a>(
    member: &'a Member,
    leader: &NodeReport,
    members: &[Member],
) -> Result<&'a NodeReport, Obstacle> {
    if !member.votes {
        return Err(Obstacle::NotVoter);
    }
    if member.is_witness {
        return Err(Obstacle::Witness);
    }
    let report = reliable(member, leader)?;
    let loses_link = |Member { name, .. }: &Member| {
        (leader.links.reaches.contains(name) && !report.links.reaches.contains(name))
            || (leader.links.callers.contains(name) && !report.links.callers.contains(name))
    };
    let mut others = members
        .iter()
        .filter(|other| other.votes && other.name != member.name);
    if others.any(loses_link) {
        return Err(Obstacle::MissingLink);
    }
    Ok(report)
}

/// The reason why a node must keep running.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopError {
    /// No leader with a lease has responded.
    #[error("the group accepts no writes. Check `quorumlog status`")]
    NoLeader,
    /// Another node may need this node's log. The value is the label of that node.
    #[error("{0} is repairing or resyncing its log, and may need this copy. Wait until it is done")]
    Needed(String),
    /// The other nodes could not acknowledge a send. The value describes their obstacles.
    #[error("too few replicas would remain to acknowledge sends{0}. Restore or add a replica")]
    TooFew(String),
    /// Routes still offer the node, and another node could be stopped at the same time.
    #[error("it is not in maintenance. Run `quorumlog maintenance begin`")]
    InService,
    /// The leadership has not moved. The value is the reason, if it is known.
    #[error("it still leads{}", .0.as_ref().map_or(String::new(), |why| format!(": {why}")))]
    Leads(Option<String>),
    /// Clients may have routes with the node for this many more seconds.
    #[error("clients may use it for {0} s more, until they have refreshed their routes")]
    Routed(u64),
    /// The node runs, but its clients are unknown.
    #[error("it has not reported its clients. Try again, or add --ignore-clients")]
    Silent,
    /// The client with this address has recently sent or polled.
    #[error(
        "the client at {0} has used it in the last 30 s. If that client has a fixed address, move \
         it, or add --ignore-clients"
    )]
    Used(String),
}

/// Checks that the group does not need `node`, and returns the number of copies that remain. All
/// members in maintenance count as stopped, so concurrent checks cannot rely on each other's nodes.
///
/// # Errors
///
/// Returns the most serious reason to keep the node running.
pub fn copies_without(node: &Member, members: &[Member]) -> Result<usize, StopError> {
    let leader = reports::leader(members).filter(|leader| leader.has_majority());
    let leader = leader.ok_or(StopError::NoLeader)?;
    let (mut copies, mut votes, mut obstacles) = (0, 0, String::new());
    let local = members.iter().filter(|member| !member.is_remote());
    for other in local.filter(|other| other.name != node.name) {
        if other.report.as_ref().is_some_and(is_repairing) {
            return Err(StopError::Needed(other.label.clone()));
        }
        match reliable(other, leader) {
            Ok(_) => (copies, votes) = (copies + 1, votes + usize::from(other.votes)),
            Err(obstacle) => obstacles += &format!("; {} {obstacle}", other.label),
        }
    }
    let voters = members.iter().filter(|member| member.votes).count();
    if votes <= voters / 2 || copies < leader.copies_min {
        return Err(StopError::TooFew(obstacles));
    }
    if !leader.maintenance.contains_key(&node.name) {
        return Err(StopError::InService);
    }
    if node.name == leader.name {
        return Err(StopError::Leads(leader.leading.placement.clone()));
    }
    Ok(copies)
}

/// Like [`copies_without`], but also checks that the clients have left `node`.
///
/// # Errors
///
/// Returns the most serious reason to keep the node running.
pub fn may_stop(node: &Member, members: &[Member]) -> Result<usize, StopError> {
    let copies = copies_without(node, members)?;
    if node.is_witness {
        return Ok(copies);
    }
    let leader = reports::leader(members).ok_or(StopError::NoLeader)?;
    let drained_ms = leader.maintenance.get(&node.name).copied().unwrap_or(0);
    let left_ms = ROUTES_KNOWN_AFTER_MS.saturating_sub(drained_ms);
    if left_ms > 0 {
        return Err(StopError::Routed(left_ms.div_ceil(1000)));
    }
    let report = node.report.as_ref();
    let informed = report.filter(|report| report.maintenance.contains_key(&node.name));
    match informed.map(|report| &report.recent_client) {
        Some(Some(client)) => Err(StopError::Used(client.clone())),
        None if report.is_some() || leader.links.reaches.contains(&node.name) => {
            Err(StopError::Silent)
        }
        _ => Ok(copies),
    }
}

#[cfg(test)]
mod tests;
