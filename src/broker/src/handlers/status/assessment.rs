//! Derives the health of a group from the reports of its members. The functions are pure.

use std::collections::BTreeMap;

use quorumlog_api::{Names, Reason, reasons};
use quorumlog_client::status::{
    Health, Impairment, Member, NodeReport, State, active_leader, leader, reports,
};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::slow_nodes;
use crate::routing::clock::SKEW_WARNING_MS;

/// The longest time for which a response to the leader shows that a connected replica runs, in ms.
const SLOW_RESPONSE_MS_MAX: u64 = 10_000;
/// The time after its start in which an empty node receives its first entry, in ms.
const FOLLOWS_WITHIN_MS: i64 = 10_000;

/// The problem of one member, in the order of the summary.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Problem {
    Forked,
    OtherState,
    Unreachable,
    ReportMissing,
    DiskFull,
    NoInodes,
    NoDiskSize,
    WitnessFull,
    Damaged,
    Behind,
    Resyncing,
    ClockSkew,
}

impl Problem {
    /// Adds the finding and its action to `health`.
    fn report(self, nodes: &Names, health: &mut Health) {
        use reasons::*;
        let (finding, action) = match self {
            Problem::Forked => (forked(nodes), choose_history(nodes)),
            Problem::OtherState => (other_state(nodes), check_versions(nodes)),
            Problem::Unreachable => (unreachable(nodes), start_nodes(nodes)),
            Problem::ReportMissing => (report_missing(nodes), check_bandwidth(nodes)),
            Problem::DiskFull => (disk_full(nodes), free_space(nodes)),
            Problem::NoInodes => (no_inodes(nodes), free_inodes(nodes)),
            Problem::NoDiskSize => (no_disk_size(nodes), move_data(nodes)),
            Problem::WitnessFull => (witness_full(nodes), enlarge_witness(nodes)),
            Problem::Damaged => (damaged(nodes), await_repair(nodes)),
            Problem::Behind => (behind(nodes), await_catch_up(nodes)),
            Problem::Resyncing => (resyncing(nodes), await_resync(nodes)),
            Problem::ClockSkew => (clock_skew(nodes), check_clocks(nodes)),
        };
        health.degrade(finding);
        health.advise(action);
    }
}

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

/// Returns whether a replica has no report, although it responds to the leader. On a full or lossy
/// link, the request for the report waits behind entries.
fn has_late_report(member: &Member, members: &[Member]) -> bool {
    let Some(leader) = leader(members).filter(|_| member.report.is_none()) else {
        return false;
    };
    let name = &member.name;
    let replica = leader
        .leading
        .replicas
        .iter()
        .find(|replica| replica.name == *name);
    replica.is_some_and(|replica| {
        let is_recent = replica
            .last_answer_ms
            .is_some_and(|ms| ms <= SLOW_RESPONSE_MS_MAX);
        // A replica that has just been killed has a recent response too, but no connection.
        let runs = leader.links.reaches.contains(name)
            || (is_recent && leader.links.callers.contains(name));
        // Within the site, a missing connection could also explain the missing report.
        let is_reached = reports(members).all(|report| report.links.reaches.contains(name));
        is_reached || (replica.is_remote && runs)
    })
}

fn problem(member: &Member, members: &[Member]) -> Option<Problem> {
    let leader = leader(members);
    let states = member.report.as_ref().zip(leader);
    if states.is_some_and(|(report, leader)| has_other_state(report, leader)) {
        return Some(Problem::OtherState);
    }
    match member.reliable(leader) {
        Err(Impairment::Unreachable) if fork(member, members).is_some() => Some(Problem::Forked),
        Err(Impairment::Unreachable | Impairment::Behind)
            if slow_nodes::explains(member, members) =>
        {
            None
        }
        Err(Impairment::Unreachable) if has_late_report(member, members) => {
            Some(Problem::ReportMissing)
        }
        Err(Impairment::Unreachable) => Some(Problem::Unreachable),
        Err(Impairment::NoInodes) => Some(Problem::NoInodes),
        Err(Impairment::NoDiskSize) => Some(Problem::NoDiskSize),
        Err(Impairment::DiskFull) if member.is_witness => Some(Problem::WitnessFull),
        Err(Impairment::DiskFull) => Some(Problem::DiskFull),
        Err(Impairment::Damaged) => Some(Problem::Damaged),
        Err(Impairment::Behind) => Some(Problem::Behind),
        Err(Impairment::Resyncing) => Some(Problem::Resyncing),
        Ok(report) => {
            let skew_ms = report.program.clock_skew_ms.unwrap_or(0);
            (skew_ms.unsigned_abs() > SKEW_WARNING_MS).then_some(Problem::ClockSkew)
        }
    }
}

