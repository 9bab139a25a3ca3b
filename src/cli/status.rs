//! `quorumlog status`: asks every node what it knows of its group, and shows it as one table.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::client::{self, AskError, Place};
use super::{CliError, CliResult, table};
use crate::client::{ClientError, Request};
use crate::protocol::codes::request as code;

#[derive(clap::Args, Debug)]
pub(super) struct StatusArgs {
    #[command(flatten)]
    place: Place,
    /// Print one JSON array with an object for each node
    #[arg(long)]
    json: bool,
}

const TIMEOUT: Duration = Duration::from_secs(2);

/// One node, as it described itself, or why it did not.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct NodeStatus {
    pub address: String,
    #[serde(flatten)]
    pub figures: Option<Figures>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<String>,
}

/// A node's own figures. Indexes are of entries, positions are bytes. `None`: the node does not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Figures {
    pub group: String,
    pub node: String,
    pub role: String,
    pub term: u64,
    pub leader: Option<String>,
    pub ready: bool,
    pub appended: Option<u64>,
    pub durable: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    pub end_position: u64,
    /// Position after the last applied entry.
    pub applied_position: u64,
    pub lease_ms: u64,
    /// On a leader: time since a majority last answered.
    pub since_quorum_ms: Option<u64>,
    /// On a leader: the others.
    pub replicas: Vec<Replica>,
    /// On a leader: replicas in sync, itself included.
    pub in_sync: Option<u64>,
    /// Since the node's process began.
    pub seconds_without_writes: Option<f64>,
    /// How many senders this node has told what.
    pub send_results: BTreeMap<String, u64>,
    /// The last changes of keys that decide what may be lost.
    pub setting_changes: Vec<String>,
    /// The last changes of the replicas in sync.
    pub in_sync_changes: Vec<String>,
    /// Client addresses of the group's nodes, as far as this one knows them.
    pub addresses: Vec<String>,
}

/// A replica as its leader sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
struct Replica {
    pub node: String,
    pub matched: Option<u64>,
    pub last_answer_ms: Option<u64>,
}

pub(super) fn run(args: &StatusArgs) -> CliResult {
    let addresses = args.place.addresses(TIMEOUT)?;
    let mut nodes = ask_all(&addresses);
    if args.place.broker.is_empty() {
        // A name server names the followers only where they serve reads.
        let missing = missing(&nodes);
        nodes.extend(ask_all(&missing));
    }
    if args.json {
        let text = serde_json::to_string(&nodes)
            .map_err(|e| CliError::new(format!("the status cannot be written as JSON: {e}")))?;
        println!("{text}");
    } else {
        print!("{}\n\n{}", sentence(&nodes), render(&nodes));
    }
    Ok(match leader(&nodes).is_some_and(has_majority) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

/// The group's health in the words of its leader, or else of any node.
fn sentence(nodes: &[NodeStatus]) -> String {
    let answering = nodes.iter().filter(|node| node.figures.is_some());
    let Some(node) = answering.min_by_key(|node| node.figures.as_ref() != leader(nodes)) else {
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
    let figures = nodes.iter().filter_map(|node| node.figures.as_ref());
    let known: BTreeSet<&String> = figures.flat_map(|figures| &figures.addresses).collect();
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
                let (figures, unreachable) = match thread.join() {
                    Ok(Ok(figures)) => (Some(figures), None),
                    Ok(Err(error)) => (None, Some(error.to_string())),
                    Err(_) => (None, Some("the asking thread panicked".to_string())),
                };
                NodeStatus {
                    address: address.clone(),
                    figures,
                    unreachable,
                }
            })
            .collect()
    })
}

/// Asks one node for its figures.
fn ask(address: &str, timeout: Duration) -> Result<Figures, AskError> {
    let request = Request::new(code::GET_BROKER_RUNTIME_INFO);
    let reply = client::ask(address, timeout, async |node| node.call(&request).await)?;
    figures(&reply.body).ok_or_else(|| AskError {
        servers: address.to_string(),
        source: ClientError::Malformed(
            "its runtime info has no Raft figures; is it another broker?".to_string(),
        ),
    })
}

#[derive(Deserialize)]
struct RuntimeInfo {
    table: BTreeMap<String, String>,
}

