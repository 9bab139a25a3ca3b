//! Checks of a group before the first fault, and the discovery of its name servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde::Deserialize;

use super::error::DrillError;
use super::group::Group;
use super::judge::claims::others;
use super::kind::Kind;
use crate::retry::retry;
use crate::wire::{Connection, Frame, WireError, code, resolve};
use crate::workload::Node;

const REQUEST_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The runtime info and the configuration of a node.
type Table = BTreeMap<String, String>;

/// The part of a group's status report that a drill reads.
#[derive(Deserialize)]
struct Status {
    health: Health,
}

#[derive(Deserialize)]
struct Health {
    state: String,
    summary: String,
}

/// Checks that the nodes form one group that becomes healthy `within` the time, and that the fault
/// of `kind` can be repaired. Returns the name servers, or an empty list if none is known.
pub async fn check(
    group: &Group,
    kind: Kind,
    within: Duration,
) -> Result<Vec<SocketAddr>, DrillError> {
    // The wait would hide the cause of a failed request, such as a wrong password.
    tables(group.nodes()).await?;
    group.wait_healthy(within).await?;
    // A new leader may not have received a response from every replica yet.
    let suitable = async || suitable_tables(group.nodes()).await;
    let tables = retry(REQUEST_WITHIN, POLL_INTERVAL, suitable).await?;
    if let Some(external) = group.as_external() {
        let healthy = async || check_status(&external.nodes[0]).await;
        retry(REQUEST_WITHIN, POLL_INTERVAL, healthy).await?;
        let tested = external.test_repairs(kind.damage()).await;
        tested.map_err(DrillError::Repair)?;
        if !external.name_servers.is_empty() {
            return Ok(external.name_servers.clone());
        }
    }
    let lists: BTreeSet<String> = tables.iter().filter_map(name_servers).collect();
    Ok(resolve(&Vec::from_iter(lists).join(";")).unwrap_or_default())
}

/// Requires the verdict `healthy` of `quorumlog status`. Followers that are in sync can still be
/// unable to replace the leader, for example with full disks or without a link between them.
async fn check_status(node: &Node) -> Result<(), DrillError> {
    let Status { health } = status(node).await.map_err(|source| DrillError::Node {
        node: node.name.clone(),
        source,
    })?;
    if health.state != "healthy" {
        return Err(DrillError::Degraded(health.summary));
    }
    Ok(())
}

async fn status(node: &Node) -> Result<Status, WireError> {
    let connection = Connection::open(node.address, REQUEST_WITHIN).await?;
    let request = Frame::request(code::RUNTIME_INFO).with("report", "group");
    let reply = connection.call(request).await?;
    serde_json::from_slice(&reply.body).map_err(|error| WireError::Malformed(error.to_string()))
}

async fn suitable_tables(nodes: &[Node]) -> Result<Vec<Table>, DrillError> {
    let tables = tables(nodes).await?;
    match why_unsuitable(&tables) {
        Some(why) => Err(DrillError::Unsuitable(why)),
        None => Ok(tables),
    }
}

async fn tables(nodes: &[Node]) -> Result<Vec<Table>, DrillError> {
    let mut tables = Vec::new();
    for node in nodes {
        let failed = |source| DrillError::Node {
            node: node.name.clone(),
            source,
        };
        tables.push(table(node).await.map_err(failed)?);
    }
    Ok(tables)
}

async fn table(node: &Node) -> Result<Table, WireError> {
    let connection = Connection::open(node.address, REQUEST_WITHIN).await?;
    let config = connection.call(Frame::request(code::BROKER_CONFIG)).await?;
    let mut table = properties(&String::from_utf8_lossy(&config.body));
    table.extend(connection.runtime_info().await?);
    Ok(table)
}

fn properties(text: &str) -> Table {
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Returns the built-in name server of a node, or else the name servers with which it registers.
fn name_servers(table: &Table) -> Option<String> {
    match table.get("namesrvListenPort")?.as_str() {
        "0" => table.get("namesrvAddr").cloned(),
        port => Some(format!("{}:{port}", table.get("brokerIP1")?)),
    }
}

/// Returns the reason why a fault could hit the wrong node, or stop a group that should continue.
fn why_unsuitable(tables: &[Table]) -> Option<&'static str> {
    let distinct = |key: &str| {
        let values: BTreeSet<_> = tables.iter().map(|table| table.get(key)).collect();
        values.len()
    };
    if distinct("raftGroup") > 1 {
        return Some("the nodes belong to different groups; list the nodes of one group");
    }
    if distinct("raftNode") < tables.len() {
        return Some("two addresses lead to the same node; list each node's own address");
    }
    let Some(leader) = tables.iter().find(|table| others(table) >= 2) else {
        return Some("the group has fewer than three nodes; use `quorumlog drill watch`");
    };
    // The health check covers only the listed nodes, so it would overlook a dead witness.
    let mut replicas = leader.get("raftReplicas")?.split_terminator(';');
    let is_any_down = replicas.any(|replica| !has_responded(replica));
    is_any_down.then_some("a replica does not respond to the leader; see `quorumlog status`")
}

/// Returns whether a replica, given as `name:matched:lastAnswerMs`, has responded recently.
fn has_responded(replica: &str) -> bool {
    let silence_ms = replica
        .rsplit(':')
        .next()
        .and_then(|ms| ms.parse::<u128>().ok());
    silence_ms.is_some_and(|ms| ms < REQUEST_WITHIN.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distinct_nodes_of_one_complete_group_are_drilled() {
        for (replicas, follower, expected) in [
            ("n1:7:9;n2:7:9;", "raftGroup=a\nraftNode=n1", "suitable"),
            ("n1:7:9;n2:7:9;", "raftGroup=b\nraftNode=n1", "different"),
            ("n1:7:9;n2:7:9;", "raftGroup=a\nraftNode=n0", "same node"),
            ("n1:7:9;", "raftGroup=a\nraftNode=n1", "fewer than three"),
            ("n1:7:9;n2::;", "raftGroup=a\nraftNode=n1", "respond"),
            ("n1:7:9;n2:7:60000;", "raftGroup=a\nraftNode=n1", "respond"),
        ] {
            let leader = format!("raftGroup=a\nraftNode=n0\nraftReplicas={replicas}");
            let tables = [properties(&leader), properties(follower)];
            let found = why_unsuitable(&tables).unwrap_or("suitable");
            assert!(found.contains(expected), "{replicas}: {found}");
        }
    }

    #[test]
    fn the_built_in_name_server_is_used_unless_it_is_disabled() {
        for (port, expected) in [(9876, "a:9876"), (0, "b:1;c:1")] {
            let text = format!("brokerIP1=a\nnamesrvAddr=b:1;c:1\nnamesrvListenPort={port}");
            assert_eq!(name_servers(&properties(&text)).as_deref(), Some(expected));
        }
    }
}
