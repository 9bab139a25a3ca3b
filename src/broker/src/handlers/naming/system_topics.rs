//! Background task that creates the system topics and announces this node's addresses to the group.
//!
//! It also logs a warning for each setting that overrides the configuration file, and for duplicate
//! broker ids.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::REPLY_WITHIN;
use quorumlog_config::{Config, PREFERRED_LEADER};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::{PERM_INHERIT, PERM_READ_WRITE};
use quorumlog_raft::WriteKind;
use quorumlog_store::{Command, NodeInfo, SettingsSource, TopicConfig};
use tokio::time::Instant;

use super::Naming;
use crate::handlers::context::{support, topic_settings};
use crate::routing::wait_for_change;

/// Interval between attempts to write this node's addresses or a missing system topic to the log.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between checks once this node's addresses and all system topics are in the log.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Number of queues of the topic that is named after the cluster, as in RocketMQ.
const CLUSTER_TOPIC_QUEUES: u32 = 16;
const BENCHMARK_QUEUES: u32 = 1024;

/// Keeps this node's addresses and the system topics in the replicated state. Never returns.
pub(crate) async fn run(node: Arc<Naming>) {
    let mut view = node.routing.group.view();
    let own_info = node_info(&node.config);
    let announcement = Command::AnnounceNode(own_info.clone());
    node.routing.clock.becomes_known().await;
    let mut warned = Vec::new();
    loop {
        view.borrow_and_update();
        node.relayed.lock().expire(node.store.applied_index());
        let announced = node.store.nodes().contains(&own_info) || write(&node, &announcement).await;
        let done =
            announced && (!node.routing.accepts(WriteKind::State) || ensure_topics(&node).await);
        let warnings = [shared_broker_ids(&node), overridden_keys(&node)].concat();
        for warning in warnings.iter().filter(|new| !warned.contains(*new)) {
            tracing::warn!("{warning}");
        }
        warned = warnings;
        let wait = if done { CHECK_INTERVAL } else { RETRY_INTERVAL };
        wait_for_change(&mut view, wait).await;
    }
}

/// Returns a warning for each key whose run-time value differs from this node's configuration file.
fn overridden_keys(node: &Naming) -> Vec<String> {
    let changes = node.store.settings(|settings| settings.config.clone());
    let differs = changes
        .iter()
        .filter(|(key, value)| node.config.values().get(*key) != Some(*value));
    let warning = |(key, value)| {
        format!(
            "{key}={value} was set at run time and overrides the configuration file. To remove \
             the override, run `quorumlog config unset {key}`"
        )
    };
    differs.map(warning).collect()
}

/// Returns a warning for each pair of reachable slaves with the same `brokerId`.
fn shared_broker_ids(node: &Naming) -> Vec<String> {
    let group = &node.routing.group;
    let view = group.view().borrow().clone();
    let unreachable = group.disconnected_peers();
    let mut slaves = node.store.nodes();
    slaves.retain(|NodeInfo { node, .. }| {
        view.ready
            && view.members.contains(node)
            && !view.voters.contains(node)
            && !unreachable.contains(node)
    });
    slaves.sort_by_key(|slave| slave.broker_id);
    let same = slaves
        .windows(2)
        .filter(|two| two[0].broker_id == two[1].broker_id);
    let warning = |two: &[NodeInfo]| {
        format!(
            "the slaves at {} and {} both have brokerId={}, so clients find only one of them: \
             give each slave a unique brokerId",
            two[0].address, two[1].address, two[0].broker_id
        )
    };
    same.map(warning).collect()
}

async fn write(node: &Naming, command: &Command) -> bool {
    let deadline = Instant::now() + REPLY_WITHIN;
    node.routing.write(command, deadline).await.is_ok()
}

/// Creates missing system topics and adds missing queues. Returns `false` if a write failed.
async fn ensure_topics(node: &Naming) -> bool {
    for topic in system_topics(&node.live()) {
        let existing = node.store.topic(&topic.name);
        let Some(command) = create_or_grow(topic, existing.as_ref()) else {
            continue;
        };
        if !write(node, &command).await {
            return false;
        }
    }
    true
}

