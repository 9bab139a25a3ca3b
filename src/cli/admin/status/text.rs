//! The table of the nodes of one broker group, and the lines below it.

use std::collections::BTreeMap;

use indicatif::HumanBytes;
use quorumlog_client::status::{Member, NodeReport, Replica};

use super::nodes::{
    NodeStatus, best_informed, broker_id, leader, missing_witnesses, reports, role_name,
};
use crate::admin::output;
use crate::table;

/// The columns that describe a node's log.
const LOG_COLUMNS: [&str; 6] = ["APPENDED", "DURABLE", "COMMITTED", "APPLIED", "END", "LAG"];

/// Formats the table of nodes and the details below it. `members` identifies unreachable nodes.
pub(super) fn render(nodes: &[NodeStatus], members: &[Member], verbose: bool) -> String {
    let leader = leader(nodes);
    let master_slave = reports(nodes).any(|node| node.master_slave);
    let heading: &[&str] = if master_slave {
        &["brokerId", "ADDRESS", "ROLE", "STATE", "EPOCH"]
    } else {
        &["NODE", "ADDRESS", "ROLE", "STATE", "TERM", "LEADER"]
    };
    let mut heading = [heading, &LOG_COLUMNS].concat();
    let mut rows = Vec::from_iter(nodes.iter().map(|node| {
        let mut row = match &node.report {
            Ok(own) => row(&node.address, own, leader),
            Err(_) => unreachable_row(&node.address, members, master_slave),
        };
        row.resize(heading.len(), "-".to_string());
        row
    }));
    for witness in missing_witnesses(members) {
        let cells = [witness.name.as_str(), "-", "witness", "unreachable"];
        let mut row = cells.map(String::from).to_vec();
        row.resize(heading.len(), "-".to_string());
        rows.push(row);
    }
    rows.sort_by_key(|row| (row[0] == "-", row[0].len(), row.clone()));
    if !verbose {
        // These columns are between STATE and LAG.
        let hidden = 4..heading.len() - 1;
        for row in &mut rows {
            row.drain(hidden.clone());
        }
        heading.drain(hidden);
    }
    let mut text = table::render(&heading, &rows) + "\n";
    if verbose {
        text += &details(nodes, master_slave);
    } else if let Some((_, best)) = best_informed(nodes) {
        let (group, mode, level) = (&best.group, &best.mode, best.program.format_level);
        text += &format!("group {group}, mode {mode}, format level {level}\n");
    }
    text.extend(leader.map(notices));
    text.extend(reports(nodes).filter_map(tail_line));
    text.extend(reports(nodes).filter_map(skew_line));
    for report in reports(nodes) {
        for warning in &report.warnings {
            text.push_str(&format!("warning: {}: {warning}\n", report.label));
        }
    }
    for why in nodes.iter().filter_map(|node| node.report.as_ref().err()) {
        text.push_str(&format!("unreachable: {why}\n"));
    }
    text
}

/// Formats the findings of the leader that need attention, but do not affect the group's health.
fn notices(leader: &NodeReport) -> String {
    let mut text: String = leader
        .leading
        .replicas
        .iter()
        .filter_map(catch_up_line)
        .collect();
    let slow = leader
        .leading
        .replicas
        .iter()
        .filter(|replica| replica.is_slow);
    text.extend(slow.filter_map(speed_line));
    if !leader.leading.preferred_leaders.is_empty() {
        text += &format!(
            "preferred leader: {}\n",
            leader.leading.preferred_leaders.join(", then ")
        );
    }
    if let Some(why) = &leader.leading.placement {
        text += &format!("the leadership does not move: {why}\n");
    }
    if leader.deletion.dead_letters > 0 {
        text += &format!(
            "{} in {}: see `quorumlog dead-letter list`\n",
            output::counted(leader.deletion.dead_letters as i64, "dead letter"),
            output::counted(leader.deletion.dead_letter_groups as i64, "consumer group")
        );
    }
    text
}