/// Describes each connection that is missing between two running members. Any voter may become the
/// leader, so only the links between two other members are not needed.
fn missing_links(members: &[Member]) -> Vec<Reason> {
    let is_seen = |name| {
        reports(members).any(|report| {
            report.links.reaches.contains(name) || report.links.callers.contains(name)
        })
    };
    let running = members
        .iter()
        // Late responses do not show whether a connection is missing.
        .filter(|member| {
            !has_late_report(member, members) && !slow_nodes::explains(member, members)
        })
        .filter(|member| member.report.is_some() || is_seen(&member.name));
    let pairs = running
        .clone()
        .flat_map(|from| running.clone().map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from.name != to.name && (from.votes || to.votes))
        .filter(|(from, to)| match (&from.report, &to.report) {
            // Responses wait behind a large entry. The witness resigns if the bytes stop moving.
            (Some(caller), Some(callee)) if caller.passes_tail() => {
                !callee.links.callers.contains(&from.name)
            }
            (Some(caller), _) => !caller.links.reaches.contains(&to.name),
            (None, Some(callee)) => !callee.links.callers.contains(&from.name),
            (None, None) => false,
        })
        .map(|(from, to)| reasons::link_missing(&from.label, &to.label))
        .collect()
}

/// Returns whether a leader that should have replicas stores messages without them.
fn has_single_copy(leader: &NodeReport) -> bool {
    let is_replicated =
        leader.wants_copies || leader.total_replicas > 1 || !leader.leading.replicas.is_empty();
    let is_alone = leader.master_slave
        && leader.leading.in_sync == Some(1)
        && leader.leading.refuses.is_none();
    is_replicated && is_alone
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
    let Some(tail_start) = witnesses.map(|report| report.log.first_position).min() else {
        return false;
    };
    let voters = members.iter().filter(|member| member.votes);
    let data_nodes = voters.filter(|voter| !voter.is_witness);
    let mut running = data_nodes.clone().filter_map(|node| node.report.as_ref());
    running.clone().count() < data_nodes.count()
        && running.all(|report| report.needs_resync || report.log.end_position < tail_start)
}

/// Returns the voters that have lost their data, if no majority can exist without them. Such nodes
/// follow no leader, except the first leader after a recovery.
fn empty_majority(members: &[Member]) -> Option<Names> {
    let voters = members.iter().filter(|member| member.votes);
    let is_stuck = |own: &NodeReport| {
        let has_waited = own.program.now_ms - own.program.started_ms > FOLLOWS_WITHIN_MS;
        own.needs_resync && own.log.appended.is_none() && has_waited
    };
    let empty = voters
        .clone()
        .filter(|voter| voter.report.iter().any(is_stuck));
    let names: Vec<_> = empty.map(|voter| voter.label.clone()).collect();
    let has_survivor = reports(members).any(|own| own.log.appended.is_some() && !own.needs_resync);
    (has_survivor && names.len() > voters.count() / 2).then_some(Names(names))
}

/// Derives the group's health from the members' reports.
pub(crate) fn assess(members: &[Member]) -> Health {
    if let Some(nodes) = empty_majority(members) {
        let cause = reasons::writes_refused(reasons::majority_empty(&nodes));
        let mut health = Health::new(State::Unavailable, cause);
        health.advise(reasons::recover_survivor());
        return health;
    }
    let leader = leader(members);
    let Writes {
        mut health,
        outlook,
    } = writes(members, leader);
    let mut problems = BTreeMap::<Problem, Names>::new();
    for member in members {
        if let Some(problem) = problem(member, members) {
            let nodes = problems.entry(problem).or_default();
            nodes.0.push(member.label.clone());
        }
    }
    for (problem, nodes) in problems {
        problem.report(&nodes, &mut health);
    }
    slow_nodes::amend(&mut health, members);
    if leader.is_some_and(has_single_copy) {
        health.mention(reasons::single_copy());
    }
    let replicas = leader
        .into_iter()
        .flat_map(|leader| &leader.leading.replicas);
    for remote in replicas.filter(|replica| replica.is_remote) {
        health.mention(remote.remote_lag());
    }
    add_failover_risks(&mut health, members);
    for fork in members.iter().filter_map(|member| fork(member, members)) {
        health.advise(reasons::histories(fork));
    }
    for report in reports(members) {
        if let Some(damage) = &report.disk.damage {
            health.end_healthy();
            health.advise(reasons::damage(&report.label, damage));
        }
    }
    if let Some(outlook) = outlook {
        health.advise(outlook);
    }
    health
}

