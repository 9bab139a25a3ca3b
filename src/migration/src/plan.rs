//! Copies topics, consumer groups, start offsets and request modes to a broker group.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::tables::{RequestModeRow, Tables};
use quorumlog_client::rocketmq::{DroppedAttributes, is_built_in};
use quorumlog_client::{Call, admin};
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::names;
use serde_json::{Value, json};

use super::broker::{Broker, takes_sends};
use super::census::Census;
use super::context::SupportedTopics;
use super::differences::{self, Comparison, GROUP, Profile, TOPIC};
use super::error::MoveError;

/// The metadata that the target needs. The first source that has a name supplies its settings.
#[derive(Default)]
pub(super) struct Plan {
    pub topics: BTreeMap<String, TopicSettings>,
    /// All consumer groups, whatever they read. A client's first heartbeat would otherwise create
    /// its other groups with the default settings.
    pub groups: BTreeMap<String, Value>,
    modes: BTreeMap<String, BTreeMap<String, RequestModeRow>>,
    /// The settings in which the sources differ from each other.
    disputed: Vec<differences::Difference>,
    pub dropped: DroppedAttributes,
}

impl Plan {
    /// Reads the `selected` topics of `sources`. Fails with everything that cannot be copied.
    pub async fn read(
        sources: &[Broker],
        selected: &dyn Fn(&str) -> bool,
        supported: SupportedTopics,
    ) -> Result<Plan, MoveError> {
        let mut plan = Plan::default();
        let mut comparison = Comparison::default();
        for source in sources.iter().rev() {
            let mut tables = Tables {
                topics: source.topics().await?,
                groups: source.groups().await?,
                offsets: source.offsets(&BTreeSet::new()).await?,
                ..Tables::default()
            };
            let copied = copied_topics(source, &tables, selected, supported)?;
            tables
                .topics
                .topic_config_table
                .retain(|name, _| copied.contains(name));
            tables
                .groups
                .subscription_group_table
                .retain(|name, _| !names::is_system_group(name));
            comparison.add(source.name(), &tables.topics, &tables.groups);
            for (name, topic) in tables.topics.topic_config_table {
                // A group that has closed a topic does not show its number of write queues.
                if takes_sends(&topic) || !plan.topics.contains_key(&name) {
                    plan.topics.insert(name, topic);
                }
            }
            plan.groups.extend(tables.groups.subscription_group_table);
            for (topic, modes) in source.request_modes().await?.message_request_mode_map {
                plan.modes.entry(topic).or_default().extend(modes);
            }
        }
        plan.disputed = comparison.differences();
        for topic in plan.topics.values_mut() {
            plan.dropped.filter_topic(topic);
        }
        for (name, settings) in &mut plan.groups {
            plan.dropped.filter_group(name, settings);
        }
        Ok(plan)
    }

    /// Returns the topics whose queues producers choose from a route.
    pub fn sendable(&self) -> impl Iterator<Item = &TopicSettings> {
        self.topics.values().filter(|topic| is_sendable(topic))
    }

    /// Fails if the sources disagree, or if the target contradicts one of their settings.
    pub async fn check(&self, target: &Broker) -> Result<(), MoveError> {
        let mut found = self.disputed.clone();
        let mut compare = |kind, name: &str, wanted: Profile, mut present: Profile| {
            present.retain(|key, _| wanted.contains_key(key));
            let profiles = [("the source", wanted), (target.name(), present)];
            found.extend(differences::compare(kind, name, &profiles.into()));
        };
        for (name, present) in target.topics().await?.topic_config_table {
            if let Some(wanted) = self.topics.get(&name) {
                compare(
                    TOPIC,
                    &name,
                    differences::of_topic(wanted),
                    differences::of_topic(&present),
                );
            }
        }
        for (name, present) in target.groups().await?.subscription_group_table {
            let present = differences::of_copied_group(&present);
            if let Some(wanted) = self.groups.get(&name).filter(|_| !present.is_empty()) {
                compare(GROUP, &name, differences::of_copied_group(wanted), present);
            }
        }
        MoveError::join(found.into_iter().map(MoveError::Differs))
    }

