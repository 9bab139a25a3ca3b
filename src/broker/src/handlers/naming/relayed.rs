//! The queues of the local group in the routes that this node has relayed from its peers.
//!
//! A node can lose its peers in the middle of a catch-up. Its own state is then older than the
//! routes that it has returned, and an older number of queues would move keys to other queues.

use std::collections::BTreeMap;

use quorumlog_protocol::body::RouteBroker;
use quorumlog_protocol::names;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::TopicConfig;

/// The state of a topic at a peer.
pub(super) struct Relayed {
    /// The applied index of the peer.
    applied: u64,
    /// The settings, or `None` if the topic was deleted.
    pub topic: Option<TopicConfig>,
}

/// The newest relayed state of each topic.
#[derive(Default)]
pub(super) struct RelayedTopics(BTreeMap<String, Relayed>);

impl RelayedTopics {
    /// Records the group's entry in a route, from a peer that had applied the log up to `applied`.
    pub fn record(&mut self, name: &str, entry: Option<&RouteBroker>, applied: u64) {
        // A retry topic has a route before it exists, so a client could record any number of them.
        if names::is_retry_topic(name) || self.newer_than(name, applied).is_some() {
            return;
        }
        let topic = entry.map(|entry| {
            let read_queues = entry.read_queue_nums.unsigned_abs();
            TopicConfig {
                write_queues: entry.write_queue_nums.unsigned_abs(),
                sys_flag: entry.topic_sys_flag,
                ..TopicConfig::plain(name, read_queues, entry.perm.unsigned_abs())
            }
        });
        self.0.insert(name.to_string(), Relayed { applied, topic });
    }

    /// Returns the relayed state of a topic, if it is newer than the state at the index `applied`.
    pub fn newer_than(&self, name: &str, applied: u64) -> Option<&Relayed> {
        let newer = self.0.get(name).filter(|relayed| relayed.applied > applied);
        newer.filter(|_| !sabotage::on(Sabotage::RelayedRouteDropped))
    }

    /// Drops the states that the state at the index `applied` includes.
    pub fn expire(&mut self, applied: u64) {
        self.0.retain(|_, relayed| relayed.applied > applied);
    }
}
