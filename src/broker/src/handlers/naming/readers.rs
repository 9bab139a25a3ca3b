//! Asks the other broker groups which consumer groups read a topic there.
//!
//! Every name server that responds counts, because a restarted name server knows no lost group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use quorumlog_client::{ClientError, ClusterInfo, RawRequest};
use quorumlog_protocol::body::RouteBroker;
use quorumlog_protocol::body::connections::{BEGINNINGS, Beginning, READERS};
use quorumlog_protocol::codes::request;
use serde::Deserialize;
use serde_json::Value;

use super::Naming;
use super::queues::{connector, is_other_group, route};

/// The consumer groups that hold the unread messages of a topic. A group that is known to want no
/// older messages has the time of its start, on this node's wall clock.
type Readers = BTreeMap<String, Option<i64>>;

/// The names of the other broker groups that have a master. Only a master registers its topics.
pub(crate) type BrokerGroups = Arc<BTreeSet<String>>;

/// A series of questions, in which each silent server costs only one timeout.
#[derive(Default)]
pub(crate) struct Inquiry {
    /// The broker groups in the cluster tables, once those have been read.
    groups: Option<BrokerGroups>,
    /// The external name servers that respond.
    name_servers: Vec<String>,
    /// Whether the routes may lack a broker group.
    is_partial: bool,
    silent_groups: BTreeSet<String>,
}

impl Inquiry {
    /// Returns the readers of a topic in the other broker groups, and whether there can be no
    /// further one. RocketMQ and 1.3.0 name no reader.
    pub(crate) async fn readers(&mut self, node: &Naming, topic: &str) -> (Readers, bool) {
        self.groups(node).await;
        // A slave may lack the latest readers.
        let mut masters = BTreeMap::<String, Option<String>>::new();
        for mut group in self.routes(node, topic).await {
            let known = masters.entry(group.name).or_default();
            *known = known.take().or(group.addresses.remove(&0));
        }
        masters.retain(|name, _| is_other_group(node, name));
        let (mut readers, mut is_complete) = (Readers::new(), !self.is_partial);
        for (name, master) in masters {
            if let Some(master) = master.filter(|_| !self.silent_groups.contains(&name))
                && let Ok(found) = ask(node, &master, topic).await
            {
                for (group, since) in found {
                    let earliest = readers.entry(group).or_insert(since);
                    *earliest = since.min(*earliest);
                }
            } else {
                self.silent_groups.insert(name);
                is_complete = false;
            }
        }
        (readers, is_complete)
    }

    /// Returns the broker groups that were listed when this series began.
    pub(crate) async fn groups(&mut self, node: &Naming) -> BrokerGroups {
        if let Some(groups) = &self.groups {
            return groups.clone();
        }
        let mut names = if node.config.name_servers.is_empty() {
            let brokers = node.brokers.lock().brokers().into_iter();
            let masters = brokers.filter(|broker| broker.addresses.contains_key(&0));
            masters.map(|broker| broker.name).collect()
        } else {
            self.read_tables(node).await
        };
        names.retain(|name| is_other_group(node, name));
        self.groups.insert(Arc::new(names)).clone()
    }

    /// Returns the brokers in the routes of all name servers.
    async fn routes(&mut self, node: &Naming, topic: &str) -> Vec<RouteBroker> {
        if node.config.name_servers.is_empty() {
            let registry = node.brokers.lock();
            let lost = registry.lost();
            let mut lost = lost.iter().filter_map(|entry| entry.rsplit_once('/'));
            self.is_partial = lost.any(|(cluster, name)| is_neighbour(node, cluster, name));
            return registry.route(topic);
        }
        let servers = std::mem::take(&mut self.name_servers);
        let routes = join_all(servers.iter().map(|server| route(node, server, topic))).await;
        let responses = servers.into_iter().zip(routes);
        let responses = responses.filter_map(|(server, route)| Some((server, route.ok()?)));
        let (servers, routes): (Vec<_>, Vec<_>) = responses.unzip();
        self.is_partial |= servers.is_empty();
        self.name_servers = servers;
        routes.into_iter().flatten().collect()
    }

    /// Returns the brokers that have a master at any external name server.
    async fn read_tables(&mut self, node: &Naming) -> BTreeSet<String> {
        let ask = async |server: String| {
            let connection = connector(node).connect(&server).await.ok()?;
            Some((server, connection.cluster_info().await.ok()?))
        };
        let tables = join_all(node.live().name_servers.clone().into_iter().map(ask)).await;
        let (servers, tables): (Vec<_>, Vec<_>) = tables.into_iter().flatten().unzip();
        self.is_partial = lost(&tables).any(|(cluster, name)| is_neighbour(node, cluster, name));
        self.name_servers = servers;
        let brokers = tables.into_iter().flat_map(|table| table.broker_addr_table);
        let masters = brokers.filter(|(_, broker)| broker.broker_addrs.contains_key(&0));
        masters.map(|(name, _)| name).collect()
    }
}

fn is_neighbour(node: &Naming, cluster: &str, name: &str) -> bool {
    cluster == node.config.cluster && is_other_group(node, name)
}

/// Returns the cluster and the name of each group that one name server has lost, and none has.
fn lost(tables: &[ClusterInfo]) -> impl Iterator<Item = &(String, String)> {
    let is_listed = |name| {
        tables
            .iter()
            .any(|it| it.broker_addr_table.contains_key(name))
    };
    let lost = tables.iter().flat_map(|table| &table.lost_brokers);
    lost.filter(move |(_, name)| !is_listed(name))
}

async fn ask(node: &Naming, address: &str, topic: &str) -> Result<Readers, ClientError> {
    let query = RawRequest::new(request::QUERY_TOPIC_CONSUME_BY_WHO)
        .with("topic", topic)
        .with(READERS, true);
    let connection = connector(node).connect(address).await?;
    let now_ms = node.wall_time_ms();
    let mut body: Value = connection.call(&query).await?.json()?;
    let names: Vec<String> = serde_json::from_value(body[READERS].take()).unwrap_or_default();
    let clock = node.store.clock();
    let time_ms = |it: Beginning| it.time_ms(now_ms, clock.has_stepped_since(it.wall_ms));
    let reader = |name: String| {
        let beginning = Beginning::deserialize(&body[BEGINNINGS][&name]).ok();
        (name, beginning.map(time_ms))
    };
    Ok(names.into_iter().map(reader).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_lost_if_one_name_server_says_so_and_none_lists_it() {
        let (restarted, mut remembers, mut lists) =
            <(ClusterInfo, ClusterInfo, ClusterInfo)>::default();
        remembers.lost_brokers.push(("c".into(), "a".into()));
        lists.broker_addr_table.entry("a".into()).or_default();
        let tables = [restarted, remembers, lists];
        assert_eq!([1, 2, 3].map(|end| lost(&tables[..end]).count()), [0, 1, 0]);
    }
}
