//! Computes what a node registers with external name servers (`namesrvAddr`).
//!
//! A node registers two broker names: the group's name at its own address, and its write front.
//!
//! RocketMQ's name server has one table for routes and tools, and drops an address when the
//! connection that last registered it closes. With a group address, every node therefore registers
//! that address there as broker 0, and does so again whenever it loses a peer.
//!
//! That server also cannot move a write front to another node, and keeps a topic that a
//! registration omits. A node therefore withdraws its front there by registering no permission.
//! The front always registers the topic's numbers of queues: that server does not sort a route, and
//! `mqadmin updateTopicPerm` copies the numbers of the first entry to every broker.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_limits::Pacer;
use quorumlog_protocol::body::{self, TopicSettings};
use quorumlog_protocol::permission::PERM_WRITE;
use quorumlog_raft::Role;
use quorumlog_raft::group::Blocker;
use quorumlog_store::TopicConfig;

use super::local_group::ClusterSnapshot;
use super::registry::{Membership, TopicRange, UNREACHABLE_AFTER};
use super::route::RouteInputs;
use crate::handlers::context::Context;
use crate::handlers::context::topic_settings::{is_ordered, settings};

/// The maximum number of topics in one request, which keeps its body far below 4 MiB.
const PART_TOPICS_MAX: usize = 2_000;
/// The times after the loss of a peer at which a group address is registered again. The later
/// repetitions cover a name server that notices the loss after this node.
const REPEAT_AFTER: [Duration; 3] = [
    Duration::from_nanos(1),
    Duration::from_secs(1),
    UNREACHABLE_AFTER,
];

/// The content of a registration, which takes one or more `REGISTER_BROKER` requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    pub broker: String,
    /// The `brokerId`: 0 for the leader and for a write front.
    pub id: u64,
    pub address: String,
    /// Whether the node was the last leader, and has given up broker 0 for lack of a majority. For
    /// a write front, whether the node reaches no leader.
    pub lost_majority: bool,
    /// Whether routes list this follower beside a serving leader.
    pub is_listed: bool,
    /// The group's members, if this node is an elected leader.
    pub membership: Option<Membership>,
    /// The number of peers that have been unreachable for each of several times. A change causes a
    /// new registration.
    lost_peers: [usize; 3],
    term: u64,
    /// The topics, sorted by name.
    topics: Arc<[TopicSettings]>,
    source: TopicsSource,
}

/// The values that the topics of a registration depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TopicsSource {
    /// The version of the store's topics.
    version: u64,
    permission: u32,
    auto_create_topic: bool,
    voters: usize,
    /// Whether the registration is that of a write front that producers should not use.
    is_idle: bool,
}

impl Registration {
    fn new(
        node: &Context,
        inputs: &RouteInputs<'_>,
        name: BrokerName,
        server: ServerKind,
        id: u64,
        address: &str,
        previous: Option<&Registration>,
    ) -> Registration {
        let withdraws = name == BrokerName::Front && server == ServerKind::RocketMq;
        let source = TopicsSource {
            version: node.store.topics_version(),
            permission: inputs.config.permission,
            auto_create_topic: inputs.config.auto_create_topic,
            voters: inputs.voters().len(),
            is_idle: withdraws && inputs.has_idle_front(),
        };
        let list_topics = || {
            let mut topics = node.store.topics();
            topics.retain(|topic| inputs.is_routed(&topic.name));
            if name == BrokerName::Front {
                let kept = previous.filter(|_| withdraws).map(|last| &*last.topics);
                topics = front_topics(inputs, topics, kept.unwrap_or_default(), source.is_idle);
            }
            registered_settings(inputs, &topics)
        };
        Registration {
            broker: match name {
                BrokerName::Group => node.config.broker_name.clone(),
                BrokerName::Front => inputs.front_name(node.id()),
            },
            id,
            address: address.to_string(),
            lost_majority: false,
            is_listed: true,
            membership: None,
            lost_peers: [0; 3],
            term: inputs.view.term,
            // Listing 100,000 topics takes too long to repeat it, or to do it on the runtime.
            topics: match previous {
                Some(previous) if previous.source == source => previous.topics.clone(),
                _ => Pacer::unblocking(list_topics),
            },
            source,
        }
    }

    /// Splits the topics into parts that each fit one request. There is always a first part.
    pub fn parts(&self) -> impl Iterator<Item = (TopicRange, &[TopicSettings])> {
        // Parts of equal size avoid a last part with one topic, which has a special meaning.
        let count = self.topics.len().div_ceil(PART_TOPICS_MAX).max(1);
        let start = move |part: usize| part * self.topics.len() / count;
        let name = move |part: usize| {
            let topic = self.topics.get(start(part)).filter(|_| part > 0)?;
            Some(topic.topic_name.clone())
        };
        (0..count).map(move |part| {
            let (from, before) = (name(part), name(part + 1));
            let topics = &self.topics[start(part)..start(part + 1)];
            (TopicRange { from, before }, topics)
        })
    }

    /// Encodes the request body of one part. `version` must change whenever a topic changes.
    pub fn body(&self, topics: &[TopicSettings], version: u64, now_ms: i64) -> Vec<u8> {
        body::registration(topics, version, self.term, now_ms)
    }
}

