//! `quorumlog leader transfer`: moves the leadership of one broker group.

use std::process::ExitCode;

use quorumlog_client::admin;
use quorumlog_client::status::placement::{Obstacle, better_leaders, can_lead};
use quorumlog_client::status::{GroupReport, Member, NodeReport};
use quorumlog_config::node_id;
use quorumlog_raft::{NodeId, NodeName};
use serde_json::json;

use super::cluster::Common;
use super::nodes::{Nodes, member};
use super::output;
use crate::{CliError, CliResult};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum LeaderCommand {
    /// Transfer the leadership to another voter
    Transfer {
        /// The successor's id, such as n1, or its address [default: the best other voter]
        node: Option<String>,
        #[command(flatten)]
        common: Common,
    },
}

pub(crate) fn run(LeaderCommand::Transfer { node, common }: &LeaderCommand) -> CliResult {
    let nodes = Nodes::find(&common.servers)?;
    let group = nodes.report()?;
    if group.reports().any(|report| report.master_slave) {
        return Err(CliError::new(
            "master/slave mode has no elections. Run `quorumlog promote` on the slave's machine",
        ));
    }
    let leader = group
        .leader_report()
        .ok_or_else(|| CliError::new(group.health.to_string()))?;
    let id = successor(&group, leader, node.as_deref())?;
    let winner = nodes.change(&admin::transfer_leadership(id))?;
    let (from, to) = (&leader.name, NodeName(winner.unwrap_or(id)).to_string());
    let mut text = if winner.is_some_and(|winner| winner != id) {
        format!(
            "the links of {from} were too slow for a transfer, so it resigned. {to} was elected\n"
        )
    } else if *from == to {
        format!("{to} already leads\n")
    } else {
        format!("transferred the leadership from {from} to {to}\n")
    };
    let preferred = leader.leading.preferred_leaders.first();
    if let Some(preferred) = preferred.filter(|preferred| **preferred != to) {
        text += &format!(
            "{preferred} is preferred, and takes the leadership when it can. To prevent that, run \
             `quorumlog config set preferredLeaderId={to}`\n"
        );
    }
    let json =
        json!({"previous": from, "leader": to, "preferred": leader.leading.preferred_leaders});
    output::print(common.json, &json, &text)?;
    Ok(ExitCode::SUCCESS)
}

fn ids<'a>(names: impl IntoIterator<Item = &'a String>) -> Vec<NodeId> {
    names.into_iter().filter_map(|name| node_id(name)).collect()
}

/// Returns the node `named`, or else the best voter that can replace `leader`.
fn successor(
    group: &GroupReport,
    leader: &NodeReport,
    named: Option<&str>,
) -> Result<NodeId, CliError> {
    let own = node_id(&leader.name).unwrap_or_default();
    let voters = group.members.iter().filter(|member| member.votes);
    let voters = ids(voters.map(|member| &member.name));
    let candidates = match named {
        Some(node) => ids([&member(group, node)?.name]),
        None => better_leaders(own, true, &ids(&leader.leading.preferred_leaders), &voters),
    };
    let has_slow_link = |member: &Member| {
        let mut replicas = leader.leading.replicas.iter();
        replicas.any(|replica| replica.name == member.name && replica.has_slow_link)
    };
    let mut obstacles = String::new();
    for id in candidates {
        let Ok(member) = member(group, &NodeName(id).to_string()) else {
            continue;
        };
        match can_lead(member, leader, &group.members) {
            // An operator may accept these. The leader still checks that the node could commit.
            Err(Obstacle::MissingLink | Obstacle::DiskFull) if named.is_some() => return Ok(id),
            // The leader's own links can cause these. It then resigns instead.
            Err(Obstacle::Unreachable | Obstacle::Behind | Obstacle::MissingLink)
                if has_slow_link(member) =>
            {
                return Ok(id);
            }
            Err(obstacle) if id != own => obstacles += &format!("; {} {obstacle}", member.label),
            _ => return Ok(id),
        }
    }
    Err(CliError::new(format!(
        "{} has no successor{obstacles}. Check `quorumlog status`",
        leader.name
    )))
}
