//! Computes the local group's topic routes with [`rule`]. Pure functions, without I/O.
//!
//! A route has the group's broker name, which points at the leader, and one write front per voter.
//! A write front is a write-only broker alias that forwards to the leader, so that a producer's
//! retry reaches a live node.
//!
//! All fronts but one offer all n write queues of the topic, at the addresses of the followers. A
//! selector of the form `hash % routeSize` therefore chooses the queue `hash % n`, as on RocketMQ.
//! An election changes only addresses.
//!
//! With a group address (`brokerGroupAddress`), a route has only that address and never changes.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_api::GrpcAddresses;
use quorumlog_config::Config;
use quorumlog_protocol::body::{RouteBroker, TopicRoute};
use quorumlog_protocol::names::{self, FRONT};
use quorumlog_protocol::permission::{PERM_INHERIT, PERM_READ, PERM_WRITE};
use quorumlog_raft::{NodeId, View, is_remote};
use quorumlog_store::{NodeInfo, TopicConfig};

use super::registry::Membership;
use super::rule::{self, Condition, Follower, Front, LEADER_ID, Leader, Queues};
use crate::handlers::context::topic_settings::is_ordered;

/// The inputs of a route computation.
#[derive(Clone, Copy)]
pub(super) struct RouteInputs<'a> {
    pub config: &'a Config,
    pub view: &'a View,
    pub nodes: &'a BTreeMap<NodeId, NodeInfo>,
    /// Nodes that this node has not reached for three seconds, except a leader that works.
    pub unreachable: &'a BTreeSet<NodeId>,
    /// The unreachable nodes that are known not to be running.
    pub stopped: &'a BTreeSet<NodeId>,
    /// While a leader works, the other nodes that are unreachable, are not ready for writes, or
    /// are in maintenance.
    pub cut_off: &'a BTreeSet<NodeId>,
    /// While a leader works, the other nodes that are in maintenance.
    pub drained: &'a BTreeSet<NodeId>,
}

