//! What a node does by itself: the system's own topics, and telling the group how clients reach it.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::WriteKind;
use tokio::time::Instant;

use crate::broker::context::node::Node;
use crate::cluster::request::REPLY_WITHIN;
use crate::cluster::wait_for_change;
use crate::config::Config;
use crate::protocol::names;
use crate::protocol::permission::{PERM_INHERIT, PERM_READ_WRITE};
use crate::store::{Command, NodeInfo, TopicConfig};

/// How long until the next look while something is to be done, and when all is done.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
const LOOK_AROUND: Duration = Duration::from_secs(5);
/// Queues of the topic that is named after the cluster (RocketMQ).
const CLUSTER_TOPIC_QUEUES: u32 = 16;
const BENCHMARK_QUEUES: u32 = 1024;

/// Runs until the process ends.
pub(crate) async fn run(node: Arc<Node>) {
    let mut view = node.cluster.group.view();
    let mine = node_info(&node.config);
    node.cluster.clock.becomes_known().await;
    let mut warned = Vec::new();
    loop {
        view.borrow_and_update();
        let announced = node.store.nodes().contains(&mine) || announce(&node, &mine).await;
        let done =
            announced && (!node.cluster.accepts(WriteKind::State) || ensure_topics(&node).await);
        let warnings = [shared_broker_ids(&node), overridden_keys(&node)].concat();
        for warning in warnings.iter().filter(|new| !warned.contains(*new)) {
            tracing::warn!("{warning}");
        }
        warned = warnings;
        let wait = if done { LOOK_AROUND } else { LOOK_AGAIN };
        wait_for_change(&mut view, wait).await;
    }
}

/// A sentence for each key whose value is not that of this node's file.
fn overridden_keys(node: &Node) -> Vec<String> {
    let changes = node.store.settings(|settings| settings.config.clone());
    let differs = changes
        .iter()
        .filter(|(key, value)| node.config.values().get(*key) != Some(*value));
    let warning = |(key, value)| {
        format!(
            "{key}={value} was set by request, and counts in place of the file until `mqadmin updateBrokerConfig -k {key} -v ''`"
        )
    };
    differs.map(warning).collect()
}

/// A sentence for each two slaves that clients know by the same id.
fn shared_broker_ids(node: &Node) -> Vec<String> {
    let group = &node.cluster.group;
    let view = group.view().borrow().clone();
    let silent = group.silent(Duration::from_nanos(1));
    let mut slaves = node.store.nodes();
    slaves.retain(|NodeInfo { node, .. }| {
        view.ready
            && view.members.contains(node)
            && !view.voters.contains(node)
            && !silent.contains(node)
    });
    slaves.sort_by_key(|slave| slave.broker_id);
    let same = slaves
        .windows(2)
        .filter(|two| two[0].broker_id == two[1].broker_id);
    let warning = |two: &[NodeInfo]| {
        format!(
            "the slaves at {} and {} both have brokerId={}, so clients find only one of them: give one another brokerId",
            two[0].address, two[1].address, two[0].broker_id
        )
    };
    same.map(warning).collect()
}

/// Tells the group what this node says of itself. `false`: try again later.
async fn announce(node: &Node, mine: &NodeInfo) -> bool {
    let command = Command::AnnounceNode(mine.clone());
    write(node, &command).await
}

async fn write(node: &Node, command: &Command) -> bool {
    let deadline = Instant::now() + REPLY_WITHIN;
    node.cluster.write(command, deadline).await.is_ok()
}

/// Makes what the system's topics lack; `false` if something could not be made now.
async fn ensure_topics(node: &Node) -> bool {
    for topic in system_topics(&node.live()) {
        let there = node.store.topic(&topic.name);
        let Some(command) = lacking(topic, there.as_ref()) else {
            continue;
        };
        if !write(node, &command).await {
            return false;
        }
    }
    true
}

/// What makes a system topic, or gives it the queues that it lacks: the configuration may have more delay levels
/// than before. None is taken away: it may hold messages, and other nodes may be configured for it still.
fn lacking(wanted: TopicConfig, there: Option<&TopicConfig>) -> Option<Command> {
    match there {
        None => Some(Command::EnsureTopic(wanted)),
        Some(there) if there.write_queues < wanted.write_queues => Some(Command::PutTopic(wanted)),
        Some(_) => None,
    }
}

/// Where delayed messages wait, a queue for each level.
pub(crate) fn delay_topic(config: &Config) -> TopicConfig {
    let levels = config.delay_levels.len() as u32;
    TopicConfig::plain(names::SCHEDULE_TOPIC, levels, PERM_READ_WRITE)
}

/// The topics that exist without anybody asking for them (remoting-protocol 6.2).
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
    topics.extend(crate::broker::context::topic_settings::template(
        names::AUTO_CREATE_TOPIC,
        config,
    ));
    topics
}

/// How clients reach this node.
pub(crate) fn node_info(config: &Config) -> NodeInfo {
    let at = |port: u16| format!("{}:{port}", config.broker_host);
    NodeInfo {
        node: config.group.node,
        broker_id: config.broker_id(),
        address: at(config.listen_port),
        front_address: at(config.front_port),
        namesrv_address: at(config.namesrv_port),
        slave_read: config.slave_read,
        settings: config.durability_settings.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_topics_are_made_and_grow_but_never_shrink() {
        let levels = |count| TopicConfig::plain(names::SCHEDULE_TOPIC, count, PERM_READ_WRITE);
        let made = Some(Command::EnsureTopic(levels(18)));
        let grown = Some(Command::PutTopic(levels(18)));
        for (there, command) in [
            (None, made),
            (Some(levels(17)), grown),
            (Some(levels(18)), None),
            (Some(levels(20)), None),
        ] {
            assert_eq!(lacking(levels(18), there.as_ref()), command, "{there:?}");
        }
    }
}