    /// Creates what `target` lacks, with no write queues in the [sendable](Plan::sendable) topics.
    /// Returns the target's settings of all planned topics. Calls `on_new_queues` before a topic
    /// gets read queues.
    pub async fn copy_to(
        &self,
        target: &Broker,
        mut on_new_queues: impl FnMut(&str),
    ) -> Result<BTreeMap<String, TopicSettings>, MoveError> {
        let existing = target.groups().await?.subscription_group_table;
        let has_defaults = |settings| differences::of_copied_group(settings).is_empty();
        for (name, settings) in &self.groups {
            // A heartbeat may have created the group.
            if existing
                .get(name)
                .is_none_or(|found| has_defaults(found) && !has_defaults(settings))
            {
                target.ask(&put_group(name, settings.clone())).await?;
            }
        }
        let mut existing = target.topics().await?.topic_config_table;
        let mut copies = BTreeMap::new();
        for (name, topic) in &self.topics {
            let found = match target.is_quorumlog() {
                true => target.find_topic(name).await?,
                false => existing.remove(name),
            };
            let copy = match found {
                // Consumers must be able to find every queue before it opens.
                Some(mut found)
                    if found.write_queue_nums == 0
                        && found.read_queue_nums < topic.read_queue_nums =>
                {
                    on_new_queues(name);
                    found.read_queue_nums = topic.read_queue_nums;
                    target.put_topic(&found, "").await?;
                    found
                }
                Some(found) => found,
                None => {
                    on_new_queues(name);
                    create_closed(target, topic).await?
                }
            };
            copies.insert(name.clone(), copy);
        }
        if !target.is_version_4() {
            self.copy_modes(target).await?;
        }
        Ok(copies)
    }

    async fn copy_modes(&self, target: &Broker) -> Result<(), MoveError> {
        let existing = target.request_modes().await?.message_request_mode_map;
        for (topic, modes) in self
            .modes
            .iter()
            .filter(|(topic, _)| self.topics.contains_key(*topic))
        {
            for (group, row) in modes {
                if existing
                    .get(topic)
                    .is_some_and(|modes| modes.contains_key(group))
                {
                    continue;
                }
                let body = json!({
                    "topic": topic, "consumerGroup": group, "mode": row.mode,
                    "popShareQueueNum": row.pop_share_queue_num,
                });
                target.ask(&admin::set_request_mode(&body)).await?;
            }
        }
        Ok(())
    }
}

fn is_sendable(topic: &TopicSettings) -> bool {
    takes_sends(topic) && names::group_of(&topic.topic_name).is_none()
}

/// Returns the names of the topics to copy. The target creates its own built-in topics and POP
/// retry topics.
fn copied_topics(
    source: &Broker,
    tables: &Tables,
    selected: &dyn Fn(&str) -> bool,
    supported: SupportedTopics,
) -> Result<BTreeSet<String>, MoveError> {
    let all = tables.topics.topic_config_table.keys().cloned();
    let (mut copied, excluded): (Vec<_>, Vec<_>) = all.partition(|name| selected(name));
    if !source.is_quorumlog() {
        match supported(tables, &source.conf, &excluded) {
            Ok(topics) => copied = topics,
            Err(obstacles) => MoveError::join(obstacles.into_iter().map(MoveError::Unsupported))?,
        }
    }
    copied
        .retain(|name| !is_built_in(name, &source.conf) && names::pop_retry_origin(name).is_none());
    Ok(copied.into_iter().collect())
}

fn put_group(name: &str, mut settings: Value) -> Call<()> {
    let attributes = settings["attributes"].as_object().into_iter().flatten();
    let added = attributes.map(|(key, value)| (format!("+{key}"), value.clone()));
    if let Some((added, fields)) = Some(added.collect()).zip(settings.as_object_mut()) {
        fields.insert("attributes".into(), Value::Object(added));
        fields.insert("groupName".into(), name.into());
    }
    admin::put_group(&settings)
}

async fn create_closed(target: &Broker, topic: &TopicSettings) -> Result<TopicSettings, MoveError> {
    let mut copy = topic.clone();
    if is_sendable(topic) {
        copy.write_queue_nums = 0;
    }
    let attributes: Vec<_> = topic
        .attributes
        .iter()
        .map(|(key, value)| format!("+{key}={value}"))
        .collect();
    target.put_topic(&copy, &attributes.join(",")).await?;
    Ok(copy)
}

/// Gives `group` the offset 0 in each queue in which it has none. Otherwise a consumer that finds
/// the new queues late could start at their ends.
pub(super) async fn start_at_zero(
    target: &Broker,
    census: &Census,
    topic: &TopicSettings,
    group: &str,
) -> Result<(), MoveError> {
    let name = &topic.topic_name;
    for queue in 0..topic.read_queue_nums as i32 {
        // RocketMQ 4 ignores `setZeroIfNotFound`, and quorumlog's statistics hide a missing offset.
        let has_offset = if target.is_quorumlog() {
            let query = admin::committed_offset(group, name, queue);
            target.ask(&query).await?.is_some()
        } else {
            census.tables[target.name()]
                .offset(name, group, queue)
                .is_some()
        };
        if !has_offset {
            target
                .ask(&admin::commit_offset(group, name, queue, 0))
                .await?;
        }
    }
    Ok(())
}