/// Returns the command that creates a system topic or adds queues to it, if one is needed.
///
/// Queues are added when the configuration gains delay levels. They are never removed, because they
/// may hold messages and other nodes may still be configured to use them.
fn create_or_grow(wanted: TopicConfig, existing: Option<&TopicConfig>) -> Option<Command> {
    match existing {
        None => Some(Command::EnsureTopic(wanted)),
        Some(existing) if existing.write_queues < wanted.write_queues => {
            Some(Command::PutTopic(wanted))
        }
        Some(_) => None,
    }
}

/// Returns the configuration of the topic that holds delayed messages, with one queue per level.
pub(crate) fn delay_topic(config: &Config) -> TopicConfig {
    let levels = config.delay_levels.len() as u32;
    TopicConfig::plain(names::SCHEDULE_TOPIC, levels, PERM_READ_WRITE)
}

/// Returns the topics that a broker creates automatically (RocketMQ's `TopicConfigManager`).
fn system_topics(config: &Config) -> Vec<TopicConfig> {
    let template = PERM_READ_WRITE | PERM_INHERIT;
    let mut topics = vec![
        TopicConfig::plain(&names::reply_topic(&config.cluster), 1, PERM_READ_WRITE),
        TopicConfig::plain(names::SELF_TEST_TOPIC, 1, PERM_READ_WRITE),
        TopicConfig::plain(names::OFFSET_MOVED_TOPIC, 1, PERM_READ_WRITE),
        delay_topic(config),
        TopicConfig::plain(names::BENCHMARK_TOPIC, BENCHMARK_QUEUES, PERM_READ_WRITE),
        TopicConfig::plain(&config.broker_name, 1, template),
    ];
    if config.cluster != config.broker_name {
        topics.push(TopicConfig::plain(
            &config.cluster,
            CLUSTER_TOPIC_QUEUES,
            template,
        ));
    }
    let trace = config.trace_topic.iter();
    topics.extend(trace.map(|name| TopicConfig::plain(name, 1, PERM_READ_WRITE)));
    topics.extend(topic_settings::template(names::AUTO_CREATE_TOPIC, config));
    topics
}

/// Returns the addresses and settings that this node announces to the group.
pub(crate) fn node_info(config: &Config) -> NodeInfo {
    let at = |port: u16| format!("{}:{port}", config.broker_host);
    let preferred = match config.preferred_leaders.as_str() {
        "" => "-",
        names => names,
    };
    let mut settings = config.durability_settings.clone();
    settings.push((PREFERRED_LEADER.into(), preferred.into()));
    settings.extend(config.retention.announced());
    settings.extend(support::announced());
    // During a rolling change of `writeFronts`, other nodes still route this node's front. They
    // must not send producers to a closed port.
    let front_port = if config.write_fronts {
        config.front_port
    } else {
        config.listen_port
    };
    NodeInfo {
        node: config.group.node,
        broker_id: config.broker_id(),
        address: at(config.listen_port),
        front_address: at(front_port),
        namesrv_address: at(config.namesrv_port),
        grpc_address: grpc_address(config).map_or_else(String::new, |address| address.to_string()),
        slave_read: config.slave_read,
        settings,
        settings_source: SettingsSource {
            file: config.file_and_owner.clone(),
            note: config.change_note.clone(),
        },
    }
}

/// Returns the address of this node's gRPC port. gRPC routes with several nodes cannot have names.
fn grpc_address(config: &Config) -> Option<SocketAddr> {
    let literal = config.broker_host.trim_matches(['[', ']']).parse();
    let ip = literal.unwrap_or(config.broker_ip.into());
    (config.grpc.port != 0).then_some(SocketAddr::new(ip, config.grpc.port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_topics_are_created_and_grow_but_never_shrink() {
        let levels = |count| TopicConfig::plain(names::SCHEDULE_TOPIC, count, PERM_READ_WRITE);
        let made = Some(Command::EnsureTopic(levels(18)));
        let grown = Some(Command::PutTopic(levels(18)));
        for (existing, command) in [
            (None, made),
            (Some(levels(17)), grown),
            (Some(levels(18)), None),
            (Some(levels(20)), None),
        ] {
            assert_eq!(
                create_or_grow(levels(18), existing.as_ref()),
                command,
                "{existing:?}"
            );
        }
    }
}