fn figures(body: &[u8]) -> Option<Figures> {
    let info: RuntimeInfo = serde_json::from_slice(body).ok()?;
    let text = |key: &str| info.table.get(key).map_or("", String::as_str);
    let number = |key: &str| text(key).parse::<u64>().ok();
    Some(Figures {
        group: text("raftGroup").to_string(),
        node: info.table.get("raftNode")?.clone(),
        role: info.table.get("raftRole")?.to_ascii_lowercase(),
        term: number("raftTerm")?,
        leader: Some(text("raftLeader").to_string()).filter(|name| !name.is_empty()),
        ready: text("raftReady") == "true",
        appended: number("raftAppended"),
        durable: number("raftDurable"),
        committed: number("raftCommitted"),
        applied: number("raftApplied"),
        end_position: number("raftEndPosition").unwrap_or(0),
        applied_position: number("commitLogMaxOffset").unwrap_or(0),
        lease_ms: number("raftLeaseMs").unwrap_or(0),
        since_quorum_ms: number("raftSinceQuorumMs"),
        replicas: text("raftReplicas")
            .split(';')
            .filter_map(replica)
            .collect(),
        in_sync: number("inSyncReplicas"),
        seconds_without_writes: text("secondsWithoutWrites").parse().ok(),
        send_results: text("sendResults")
            .split(';')
            .filter_map(|result| {
                let (status, count) = result.split_once('=')?;
                Some((status.to_string(), count.parse().ok()?))
            })
            .collect(),
        setting_changes: sentences(text("settingChanges")),
        in_sync_changes: sentences(text("inSyncChanges")),
        addresses: text("raftAddresses")
            .split(';')
            .filter_map(|node| Some(node.split_once('=')?.1.to_string()))
            .collect(),
    })
}

/// `name:matched:lastAnswerMs`, with nothing where nothing is known.
fn replica(text: &str) -> Option<Replica> {
    let mut parts = text.split(':');
    Some(Replica {
        node: parts.next().filter(|name| !name.is_empty())?.to_string(),
        matched: parts.next().and_then(|p| p.parse().ok()),
        last_answer_ms: parts.next().and_then(|p| p.parse().ok()),
    })
}

/// Does this leader still have its lease? Else writes are refused.
fn has_majority(leader: &Figures) -> bool {
    leader
        .since_quorum_ms
        .is_some_and(|since| since <= leader.lease_ms)
}

/// The leader of the highest term; an isolated old one may still believe in itself.
fn leader(nodes: &[NodeStatus]) -> Option<&Figures> {
    nodes
        .iter()
        .filter_map(|node| node.figures.as_ref())
        .filter(|figures| figures.role == "leader")
        .max_by_key(|figures| figures.term)
}

fn render(nodes: &[NodeStatus]) -> String {
    let leader = leader(nodes);
    let mut known: Vec<&NodeStatus> = nodes.iter().collect();
    known.sort_by_key(|node| {
        let id = node
            .figures
            .as_ref()
            .map_or((usize::MAX, ""), |f| (f.node.len(), f.node.as_str()));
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
        if let Some(why) = &node.unreachable {
            text.push_str(&format!("unreachable: {why}\n"));
        }
    }
    text
}

/// Whether all that answer are slaves.
fn follow_a_master(nodes: &[NodeStatus]) -> bool {
    let mut roles = nodes.iter().filter_map(|node| node.figures.as_ref());
    let is_slave = |figures: &Figures| figures.role == "learner" && figures.term > 0;
    roles.next().is_some_and(is_slave) && roles.all(is_slave)
}

fn state(own: &Figures, leader: Option<&Figures>) -> &'static str {
    match leader {
        Some(leader) if !has_majority(leader) => "no majority",
        Some(leader) if (own.term, &own.leader) == (leader.term, &leader.leader) => match own.ready
        {
            true => "serving",
            false => "catching up",
        },
        _ => "no leader",
    }
}

