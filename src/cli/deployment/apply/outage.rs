//! The rule for a restart without maintenance. All functions are pure.
//!
//! A maintenance needs a writable group whose other voters are free of faults. A change that repairs
//! the group cannot wait for that. Such a restart must only leave the group no worse than it is:
//! either the group accepts no writes, or the other voters can acknowledge them.

use std::collections::BTreeSet;

use quorumlog_client::status::{GroupReport, Member, NodeReport};

use super::survey::{Target, leader};

/// The reason why a node must keep running.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Needed {
    #[error("the group accepts writes, and needs this node for them. Start or replace the others")]
    ForMajority,
    #[error("the group accepts writes, and no other node could lead it. Repair another node first")]
    AsLeader,
    #[error(
        "the nodes that do not respond may still accept writes. Check the client ports from here"
    )]
    Unknown,
}

/// Checks that `node` may stop. `reports` has the group's report from each node that responds.
pub(super) fn may_interrupt(
    node: &Target,
    voters: usize,
    reports: &[GroupReport],
) -> Result<(), Needed> {
    // Every restart of a leader stops such a group, and the operator has accepted that.
    if voters < 3 {
        return Ok(());
    }
    let led = reports.iter().filter_map(|of| Some((of, leader(of)?)));
    match led.max_by_key(|(_, leader)| leader.term) {
        Some((_, leader)) if leader.leading.refuses.is_some() => Ok(()),
        Some((report, leader)) => is_spare(node, report, leader),
        None => has_no_leader(voters, reports),
    }
}

fn is_spare(node: &Target, report: &GroupReport, leader: &NodeReport) -> Result<(), Needed> {
    let name = node.member(report).map(|member| &member.name);
    let voters = report.members.iter().filter(|member| member.votes);
    let mut others = voters
        .clone()
        .filter(|other| Some(&other.name) != name && stores_writes(other, leader));
    let copies = others.clone().count();
    if copies <= voters.count() / 2 || copies < leader.copies_min {
        return Err(Needed::ForMajority);
    }
    if !others.any(|other| !other.is_witness && other.is_in_sync_with(leader)) {
        return Err(Needed::AsLeader);
    }
    Ok(())
}

/// A follower whose disk counts as full still stores writes until its reserve is reached.
fn stores_writes(member: &Member, leader: &NodeReport) -> bool {
    let mut replicas = leader.leading.replicas.iter();
    let keeps_up = member.name == leader.name
        || replicas.any(|replica| replica.name == member.name && replica.in_sync);
    let is_intact = |own: &NodeReport| !own.needs_resync && own.disk.damaged_segments == 0;
    keeps_up && !member.in_maintenance && member.report.as_ref().is_some_and(is_intact)
}

/// A node that is cut off reports no leader either, so every majority must have reported.
fn has_no_leader(voters: usize, reports: &[GroupReport]) -> Result<(), Needed> {
    let members = reports.iter().flat_map(|report| &report.members);
    let known = members
        .filter(|member| member.votes)
        .flat_map(|member| &member.report);
    let names: BTreeSet<_> = known.clone().map(|own| &own.name).collect();
    let follows = known.clone().any(|own| own.links.active_leader.is_some());
    if follows || voters.saturating_sub(names.len()) > voters / 2 {
        return Err(Needed::Unknown);
    }
    Ok(())
}
