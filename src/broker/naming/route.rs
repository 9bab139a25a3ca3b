//! What a route is: the group's broker name at its leader, and a write front for every voter. Decisions
//! only.
//!
//! The names of a route never change with leadership, so that a producer's queue selector maps a key to the
//! same queue before, during and after a failover; only addresses move: that behind the group's own name, and that of
//! a silent node's front.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_raft::{NodeId, View};

use crate::config::Config;
use crate::protocol::body::RouteBroker;
use crate::protocol::names::{self, FRONT};
use crate::protocol::permission::{PERM_INHERIT, PERM_READ, PERM_WRITE};
use crate::store::{NodeInfo, TopicConfig};

/// The address that producers send to, and consumers pull from.
const LEADER_ID: u64 = 0;

/// What a route depends on.
#[derive(Clone, Copy)]
pub struct RouteInputs<'a> {
    pub config: &'a Config,
    pub view: &'a View,
    pub nodes: &'a BTreeMap<NodeId, NodeInfo>,
    /// Nodes that this one has not reached for a while.
    pub silent: &'a BTreeSet<NodeId>,
    /// Those of them that certainly do not run.
    pub stopped: &'a BTreeSet<NodeId>,
}

/// The broker names of a topic, sorted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicRoute(pub Vec<RouteBroker>);

