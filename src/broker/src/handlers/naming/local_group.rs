//! The local group as a registrant: its routes, addresses and topics, read from this node's state.
//!
//! Until a restarted node has replayed its log, the route cache supplies the topics and addresses
//! that the node knew before it stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorumlog_api::{Cause, ClientRequest, ClientResponse, GrpcAddresses, Outcome, RouteRequest};
use quorumlog_config::Config;
use quorumlog_protocol::body::{RouteBroker, TopicRoute};
use quorumlog_protocol::names;
use quorumlog_raft::{NodeId, View};
use quorumlog_store::{NodeInfo, TopicConfig};

use super::registry::UNREACHABLE_AFTER;
use super::route::RouteInputs;
use super::system_topics::node_info;
use super::{Naming, rule};
use crate::handlers::context::Context;
use crate::routing::request::Request;

/// Returns the newest settings of a topic that this node has known.
pub(super) fn topic(node: &Naming, name: &str) -> Option<TopicConfig> {
    let applied = node.store.applied_index();
    // The cache is read first. Otherwise the replay could end in between, and neither source would
    // have the topic.
    let cache = cached_topics(node);
    let cached = || cache.iter().find(|topic| topic.name == name);
    let own = node.store.topic(name).or_else(|| cached().cloned());
    match node.relayed.lock().newer_than(name, applied) {
        Some(relayed) => relayed.topic.as_ref().map(|relayed| TopicConfig {
            order: own.as_ref().is_some_and(|topic| topic.order),
            attributes: own.map(|topic| topic.attributes).unwrap_or_default(),
            ..relayed.clone()
        }),
        None => own,
    }
}

/// Returns the topics of the route cache until the replay ends. Afterwards they may be deleted.
fn cached_topics(node: &Context) -> &[TopicConfig] {
    if node.routing.group.view().borrow().replayed {
        &[]
    } else {
        node.store.cached_topics()
    }
}

/// Records the route of a peer that had applied the log up to `applied`, and adds the broker groups
/// that have registered only with this node. Returns any other outcome unchanged.
pub(crate) fn relay_route(
    node: &Naming,
    request: &Request,
    outcome: Outcome,
    applied: u64,
) -> Outcome {
    let ClientRequest::QueryRoute(RouteRequest {
        topic: Some(name), ..
    }) = &request.body
    else {
        return outcome;
    };
    let relayed = match &outcome {
        Ok(ClientResponse::Route(route)) => route.brokers.as_slice(),
        Err(refusal) if refusal.cause() == Some(Cause::TopicNotFound) => &[],
        _ => return outcome,
    };
    let entry_of = |group: &str| relayed.iter().find(|entry| entry.name == group);
    let own = entry_of(&node.config.broker_name);
    // Without this condition, a client could record any number of absent topics.
    if own.is_some() || topic(node, name).is_some() {
        node.relayed.lock().record(name, own, applied);
    }
    let mut brokers = node.brokers.lock().route(name);
    brokers.retain(|entry| entry_of(rule::group_of(&entry.name)).is_none());
    brokers.extend_from_slice(relayed);
    rule::merge(brokers).map_or(outcome, |route| Ok(ClientResponse::Route(route)))
}

/// Returns the group's route for a topic, or `None` if this node does not know the topic.
pub(super) fn route(node: &Naming, name: &str) -> Option<TopicRoute> {
    let snapshot = ClusterSnapshot::of(node);
    let topic = topic(node, name);
    let group_exists = names::group_of(name).is_some_and(|group| node.store.group(group).is_some());
    let inputs = snapshot.route_inputs();
    inputs.topic(name, topic.as_ref(), group_exists)
}

/// Returns the group's entries in the cluster table, with all reachable followers.
pub(super) fn brokers(node: &Context) -> Vec<RouteBroker> {
    ClusterSnapshot::of(node).route_inputs().cluster_entries()
}

/// Returns the gRPC addresses of the group.
pub(super) fn grpc_addresses(node: &Context) -> GrpcAddresses {
    ClusterSnapshot::of(node).route_inputs().grpc_addresses()
}