/// Formats the lines that only `--verbose` prints.
fn details(nodes: &[NodeStatus], master_slave: bool) -> String {
    let (leader, mut text) = (leader(nodes), String::new());
    if let (None, Some((_, best))) = (leader, best_informed(nodes)) {
        text.push_str(&format!("group {}, mode {}\n", best.group, best.mode));
    }
    match leader {
        Some(leader) => text.push_str(&leader_lines(leader)),
        None if reports(nodes).next().is_none() => {}
        None if master_slave => text.push_str(
            "no master: writes fail until the master returns or a slave is promoted \
             (docs/guides/runbooks.md#promote-a-slave)\n",
        ),
        None => text.push_str(
            "no leader: writes are rejected until a majority of the nodes is running and able to \
             vote. Check the logs of the nodes\n",
        ),
    }
    if let Some((_, best)) = best_informed(nodes) {
        text.push_str(&statistics_lines(best, nodes));
    }
    text
}

/// Describes the speed of a replica that responds.
fn speed_line(replica: &Replica) -> Option<String> {
    let wait_ms = replica.wait_ms?;
    let rate = HumanBytes(replica.bytes_per_second?);
    let label = &replica.label;
    Some(format!(
        "replication to {label}: {rate}/s, and entries wait for up to {wait_ms} ms\n"
    ))
}

/// Describes the remaining work of a replica that is far behind.
fn catch_up_line(replica: &Replica) -> Option<String> {
    let minutes = replica.catch_up_seconds?.div_ceil(60);
    let size = HumanBytes(replica.lag_bytes?);
    let label = &replica.label;
    Some(format!(
        "catch-up of {label}: {size} left, about {minutes} min at the current rate\n"
    ))
}

/// Describes the tail of a witness, and how long it can still grow.
fn tail_line(node: &NodeReport) -> Option<String> {
    let (tail, name) = (node.witness?, &node.name);
    let [size, room] = [tail.bytes, tail.available_bytes].map(HumanBytes);
    let deadline = tail.seconds_left.map_or(String::new(), |seconds| {
        format!(", full in {} min at the current rate", seconds.div_ceil(60))
    });
    Some(format!(
        "witness {name}: tail {size}, room for {room} more{deadline}\n"
    ))
}

/// Describes the skew of a node's system clock, if it exceeds one second.
fn skew_line(node: &NodeReport) -> Option<String> {
    let skew_ms = node
        .program
        .clock_skew_ms
        .filter(|ms| ms.unsigned_abs() > 1_000)?;
    let direction = if skew_ms > 0 { "ahead of" } else { "behind" };
    let (label, seconds) = (&node.label, skew_ms.unsigned_abs() as f64 / 1000.0);
    Some(format!(
        "clock skew: {label} is {seconds:.1} s {direction} group wall time\n"
    ))
}

fn state(own: &NodeReport, leader: Option<&NodeReport>) -> &'static str {
    match leader {
        Some(leader) if !leader.has_majority() => "no majority",
        Some(leader) if (own.term, &own.leader) == (leader.term, &leader.leader) => {
            let is_behind = |replica: &Replica| replica.name == own.name && replica.is_behind();
            if !own.ready || leader.leading.replicas.iter().any(is_behind) {
                "catching up"
            } else if leader.maintenance.contains_key(&own.name) {
                "maintenance"
            } else if own.witness.is_some() {
                "in sync"
            } else {
                "serving"
            }
        }
        _ if own.master_slave => "no master",
        _ => "no leader",
    }
}

/// Returns the first cells of the row of a node that did not respond.
fn unreachable_row(address: &str, members: &[Member], master_slave: bool) -> Vec<String> {
    let mut known = members.iter();
    let member = known.rfind(|member| member.address.as_deref() == Some(address));
    let (id, role) = match member {
        Some(member) if master_slave => (
            member.broker_id.map(|id| id.to_string()),
            if member.votes { "master" } else { "slave" },
        ),
        member => (member.map(|member| member.name.clone()), "-"),
    };
    let cells = [id.as_deref().unwrap_or("-"), address, role, "unreachable"];
    cells.map(String::from).to_vec()
}