impl RouteInputs<'_> {
    /// Returns the route of a topic, sorted by broker name, or `None` if the topic does not exist
    /// or no node's address is known yet.
    ///
    /// `known` is the topic's stored configuration. For a retry topic, `group_known` is true if its
    /// consumer group exists.
    pub fn topic(
        &self,
        name: &str,
        known: Option<&TopicConfig>,
        group_known: bool,
    ) -> Option<TopicRoute> {
        // RocketMQ's proxy finds a broker's address in the route of the topic with the same name.
        if known.is_none()
            && self.uses_fronts()
            && name.contains(FRONT)
            && let Some(front) = self
                .fronts(&TopicConfig::plain(name, 1, PERM_WRITE))
                .find(|front| front.name == name)
        {
            return Some(TopicRoute {
                brokers: vec![front],
            });
        }
        let expected;
        let topic = match known {
            Some(_) if !self.is_routed(name) => None,
            Some(topic) => Some(topic),
            None => {
                expected = self.expected(name, group_known);
                expected.as_ref()
            }
        }?;
        let mut group = self.group()?;
        group.read_queue_nums = queues(topic.read_queues);
        group.write_queue_nums = queues(topic.write_queues);
        group.perm = self.permitted(topic.perm) as i32;
        group.topic_sys_flag = topic.sys_flag;
        let mut brokers = vec![group];
        if self.has_fronts(topic) {
            brokers.extend(self.fronts(topic));
        }
        rule::merge(brokers)
    }

    /// Returns whether a stored topic has a route. The template outlasts `autoCreateTopicEnable`.
    pub fn is_routed(&self, name: &str) -> bool {
        name != names::AUTO_CREATE_TOPIC || self.config.auto_create_topic
    }

    /// Returns a topic's permissions, restricted by `brokerPermission`.
    pub fn permitted(&self, perm: u32) -> u32 {
        perm & (self.config.permission | PERM_INHERIT)
    }

    /// Returns the configuration of a topic that does not exist yet but will be created soon.
    ///
    /// A client asks for its retry topic before the heartbeat that creates the consumer group, and
    /// then not for another 30 s. The template for automatically created topics is written by the
    /// first leader.
    fn expected(&self, name: &str, group_known: bool) -> Option<TopicConfig> {
        let topic = |queues, perm| TopicConfig::plain(name, queues, perm);
        if name == names::AUTO_CREATE_TOPIC && self.config.auto_create_topic {
            let perm = PERM_READ | PERM_WRITE | PERM_INHERIT;
            return Some(topic(self.config.default_topic_queues, perm));
        }
        let group = names::group_of(name).filter(|_| names::is_retry_topic(name))?;
        let expected = group_known || self.config.auto_create_group;
        (expected && names::check_group(group).is_ok()).then(|| topic(1, PERM_READ | PERM_WRITE))
    }

    /// Returns the entry for the group's broker name: the leader as broker 0, and the listed
    /// followers under their own ids. Returns `None` if no node's address is known.
    ///
    /// A leader that may have been replaced and has `slaveReadEnable` lists only itself, under its
    /// own id. Producers then use the write fronts, and consumers read committed messages here.
    ///
    /// A remote replica lists only itself, as broker 0, so that its clients stay at its site.
    fn group(&self) -> Option<RouteBroker> {
        let own = self.nodes.get(&self.view.node);
        if self.config.is_remote() {
            return Some(self.entry(BTreeMap::from([(LEADER_ID, own?.address.clone())])));
        }
        let (leader, followers) = match own.filter(|own| own.slave_read && self.may_be_replaced()) {
            Some(own) => (None, BTreeSet::from([own.node])),
            None => (Some(self.leader()?), &self.members() - self.unavailable()),
        };
        let followers = followers
            .iter()
            .filter(|id| leader.is_none_or(|leader| leader.node != **id))
            .filter_map(|id| self.nodes.get(id))
            .map(|node| Follower {
                id: node.broker_id,
                address: &node.address,
                is_listed: self.lists_follower(node, self.cut_off.contains(&node.node)),
            });
        let leader = leader.map(|node| Leader {
            address: &node.address,
            is_serving: true,
        });
        let group_address = self.config.group_address.as_deref();
        Some(self.entry(rule::addresses(group_address, leader, followers)))
    }

    /// Returns [`Follower::is_listed`] for a node. As in RocketMQ, routes list every slave,
    /// unless it is in maintenance.
    ///
    /// The next leader must know all consumers, or the first consumer to find it takes all queues.
    /// Consumers send heartbeats only to the addresses in their routes, and a route can lack
    /// fronts. A client keeps one list of addresses for a broker name, so all topics list them.
    pub fn lists_follower(&self, node: &NodeInfo, is_cut_off: bool) -> bool {
        !self.drained.contains(&node.node) && (self.config.is_master_slave() || !is_cut_off)
    }

    /// Returns the membership that this node registers while it leads.
    pub fn membership(&self) -> Membership {
        let members = self
            .members()
            .into_iter()
            .filter_map(|id| self.nodes.get(&id));
        Membership {
            addresses: members.map(|node| node.address.clone()).collect(),
            fronts: self
                .voter_fronts()
                .into_iter()
                // A name server could not drain the last node that still registers a front.
                .filter(|_| self.uses_fronts())
                .map(|front| front.name)
                .collect(),
            leader_front: self.front_name(self.view.node),
        }
    }

    /// Returns the entries of the cluster table. Tools look up every broker name of a route there,
    /// so it includes the write fronts.
    pub fn cluster_entries(&self) -> Vec<RouteBroker> {
        let mut entries = vec![self.cluster_entry()];
        if self.uses_fronts() && self.voters().len() > 1 {
            entries.extend(self.fronts(&TopicConfig::plain("", 0, 0)));
        }
        entries
    }

    /// Returns the group's entry in the cluster table. Operators read broker 0 there as "this node
    /// leads", so unlike a route it has no broker 0 unless a leader and a majority are reachable.
    pub fn cluster_entry(&self) -> RouteBroker {
        let leader = self.view.leader;
        let leader = leader.filter(|id| self.reaches_majority() && !self.unreachable.contains(id));
        let others = self.members().into_iter();
        let others = others.filter(|id| !self.unavailable().contains(id));
        // This node comes last, so it keeps its id if an unreachable master has the same number.
        let listed = others.chain([self.view.node]);
        let addresses = listed.filter_map(|id| self.nodes.get(&id)).map(|node| {
            let leads = leader == Some(node.node);
            let id = if leads { LEADER_ID } else { node.broker_id };
            (id, node.address.clone())
        });
        self.entry(addresses.collect())
    }

    fn entry(&self, addresses: BTreeMap<u64, String>) -> RouteBroker {
        RouteBroker {
            name: self.config.broker_name.clone(),
            cluster: self.config.cluster.clone(),
            addresses,
            read_queue_nums: 0,
            write_queue_nums: 0,
            perm: 0,
            topic_sys_flag: 0,
        }
    }

    /// Returns the gRPC addresses of the group.
    pub fn grpc_addresses(&self) -> GrpcAddresses {
        if self.config.is_remote() {
            let all = self.grpc_addresses_of(&BTreeSet::from([self.view.node]));
            let reachable = all.clone();
            return GrpcAddresses { all, reachable };
        }
        let avoided = self.unavailable() | self.cut_off;
        GrpcAddresses {
            all: self.grpc_addresses_of(&self.members()),
            reachable: self.grpc_addresses_of(&(&self.members() - &avoided)),
        }
    }

    fn grpc_addresses_of(&self, members: &BTreeSet<NodeId>) -> Vec<String> {
        let nodes = members.iter().filter_map(|id| self.nodes.get(id));
        let addresses = nodes
            .map(|node| node.grpc_address.clone())
            .filter(|address| !address.is_empty());
        let group_host = self
            .config
            .group_address
            .as_ref()
            .and_then(|address| address.rsplit_once(':'));
        match (group_host, self.config.grpc.port) {
            (None, _) => addresses.collect(),
            (Some(_), 0) => Vec::new(),
            (Some((host, _)), port) => vec![format!("{host}:{port}")],
        }
    }

    /// Returns the members of the group, or the voters until the membership is known.
    fn members(&self) -> BTreeSet<NodeId> {
        if self.view.members.is_empty() {
            self.voters()
        } else {
            let members = self.view.members.iter().copied();
            members.filter(|node| !is_remote(*node)).collect()
        }
    }

    /// Returns whether this node is connected to a majority of the voters, or was so recently.
    pub fn reaches_majority(&self) -> bool {
        let voters = self.voters();
        voters.difference(self.unreachable).count() > voters.len() / 2
    }

    /// Returns whether this node has been unable to forward requests to a leader for some time.
    pub fn is_cut_off(&self) -> bool {
        let leader = self.view.leader.or(self.view.last_leader);
        self.cut_off.contains(&self.view.node)
            || !self.reaches_majority()
            || leader.is_some_and(|id| self.unreachable.contains(&id))
    }

    /// Returns whether producers should not use this node's front: the node leads, or a working
    /// leader can serve them better. The last node keeps its front, which returns the refusals.
    pub fn has_idle_front(&self) -> bool {
        let leads = self.view.leader == Some(self.view.node) && self.reaches_majority();
        leads || self.cut_off.contains(&self.view.node)
    }

    fn uses_fronts(&self) -> bool {
        self.config.write_fronts && self.config.group_address.is_none()
    }

    /// Returns the node to list as broker 0.
    ///
    /// The order of preference is the current leader, the previous leader (during an election),
    /// this node, and any voter. Any of them will do, because followers forward requests. Stopped
    /// nodes are skipped, and so is this node if it may have been replaced as the leader.
    fn leader(&self) -> Option<&NodeInfo> {
        let view = self.view;
        let replaced = self.may_be_replaced();
        let candidates = [view.leader, view.last_leader, Some(view.node)];
        let candidates = candidates.into_iter().flatten().chain(self.voters());
        let candidates = candidates.filter(|id| !self.stopped.contains(id));
        let mut candidates = candidates.filter(|id| !replaced || *id != view.node);
        let named = candidates.find_map(|id| self.nodes.get(&id));
        named.or_else(|| self.nodes.get(&view.node))
    }

    /// Returns whether this node was the last leader, but cannot reach a majority of voters that
    /// may still be running. Those voters may have elected another leader.
    fn may_be_replaced(&self) -> bool {
        let voters = self.voters();
        let elsewhere = self.unreachable.difference(self.stopped);
        let elsewhere = elsewhere.filter(|node| voters.contains(node)).count();
        self.view.leader.or(self.view.last_leader) == Some(self.view.node)
            && elsewhere > voters.len() / 2
    }

    /// Returns the voters of the Raft membership, or the configured peers until that is known.
    pub(super) fn voters(&self) -> BTreeSet<NodeId> {
        if self.view.voters.is_empty() {
            self.config.group.peers.keys().copied().collect()
        } else {
            self.view.voters.iter().copied().collect()
        }
    }

    /// Returns whether the topic's route has write fronts. Only topics that ordinary producers
    /// write to have them, and only in a group with more than one voter.
    pub fn has_fronts(&self, topic: &TopicConfig) -> bool {
        let name = topic.name.as_str();
        let own = [&self.config.cluster, &self.config.broker_name];
        self.uses_fronts() && self.voters().len() > 1
            && topic.perm & PERM_WRITE != 0
            && topic.write_queues > 0
            // An ordered send is not retried under another name, so a front could only fail it.
            && !is_ordered(topic)
            && !names::is_retry_topic(name)
            && !names::is_dlq_topic(name)
            // A producer derives the queues of a topic that does not exist yet from the template.
            && (name == names::AUTO_CREATE_TOPIC || !names::is_system_topic(name))
            && !own.iter().any(|own| *own == name)
    }

    /// Returns one write front per voter, with the queues of [`rule::front_queues`].
    fn fronts(&self, topic: &TopicConfig) -> impl Iterator<Item = RouteBroker> {
        let fronts = self.voter_fronts();
        let spare = fronts.iter().map(|front| &*front.name).min();
        let spare = spare.unwrap_or_default();
        // If this node may have been replaced, all other nodes are unreachable. Without a front
        // here, producers could get only timeouts instead of its refusals.
        let leader = self.view.leader.or(self.view.last_leader);
        let leader = leader.filter(|_| !self.may_be_replaced());
        let leader = leader.or_else(|| Some(self.leader()?.node));
        let leaders = leader.map(|node| self.front_name(node));
        let leaders = leaders.filter(|name| fronts.iter().any(|front| front.name == *name));
        let all = Queues {
            read: topic.read_queues,
            write: topic.write_queues,
        };
        let entries = fronts.iter().map(|front| {
            let offered = if topic.name == front.name {
                all
            } else {
                rule::front_queues(&topic.name, topic.perm, all, front.name == spare)
            };
            let home = rule::home_of(&front.name, spare, leaders.as_deref().unwrap_or(spare));
            let serving = rule::serving_front(home, &fronts).unwrap_or(front);
            RouteBroker {
                name: front.name.clone(),
                cluster: self.config.cluster.clone(),
                addresses: BTreeMap::from([(LEADER_ID, serving.address.to_string())]),
                read_queue_nums: queues(offered.read),
                write_queue_nums: queues(offered.write),
                perm: self.permitted(PERM_WRITE) as i32,
                topic_sys_flag: topic.sys_flag,
            }
        });
        entries.collect::<Vec<_>>().into_iter()
    }

    fn voter_fronts(&self) -> Vec<Front<'_>> {
        let nodes = self
            .voters()
            .into_iter()
            .filter_map(|voter| self.nodes.get(&voter));
        let fronts = nodes.map(|node| Front {
            name: self.front_name(node.node),
            address: &node.front_address,
            condition: self.condition(node.node),
            leads: self.view.leader == Some(node.node),
        });
        fronts.collect()
    }

    fn condition(&self, node: NodeId) -> Condition {
        if self.unavailable().contains(&node) {
            Condition::Unreachable
        } else if self.cut_off.contains(&node) {
            Condition::CutOff
        } else if self.unreachable.contains(&node) {
            Condition::Unknown
        } else {
            Condition::Serving
        }
    }

    /// Returns the nodes that routes avoid. If this node reaches no majority, it may be the node
    /// that is partitioned, so only the nodes known to be stopped are avoided.
    fn unavailable(&self) -> &BTreeSet<NodeId> {
        if self.reaches_majority() {
            self.unreachable
        } else {
            self.stopped
        }
    }

    /// Returns the broker name of a node's write front.
    pub fn front_name(&self, node: NodeId) -> String {
        let broker = &self.config.broker_name;
        match self.config.group.names.get(&node) {
            Some(name) => format!("{broker}{FRONT}{name}"),
            None => format!("{broker}{FRONT}{node}"),
        }
    }
}

fn queues(count: u32) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests;
