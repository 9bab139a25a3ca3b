//! Applies the [`policy`] to the offsets and the attributes of one consumer group.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::attributes::{ALL_TOPICS, KEEP_UNREAD, RELEASE_UNREAD, topic_list};
use quorumlog_protocol::names::{is_system_group, pop_retry_topic, retry_owner, retry_topic};
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::policy::{self, Evidence, Progress, Standing};
use crate::SubscriptionGroupConfig;
use crate::index::queue_item::QueueKey;
use crate::state::{State, Topic};

impl SubscriptionGroupConfig {
    fn listed(&self, attribute: &str) -> impl Iterator<Item = &str> + use<'_> {
        let list = self.attributes.get(attribute);
        list.into_iter().flat_map(|list| topic_list(list))
    }

    /// Iterates over the topics in which the group is protected.
    pub fn kept_topics(&self) -> impl Iterator<Item = &str> {
        self.listed(KEEP_UNREAD)
    }

    /// Iterates over the topics that the group has released. One of them can be [`ALL_TOPICS`].
    pub fn released_topics(&self) -> impl Iterator<Item = &str> {
        self.listed(RELEASE_UNREAD)
    }

    /// Returns the kept topics, and the retry topics that are kept with them.
    pub fn kept_topics_and_retries(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.is_protected().then(|| retry_topic(&self.name)));
        for topic in self.kept_topics() {
            names.extend([topic.to_string(), pop_retry_topic(&self.name, topic)]);
        }
        names
    }

    /// Returns whether the group is protected in any topic.
    pub fn is_protected(&self) -> bool {
        self.kept_topics().next().is_some()
    }
}

/// Returns whether `topic` holds retries of `group`.
fn has_retries(group: &str, topic: &str) -> bool {
    retry_owner(topic).is_some_and(|(owner, _)| owner == group)
}

impl State {
    /// Returns the standing of a group in each topic in which it has an offset or a protection, and
    /// in its retry topics.
    pub(crate) fn standings(
        &self,
        group: &SubscriptionGroupConfig,
        disposable: &GroupPatterns,
    ) -> Vec<(&Topic, Standing)> {
        let name = &*group.name;
        let kept: BTreeSet<_> = group.kept_topics().collect();
        let released: BTreeSet<_> = group.released_topics().collect();
        let holds_nothing =
            released.contains(ALL_TOPICS) || is_system_group(name) || disposable.matches(name);
        let evidence = |topic: &str| Evidence {
            is_kept: kept.contains(topic),
            is_released: holds_nothing || released.contains(topic),
            ..self.evidence_of_offsets(name, topic)
        };
        let consumed = self.metadata.offsets.get(name).into_iter().flatten();
        let consumed = consumed.map(|(topic, _)| topic.as_str());
        let consumed = consumed.filter(|topic| !has_retries(name, topic));
        let origins: BTreeMap<_, _> = consumed
            .chain(kept.iter().copied())
            .map(|topic| (topic, policy::standing(evidence(topic))))
            .collect();

        let mut all = Vec::new();
        let mut add_retries = |topic: String, origins: &[Standing]| {
            if let Some(found) = self.topics.by_name(&topic) {
                let standing = policy::standing_of_retries(origins, evidence(&topic));
                all.push((found, standing));
            }
        };
        add_retries(
            retry_topic(name),
            &Vec::from_iter(origins.values().copied()),
        );
        for (topic, standing) in &origins {
            if !sabotage::on(Sabotage::RetriesUnprotected) {
                add_retries(pop_retry_topic(name, topic), &[*standing]);
            }
        }
        for (topic, standing) in origins {
            all.extend(self.topics.by_name(topic).map(|found| (found, standing)));
        }
        all
    }

    fn evidence_of_offsets(&self, group: &str, name: &str) -> Evidence {
        let mut evidence = Evidence {
            is_overtaken: self.losses.is_overtaken(group, name),
            ..Evidence::default()
        };
        let topic = self.topics.by_name(name);
        for (id, &offset) in self.offsets_in(group, name).into_iter().flatten() {
            evidence.has_offset = true;
            if let Some(topic) = topic
                && let Some(queue) = topic.queues.get(id)
            {
                // No pull can raise the offset in a queue that is not readable.
                evidence.is_below_min |= topic.is_readable(*id) && queue.has_deleted(offset);
                evidence.is_above_min |= offset > queue.min;
            }
            // The other offsets cannot change the standing.
            if evidence.is_above_min {
                break;
            }
        }
        evidence
    }

    pub(crate) fn offsets_in(&self, group: &str, topic: &str) -> Option<&BTreeMap<i32, i64>> {
        self.metadata.offsets.get(group)?.get(topic)
    }

    /// Returns the first offset that a group still has to read, for each queue that has one.
    pub(super) fn floors_in(
        &self,
        group: &str,
        topic: &Topic,
        standing: Standing,
    ) -> impl Iterator<Item = (QueueKey, i64)> {
        let offsets = self.offsets_in(group, &topic.name);
        let popped = self.metadata.popped.queues(group, &topic.name);
        let has_retries = has_retries(group, &topic.name);
        let is_passed = standing == Standing::Reader && self.limits_of(topic).deletes_unread;
        let holds = standing.holds() && !is_passed;
        let queues = topic.queues.iter().filter(move |_| holds);
        queues.filter_map(move |(&id, queue)| {
            let popped = popped.and_then(|queues| queues.get(&id));
            let committed = offsets.and_then(|offsets| offsets.get(&id));
            let progress = Progress {
                unread: committed.map(|&offset| popped.map_or(offset, |held| held.next(offset))),
                min: queue.min,
                end: queue.next(),
                is_readable: topic.is_readable(id),
                has_retries,
            };
            let floor = queue.skip_gap(policy::floor(standing, progress)?);
            (floor < queue.next()).then_some(((topic.incarnation, id), floor))
        })
    }
}