/// Returns whether this node has the other nodes' addresses, or knows that the log holds none.
pub(super) fn knows_addresses(node: &Context) -> bool {
    let snapshot = ClusterSnapshot::of(node);
    snapshot.view.replayed || snapshot.nodes.len() > 1
}

/// Returns whether this node knows the addresses of all members, and `address` is not among them.
///
/// In master/slave mode the result is `false`, because a slave can register before it is a member.
pub(super) fn excludes(node: &Context, address: &str) -> bool {
    let ClusterSnapshot { view, nodes, .. } = ClusterSnapshot::of(node);
    let is_elsewhere = |id: &NodeId| nodes.get(id).is_some_and(|node| node.address != address);
    let members = view.members.iter();
    let mut brokers = members.filter(|id| !view.witnesses.contains(id));
    view.ready && !node.config.is_master_slave() && brokers.all(is_elsewhere)
}

/// Returns whether this node has any topic, from its log or from the route cache.
pub(super) fn knows_topics(node: &Context) -> bool {
    node.store.has_topic(&node.config.broker_name) || !topics(node).is_empty()
}

/// Returns the group's topic names, possibly unsorted and with duplicates.
pub(super) fn topics(node: &Context) -> Vec<String> {
    // The cache is read first, or the list would be incomplete if the replay ended in between.
    let cache = cached_topics(node);
    let mut names = node.store.topic_names();
    names.extend(cache.iter().map(|topic| topic.name.clone()));
    names
}

/// This node's view of the group at one instant. Owns the values that [`RouteInputs`] borrows.
pub(super) struct ClusterSnapshot {
    config: Arc<Config>,
    pub view: View,
    /// The addresses that each node announced last, or cached addresses if the log has none yet.
    pub nodes: BTreeMap<NodeId, NodeInfo>,
    unreachable: BTreeSet<NodeId>,
    stopped: BTreeSet<NodeId>,
    cut_off: BTreeSet<NodeId>,
    drained: BTreeSet<NodeId>,
}

impl ClusterSnapshot {
    pub fn of(node: &Context) -> ClusterSnapshot {
        let announced = node.store.nodes();
        let cached = if announced.len() < node.config.group.peers.len() {
            node.store.cached_nodes()
        } else {
            &[]
        };
        let group = &node.routing.group;
        let mut view = group.view().borrow().clone();
        let mut unreachable = group.unreachable_peers(UNREACHABLE_AFTER);
        let (mut stopped, mut cut_off) = (group.stopped(UNREACHABLE_AFTER), BTreeSet::new());
        let mut drained = BTreeSet::new();
        // Clients can use a working leader even if it has no link with this node.
        if let Some(leader) = group.connectivity().active_leader() {
            view.leader = Some(leader);
            cut_off = &group.connectivity().cut_off() | &unreachable;
            drained = node.store.nodes_in_maintenance();
            cut_off.extend(&drained);
            for nodes in [&mut unreachable, &mut stopped, &mut cut_off, &mut drained] {
                nodes.remove(&leader);
            }
        }
        // This node's configuration overrides its announcement, which is outdated after a change of
        // address or role and cannot be renewed without a leader.
        let own = node_info(&node.config);
        let nodes = cached.iter().cloned().chain(announced);
        // A witness can have the id of a former data node, whose announcement remains.
        let nodes = nodes.filter(|node| !view.witnesses.contains(&node.node));
        // The announcements in a rehearsal's log are those of the original's nodes.
        let is_copy = group.is_rehearsal();
        let nodes = nodes.filter(|_| !is_copy);
        ClusterSnapshot {
            config: node.live(),
            nodes: nodes.chain([own]).map(|node| (node.node, node)).collect(),
            view,
            unreachable,
            stopped,
            cut_off,
            drained,
        }
    }

    pub fn route_inputs(&self) -> RouteInputs<'_> {
        RouteInputs {
            config: &self.config,
            view: &self.view,
            nodes: &self.nodes,
            unreachable: &self.unreachable,
            stopped: &self.stopped,
            cut_off: &self.cut_off,
            drained: &self.drained,
        }
    }
}
