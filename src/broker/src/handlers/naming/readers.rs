//! Asks the other broker groups which consumer groups read a topic there.

use std::collections::BTreeSet;

use futures_util::future::select_ok;
use quorumlog_client::{ClientError, RawRequest};
use quorumlog_protocol::body::RouteBroker;
use quorumlog_protocol::body::connections::READERS;
use quorumlog_protocol::codes::request;
use serde_json::Value;
use tokio::time::timeout;

use super::Naming;
use super::queues::{ANSWER_WITHIN, connector, other_groups};

/// A series of questions, in which each silent server costs only one timeout.
#[derive(Default)]
pub(crate) struct Inquiry {
    /// Whether the routes lack a broker group, once the name servers have been asked.
    lacks_a_group: Option<bool>,
    are_name_servers_silent: bool,
    silent_groups: BTreeSet<String>,
}

impl Inquiry {
    /// Returns the other broker groups that serve a topic, and whether no further one can have it.
    pub(crate) async fn other_groups(
        &mut self,
        node: &Naming,
        topic: &str,
    ) -> (Vec<RouteBroker>, bool) {
        if !self.are_name_servers_silent {
            if self.lacks_a_group.is_none() {
                self.lacks_a_group = has_lost_group(node).await;
            }
            if let Some(lacks_a_group) = self.lacks_a_group
                && let Some(mut groups) = other_groups(node, topic).await
            {
                groups.retain(|group| !group.addresses.is_empty());
                return (groups, !lacks_a_group);
            }
        }
        self.are_name_servers_silent = true;
        (Vec::new(), false)
    }

    /// Returns the readers of a topic in `groups` that have consumed no message from `since_ms` on,
    /// and whether all of those groups have responded. RocketMQ and 1.3.0 name no reader.
    pub(crate) async fn readers(
        &mut self,
        node: &Naming,
        groups: &[RouteBroker],
        topic: &str,
        since_ms: i64,
    ) -> (Vec<String>, bool) {
        let query = RawRequest::new(request::QUERY_TOPIC_CONSUME_BY_WHO)
            .with("topic", topic)
            .with(READERS, since_ms);
        let ask = async |address: &String| -> Result<Vec<String>, ClientError> {
            let connection = connector(node).connect(address).await?;
            let mut body: Value = connection.call(&query).await?.json()?;
            Ok(serde_json::from_value(body[READERS].take()).unwrap_or_default())
        };
        let (mut readers, mut is_complete) = (BTreeSet::new(), true);
        for group in groups {
            let asks = group.addresses.values().map(|to| Box::pin(ask(to)));
            if !self.silent_groups.contains(&group.name)
                && let Ok((found, _)) = select_ok(asks).await
            {
                readers.extend(found);
            } else {
                self.silent_groups.insert(group.name.clone());
                is_complete = false;
            }
        }
        (Vec::from_iter(readers), is_complete)
    }
}

/// Returns whether the name servers have lost another broker group of this node's cluster, or `None`
/// if none of them responds in time.
async fn has_lost_group(node: &Naming) -> Option<bool> {
    let is_other = |(cluster, name): (&str, &str)| {
        cluster == node.config.cluster && name != node.config.broker_name
    };
    if node.config.name_servers.is_empty() {
        let lost = node.brokers.lock().lost();
        let mut lost = lost.iter().filter_map(|entry| entry.rsplit_once('/'));
        return Some(lost.any(is_other));
    }
    let ask = async |server: &String| connector(node).connect(server).await?.cluster_info().await;
    let config = node.live();
    let first = select_ok(config.name_servers.iter().map(|to| Box::pin(ask(to))));
    let (info, _) = timeout(ANSWER_WITHIN, first).await.ok()?.ok()?;
    let mut lost = info.lost_brokers.iter();
    Some(lost.any(|(cluster, name)| is_other((cluster, name))))
}
