//! `quorumlog status`: fetches the report of every node and prints the reports as one table.
//!
//! The exit status is 0 only if there is a leader or master with a valid lease.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::client::{self, RequestError, ServerArgs};
use crate::cli::{CliResult, table};
use quorumlog::broker::status::health::{NodeReport, Replica};
use quorumlog::broker::status::report;
use quorumlog::client::{ClientError, Request};
use quorumlog::protocol::codes::request as code;

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct StatusArgs {
    #[command(flatten)]
    servers: ServerArgs,
    /// Print a JSON array with one object per node
    #[arg(long)]
    json: bool,
}

const TIMEOUT: Duration = Duration::from_secs(2);

/// The report of one node, or the reason why the node did not return one.
struct NodeStatus {
    address: String,
    report: Result<NodeReport, String>,
}

impl NodeStatus {
    /// Returns the node's object for `--json`. Scripts depend on these field names.
    fn json(&self) -> Value {
        let node = match &self.report {
            Ok(report) => report,
            Err(reason) => return json!({"address": self.address, "unreachable": reason}),
        };
        let replica = |replica: &Replica| {
            json!({
                "node": replica.name, "matched": replica.matched,
                "last_answer_ms": replica.last_answer_ms,
            })
        };
        json!({
            "address": self.address, "group": node.group, "node": node.name, "role": node.role,
            "term": node.term, "leader": node.leader, "ready": node.ready,
            "appended": node.appended, "durable": node.durable, "committed": node.committed,
            "applied": node.applied, "end_position": node.end_position,
            "applied_position": node.applied_position, "lease_ms": node.lease_ms,
            "since_quorum_ms": node.since_quorum_ms, "in_sync": node.in_sync,
            "replicas": Value::from_iter(node.replicas.iter().map(replica)),
            "seconds_without_writes": node.seconds_without_writes,
            "send_results": node.send_results, "setting_changes": node.setting_changes,
            "in_sync_changes": node.in_sync_changes, "addresses": node.addresses,
        })
    }
}

fn reports(nodes: &[NodeStatus]) -> impl Iterator<Item = &NodeReport> {
    nodes.iter().filter_map(|node| node.report.as_ref().ok())
}

pub(in crate::cli) fn run(args: &StatusArgs) -> CliResult {
    let addresses = args.servers.addresses(TIMEOUT)?;
    let mut nodes = fetch_reports(&addresses);
    if args.servers.broker.is_empty() {
        // A name server lists only the followers that serve reads.
        let missing = missing(&nodes);
        nodes.extend(fetch_reports(&missing));
    }
    if args.json {
        println!("{}", Value::from_iter(nodes.iter().map(NodeStatus::json)));
    } else {
        print!("{}\n\n{}", health_summary(&nodes), render(&nodes));
    }
    Ok(if leader(&nodes).is_some_and(has_majority) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Returns the group's health summary from the leader or, without a leader, from another node.
fn health_summary(nodes: &[NodeStatus]) -> String {
    let answering = nodes
        .iter()
        .filter_map(|node| Some((node, node.report.as_ref().ok()?)));
    let best = answering.max_by_key(|(_, report)| (report.role == "leader", report.term));
    let Some((node, _)) = best else {
        return "unavailable: no node responds. Start the nodes, or check the addresses."
            .to_string();
    };
    match client::group_report(&node.address, TIMEOUT) {
        Ok(group) => group.health.to_string(),
        Err(error) => format!("unknown: {error}. Run the command again."),
    }
}

/// Returns the sorted addresses that appear in the nodes' reports but have not been queried.
fn missing(nodes: &[NodeStatus]) -> Vec<String> {
    let asked: BTreeSet<&String> = nodes.iter().map(|node| &node.address).collect();
    let known: BTreeSet<&String> = reports(nodes).flat_map(|node| &node.addresses).collect();
    known.difference(&asked).copied().cloned().collect()
}

/// Queries all nodes in parallel, so that an unresponsive node does not delay the others.
fn fetch_reports(addresses: &[String]) -> Vec<NodeStatus> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = addresses
            .iter()
            .map(|address| (address, scope.spawn(move || fetch_report(address, TIMEOUT))))
            .collect();
        asked
            .into_iter()
            .map(|(address, thread)| {
                let report = thread.join().expect("fetching a report does not panic");
                NodeStatus {
                    address: address.clone(),
                    report: report.map_err(|error| error.to_string()),
                }
            })
            .collect()
    })
}

