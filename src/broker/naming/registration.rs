//! Computes what a node registers with external name servers (`namesrvAddr`).
//!
//! A node registers two broker names: the group's name at its own address, and its write front.

use super::local_group::ClusterSnapshot;
use crate::broker::context::node::Node;
use crate::broker::context::topic_settings::settings;

use crate::protocol::body::{self, TopicSettings};
use crate::protocol::permission::PERM_WRITE;
use crate::store::TopicConfig;

/// The content of one `REGISTER_BROKER` request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    pub broker: String,
    /// The `brokerId`: 0 for the leader and for a write front.
    pub id: u64,
    pub address: String,
    /// Whether the node was the last leader, and has given up broker 0 for lack of a majority.
    pub lost_majority: bool,
    term: u64,
    topics: Vec<TopicSettings>,
}

impl Registration {
    /// Encodes the request body. `version` must change whenever a topic changes.
    pub fn body(&self, version: u64, now_ms: i64) -> Vec<u8> {
        body::registration(&self.topics, version, self.term, now_ms)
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

/// Returns the registration to send now, or `None` if none should be sent.
///
/// Nothing is sent before this node knows its topics, because a name server would remove the
/// missing topics from its routes. A write front without topics is sent only if it `is_registered`
/// already, so that its old topics are removed.
pub(crate) fn registration(
    node: &Node,
    name: BrokerName,
    is_registered: bool,
) -> Option<Registration> {
    let snapshot = ClusterSnapshot::of(node);
    let view = &snapshot.view;
    let own = snapshot.nodes.get(&node.id())?;
    // A master or slave registers as soon as it has data, even without a master. It serves reads,
    // a takeover must consult it, and an empty master must not create a second log.
    let group = &node.cluster.group;
    let is_replica = group.standing().is_some() && group.has_data();
    if !view.replayed && !is_replica {
        return None;
    }
    let topics = node.store.topics();
    let term = view.term;
    let inputs = snapshot.route_inputs();
    let settings = |topic: &TopicConfig| TopicSettings {
        perm: inputs.permitted(topic.perm),
        ..settings(topic)
    };
    if name == BrokerName::Group {
        // During an election, the previous leader's registration stays in place. Without a
        // majority, no node claims broker 0.
        let has_majority = inputs.reaches_majority();
        if !is_replica && view.leader.is_none() && has_majority {
            return None;
        }
        let led = view.last_leader == Some(own.node) && !node.config.is_master_slave();
        let leads = view.leader == Some(own.node) && has_majority;
        // The leader's topics replace the name server's list, so they must be up to date.
        if leads && !view.ready {
            return None;
        }
        return Some(Registration {
            broker: node.config.broker_name.clone(),
            id: if leads { 0 } else { own.broker_id },
            address: own.address.clone(),
            lost_majority: led && !has_majority,
            term,
            topics: topics.iter().map(settings).collect(),
        });
    }
    let written = topics.iter().filter(|topic| inputs.has_fronts(topic));
    let broker = inputs.front_name(own.node);
    // RocketMQ's proxy finds the front through a topic with the front's name. This topic also
    // ensures that there are two topics: a name server rejects a new broker that has only one.
    let namesake = TopicConfig::plain(&broker, 1, PERM_WRITE);
    let of_front = |topic: &TopicConfig| {
        settings(&TopicConfig {
            perm: PERM_WRITE,
            read_queues: 1,
            write_queues: 1,
            ..topic.clone()
        })
    };
    let topics: Vec<_> = written.chain([&namesake]).map(of_front).collect();
    (topics.len() > 1 || is_registered).then(|| Registration {
        broker,
        id: 0,
        address: own.front_address.clone(),
        lost_majority: false,
        term,
        topics,
    })
}
