//! `GET_BROKER_RUNTIME_INFO`: this node's status as a table of strings (`mqadmin brokerStatus`).
//!
//! The table has Raft's state, quorumlog's own keys, and RocketMQ's keys from `runtime_keys`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use quorumlog_api::{Failure, RequestKind};
use quorumlog_client::status;
use quorumlog_config::Config;
use quorumlog_protocol::body::runtime_info;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::names::SCHEDULE_TOPIC;
use quorumlog_raft::{NodeName, ReplicaStatus, Role, Status, WriteKind};
use quorumlog_runtime::env::random::process_id;
use quorumlog_store::TransactionScope;

use super::{Reporting, report, runtime_keys};
use crate::routing::endpoint::{Audience, Endpoint, Placement, admin_read, needs};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Reporting>] = &[Endpoint::read(
    RequestKind::Admin(code::GET_BROKER_RUNTIME_INFO),
    Placement::ThisNode,
    Audience::Observer(needs::get_cluster),
    &|node, request| match request.frame().header.ext.text(status::FIELD) {
        Some(of) => admin_read(report::answer(node, of)),
        None => admin_read(runtime_info_of(node, request)),
    },
)];

async fn runtime_info_of(node: &Reporting, request: &Request) -> Result<Reply, Failure> {
    let status = node.routing.group.status().await;
    let mut table = process_table(&node.config, node.boot_ms, &status);
    add_node_keys(node, &mut table);
    // Drills poll twenty times per second and record every reply, so they request a brief table.
    if request.frame().header.ext.bool("brief")? != Some(true) {
        table.extend(runtime_keys::of(node, &status).await);
    }
    Ok(Reply::new(response::SUCCESS).with_body(runtime_info(&table)))
}

/// Returns the keys that need no replicated state.
pub(super) fn process_table(
    config: &Config,
    boot_ms: i64,
    status: &Status,
) -> BTreeMap<String, String> {
    let mut table = raft_table(status);
    let mut put = |name: &str, value: String| table.insert(name.to_string(), value);
    put("bootTimestamp", boot_ms.to_string());
    put("processId", process_id().to_string());
    if let Some(file) = &config.file {
        put("configFile", file.display().to_string());
    }
    put("quorumlogProfile", quorumlog_config::PROFILE.to_string());
    put("quorumlogVersion", env!("CARGO_PKG_VERSION").to_string());
    table
}

fn add_node_keys(node: &Reporting, table: &mut BTreeMap<String, String>) {
    let mut put = |name: &str, value: String| table.insert(name.to_string(), value);
    put("brokerVersionDesc", "V5_3_3".to_string());
    put(
        "runtime",
        format_uptime(node.system_time_ms() - node.boot_ms),
    );
    let active = node.routing.accepts(WriteKind::Messages);
    put("brokerActive", active.to_string());
    // These settings determine which guarantees a drill may check on this node.
    put("slaveReadEnable", node.config.slave_read.to_string());
    put("brokerDeduplication", node.config.deduplicate.to_string());
    let outages = node.routing.downtime.outages();
    let seconds = outages.map(|outages| outages.seconds().to_string());
    put("secondsWithoutWrites", seconds.unwrap_or_default());
    let results = node.routing.stats.send_results.by_status().into_iter();
    let results = results.map(|(status, count)| format!("{status}={count}"));
    put("sendResults", results.collect::<Vec<_>>().join(";"));
    let group = &node.routing.group;
    put("formatLevel", group.level().to_string());
    put("formatLevelMax", group.level_max().to_string());
    if group.view().borrow().role == Role::Leader {
        let behind = group
            .others()
            .into_iter()
            .map(|other| group.lag(other))
            .max();
        put("slaveFallBehind", behind.unwrap_or_default().to_string());
        put(
            "inSyncReplicas",
            node.routing.acks.in_sync().len().to_string(),
        );
    }
    #[cfg(feature = "testing")]
    if node.store.format_level() >= quorumlog_raft::Level::TEST {
        let state = node.store.test_level();
        let topics: Vec<_> = state.labels.into_keys().collect();
        put("testLabels", topics.join(","));
        put("testEntries", state.entries.to_string());
    }
    put("inSyncChanges", node.routing.acks.changes().join("; "));
    put("settingChanges", node.store.setting_changes().join("; "));
    let nodes = node.routing.names.data_nodes().into_iter();
    let nodes = nodes.map(|node| format!("{}={}", NodeName(node.node), node.address));
    put("raftAddresses", nodes.collect::<Vec<_>>().join(";"));
    put("pendingBytes", node.store.pending_bytes().to_string());
    put("timerCongestNum", node.store.pending_timers().to_string());
    put(
        "openTransactions",
        node.store
            .open_transactions(TransactionScope::All)
            .to_string(),
    );
    for level in 1..=node.delay_queues() {
        let bounds = node.store.queue_bounds(SCHEDULE_TOPIC, level as i32 - 1);
        if let Some((_, end)) = bounds {
            let progress = node.store.delay_progress(level);
            let name = format!("scheduleMessageOffset_{level}");
            put(&name, format!("{progress},{end}"));
        }
    }
}

