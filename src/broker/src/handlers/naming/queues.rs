//! Looks up the queues of a topic in the whole cluster, for server-side queue assignment, for gRPC
//! routes and for retention.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::select_ok;
use quorumlog_client::{ClientError, Connector, TopicRoute};
use quorumlog_protocol::body::{MessageQueue, RouteBroker};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::permission::PERM_READ;
use tokio::time::timeout;

use super::Naming;
use super::rule::group_of;

pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// Returns the readable queues of a topic on all brokers, or `None` if this node does not know the
/// topic or no external name server responds in time.
pub(crate) async fn read_queues(node: &Naming, topic: &str) -> Option<BTreeSet<MessageQueue>> {
    let own = node.store.topic(topic)?;
    let own = (
        node.config.broker_name.clone(),
        own.perm,
        own.read_queues as i32,
    );
    let others = other_groups(node, topic).await?.into_iter();
    let brokers = others
        .map(|broker| (broker.name, broker.perm as u32, broker.read_queue_nums))
        .chain([own]);
    let readable = brokers.filter(|(_, perm, _)| perm & PERM_READ != 0);
    let queues = readable.flat_map(|(name, _, count)| {
        (0..count)
            .take(QUEUES_MAX as usize)
            .map(move |queue_id| MessageQueue {
                broker_name: name.clone(),
                queue_id,
                topic: topic.to_string(),
            })
    });
    Some(queues.collect())
}

/// Returns whether [`other_groups`] finds any group.
pub(crate) async fn has_other_groups(node: &Naming, topic: &str) -> Option<bool> {
    Some(!other_groups(node, topic).await?.is_empty())
}

/// Returns the other broker groups that serve a topic, or `None` if no external name server
/// responds in time.
pub(super) async fn other_groups(node: &Naming, topic: &str) -> Option<Vec<RouteBroker>> {
    let mut brokers = if node.config.name_servers.is_empty() {
        node.brokers.lock().route(topic)
    } else {
        let config = node.live();
        let servers = config.name_servers.iter();
        let first = select_ok(servers.map(|server| Box::pin(route(node, server, topic))));
        timeout(ANSWER_WITHIN, first).await.ok()?.ok()?.0
    };
    brokers.retain(|broker| is_other_group(node, &broker.name));
    Some(brokers)
}

pub(super) fn is_other_group(node: &Naming, name: &str) -> bool {
    group_of(name) == name && name != node.config.broker_name
}

/// Returns a connector for requests to name servers and other broker groups.
pub(super) fn connector(node: &Naming) -> Connector {
    Connector::new(node.routing.group.env().net.clone(), ANSWER_WITHIN)
}

pub(super) async fn route(
    node: &Naming,
    server: &str,
    topic: &str,
) -> Result<Vec<RouteBroker>, ClientError> {
    match connector(node).connect(server).await?.route(topic).await {
        Err(error) if error.code() == Some(response::TOPIC_NOT_EXIST) => Ok(Vec::new()),
        route => route.map(brokers_of),
    }
}

fn brokers_of(route: TopicRoute) -> Vec<RouteBroker> {
    let by_name = route
        .broker_datas
        .into_iter()
        .map(|broker| (broker.broker_name.clone(), broker));
    let mut by_name = BTreeMap::from_iter(by_name);
    let brokers = route.queue_datas.into_iter().map(|queues| {
        let broker = by_name.remove(&queues.broker_name).unwrap_or_default();
        let addresses = broker.broker_addrs.into_iter();
        RouteBroker {
            name: queues.broker_name,
            cluster: broker.cluster,
            addresses: addresses
                .map(|(id, address)| (id.unsigned_abs(), address))
                .collect(),
            read_queue_nums: queues.read_queue_nums,
            write_queue_nums: queues.write_queue_nums,
            perm: queues.perm as i32,
            topic_sys_flag: 0,
        }
    });
    brokers.collect()
}
