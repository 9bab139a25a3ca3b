//! The built-in name server: routes from what Raft knows, with write fronts, so that they are right the
//! moment a leader is elected. Leaves what a route is to `route`, and the bytes to `protocol::body`.

mod queues;
mod registration;
mod registry;
mod route;
pub(super) mod system_topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::{NodeId, View};
use serde_json::json;

pub use self::queues::read_queues;
pub use self::registration::{BrokerName, Registration, registration};
pub use self::registry::{ALL_TOPICS, Registrant, Registry};
pub use self::route::front_node;
use self::route::{RouteInputs, TopicRoute};
use self::system_topics::node_info;
use super::context::errors::truncate_for_remark;
use super::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{Listener, Request};
use crate::config::Config;
use crate::protocol::body::{RouteBroker, cluster_info, topic_list, topic_route, with_bare_ids};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::names;
use crate::store::{NodeInfo, TopicConfig};

/// A node that is not reached for this long is passed over: longer than a restart takes.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// V4_9_4.
const VERSION_THAT_READS_QUOTED_IDS: i32 = 401;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        code::GET_ROUTEINFO_BY_TOPIC,
        "GET_ROUTEINFO_BY_TOPIC",
        Placement::ThisNode,
        Audience::Client,
        |node, request| Box::pin(async { topic_route_of(node, request) }),
    )
    .refusing(refuse),
    Endpoint::read(
        code::GET_BROKER_CLUSTER_INFO,
        "GET_BROKER_CLUSTER_INFO",
        Placement::ThisNode,
        Audience::Client,
        |node, _| Box::pin(async { cluster(node) }),
    )
    .refusing(refuse),
    Endpoint::read(
        code::GET_ALL_TOPIC_LIST_FROM_NAMESERVER,
        "GET_ALL_TOPIC_LIST_FROM_NAMESERVER",
        Placement::FreshOrLastKnown,
        Audience::Observer,
        |node, _| Box::pin(async { topics(node) }),
    )
    .refusing(refuse),
    Endpoint::read(
        code::GET_TOPICS_BY_CLUSTER,
        "GET_TOPICS_BY_CLUSTER",
        Placement::ThisNode,
        Audience::Observer,
        |node, request| Box::pin(async { topics_of_cluster(node, request) }),
    )
    .refusing(refuse),
    Endpoint::read(
        code::GET_SYSTEM_TOPIC_LIST_FROM_NS,
        "GET_SYSTEM_TOPIC_LIST_FROM_NS",
        Placement::ThisNode,
        Audience::Observer,
        |node, _| Box::pin(async { Ok(system_topics(&node.config)) }),
    ),
    // Topics are the broker's: what was deleted there is gone here.
    Endpoint::read(
        code::DELETE_TOPIC_IN_NAMESRV,
        "DELETE_TOPIC_IN_NAMESRV",
        Placement::ThisNode,
        Audience::Admin,
        |_, _| Box::pin(async { Ok(Reply::new(response::SUCCESS)) }),
    ),
];

/// A topic that is not known here may be one that this node has yet to hear of. A client that is told that there is none asks
/// again 30 s later, and in a group of consumers nobody reads its share until then.
fn topic_route_of(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let name = request.frame.header.ext.text("topic");
    let snapshot = ClusterSnapshot::of(node);
    let route = name.and_then(|name| {
        let known = topic(node, name, &snapshot.view);
        let group = names::group_of(name);
        let group = group.is_some_and(|group| node.store.group(group).is_some());
        let inputs = snapshot.route_inputs();
        inputs.topic(name, known.as_ref(), group)
    });
    if let Some(TopicRoute(brokers)) = route {
        let body = topic_route(&brokers);
        let body = with_ids_for(request, body, &brokers);
        return Ok(Reply::new(response::SUCCESS).with_body(body));
    }
    let name = truncate_for_remark(name.unwrap_or("null"));
    let remark = format!("No topic route info in name server for the topic: {name}");
    let reply = Reply::new(response::TOPIC_NOT_EXIST).with_remark(remark);
    Err(Refusal::NotHere(Box::new(reply)))
}

/// A route with its brokers' ids as the client reads them.
pub fn with_ids_for(request: &Request, body: Vec<u8>, brokers: &[RouteBroker]) -> Vec<u8> {
    if reads_quoted_ids(request) {
        body
    } else {
        with_bare_ids(body, brokers)
    }
}