/// Formats an uptime as RocketMQ does.
fn format_uptime(ms: i64) -> String {
    let seconds = ms.max(0) / 1000;
    format!(
        "[ {} days, {} hours, {} minutes, {} seconds ]",
        seconds / 86_400,
        seconds / 3600 % 24,
        seconds / 60 % 60,
        seconds % 60
    )
}

/// Returns the keys that describe Raft's state. An unknown value is an empty string.
fn raft_table(status: &Status) -> BTreeMap<String, String> {
    let known = |value: Option<u64>| value.map(|value| value.to_string()).unwrap_or_default();
    let name = |node: Option<u64>| {
        node.map(|node| NodeName(node).to_string())
            .unwrap_or_default()
    };
    let ms = |span: Duration| span.as_millis().to_string();
    let table = [
        ("raftGroup", status.group.clone()),
        ("raftNode", name(Some(status.node))),
        ("raftRole", status.role.name().to_string()),
        ("raftTerm", status.term.to_string()),
        ("raftVotedFor", name(status.voted_for)),
        ("raftLeader", name(status.leader)),
        ("raftReady", status.ready.to_string()),
        ("raftAppended", known(status.appended)),
        ("raftDurable", known(status.durable)),
        ("raftCommitted", known(status.committed)),
        ("raftApplied", known(status.applied)),
        ("raftEndPosition", status.end_position.to_string()),
        ("raftLeaseMs", ms(status.lease)),
        (
            "raftSinceQuorumMs",
            status.since_quorum.map(ms).unwrap_or_default(),
        ),
        ("raftReplicas", replicas(&status.replicas)),
        ("commitLogMinOffset", status.first_position.to_string()),
        ("commitLogMaxOffset", status.applied_position.to_string()),
    ];
    table
        .into_iter()
        .map(|(name, value)| (name.to_string(), value))
        .collect()
}

/// Formats the replicas as `name:matched:lastAnswerMs;...`. An unknown value is left empty.
fn replicas(replicas: &[ReplicaStatus]) -> String {
    let mut text = String::new();
    for replica in replicas {
        let matched = replica.matched.map(|index| index.to_string());
        let answer = replica.last_answer.map(|span| span.as_millis().to_string());
        // Writing to a `String` cannot fail.
        let _ = write!(
            text,
            "{}:{}:{};",
            NodeName(replica.node),
            matched.unwrap_or_default(),
            answer.unwrap_or_default()
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_values_of_a_replica_are_left_empty() {
        let replica = |node, matched, answer: Option<u64>| ReplicaStatus {
            node,
            address: "ignored".to_string(),
            matched,
            last_answer: answer.map(Duration::from_millis),
        };
        let text = replicas(&[replica(2, Some(17), Some(9)), replica(3, None, None)]);
        assert_eq!(text, "n1:17:9;n2::;");
    }

    #[test]
    fn uptime_is_formatted_as_in_rocketmq() {
        let ms = ((2 * 24 + 3) * 60 + 4) * 60_000 + 5_999;
        assert_eq!(
            format_uptime(ms),
            "[ 2 days, 3 hours, 4 minutes, 5 seconds ]"
        );
        assert_eq!(
            format_uptime(-1),
            "[ 0 days, 0 hours, 0 minutes, 0 seconds ]"
        );
    }
}