/// Fetches the report of one node.
fn fetch_report(address: &str, timeout: Duration) -> Result<NodeReport, RequestError> {
    let request = Request::new(code::GET_BROKER_RUNTIME_INFO).with(report::FIELD, "node");
    client::call_first(address, timeout, async |node| {
        decode(&node.call(&request).await?.body)
    })
}

/// Decodes a node report. A RocketMQ broker returns its runtime info instead, which has no name.
fn decode(body: &[u8]) -> Result<NodeReport, ClientError> {
    let report = serde_json::from_slice::<NodeReport>(body).ok();
    report
        .filter(|report| !report.name.is_empty())
        .ok_or_else(|| {
            ClientError::Malformed(
                "no node report. Check that this is a quorumlog node".to_string(),
            )
        })
}

/// Returns whether the leader's lease is valid. A leader without a lease rejects writes.
fn has_majority(leader: &NodeReport) -> bool {
    leader
        .since_quorum_ms
        .is_some_and(|since| since <= leader.lease_ms)
}

/// Returns the leader with the highest term. An isolated former leader may still report that role.
fn leader(nodes: &[NodeStatus]) -> Option<&NodeReport> {
    reports(nodes)
        .filter(|node| node.role == "leader")
        .max_by_key(|node| node.term)
}

fn render(nodes: &[NodeStatus]) -> String {
    let leader = leader(nodes);
    let mut known: Vec<&NodeStatus> = nodes.iter().collect();
    known.sort_by_key(|node| {
        let report = node.report.as_ref();
        let id = report.map_or((usize::MAX, ""), |own| (own.name.len(), own.name.as_str()));
        (id, node.address.clone())
    });
    let rows: Vec<Vec<String>> = known.iter().map(|node| row(node, leader)).collect();
    let heading = [
        "NODE",
        "ADDRESS",
        "ROLE",
        "STATE",
        "TERM",
        "LEADER",
        "APPENDED",
        "DURABLE",
        "COMMITTED",
        "APPLIED",
        "END",
        "LAG",
    ];
    let mut text = table::render(&heading, &rows);
    text.push('\n');
    match leader {
        Some(leader) => text.push_str(&leader_lines(leader)),
        None if follow_a_master(nodes) => {
            text.push_str("no master: writes fail until the master returns or a slave is promoted (docs/runbooks.md#promote-a-slave)\n")
        }
        None => {
            text.push_str("no leader: writes are rejected until a majority of the nodes is running and able to vote. Check the logs of the nodes\n")
        }
    }
    for node in &known {
        if let Err(why) = &node.report {
            text.push_str(&format!("unreachable: {why}\n"));
        }
    }
    text
}

/// Returns whether at least one node responded and all nodes that responded are slaves.
fn follow_a_master(nodes: &[NodeStatus]) -> bool {
    let mut roles = reports(nodes);
    let is_slave = |node: &NodeReport| node.role == "learner" && node.term > 0;
    roles.next().is_some_and(is_slave) && roles.all(is_slave)
}

/// Returns the node's role in the terms of its replication mode.
fn role_name(node: &NodeReport) -> &str {
    match node.role.as_str() {
        "leader" if node.master_slave => "master",
        "learner" if node.master_slave => "slave",
        role => role,
    }
}

fn state(own: &NodeReport, leader: Option<&NodeReport>) -> &'static str {
    match leader {
        Some(leader) if !has_majority(leader) => "no majority",
        Some(leader) if (own.term, &own.leader) == (leader.term, &leader.leader) => {
            if own.ready {
                "serving"
            } else {
                "catching up"
            }
        }
        _ if own.master_slave => "no master",
        _ => "no leader",
    }
}