/// As RocketMQ decides. Older clients of some languages (Go before 2.1.2) take a quoted id for none, and the last address for
/// the leader's.
fn reads_quoted_ids(request: &Request) -> bool {
    let header = &request.frame.header;
    header.version >= VERSION_THAT_READS_QUOTED_IDS
        || matches!(header.ext.bool("acceptStandardJsonOnly"), Ok(Some(true)))
}

fn cluster(node: &Node) -> Result<Reply, Refusal> {
    let snapshot = ClusterSnapshot::of(node);
    let group = snapshot.route_inputs().group(|_| true);
    let known = snapshot.view.replayed || snapshot.nodes.len() > 1;
    let group = group.as_slice();
    // RocketMQ never quotes them here.
    let body = with_bare_ids(cluster_info(group), group);
    told_if(known, body)
}

/// All topics, sorted, with those that this node knew last while it does not know better.
fn topics(node: &Node) -> Result<Reply, Refusal> {
    let mut names = node.store.topic_names();
    if !node.cluster.group.view().borrow().ready {
        let cached = node.store.cached_topics().iter();
        names.extend(cached.map(|topic| topic.name.clone()));
        names.sort_unstable();
        names.dedup();
    }
    // A node that has data knows the system's own topics at least.
    told_if(!names.is_empty(), topic_list(&names))
}

fn topics_of_cluster(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    if request.frame.header.ext.required("cluster")? == node.config.cluster {
        topics(node)
    } else {
        told_if(true, topic_list(&[]))
    }
}

/// Tools ask the broker that is named for the rest.
fn system_topics(config: &Config) -> Reply {
    let body =
        json!({"brokerAddr": config.address(), "topicList": [config.cluster, config.broker_name]});
    Reply::new(response::SUCCESS).with_body(body.to_string())
}

fn told_if(known: bool, body: Vec<u8>) -> Result<Reply, Refusal> {
    let reply = Reply::new(response::SUCCESS).with_body(body);
    if known {
        Ok(reply)
    } else {
        Err(Refusal::NotHere(Box::new(reply)))
    }
}

/// A client whose connection ends asks the next name server, and after an error the same one again.
fn refuse(_: &Node, request: &Request, refusal: Refusal) -> Option<Reply> {
    match &request.client {
        Some(client) if refusal.is_retryable() && request.listener == Listener::NameServer => {
            client.close();
            None
        }
        _ => Some(refusal.of_read()),
    }
}

/// A topic as it is now, or as this node last knew it while it does not know better.
fn topic(node: &Node, name: &str, view: &View) -> Option<TopicConfig> {
    let cached = || {
        let mut cached = node.store.cached_topics().iter();
        let found = cached.find(|topic| topic.name == name);
        found.filter(|_| !view.ready).cloned()
    };
    node.store.topic(name).or_else(cached)
}

/// What this node knows of the group's nodes now.
struct ClusterSnapshot {
    config: Arc<Config>,
    view: View,
    /// Where each node is, by its own newest word; the older one where there is none yet.
    nodes: BTreeMap<NodeId, NodeInfo>,
    silent: BTreeSet<NodeId>,
    stopped: BTreeSet<NodeId>,
}

impl ClusterSnapshot {
    fn of(node: &Node) -> ClusterSnapshot {
        let now = node.store.nodes();
        let cached = if now.len() < node.config.group.peers.len() {
            node.store.cached_nodes()
        } else {
            &[]
        };
        let group = &node.cluster.group;
        let view = group.view().borrow().clone();
        // This node is there before it has announced itself.
        let own = std::iter::once(node_info(&node.config));
        let nodes = own.chain(cached.iter().cloned()).chain(now);
        ClusterSnapshot {
            config: node.live(),
            view,
            nodes: nodes.map(|node| (node.node, node)).collect(),
            silent: group.silent(SILENT_AFTER),
            stopped: group.stopped(SILENT_AFTER),
        }
    }

    fn route_inputs(&self) -> RouteInputs<'_> {
        RouteInputs {
            config: &self.config,
            view: &self.view,
            nodes: &self.nodes,
            silent: &self.silent,
            stopped: &self.stopped,
        }
    }
}
