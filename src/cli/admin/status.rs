//! `quorumlog status`: asks every node what it knows of its group, and shows it as one table.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::Duration;

use serde_json::{Value, json};

use crate::cli::CliResult;
use crate::cli::client::{self, AskError, Place};
use crate::cli::table;
use quorumlog::broker::status::health::{NodeReport, Replica};
use quorumlog::broker::status::report;
use quorumlog::client::{ClientError, Request};
use quorumlog::protocol::codes::request as code;

#[derive(clap::Args, Debug)]
pub(in crate::cli) struct StatusArgs {
    #[command(flatten)]
    place: Place,
    /// Print one JSON array with an object for each node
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
    let addresses = args.place.addresses(TIMEOUT)?;
    let mut nodes = ask_all(&addresses);
    if args.place.broker.is_empty() {
        // A name server names the followers only where they serve reads.
        let missing = missing(&nodes);
        nodes.extend(ask_all(&missing));
    }
    if args.json {
        println!("{}", Value::from_iter(nodes.iter().map(NodeStatus::json)));
    } else {
        print!("{}\n\n{}", sentence(&nodes), render(&nodes));
    }
    Ok(if leader(&nodes).is_some_and(has_majority) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The group's health in the words of its leader, or else of any node.
fn sentence(nodes: &[NodeStatus]) -> String {
    let answering = nodes
        .iter()
        .filter_map(|node| Some((node, node.report.as_ref().ok()?)));
    let best = answering.max_by_key(|(_, report)| (report.role == "leader", report.term));
    let Some((node, _)) = best else {
        return "unavailable: no node answers. Start them, or check the addresses.".to_string();
    };
    match client::group_report(&node.address, TIMEOUT) {
        Ok(group) => group.health.to_string(),
        Err(error) => format!("unknown: {error}. Ask again."),
    }
}

/// Nodes that others know of and that were not asked, sorted.
fn missing(nodes: &[NodeStatus]) -> Vec<String> {
    let asked: BTreeSet<&String> = nodes.iter().map(|node| &node.address).collect();
    let known: BTreeSet<&String> = reports(nodes).flat_map(|node| &node.addresses).collect();
    known.difference(&asked).copied().cloned().collect()
}

/// Asks all nodes at once: one that hangs must not hide the others.
fn ask_all(addresses: &[String]) -> Vec<NodeStatus> {
    std::thread::scope(|scope| {
        let asked: Vec<_> = addresses
            .iter()
            .map(|address| (address, scope.spawn(move || ask(address, TIMEOUT))))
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
fn ask(address: &str, timeout: Duration) -> Result<NodeReport, AskError> {
    let request = Request::new(code::GET_BROKER_RUNTIME_INFO).with(report::FIELD, "node");
    client::ask(address, timeout, async |node| {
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

/// Does this leader still have its lease? Else writes are refused.
fn has_majority(leader: &NodeReport) -> bool {
    leader
        .since_quorum_ms
        .is_some_and(|since| since <= leader.lease_ms)
}

/// The leader of the highest term; an isolated old one may still believe in itself.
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
            text.push_str("no master: writes fail until it is back, or a slave is made the master (docs/modes.md)\n")
        }
        None => {
            text.push_str("no leader: writes are refused until a majority of the nodes is up and may vote (their logs say why one may not)\n")
        }
    }
    for node in &known {
        if let Err(why) = &node.report {
            text.push_str(&format!("unreachable: {why}\n"));
        }
    }
    text
}

/// Whether all that answer are slaves.
fn follow_a_master(nodes: &[NodeStatus]) -> bool {
    let mut roles = reports(nodes);
    let is_slave = |node: &NodeReport| node.role == "learner" && node.term > 0;
    roles.next().is_some_and(is_slave) && roles.all(is_slave)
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
        own.role.clone(),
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

/// What the leader knows that no table shows: its lease, and when each replica last answered.
fn leader_lines(leader: &NodeReport) -> String {
    let lease = match leader.since_quorum_ms {
        Some(since) if has_majority(leader) => {
            format!(
                "lease fresh (a majority answered {since} ms ago, it lasts {} ms)",
                leader.lease_ms
            )
        }
        Some(since) => format!(
            "lease EXPIRED (a majority answered {since} ms ago, it lasts {} ms): writes are refused",
            leader.lease_ms
        ),
        None => format!("lease of {} ms", leader.lease_ms),
    };
    let mut text = format!(
        "group {}: {} leads in term {}, {lease}\n",
        leader.group, leader.name, leader.term
    );
    for replica in &leader.replicas {
        let matched = replica
            .matched
            .map_or("has told nothing yet".to_string(), |index| {
                format!("has {index} durable")
            });
        let answer = replica
            .last_answer_ms
            .map_or("never answered".to_string(), |ms| {
                format!("last answered {ms} ms ago")
            });
        text.push_str(&format!("  {} {matched}, {answer}\n", replica.name));
    }
    text.push_str(&watched_lines(leader));
    text
}

/// What operators watch all the time, of the leader's process.
fn watched_lines(leader: &NodeReport) -> String {
    let mut text = String::new();
    if let Some(in_sync) = leader.in_sync {
        let seconds = leader.seconds_without_writes;
        let results = leader.send_results.iter().filter(|(_, count)| **count > 0);
        let results = results.map(|(status, count)| format!("{count} {status}"));
        let results = results.collect::<Vec<_>>().join(", ");
        let results = if results.is_empty() {
            "nothing yet".to_string()
        } else {
            results
        };
        text.push_str(&format!(
            "  {in_sync} in sync; {seconds:.1} s without writes since it was started; senders were told: {results}\n"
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

    fn gone(address: &str) -> NodeStatus {
        NodeStatus {
            address: address.into(),
            report: Err(format!("{address} cannot be reached: connection refused")),
        }
    }

    #[test]
    fn without_a_place_the_name_server_of_the_quick_start_is_asked() {
        use clap::Parser;

        #[derive(Parser)]
        struct Alone {
            #[command(flatten)]
            args: StatusArgs,
        }
        let place = |words: &[&str]| {
            let words = ["status"].iter().chain(words);
            Alone::try_parse_from(words).map(|alone| alone.args.place)
        };
        let default = place(&[]).unwrap();
        assert_eq!(
            (default.namesrv.as_str(), default.broker.len()),
            (client::known_name_servers().as_str(), 0)
        );
        assert_eq!(place(&["--broker", "h:1,h:2"]).unwrap().broker.len(), 2);
        assert!(place(&["--broker", "h:1", "--namesrv", "h:2"]).is_err());
    }

    #[test]
    fn a_group_with_a_leader_a_follower_and_a_dead_node_is_shown() {
        let nodes = [node("h:2", LEADER), node("h:1", FOLLOWER), gone("h:3")];
        assert_eq!(
            render(&nodes),
            "\
NODE  ADDRESS  ROLE         STATE        TERM  LEADER  APPENDED  DURABLE  COMMITTED  APPLIED  END   LAG
n0    h:1      follower     catching up  7     n1      118       118      -          117      4900  100 B
n1    h:2      leader       serving      7     n1      120       119      118        118      5000  0 B
?     h:3      unreachable  -            -     -       -         -        -          -        -     -

group G: n1 leads in term 7, lease fresh (a majority answered 12 ms ago, it lasts 300 ms)
  n0 has 118 durable, last answered 9 ms ago
  n2 has told nothing yet, never answered
  2 in sync; 0.4 s without writes since it was started; senders were told: 1 REFUSED, 7 SEND_OK
  setting changed: n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH
unreachable: h:3 cannot be reached: connection refused
"
        );
    }

    #[test]
    fn without_a_leader_it_says_so() {
        let follower = FOLLOWER.replace(r#""leader":"n1""#, r#""leader":null"#);
        let text = render(&[node("h:1", &follower), gone("h:2")]);
        assert!(text.contains("no leader: writes are refused"), "{text}");
        assert!(text.contains("none"), "{text}");
    }

    #[test]
    fn an_expired_lease_is_shouted() {
        let old = LEADER.replace(":12,", ":900,");
        let text = render(&[node("h:2", &old)]);
        assert!(
            text.contains("lease EXPIRED (a majority answered 900 ms ago"),
            "{text}"
        );
        assert!(!has_majority(&decode(old.as_bytes()).unwrap()));
        assert!(has_majority(&decode(LEADER.as_bytes()).unwrap()));
    }

    #[test]
    fn nodes_that_no_name_server_names_are_asked_as_well() {
        let told = r#""addresses":["h:1","h:2","h:3"],"group":"G""#;
        let leader = LEADER.replace(r#""group":"G""#, told);
        assert_eq!(missing(&[node("h:2", &leader)]), ["h:1", "h:3"]);
        assert!(missing(&[node("h:2", LEADER)]).is_empty());
    }

    #[test]
    fn the_leader_of_the_highest_term_counts() {
        let old = LEADER
            .replace(r#""term":7"#, r#""term":6"#)
            .replace(r#""name":"n1""#, r#""name":"n2""#);
        let nodes = [node("h:3", &old), node("h:2", LEADER)];
        assert_eq!(leader(&nodes).map(|l| &*l.name), Some("n1"));
        assert_eq!(leader(&nodes[..1]).map(|l| &*l.name), Some("n2"));
        assert!(leader(&[node("h:1", FOLLOWER)]).is_none());
    }

    #[test]
    fn runtime_info_of_another_broker_is_no_figures() {
        assert!(decode(br#"{"table":{"putTps":"0 0 0"}}"#).is_err());
        assert!(decode(b"[]").is_err());
    }
}
