//! The groups that have popped each topic, and whether they still do.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::protocol::names::pop_retry_topic;
use crate::protocol::pop::Mode;

/// The way in which a group last consumed a topic, by group and topic. It decides where retries go.
/// The configured request mode cannot decide that, because RocketMQ's proxy pops in any mode.
///
/// A group that never popped a topic has no entry for it, and no POP retry topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PopGroups(BTreeMap<String, BTreeMap<String, Mode>>);

impl PopGroups {
    pub(crate) fn mode(&self, group: &str, topic: &str) -> Option<Mode> {
        self.0.get(group)?.get(topic).copied()
    }

    pub(crate) fn set(&mut self, group: &str, topic: &str, mode: Mode) {
        if self.mode(group, topic) != Some(mode) {
            let topics = self.0.entry(group.to_string()).or_default();
            topics.insert(topic.to_string(), mode);
        }
    }

    /// Iterates over the groups and topics that have switched to pull.
    pub(crate) fn pulling(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|(group, topics)| {
            let pulled = topics.iter().filter(|(_, mode)| **mode == Mode::Pull);
            pulled.map(move |(topic, _)| (group.as_str(), topic.as_str()))
        })
    }

    /// Removes the entries whose group and topic `selects` accepts, and returns the names of their
    /// POP retry topics.
    pub(crate) fn remove_where(&mut self, selects: impl Fn(&str, &str) -> bool) -> Vec<String> {
        let mut retry_topics = Vec::new();
        self.0.retain(|group, topics| {
            let removed = topics.extract_if(.., |topic, _| selects(group, topic));
            retry_topics.extend(removed.map(|(topic, _)| pop_retry_topic(group, &topic)));
            !topics.is_empty()
        });
        retry_topics
    }
}
