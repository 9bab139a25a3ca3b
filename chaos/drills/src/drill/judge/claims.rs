//! Detects, from the nodes' runtime info, which optional guarantees a group provides.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::wire::Connection;
use crate::workload::Node;

/// The guarantees that depend on the broker implementation and its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claims {
    /// The nodes run quorumlog: every node accepts writes, and an error response states whether the
    /// message may have been stored.
    pub quorumlog: bool,
    /// All nodes are known, and each serves reads from its own files (`slaveReadEnable`). Otherwise
    /// a read from any node would only check the leader's files.
    pub every_node: bool,
    /// The broker deduplicates retried sends (`brokerDeduplication`).
    pub deduplication: bool,
}

const WITHIN: Duration = Duration::from_secs(5);

type RuntimeInfo = BTreeMap<String, String>;

impl Claims {
    /// Queries all nodes. A setting counts as enabled only if every node reports it.
    pub async fn of(nodes: &[Node]) -> Claims {
        let ask = async |node: &Node| {
            let info = async {
                let open = Connection::open(node.address, WITHIN).await?;
                open.runtime_info().await
            };
            info.await.unwrap_or_default()
        };
        Claims::read(&futures_util::future::join_all(nodes.iter().map(ask)).await)
    }

    fn read(infos: &[RuntimeInfo]) -> Claims {
        let all = |key: &str| {
            let enabled = |table: &RuntimeInfo| table.get(key).is_some_and(|value| value == "true");
            !infos.is_empty() && infos.iter().all(enabled)
        };
        Claims {
            quorumlog: infos.iter().any(|table| table.contains_key("raftRole")),
            every_node: all("slaveReadEnable") && infos.iter().all(|t| others(t) < infos.len()),
            deduplication: all("brokerDeduplication"),
        }
    }
}

/// Returns the number of other replicas that a node lists. Only the leader lists any.
pub fn others(table: &RuntimeInfo) -> usize {
    let replicas = table.get("raftReplicas").map_or("", String::as_str);
    replicas.split(';').filter(|one| !one.is_empty()).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(replicas: &str, reads: &str, deduplication: &str) -> RuntimeInfo {
        [
            ("raftRole", "follower"),
            ("raftReplicas", replicas),
            ("slaveReadEnable", reads),
            ("brokerDeduplication", deduplication),
        ]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
    }

    #[test]
    fn a_setting_is_claimed_only_if_every_node_reports_it() {
        let others = "2:17:9;3::;";
        let follower = || node("", "true", "true");
        for (name, infos, expected) in [
            (
                "all three nodes report all settings",
                vec![node(others, "true", "true"), follower(), follower()],
                (true, true, true),
            ),
            (
                "one node forwards reads to the leader",
                vec![
                    node(others, "true", "true"),
                    node("", "false", "true"),
                    follower(),
                ],
                (true, false, true),
            ),
            (
                "the third node is unknown",
                vec![node(others, "true", "true"), follower()],
                (true, false, true),
            ),
            (
                "one node does not deduplicate",
                vec![node(others, "true", "false"), follower(), follower()],
                (true, true, false),
            ),
            (
                "one node does not respond",
                vec![node(others, "true", "true"), follower(), RuntimeInfo::new()],
                (true, false, false),
            ),
            (
                "another broker implementation",
                vec![RuntimeInfo::new(); 3],
                (false, false, false),
            ),
            ("no nodes", vec![], (false, false, false)),
        ] {
            let Claims {
                quorumlog,
                every_node,
                deduplication,
            } = Claims::read(&infos);
            assert_eq!((quorumlog, every_node, deduplication), expected, "{name}");
        }
    }
}