fn row(node: &NodeStatus, leader: Option<&NodeReport>) -> Vec<String> {
    let Ok(own) = &node.report else {
        let mut row = vec![
            "?".to_string(),
            node.address.clone(),
            "unreachable".to_string(),
        ];
        row.resize(12, "-".to_string());
        return row;
    };
    let index = |value: Option<u64>| value.map_or("-".to_string(), |v| v.to_string());
    let lag = match leader {
        Some(leader) => format!("{} B", leader.end_position.saturating_sub(own.end_position)),
        None => "-".to_string(),
    };
    vec![
        own.name.clone(),
        node.address.clone(),
        role_name(own).to_string(),
        state(own, leader).to_string(),
        own.term.to_string(),
        own.leader.clone().unwrap_or("none".to_string()),
        index(own.appended),
        index(own.durable),
        index(own.committed),
        index(own.applied),
        own.end_position.to_string(),
        lag,
    ]
}

/// Formats the leader's lease, and the progress and last response of each replica.
fn leader_lines(leader: &NodeReport) -> String {
    let lease = match leader.since_quorum_ms {
        Some(since) if has_majority(leader) => {
            format!(
                "lease valid (last quorum response {since} ms ago, lease duration {} ms)",
                leader.lease_ms
            )
        }
        Some(since) => format!(
            "lease EXPIRED (last quorum response {since} ms ago, lease duration {} ms): writes are rejected",
            leader.lease_ms
        ),
        None => format!("lease duration {} ms", leader.lease_ms),
    };
    let mut text = format!(
        "group {}: {} is the {} in term {}, {lease}\n",
        leader.group,
        leader.name,
        role_name(leader),
        leader.term
    );
    for replica in &leader.replicas {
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
        text.push_str(&format!("  {}: {matched}, {answer}\n", replica.name));
    }
    text.push_str(&statistics_lines(leader));
    text
}

