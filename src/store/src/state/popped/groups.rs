//! The groups that have popped each topic, and whether they still do.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::names::{group_of, is_retry_topic, pop_retry_topic};
use serde::{Deserialize, Serialize};

/// The way in which a group last consumed a topic. It decides where retries go. The configured
/// request mode cannot decide that, because RocketMQ's proxy pops in any mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consumption {
    /// The group has popped the topic, or has not consumed it yet.
    #[default]
    Pop,
    /// The group has pulled the topic, but not its ordinary retry topic. The puller may be a tool,
    /// so the retries keep waiting for a pop.
    Pull,
    /// The group has pulled the topic, and then its ordinary retry topic. Its retries move there.
    PullWithRetries,
}

quorumlog_tagged::tagged!(Consumption { 0 => Pop, 1 => Pull, 2 => PullWithRetries });

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    consumption: Consumption,
    /// The queues from which orderly messages have entered the POP retry queue since that queue
    /// was last empty.
    orderly_origins: BTreeSet<i32>,
}

/// The groups that have popped a topic, by group and topic.
///
/// A group that never popped a topic has no entry for it, and no POP retry topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PopGroups(BTreeMap<String, BTreeMap<String, Entry>>);

impl PopGroups {
    pub(crate) fn consumption(&self, group: &str, topic: &str) -> Option<Consumption> {
        Some(self.0.get(group)?.get(topic)?.consumption)
    }

    /// Records a pop.
    pub(crate) fn pop(&mut self, group: &str, topic: &str) {
        if self.consumption(group, topic) != Some(Consumption::Pop) {
            let topics = self.0.entry(group.to_string()).or_default();
            topics.entry(topic.to_string()).or_default().consumption = Consumption::Pop;
        }
    }

    /// Returns whether [`PopGroups::pull`] would change anything.
    pub(crate) fn is_changed_by_pull(&self, group: &str, topic: &str) -> bool {
        let mut entries = self.0.get(group).into_iter().flatten();
        entries.any(|(popped, entry)| after_pull(group, popped, entry, topic).is_some())
    }

    /// Records a pull of `topic`, which may be the group's ordinary retry topic.
    pub(crate) fn pull(&mut self, group: &str, topic: &str) {
        for (popped, entry) in self.0.get_mut(group).into_iter().flatten() {
            entry.consumption =
                after_pull(group, popped, entry, topic).unwrap_or(entry.consumption);
        }
    }

    /// Iterates over the groups and topics whose retries move to the ordinary retry topic.
    pub(crate) fn pulling_retries(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().flat_map(|(group, topics)| {
            let moves =
                |(_, entry): &(_, &Entry)| entry.consumption == Consumption::PullWithRetries;
            let pulled = topics.iter().filter(moves);
            pulled.map(move |(topic, _)| (group.as_str(), topic.as_str()))
        })
    }

    /// Iterates over the groups that pop any topic.
    pub(crate) fn popping(&self) -> impl Iterator<Item = &str> {
        let pops = |entry: &Entry| entry.consumption == Consumption::Pop;
        let groups = self
            .0
            .iter()
            .filter(move |(_, topics)| topics.values().any(pops));
        groups.map(|(group, _)| group.as_str())
    }

    /// Returns whether the POP retry queue may hold orderly messages of `queue`.
    pub(crate) fn has_orderly_retries(&self, group: &str, topic: &str, queue: i32) -> bool {
        let entry = self.0.get(group).and_then(|topics| topics.get(topic));
        entry.is_some_and(|entry| entry.orderly_origins.contains(&queue))
    }

    /// Records a new message in the POP retry queue. `orderly_origin` is its queue, if it was
    /// popped in order. `is_only` states whether the retry queue holds no other message.
    pub(crate) fn add_retry(
        &mut self,
        group: &str,
        topic: &str,
        orderly_origin: Option<i32>,
        is_only: bool,
    ) {
        if let Some(entry) = self
            .0
            .get_mut(group)
            .and_then(|topics| topics.get_mut(topic))
        {
            if is_only {
                entry.orderly_origins.clear();
            }
            entry.orderly_origins.extend(orderly_origin);
        }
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

/// Returns the new way in which `group` consumes the topic `popped` after it has pulled `topic`, or
/// `None` if nothing changes.
fn after_pull(group: &str, popped: &str, entry: &Entry, topic: &str) -> Option<Consumption> {
    match entry.consumption {
        Consumption::Pop if popped == topic => Some(Consumption::Pull),
        Consumption::Pull if is_retry_topic(topic) && group_of(topic) == Some(group) => {
            Some(Consumption::PullWithRetries)
        }
        _ => None,
    }
}
