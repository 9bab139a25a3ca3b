//! What a node tells RocketMQ's own name servers of itself: the group's broker name at its address, and its write front.

use super::ClusterSnapshot;
use crate::broker::context::node::Node;
use crate::broker::context::topic_settings::settings;
use crate::config::BrokerRole;
use crate::protocol::body::{self, TopicSettings};
use crate::protocol::permission::PERM_WRITE;
use crate::store::TopicConfig;

/// One broker name as a name server is to know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Registration {
    pub broker: String,
    /// 0: the leader.
    pub id: u64,
    pub address: String,
    term: u64,
    topics: Vec<TopicSettings>,
}

impl Registration {
    pub fn body(&self, version: u64, now_ms: i64) -> Vec<u8> {
        body::registration(&self.topics, version, self.term, now_ms)
    }
}

/// The names that a node registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerName {
    /// Which all nodes share.
    Group,
    /// Of this node's write front.
    Front,
}

/// `None` before this node knows its topics, since a name server would take them from its routes; and for a front that nobody
/// would use, unless it `is_registered` with topics that it no longer has.
pub fn registration(node: &Node, name: BrokerName, is_registered: bool) -> Option<Registration> {
    let snapshot = ClusterSnapshot::of(node);
    let view = &snapshot.view;
    let own = snapshot.nodes.get(&node.id())?;
    // A slave serves reads without its master, with the topics that it has.
    let is_slave = matches!(node.config.role, Some(BrokerRole::Slave { .. }));
    if !view.replayed && !is_slave {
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
        // Until there is a successor, the last leader's name stays.
        if !is_slave && (view.leader.is_none() || inputs.may_be_replaced()) {
            return None;
        }
        let leads = view.leader == Some(own.node);
        // Its topics replace those that the name server has.
        if leads && !view.ready {
            return None;
        }
        return Some(Registration {
            broker: node.config.broker_name.clone(),
            id: if leads { 0 } else { own.broker_id },
            address: own.address.clone(),
            term,
            topics: topics.iter().map(settings).collect(),
        });
    }
    let written = topics.iter().filter(|topic| inputs.has_fronts(topic));
    let broker = inputs.front_name(own.node);
    // RocketMQ's proxy finds the front by this topic, and a name server refuses a new broker that has only one.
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
        term,
        topics,
    })
}