/// The two broker names that a node registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerName {
    /// The configured `brokerName`, which all nodes of the group share.
    Group,
    /// The name of this node's write front.
    Front,
}

/// The implementation of a name server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServerKind {
    Quorumlog,
    RocketMq,
}

/// Returns the registration to send now, or `None` if none should be sent.
///
/// Nothing is sent before this node knows its topics, because a name server would remove the
/// missing topics from its routes. A write front without topics is sent only if it has a `previous`
/// registration, so that its old topics are removed.
pub(crate) fn registration(
    node: &Context,
    name: BrokerName,
    server: ServerKind,
    previous: Option<&Registration>,
) -> Option<Registration> {
    let snapshot = ClusterSnapshot::of(node);
    let view = &snapshot.view;
    let own = snapshot.nodes.get(&node.id())?;
    // A master or slave registers as soon as it has data, even without a master. It serves reads,
    // a takeover must consult it, and an empty master must not create a second log.
    let group = &node.routing.group;
    let is_replica = group.standing().is_some() && group.has_data();
    // A blocked leader serves reads too, and no running node has newer topics.
    let is_blocked = group.is_blocked_by_witness();
    if !(view.replayed || is_replica || is_blocked) || group.is_forked_off() {
        return None;
    }
    let inputs = snapshot.route_inputs();
    let build =
        |id, address: &str| Registration::new(node, &inputs, name, server, id, address, previous);
    if name == BrokerName::Front {
        // RocketMQ's name server keeps the fronts of a topic that several groups serve.
        if server == ServerKind::RocketMq && !node.config.requests_write_fronts {
            return None;
        }
        let front = Registration {
            lost_majority: inputs.is_cut_off(),
            ..build(0, &own.front_address)
        };
        return (front.topics.len() > 1 || previous.is_some()).then_some(front);
    }
    let has_majority = inputs.reaches_majority();
    if let (ServerKind::RocketMq, Some(address)) = (server, &node.config.group_address) {
        // A node that is partitioned or behind would restore settings that have changed since.
        let is_lost = node.routing.leadership().is_certainly_lost();
        let is_current = node.routing.verdict().routes.is_ok() && (has_majority || is_lost);
        // The route loses the address when the node that registered it last stops. A node in
        // maintenance therefore registers only if the group may depend on it.
        let is_needed = is_lost || view.leader == Some(own.node);
        let is_drained = node.store.nodes_in_maintenance().contains(&own.node) && !is_needed;
        let stays = view.role != Role::Stopped && !is_drained;
        return (is_current && stays).then(|| Registration {
            lost_peers: REPEAT_AFTER.map(|time| group.unreachable_peers(time).len()),
            ..build(0, address)
        });
    }
    // During an election, the previous leader's registration stays in place. Without a majority,
    // no node claims broker 0.
    if !is_replica && view.leader.is_none() && has_majority {
        return None;
    }
    let led = view.last_leader == Some(own.node) && !node.config.is_master_slave();
    let leads = view.leader == Some(own.node) && has_majority;
    // The consumers of another group's master must not read this node's log.
    let is_foreign = group
        .standing()
        .is_some_and(|now| matches!(now.borrow().blocker, Some(Blocker::ForeignMaster(_))));
    // The leader's topics replace the name server's list, so they must be up to date.
    (!leads || view.ready || is_blocked).then(|| Registration {
        lost_majority: led && !has_majority,
        is_listed: !is_foreign && inputs.lists_follower(own, inputs.is_cut_off()),
        membership: (leads && !node.config.is_master_slave()).then(|| inputs.membership()),
        ..build(if leads { 0 } else { own.broker_id }, &own.address)
    })
}

/// Returns the topics of this node's write front, sorted by name.
///
/// `kept` has the topics that the name server would keep if they were omitted, sorted by name.
pub(super) fn front_topics(
    inputs: &RouteInputs<'_>,
    mut topics: Vec<TopicConfig>,
    kept: &[TopicSettings],
    is_idle: bool,
) -> Vec<TopicConfig> {
    topics.retain(|topic| {
        let position = kept.binary_search_by(|other| other.topic_name.cmp(&topic.name));
        position.is_ok() || inputs.has_fronts(topic)
    });
    for topic in &mut topics {
        let is_withdrawn = is_idle || !inputs.has_fronts(topic);
        topic.perm = if is_withdrawn { 0 } else { PERM_WRITE };
    }
    // RocketMQ's proxy finds the front through a topic with the front's name. This topic also
    // ensures that there are two topics: a name server rejects a new broker that has only one.
    let front = inputs.front_name(inputs.view.node);
    topics.push(TopicConfig::plain(&front, 1, PERM_WRITE));
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics
}

/// Converts topics to the form in which they are registered.
fn registered_settings(inputs: &RouteInputs<'_>, topics: &[TopicConfig]) -> Arc<[TopicSettings]> {
    let registered = |topic: &TopicConfig| TopicSettings {
        perm: inputs.permitted(topic.perm),
        order: is_ordered(topic),
        ..settings(topic)
    };
    topics.iter().map(registered).collect()
}