fn row(node: &NodeStatus, leader: Option<&Figures>) -> Vec<String> {
    let Some(own) = &node.figures else {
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
        own.node.clone(),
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
fn leader_lines(leader: &Figures) -> String {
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
        leader.group, leader.node, leader.term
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
        text.push_str(&format!("  {} {matched}, {answer}\n", replica.node));
    }
    text.push_str(&watched_lines(leader));
    text
}

/// What operators watch all the time, of the leader's process.
fn watched_lines(leader: &Figures) -> String {
    let mut text = String::new();
    if let (Some(in_sync), Some(seconds)) = (leader.in_sync, leader.seconds_without_writes) {
        let results = leader.send_results.iter().filter(|(_, count)| **count > 0);
        let results = results.map(|(status, count)| format!("{count} {status}"));
        let results = results.collect::<Vec<_>>().join(", ");
        let results = match results.is_empty() {
            true => "nothing yet".to_string(),
            false => results,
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

fn sentences(list: &str) -> Vec<String> {
    list.split_terminator("; ").map(str::to_string).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: &str = r#"{"table":{"raftGroup":"G","raftNode":"n1","raftRole":"leader","raftTerm":"7","raftLeader":"n1","raftReady":"true","raftAppended":"120","raftDurable":"119","raftCommitted":"118","raftApplied":"118","raftEndPosition":"5000","raftLeaseMs":"300","raftSinceQuorumMs":"12","raftReplicas":"n0:118:9;n2::;","commitLogMaxOffset":"4900","inSyncReplicas":"2","secondsWithoutWrites":"0.42","sendResults":"SEND_OK=7;REFUSED=1;OTHER=0","settingChanges":"n1: flushDiskType SYNC_FLUSH -> ASYNC_FLUSH","brokerVersionDesc":"V5_3_3"}}"#;
    const FOLLOWER: &str = r#"{"table":{"raftGroup":"G","raftNode":"n0","raftRole":"follower","raftTerm":"7","raftLeader":"n1","raftReady":"false","raftAppended":"118","raftDurable":"118","raftCommitted":"","raftApplied":"117","raftEndPosition":"4900","raftLeaseMs":"300","raftSinceQuorumMs":"","raftReplicas":"","commitLogMaxOffset":"4800"}}"#;

    fn node(address: &str, body: &str) -> NodeStatus {
        NodeStatus {
            address: address.into(),
            figures: figures(body.as_bytes()),
            unreachable: None,
        }
    }

    fn gone(address: &str) -> NodeStatus {
        NodeStatus {
            address: address.into(),
            figures: None,
            unreachable: Some(format!("{address} cannot be reached: connection refused")),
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
        let follower = FOLLOWER.replace("\"raftLeader\":\"n1\"", "\"raftLeader\":\"\"");
        let text = render(&[node("h:1", &follower), gone("h:2")]);
        assert!(text.contains("no leader: writes are refused"), "{text}");
        assert!(text.contains("none"), "{text}");
    }

    #[test]
    fn an_expired_lease_is_shouted() {
        let old = LEADER.replace("\"12\"", "\"900\"");
        let text = render(&[node("h:2", &old)]);
        assert!(
            text.contains("lease EXPIRED (a majority answered 900 ms ago"),
            "{text}"
        );
        assert!(!figures(old.as_bytes()).is_some_and(|leader| has_majority(&leader)));
        assert!(figures(LEADER.as_bytes()).is_some_and(|leader| has_majority(&leader)));
    }

    #[test]
    fn nodes_that_no_name_server_names_are_asked_as_well() {
        let told = r#""raftAddresses":"n0=h:1;n1=h:2;n2=h:3","raftGroup":"G""#;
        let leader = LEADER.replace(r#""raftGroup":"G""#, told);
        assert_eq!(missing(&[node("h:2", &leader)]), ["h:1", "h:3"]);
        assert!(missing(&[node("h:2", LEADER)]).is_empty());
    }

    #[test]
    fn the_leader_of_the_highest_term_counts() {
        let old = LEADER
            .replace("\"7\"", "\"6\"")
            .replace("\"raftNode\":\"n1\"", "\"raftNode\":\"n2\"");
        let nodes = [node("h:3", &old), node("h:2", LEADER)];
        assert_eq!(leader(&nodes).map(|l| &*l.node), Some("n1"));
        assert_eq!(leader(&nodes[..1]).map(|l| &*l.node), Some("n2"));
        assert!(leader(&[node("h:1", FOLLOWER)]).is_none());
    }

    #[test]
    fn runtime_info_of_another_broker_is_no_figures() {
        assert_eq!(figures(br#"{"table":{"putTps":"0 0 0"}}"#), None);
        assert_eq!(figures(b"[]"), None);
    }
}