impl RouteInputs<'_> {
    /// The route of a topic; `None` when there is no such topic, or no node's address is known yet.
    /// `group_known`: for a retry topic, its group exists.
    pub fn topic(
        &self,
        name: &str,
        known: Option<&TopicConfig>,
        group_known: bool,
    ) -> Option<TopicRoute> {
        // RocketMQ's proxy finds a broker's address in the route of the topic that bears its name.
        if known.is_none() && self.config.write_fronts && front_node(self.config, name).is_some() {
            let front = self.fronts(0).find(|front| front.name == name)?;
            return Some(TopicRoute(vec![front]));
        }
        let made_up;
        let topic = match known {
            Some(_) if name == names::AUTO_CREATE_TOPIC && !self.config.auto_create_topic => None,
            Some(topic) => Some(topic),
            None => {
                made_up = self.expected(name, group_known);
                made_up.as_ref()
            }
        }?;
        let mut group = self.group(|node| node.slave_read)?;
        group.read_queue_nums = queues(topic.read_queues);
        group.write_queue_nums = queues(topic.write_queues);
        group.perm = self.permitted(topic.perm) as i32;
        group.topic_sys_flag = topic.sys_flag;
        let mut brokers = vec![group];
        if self.has_fronts(topic) {
            brokers.extend(self.fronts(topic.sys_flag));
        }
        brokers.sort_by(|a, b| a.name.cmp(&b.name));
        Some(TopicRoute(brokers))
    }

    /// What `brokerPermission` leaves of a topic's permissions.
    pub fn permitted(&self, perm: u32) -> u32 {
        perm & (self.config.permission | PERM_INHERIT)
    }

    /// Topics that are about to be: a retry topic is asked for before the heartbeat that makes its group,
    /// and then only 30 s later; the template of new topics is made by the first leader.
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

    /// The group's own broker name: the leader as 0, and the followers that are shown under their own ids. `None` before any
    /// node's address is known.
    ///
    /// A leader that others may have replaced names nobody as 0 if it serves pulls: producers then take the write fronts, and
    /// consumers read here what is committed.
    pub fn group(&self, is_shown: fn(&NodeInfo) -> bool) -> Option<RouteBroker> {
        let own = self.nodes.get(&self.view.node);
        let replaced = self.may_be_replaced();
        let addresses = match own.filter(|own| replaced && own.slave_read) {
            Some(own) => BTreeMap::from([(own.broker_id, own.address.clone())]),
            None => self.leader_and_followers(is_shown)?,
        };
        Some(RouteBroker {
            name: self.config.broker_name.clone(),
            cluster: self.config.cluster.clone(),
            addresses,
            read_queue_nums: 0,
            write_queue_nums: 0,
            perm: 0,
            topic_sys_flag: 0,
        })
    }

    fn leader_and_followers(
        &self,
        is_shown: fn(&NodeInfo) -> bool,
    ) -> Option<BTreeMap<u64, String>> {
        let leader = self.leader()?;
        let members = if self.view.members.is_empty() {
            self.voters()
        } else {
            self.view.members.iter().copied().collect()
        };
        let followers = members
            .into_iter()
            .filter(|member| *member != leader.node && !self.gone().contains(member));
        let mut addresses: BTreeMap<u64, String> = followers
            .filter_map(|member| self.nodes.get(&member))
            .filter(|node| is_shown(node))
            .map(|node| (node.broker_id, node.address.clone()))
            .collect();
        addresses.insert(LEADER_ID, leader.address.clone());
        Some(addresses)
    }

    /// Who is named as the leader: the one there is, while an election runs the last one, and before any is
    /// known this node, or any other: it passes on what it gets. Not one that does not run, nor this one when others may
    /// lead.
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

    /// Whether this node leads and cannot reach so many others that they may have elected another one.
    pub fn may_be_replaced(&self) -> bool {
        let voters = self.voters();
        let elsewhere = self.silent.difference(self.stopped);
        let elsewhere = elsewhere.filter(|node| voters.contains(node)).count();
        self.view.leader == Some(self.view.node) && elsewhere > voters.len() / 2
    }

    /// The voters as Raft knows them, as configured until it does.
    fn voters(&self) -> BTreeSet<NodeId> {
        if self.view.voters.is_empty() {
            self.config.group.peers.keys().copied().collect()
        } else {
            self.view.voters.iter().copied().collect()
        }
    }

    /// Fronts are for what ordinary producers write to. A single broker needs none.
    pub fn has_fronts(&self, topic: &TopicConfig) -> bool {
        let name = topic.name.as_str();
        let own = [&self.config.cluster, &self.config.broker_name];
        self.config.write_fronts
            && self.voters().len() > 1
            && topic.perm & PERM_WRITE != 0
            && topic.write_queues > 0
            && !names::is_retry_topic(name)
            && !names::is_dlq_topic(name)
            // The template counts: from it a producer makes the queues of a topic that is not there yet.
            && (name == names::AUTO_CREATE_TOPIC || !names::is_system_topic(name))
            && !own.iter().any(|own| *own == name)
    }

    /// One write-only broker name for every voter, with a single queue. Without read permission no client
    /// puts it among the queues to consume; the one read queue is for Java, which takes the smaller number
    /// of both for topics that do not exist yet.
    ///
    /// A client that connects to a machine that is off waits for all the time that a send has, and does so again
    /// with the next one: the front of a silent node keeps its name, and is found at another node.
    fn fronts(&self, topic_sys_flag: i32) -> impl Iterator<Item = RouteBroker> {
        let voters = self.voters().into_iter();
        let nodes = voters.filter_map(|voter| self.nodes.get(&voter));
        nodes.map(move |node| RouteBroker {
            name: self.front_name(node.node),
            cluster: self.config.cluster.clone(),
            addresses: BTreeMap::from([(
                LEADER_ID,
                self.substitute_for(node).front_address.clone(),
            )]),
            read_queue_nums: 1,
            write_queue_nums: 1,
            perm: self.permitted(PERM_WRITE) as i32,
            topic_sys_flag,
        })
    }

    /// The next voter that is not silent, if this node is silent; another one than the leader, if there is one: a client
    /// tries three names, and one death must not take them all.
    fn substitute_for<'n>(&'n self, node: &'n NodeInfo) -> &'n NodeInfo {
        if !self.gone().contains(&node.node) {
            return node;
        }
        let voters = self.voters();
        let reached = || voters.iter().filter(|voter| !self.silent.contains(voter));
        let follows = || reached().filter(|voter| Some(**voter) != self.view.leader);
        let next = follows().find(|voter| **voter > node.node);
        let next = next
            .or_else(|| follows().next())
            .or_else(|| reached().next());
        next.and_then(|next| self.nodes.get(next)).unwrap_or(node)
    }

    /// The nodes that clients are not sent to. Without a majority this node may be the one that is cut off: then it knows
    /// only of nodes that certainly do not run.
    fn gone(&self) -> &BTreeSet<NodeId> {
        let voters = self.voters();
        if voters.difference(self.silent).count() > voters.len() / 2 {
            self.silent
        } else {
            self.stopped
        }
    }

    pub fn front_name(&self, node: NodeId) -> String {
        let broker = &self.config.broker_name;
        match self.config.group.names.get(&node) {
            Some(name) => format!("{broker}{FRONT}{name}"),
            None => format!("{broker}{FRONT}{node}"),
        }
    }
}

/// The node whose write front has this broker name.
pub fn front_node(config: &Config, broker_name: &str) -> Option<NodeId> {
    let name = broker_name.strip_prefix(config.broker_name.as_str())?;
    let name = name.strip_prefix(FRONT)?;
    let mut names = config.group.names.iter();
    names
        .find(|(_, known)| *known == name)
        .map(|(node, _)| *node)
}

fn queues(count: u32) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests;