/// Formats the leader's in-sync count, write downtime, send results and recent changes.
fn statistics_lines(leader: &NodeReport) -> String {
    let mut text = String::new();
    if let Some(in_sync) = leader.in_sync {
        let seconds = leader.seconds_without_writes;
        let results = leader.send_results.iter().filter(|(_, count)| **count > 0);
        let results = results.map(|(status, count)| format!("{count} {status}"));
        let results = results.collect::<Vec<_>>().join(", ");
        let results = if results.is_empty() {
            "none yet".to_string()
        } else {
            results
        };
        text.push_str(&format!(
            "  in-sync replicas: {in_sync}; write downtime since start: {seconds:.1} s; send results: {results}\n"
        ));
    }
    for change in &leader.in_sync_changes {
        text.push_str(&format!("  {change}\n"));
    }
    for change in &leader.setting_changes {
        text.push_str(&format!("  setting changed: {change}\n"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: &str = r#"{"group":"G","name":"n1","role":"leader","term":7,"leader":"n1",
        "ready":true,"appended":120,"durable":119,"committed":118,"applied":118,
        "end_position":5000,"applied_position":4900,"lease_ms":300,"since_quorum_ms":12,
        "replicas":[{"name":"n0","in_sync":true,"matched":118,"last_answer_ms":9},
            {"name":"n2","in_sync":false}],
        "in_sync":2,"seconds_without_writes":0.42,
        "send_results":{"SEND_OK":7,"REFUSED":1,"OTHER":0},
        "setting_changes":["n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH"]}"#;
    const FOLLOWER: &str = r#"{"group":"G","name":"n0","role":"follower","term":7,"leader":"n1",
        "ready":false,"appended":118,"durable":118,"applied":117,
        "end_position":4900,"applied_position":4800,"lease_ms":300}"#;

    fn node(address: &str, body: &str) -> NodeStatus {
        NodeStatus {
            address: address.into(),
            report: Ok(decode(body.as_bytes()).unwrap()),
        }
    }

    fn unreachable(address: &str) -> NodeStatus {
        NodeStatus {
            address: address.into(),
            report: Err(format!("{address} cannot be reached: connection refused")),
        }
    }

    #[test]
    fn the_default_name_servers_are_used_without_options() {
        use clap::Parser;

        #[derive(Parser)]
        struct Alone {
            #[command(flatten)]
            args: StatusArgs,
        }
        let servers = |words: &[&str]| {
            let words = ["status"].iter().chain(words);
            Alone::try_parse_from(words).map(|alone| alone.args.servers)
        };
        let default = servers(&[]).unwrap();
        assert_eq!(
            (default.namesrv.as_str(), default.broker.len()),
            (client::default_name_servers().as_str(), 0)
        );
        assert_eq!(servers(&["--broker", "h:1,h:2"]).unwrap().broker.len(), 2);
        assert!(servers(&["--broker", "h:1", "--namesrv", "h:2"]).is_err());
    }

    #[test]
    fn a_group_with_a_leader_a_follower_and_a_dead_node_is_shown() {
        let nodes = [
            node("h:2", LEADER),
            node("h:1", FOLLOWER),
            unreachable("h:3"),
        ];
        assert_eq!(
            render(&nodes),
            "\
NODE  ADDRESS  ROLE         STATE        TERM  LEADER  APPENDED  DURABLE  COMMITTED  APPLIED  END   LAG
n0    h:1      follower     catching up  7     n1      118       118      -          117      4900  100 B
n1    h:2      leader       serving      7     n1      120       119      118        118      5000  0 B
?     h:3      unreachable  -            -     -       -         -        -          -        -     -

group G: n1 is the leader in term 7, lease valid (last quorum response 12 ms ago, lease duration 300 ms)
  n0: durable up to index 118, last response 9 ms ago
  n2: progress unknown, no response yet
  in-sync replicas: 2; write downtime since start: 0.4 s; send results: 1 REFUSED, 7 SEND_OK
  setting changed: n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH
unreachable: h:3 cannot be reached: connection refused
"
        );
    }

    #[test]
    fn master_slave_mode_is_shown_in_its_own_terms() {
        let pair = |report: &str| report.replace(r#""group""#, r#""master_slave":true,"group""#);
        let slave = pair(FOLLOWER).replace("follower", "learner");
        let text = render(&[node("h:2", &pair(LEADER)), node("h:1", &slave)]);
        for expected in [
            "h:1      slave ",
            "h:2      master ",
            "n1 is the master in term 7",
        ] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn a_missing_leader_is_reported() {
        let follower = FOLLOWER.replace(r#""leader":"n1""#, r#""leader":null"#);
        let text = render(&[node("h:1", &follower), unreachable("h:2")]);
        assert!(text.contains("no leader: writes are rejected"), "{text}");
        assert!(text.contains("none"), "{text}");
    }

    #[test]
    fn an_expired_lease_is_reported() {
        let old = LEADER.replace(":12,", ":900,");
        let text = render(&[node("h:2", &old)]);
        assert!(
            text.contains("lease EXPIRED (last quorum response 900 ms ago"),
            "{text}"
        );
        assert!(!has_majority(&decode(old.as_bytes()).unwrap()));
        assert!(has_majority(&decode(LEADER.as_bytes()).unwrap()));
    }

    #[test]
    fn nodes_that_are_missing_from_the_name_server_are_queried_too() {
        let addresses = r#""addresses":["h:1","h:2","h:3"],"group":"G""#;
        let leader = LEADER.replace(r#""group":"G""#, addresses);
        assert_eq!(missing(&[node("h:2", &leader)]), ["h:1", "h:3"]);
        assert!(missing(&[node("h:2", LEADER)]).is_empty());
    }

    #[test]
    fn the_leader_with_the_highest_term_is_selected() {
        let old = LEADER
            .replace(r#""term":7"#, r#""term":6"#)
            .replace(r#""name":"n1""#, r#""name":"n2""#);
        let nodes = [node("h:3", &old), node("h:2", LEADER)];
        assert_eq!(leader(&nodes).map(|l| &*l.name), Some("n1"));
        assert_eq!(leader(&nodes[..1]).map(|l| &*l.name), Some("n2"));
        assert!(leader(&[node("h:1", FOLLOWER)]).is_none());
    }

    #[test]
    fn runtime_info_of_a_rocketmq_broker_is_not_a_node_report() {
        assert!(decode(br#"{"table":{"putTps":"0 0 0"}}"#).is_err());
        assert!(decode(b"[]").is_err());
    }
}
