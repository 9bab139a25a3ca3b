//! The size of the parts of the state that clients can grow.

use std::collections::BTreeMap;

use quorumlog_limits::Resource;
use quorumlog_protocol::names::{group_of, pop_retry_origin};

use super::handle::Store;
use crate::format::command::{QueueId, TopicConfig};
use crate::state::Topic;
use crate::state::apply_command::expired;

/// A lock weighs one more for each multiple of this many bytes in its client id.
const CLIENT_BYTES_PER_LOCK: usize = 128;

/// Returns the sum of `weight` over all groups of a table, or over one group.
fn sum<T>(table: &BTreeMap<String, T>, group: Option<&str>, weight: impl Fn(&T) -> u64) -> u64 {
    match group {
        Some(group) => table.get(group).map_or(0, weight),
        None => table.values().map(weight).sum(),
    }
}

/// Returns the number of queues that can hold messages once the `existing` topic has `config`. A
/// removed queue counts until retention has deleted its messages.
fn queues_with(config: &TopicConfig, existing: Option<&Topic>) -> u64 {
    let configured = config.read_queues.max(config.write_queues);
    let removed = existing
        .into_iter()
        .flat_map(|topic| topic.queues.range(configured as i32..));
    let retained = removed.filter(|(_, queue)| queue.min < queue.next());
    u64::from(configured) + retained.count() as u64
}

fn queues_of(topic: &Topic) -> u64 {
    queues_with(&topic.config, Some(topic))
}

impl Store {
    /// Returns whether a topic exists.
    pub fn has_topic(&self, name: &str) -> bool {
        self.shared.read().topics.by_name(name).is_some()
    }

    /// Returns a number that changes whenever a topic is created, changed or deleted on this node.
    pub fn topics_version(&self) -> u64 {
        self.shared.read().topics_version
    }

    /// Returns whether a consumer group exists.
    pub fn has_group(&self, name: &str) -> bool {
        self.shared.read().metadata.groups.contains_key(name)
    }

    /// Returns whether a consumer group is missing because of a deletion after log time `since_ms`.
    /// Deletions are known for at least a minute, unless the node restarts.
    pub fn is_group_deleted_after(&self, name: &str, since_ms: i64) -> bool {
        let state = self.shared.read();
        !state.metadata.groups.contains_key(name) && state.deleted_groups.has_after(name, since_ms)
    }

    /// Returns the number of topics that do not belong to an existing consumer group.
    pub fn plain_topic_count(&self) -> u64 {
        let state = self.shared.read();
        let names = state.topics.iter().map(|topic| &*topic.name);
        let has_group = |group| state.metadata.groups.contains_key(group);
        let plain = names.filter(|name| {
            pop_retry_origin(name).is_none() && !group_of(name).is_some_and(has_group)
        });
        plain.count() as u64
    }

    /// Returns the number of queues that can hold messages, in one topic or in all topics.
    pub fn queue_count(&self, topic: Option<&str>) -> u64 {
        let topics = &self.shared.read().topics;
        match topic {
            Some(name) => topics.by_name(name).map_or(0, queues_of),
            None => topics.iter().map(queues_of).sum(),
        }
    }

    /// Returns the amount by which storing `config` would raise [`Store::queue_count`].
    pub fn queue_growth(&self, config: &TopicConfig) -> u64 {
        let state = self.shared.read();
        let existing = state.topics.by_name(&config.name);
        queues_with(config, existing).saturating_sub(existing.map_or(0, queues_of))
    }

    /// Returns the number of consumer offsets of one group, or of all groups.
    pub fn offset_count(&self, group: Option<&str>) -> u64 {
        sum(&self.shared.read().metadata.offsets, group, |topics| {
            topics.values().map(|queues| queues.len() as u64).sum()
        })
    }

    /// Returns the number of topics in which one group has offsets, or the sum for all groups.
    pub fn consumed_topic_count(&self, group: Option<&str>) -> u64 {
        sum(&self.shared.read().metadata.offsets, group, |topics| {
            topics.len() as u64
        })
    }

    /// Returns the amount by which a group's offsets in `queues` would grow each resource.
    pub fn offset_growth(&self, group: &str, topic: &str, queues: &[i32]) -> [(Resource, u64); 2] {
        let state = self.shared.read();
        let topics = state.metadata.offsets.get(group);
        let known = topics.and_then(|topics| topics.get(topic));
        let offsets = match known {
            Some(known) => queues.iter().filter(|id| !known.contains_key(id)).count(),
            None => queues.len(),
        };
        [
            (Resource::ConsumedTopics, u64::from(known.is_none())),
            (Resource::ConsumerOffsets, offsets as u64),
        ]
    }

    /// Returns the weight of one queue lock of `client`.
    pub fn lock_weight(client: &str) -> u64 {
        1 + (client.len() / CLIENT_BYTES_PER_LOCK) as u64
    }

    /// Returns the weight of the locks of one group, or of all groups, that are unexpired at log
    /// time `now_ms`.
    pub fn held_lock_weight(&self, group: Option<&str>, now_ms: i64) -> u64 {
        sum(&self.shared.read().metadata.locks, group, |locks| {
            let held = locks.values().filter(|lock| !expired(lock, now_ms));
            held.map(|lock| Store::lock_weight(&lock.client)).sum()
        })
    }

    /// Returns whether a member of `group` has a lock on `queue` that is unexpired at `now_ms`.
    pub fn is_locked(&self, group: &str, queue: &QueueId, now_ms: i64) -> bool {
        let state = self.shared.read();
        let locks = state.metadata.locks.get(group);
        let lock = locks.and_then(|locks| locks.get(queue));
        lock.is_some_and(|lock| !expired(lock, now_ms))
    }

    /// Returns the weight of the popped messages in flight of one group, or of all groups.
    pub fn in_flight_weight(&self, group: Option<&str>) -> u64 {
        self.shared.read().metadata.popped.weight_of(group) as u64
    }
}