/// Adds the reasons for which intact members may be unable to replace the leader.
fn add_failover_risks(health: &mut Health, members: &[Member]) {
    for member in members.iter().filter(|member| member.in_maintenance) {
        let is_named = member.label == member.name;
        let address = member.address.as_ref().filter(|_| !is_named);
        health.degrade(reasons::in_maintenance(&member.label));
        health.advise(reasons::end_maintenance(address.unwrap_or(&member.name)));
    }
    if has_one_data_voter(members) {
        health.degrade(reasons::one_data_voter());
        health.advise(reasons::replace_witness());
    }
    let links = missing_links(members);
    if !links.is_empty() && !sabotage::on(Sabotage::LinksIgnored) {
        for link in links {
            health.degrade(link);
        }
        health.advise(reasons::check_links());
    }
}

/// The part of a verdict that states whether the group accepts writes.
struct Writes {
    health: Health,
    /// The advice for the whole group, which follows the advice for single members.
    outlook: Option<Reason>,
}

impl Writes {
    fn refused(cause: Reason, outlook: Option<Reason>) -> Writes {
        let health = Health::new(State::Unavailable, reasons::writes_refused(cause));
        Writes { health, outlook }
    }
}

fn writes(members: &[Member], leader: Option<&NodeReport>) -> Writes {
    let voters = members.iter().filter(|member| member.votes);
    let reachable = voters
        .clone()
        .filter(|voter| voter.report.is_some())
        .count();
    let voters = voters.count();
    let needed = quorumlog_raft::majority(voters);
    let refusal = leader.and_then(|leader| Some(leader.reason(leader.leading.refuses.as_ref()?)));
    match (leader, refusal) {
        (Some(leader), None) => accepted_writes(leader, members),
        (None, _) if active_leader(members).is_some() => Writes::refused(
            reasons::leader_not_reached(active_leader(members).unwrap_or_default()),
            Some(reasons::try_other_nodes()),
        ),
        (None, _) if reports(members).any(|report| report.master_slave) => {
            Writes::refused(reasons::no_master(), None)
        }
        (None, _) if members.iter().any(|member| fork(member, members).is_some()) => {
            Writes::refused(reasons::history_without_leader(), None)
        }
        _ if reachable < needed => Writes::refused(
            reasons::majority_lost(reachable, voters, needed),
            Some(reasons::await_majority()),
        ),
        (_, Some(refusal)) => Writes::refused(refusal, None),
        (None, None) if lacks_full_log(members) => {
            Writes::refused(reasons::no_full_log(), Some(reasons::await_data_node()))
        }
        (None, None) => no_leader(members),
    }
}

/// Explains why a running majority has no leader.
fn no_leader(members: &[Member]) -> Writes {
    if let Some(witness) = reports(members).find(|report| report.passes_tail()) {
        let data_nodes = reports(members).filter(|node| node.witness.is_none() && !node.is_remote);
        let receivers = data_nodes.filter(|node| node.leader.as_ref() == Some(&witness.name));
        let stored = receivers.map(|node| node.log.end_position).max();
        let stored = stored.unwrap_or(witness.log.first_position);
        let left = witness.log.end_position.saturating_sub(stored);
        let cause = reasons::passing_tail(&witness.label, left);
        return Writes::refused(cause, Some(reasons::await_tail()));
    }
    let mut writes = Writes::refused(reasons::no_leader(), Some(reasons::await_election()));
    for report in reports(members) {
        if let Some(obstacle) = &report.election_obstacle {
            let obstacle = reasons::election_obstacle(&report.label, obstacle);
            writes.health.mention(obstacle);
        }
    }
    writes
}

fn accepted_writes(leader: &NodeReport, all: &[Member]) -> Writes {
    // A replica can have stored the entries without having applied them.
    let is_behind = |name: &String| {
        let member = all.iter().find(|member| member.name == *name);
        member.is_some_and(|member| problem(member, all) == Some(Problem::Behind))
    };
    let replicas = leader.leading.replicas.iter();
    let in_sync = 1 + replicas
        .filter(|replica| replica.in_sync && !is_behind(&replica.name))
        .count();
    let joined = all.iter().filter(|member| !member.is_remote()).count();
    let members = joined.max(leader.total_replicas);
    let leads = if leader.master_slave {
        reasons::accepts_writes(&leader.label, in_sync, members)
    } else {
        reasons::leads(&leader.label, in_sync, members)
    };
    let mut health = Health::new(State::Healthy, leads);
    if leader.leading.lacks_slaves {
        health.degrade(reasons::lacks_slaves());
    }
    if joined < members {
        health.degrade(reasons::slaves_missing(members - joined));
        health.advise(reasons::start_slaves());
    }
    let outlook = leader.leading.lacks_slaves.then(reasons::await_slaves);
    Writes { health, outlook }
}

#[cfg(test)]
mod tests;