fn row(address: &str, own: &NodeReport, leader: Option<&NodeReport>) -> Vec<String> {
    let (id, term) = if own.master_slave {
        let id = broker_id(own).map_or("-".into(), |id| id.to_string());
        (id, vec![own.epoch.to_string()])
    } else {
        let leader = own.leader.clone().unwrap_or("none".to_string());
        (own.name.clone(), vec![own.term.to_string(), leader])
    };
    let cells = [&id, address, role_name(own), state(own, leader)];
    let indexes = [
        own.log.appended,
        own.log.durable,
        own.log.committed,
        own.log.applied,
    ];
    let lag = leader.map(|leader| leader.log.end_position.saturating_sub(own.log.end_position));
    cells
        .into_iter()
        .map(String::from)
        .chain(term)
        .chain(indexes.map(|index| index.map_or("-".to_string(), |index| index.to_string())))
        .chain([own.log.end_position.to_string()])
        .chain(lag.map(|lag| HumanBytes(lag).to_string()))
        .collect()
}

/// Formats the mode, the leader's lease, and the progress and last response of each replica.
fn leader_lines(leader: &NodeReport) -> String {
    let mut text = format!("group {}, mode {}: ", leader.group, leader.mode);
    // A master is the only voter, so it needs no lease.
    text.push_str(&if leader.master_slave {
        format!("{} is in epoch {}\n", leader.label, leader.epoch)
    } else {
        let (name, term, lease) = (&leader.name, leader.term, lease(leader));
        format!("{name} is the leader in term {term}, {lease}\n")
    });
    for replica in &leader.leading.replicas {
        let matched = replica
            .matched
            .map_or("progress unknown".to_string(), |index| {
                format!("durable up to index {index}")
            });
        let answer = replica
            .last_answer_ms
            .map_or("no response yet".to_string(), |ms| {
                format!("last response {ms} ms ago")
            });
        text.push_str(&format!("  {}: {matched}, {answer}\n", replica.label));
    }
    if let Some(in_sync) = leader.leading.in_sync {
        text.push_str(&format!("  in-sync replicas: {in_sync}\n"));
    }
    for change in &leader.in_sync_changes {
        text.push_str(&format!("  {change}\n"));
    }
    text
}

fn lease(leader: &NodeReport) -> String {
    let duration = format!("lease duration {} ms", leader.lease_ms);
    match leader.leading.since_quorum_ms {
        Some(since) if leader.has_majority() => {
            format!("lease valid (last quorum response {since} ms ago, {duration})")
        }
        Some(since) => format!(
            "lease EXPIRED (last quorum response {since} ms ago, {duration}): writes are rejected"
        ),
        None => duration,
    }
}

/// Formats the time without writes and the audit records according to the node `best`, and the send
/// results of all nodes.
fn statistics_lines(best: &NodeReport, nodes: &[NodeStatus]) -> String {
    let seconds = |ms: u64| ms as f64 / 1000.0;
    let downtime = best
        .traffic
        .outages
        .map_or("unknown".to_string(), |outages| {
            let (which, ms) = match outages.current_ms {
                0 => ("latest", outages.last_ms),
                current_ms => ("current", current_ms),
            };
            let (total, one) = (outages.seconds(), seconds(ms));
            format!("{total:.1} s in total, {one:.1} s in the {which} outage")
        });
    let mut results = BTreeMap::<&str, u64>::new();
    let counted = reports(nodes).flat_map(|node| &node.traffic.send_results);
    for (status, count) in counted.filter(|(_, count)| **count > 0) {
        *results.entry(status).or_default() += count;
    }
    let results = results.iter().map(|(status, n)| format!("{n} {status}"));
    let results = Some(Vec::from_iter(results).join(", ")).filter(|text| !text.is_empty());
    let mut text = format!(
        "time without writes: {downtime}\nsend results since the nodes started: {}\n",
        results.as_deref().unwrap_or("none")
    );
    for change in &best.setting_changes {
        text.push_str(&format!("audit: {change}\n"));
    }
    text
}
