//! Copies the topics, consumer groups and request modes of a RocketMQ broker to a quorumlog group.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::observe;
use crate::CliError;
use crate::admin::broker::Broker;
use quorumlog::client::Request;
use quorumlog::import::tables::Tables;
use quorumlog::import::{Catalog, Findings, is_built_in};
use quorumlog::protocol::body::TopicSettings;
use quorumlog::protocol::codes::{request as code, response};
use quorumlog::protocol::names;
use quorumlog::protocol::permission::PERM_WRITE;
use quorumlog::store::TopicConfig;

/// The metadata that the new group needs.
pub(super) struct Plan {
    pub topics: Vec<TopicConfig>,
    pub groups: BTreeSet<String>,
    tables: Tables,
}

impl Plan {
    /// Reads the metadata of `old`. Fails with all topics and groups that cannot be copied.
    pub fn read(old: &Broker, excluded: &[String]) -> Result<Plan, CliError> {
        let (tables, conf) = (observe::tables(old)?, observe::conf(old)?);
        let mut findings = Findings::default();
        let catalog = Catalog::new(&tables, excluded, &mut findings);
        CliError::join(findings.obstacles.into_iter().map(CliError::of)).map_or(Ok(()), Err)?;
        let mut topics = Vec::from_iter(catalog.topics.into_values());
        // The new group creates its own built-in topics and POP retry topics.
        topics.retain(|topic| {
            !is_built_in(&topic.name, &conf) && names::pop_retry_origin(&topic.name).is_none()
        });
        let groups = catalog.groups.into_keys();
        Ok(Plan {
            topics,
            groups: groups
                .filter(|name| !names::is_system_group(name))
                .collect(),
            tables,
        })
    }

    /// Plans the `ordered` topics without write queues, and with the flag that rules out fronts.
    pub fn close(&mut self, ordered: &[String]) -> Result<(), CliError> {
        for name in ordered {
            let found = self.topics.iter().find(|topic| topic.name == *name);
            if found.is_none_or(|topic| topic.perm & PERM_WRITE == 0 || topic.write_queues == 0) {
                return Err(CliError::new(format!(
                    "{name} is not among the writable topics to copy. Check --ordered and \
                     --exclude-topic"
                )));
            }
        }
        for topic in &mut self.topics {
            if ordered.contains(&topic.name) {
                topic.write_queues = 0;
                topic.order = true;
            }
        }
        Ok(())
    }

    /// Creates what `new` lacks. Existing topics, groups and offsets are kept.
    pub fn copy_to(&self, new: &Broker) -> Result<(), CliError> {
        let existing = BTreeSet::from_iter(new.groups()?);
        for name in self.groups.difference(&existing) {
            let settings = &self.tables.groups.subscription_group_table[name];
            new.submit(&create_group(name, settings.clone()))?;
        }
        let mut readers: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        let rows = self.tables.offsets.rows();
        for (topic, group, _) in rows.filter(|(_, group, _)| self.groups.contains(*group)) {
            readers.entry(topic).or_default().push(group);
        }
        let existing = BTreeSet::from_iter(new.topics()?);
        let modes = &self.tables.request_modes.message_request_mode_map;
        for topic in &self.topics {
            if !existing.contains(&topic.name) {
                let created = new.submit(&create_topic(topic));
                created.map_err(|error| error.reworded(|why| format!("{}: {why}", topic.name)))?;
            }
            for group in readers.get(topic.name.as_str()).into_iter().flatten() {
                start_at_zero(new, topic, group)?;
            }
            for (group, row) in modes.get(&topic.name).into_iter().flatten() {
                let body = json!({
                    "topic": topic.name, "consumerGroup": group, "mode": row.mode,
                    "popShareQueueNum": row.pop_share_queue_num,
                });
                new.submit(
                    &Request::new(code::SET_MESSAGE_REQUEST_MODE).with_body(body.to_string()),
                )?;
            }
        }
        Ok(())
    }
}

fn create_group(name: &str, mut settings: Value) -> Request {
    let attributes = settings["attributes"].as_object().into_iter().flatten();
    let added = attributes.map(|(key, value)| (format!("+{key}"), value.clone()));
    if let Some((added, fields)) = Some(added.collect()).zip(settings.as_object_mut()) {
        fields.insert("attributes".into(), Value::Object(added));
        fields.insert("groupName".into(), name.into());
    }
    Request::new(code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(settings.to_string())
}

fn create_topic(topic: &TopicConfig) -> Request {
    Request::new(code::UPDATE_AND_CREATE_TOPIC)
        .with("topic", &topic.name)
        .with("defaultTopic", names::AUTO_CREATE_TOPIC)
        .with("readQueueNums", topic.read_queues)
        .with("writeQueueNums", topic.write_queues)
        .with("perm", topic.perm)
        .with("topicFilterType", "SINGLE_TAG")
        .with("topicSysFlag", topic.sys_flag)
        .with("order", topic.order)
        .with("attributes", &topic.attributes)
}

/// Returns the request that stores `settings` with `order=true`, and keeps the topic's attributes.
pub(super) fn update_as_ordered(settings: &TopicSettings) -> Request {
    create_topic(&TopicConfig {
        name: settings.topic_name.clone(),
        read_queues: settings.read_queue_nums,
        write_queues: settings.write_queue_nums,
        perm: settings.perm,
        sys_flag: settings.topic_sys_flag,
        order: true,
        attributes: String::new(),
    })
}

/// Gives `group` the offset 0 in each queue in which it has none. Otherwise a consumer that finds
/// the new queues late could start at their ends.
fn start_at_zero(new: &Broker, topic: &TopicConfig, group: &str) -> Result<(), CliError> {
    let queues = new
        .find_topic(&topic.name)?
        .map_or(0, |topic| topic.read_queue_nums);
    for queue in 0..queues {
        let request = |code| {
            let request = Request::new(code).with("consumerGroup", group);
            request.with("topic", &topic.name).with("queueId", queue)
        };
        let query = request(code::QUERY_CONSUMER_OFFSET).with("setZeroIfNotFound", false);
        if new.find(query, response::QUERY_NOT_FOUND)?.is_none() {
            new.call(request(code::UPDATE_CONSUMER_OFFSET).with("commitOffset", 0))?;
        }
    }
    Ok(())
}
