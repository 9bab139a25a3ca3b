//! Translation of RocketMQ's topics and consumer groups into quorumlog's. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::tables::Tables;
use quorumlog_client::rocketmq::{BrokerConf, DroppedAttributes, is_internal};
use quorumlog_protocol::attributes::{CLEANUP_POLICY, MESSAGE_TYPE, QUEUE_TYPE};
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::body::groups::GroupSettings;
use quorumlog_protocol::names::{self, QUEUES_MAX};
use quorumlog_store::{SubscriptionGroupConfig, TopicConfig};
use serde::Deserialize;
use serde_json::Value;

use super::error::{Findings, ImportError};
use crate::handlers::context::attributes::is_priority;
use crate::handlers::requested_group;

/// The topic attributes that select a missing feature, each with the name of that feature.
const UNSUPPORTED_ATTRIBUTES: [(&str, &str, &str); 3] = [
    (CLEANUP_POLICY, "COMPACTION", "compaction"),
    (QUEUE_TYPE, "BatchCQ", "batch consume queues"),
    (MESSAGE_TYPE, "LITE", "lite topics"),
];

/// The topics and consumer groups that carry over from a RocketMQ broker.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The topics by their names in RocketMQ. Only a POP retry topic gets another name.
    pub topics: BTreeMap<String, TopicConfig>,
    /// The consumer groups by name.
    pub groups: BTreeMap<String, SubscriptionGroupConfig>,
    /// The topics that the operator has excluded, or that are obstacles.
    pub excluded: BTreeSet<String>,
}

impl Catalog {
    /// Translates `tables` without the topics in `excluded` and their POP retry topics. Each topic
    /// or group that cannot be translated becomes an obstacle in `findings`.
    pub fn new(tables: &Tables, excluded: &[String], findings: &mut Findings) -> Catalog {
        let mut catalog = Catalog {
            excluded: excluded.iter().cloned().collect(),
            ..Catalog::default()
        };
        let topics = &tables.topics.topic_config_table;
        for name in excluded.iter().filter(|name| !topics.contains_key(*name)) {
            findings.warn(format!("the excluded topic {name} does not exist"));
        }
        let mut taken = BTreeSet::new();
        let mut dropped = DroppedAttributes::default();
        for (name, settings) in topics.iter().filter(|(name, _)| !is_internal(name)) {
            let stored = stored_name(name, tables);
            let origin = names::pop_retry_origin(stored.as_deref().unwrap_or_default());
            let is_excluded = excluded
                .iter()
                .any(|excluded| excluded == name || Some(&**excluded) == origin);
            let convert = |stored: String| match taken.insert(stored.clone()) {
                true => topic_config(stored, settings.clone(), &mut dropped),
                false => Err("its group has a second POP retry topic for the same topic".into()),
            };
            let topic = (!is_excluded).then(|| stored.and_then(convert));
            let topic = topic.map(|topic| topic.map_err(|why| ImportError::topic(name, why)));
            match topic.and_then(|topic| findings.keep(topic)) {
                Some(topic) => drop(catalog.topics.insert(name.clone(), topic)),
                None => drop(catalog.excluded.insert(name.clone())),
            }
        }
        for (name, settings) in &tables.groups.subscription_group_table {
            let mut settings = settings.clone();
            dropped.filter_group(name, &mut settings);
            let group = group_config(name, &settings).map_err(|why| ImportError::Group {
                group: name.clone(),
                why,
            });
            let group = findings.keep(group);
            catalog
                .groups
                .extend(group.map(|group| (name.clone(), group)));
        }
        for (group, topics) in &tables.groups.forbidden_table {
            for (topic, _) in topics.iter().filter(|(_, bits)| **bits != 0) {
                let why = format!("reads of the group {group:?} are forbidden (forbiddenTable)");
                catalog.reject(topic, &why, findings);
            }
        }
        findings.warnings.extend(dropped.warnings());
        catalog
    }

    /// Rejects the priority topics if the broker with `conf` treats 0 as the most urgent priority.
    pub fn check_priority_order(&mut self, conf: &BrokerConf, findings: &mut Findings) {
        const KEY: &str = "priorityOrderAsc";
        if conf.value(KEY).is_none() || conf.is_on(KEY) {
            return;
        }
        let why = format!("quorumlog would reverse the order of its priorities ({KEY}=false)");
        let mut ranked = self.topics.clone();
        ranked.retain(|_, topic| is_priority(&topic.attributes));
        for name in ranked.keys() {
            self.reject(name, &why, findings);
        }
    }

    /// Removes a topic and records it as an obstacle, unless it is already absent.
    pub(super) fn reject(&mut self, topic: &str, why: &str, findings: &mut Findings) {
        if self.topics.remove(topic).is_some() {
            self.excluded.insert(topic.to_string());
            findings.obstacles.push(ImportError::topic(topic, why));
        }
    }
}

/// Returns quorumlog's names for the topics in `tables`, except those in `excluded`. `conf` is the
/// configuration of their broker.
///
/// # Errors
///
/// Returns the cause and the remedy for each topic or consumer group that quorumlog cannot have.
pub fn supported_topics(
    tables: &Tables,
    conf: &BrokerConf,
    excluded: &[String],
) -> Result<Vec<String>, Vec<String>> {
    let mut findings = Findings::default();
    let mut catalog = Catalog::new(tables, excluded, &mut findings);
    catalog.check_priority_order(conf, &mut findings);
    if findings.obstacles.is_empty() {
        Ok(catalog
            .topics
            .into_values()
            .map(|topic| topic.name)
            .collect())
    } else {
        Err(findings.obstacles.iter().map(ToString::to_string).collect())
    }
}

/// Returns quorumlog's name for a topic. RocketMQ's POP retry topic `%RETRY%group_topic` becomes
/// `%RETRY%group+topic`. Names can contain `_`, so the known groups and topics decide the split.
fn stored_name(name: &str, tables: &Tables) -> Result<String, String> {
    let invalid = |error: names::NameError| error.to_string();
    let rest = match names::retry_owner(name) {
        Some((group, Some(origin))) => {
            let checked = names::check_group(group).and(names::check_topic(origin));
            let fits = name.len() <= names::RETRY_TOPIC_CHARS_MAX;
            checked.map_err(invalid)?;
            return fits
                .then(|| name.to_string())
                .ok_or("its name is too long".into());
        }
        owner => owner.map_or("", |(rest, _)| rest),
    };
    names::check_topic(name).map_err(invalid)?;
    let splits = rest
        .match_indices('_')
        .map(|(at, _)| (&rest[..at], Some(&rest[at + 1..])));
    let topics = &tables.topics.topic_config_table;
    let splits =
        splits.filter(|(_, origin)| origin.is_some_and(|topic| topics.contains_key(topic)));
    let readings: Vec<_> = splits.chain([(rest, None)]).collect();
    let matching = |is_owner: &dyn Fn(&str) -> bool| {
        Vec::from_iter(
            readings
                .iter()
                .copied()
                .filter(|(group, _)| is_owner(group)),
        )
    };
    let mut owners = matching(&|group| tables.offset(name, group, 0).is_some());
    if owners.is_empty() {
        owners = matching(&|group| tables.groups.subscription_group_table.contains_key(group));
    }
    match owners[..] {
        [] | [(_, None)] => Ok(name.to_string()),
        [(group, Some(origin))] => Ok(names::pop_retry_topic(group, origin)),
        _ => Err("several consumer groups share this retry topic".into()),
    }
}

fn topic_config(
    name: String,
    mut settings: TopicSettings,
    dropped: &mut DroppedAttributes,
) -> Result<TopicConfig, String> {
    for (key, value, feature) in UNSUPPORTED_ATTRIBUTES {
        let found = settings.attributes.get(key);
        if found.is_some_and(|found| found == value) {
            return Err(format!(
                "quorumlog does not support {feature} ({key}={value})"
            ));
        }
    }
    if settings.read_queue_nums.max(settings.write_queue_nums) > QUEUES_MAX as u32 {
        return Err(format!("it has more than {QUEUES_MAX} queues"));
    }
    dropped.filter_topic(&mut settings);
    let attributes = settings.attributes.iter();
    let attributes = attributes.map(|(key, value)| format!("+{key}={value}"));
    Ok(TopicConfig {
        name,
        read_queues: settings.read_queue_nums,
        write_queues: settings.write_queue_nums,
        perm: settings.perm,
        sys_flag: settings.topic_sys_flag,
        order: settings.order,
        attributes: Vec::from_iter(attributes).join(","),
    })
}

fn group_config(name: &str, settings: &Value) -> Result<SubscriptionGroupConfig, String> {
    let mut settings = GroupSettings::deserialize(settings).map_err(|error| error.to_string())?;
    settings.group_name = Some(name.to_string());
    let attributes = settings.attributes.take().unwrap_or_default();
    requested_group(settings, attributes).map_err(|refusal| refusal.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_retry_topic_is_renamed_only_if_one_group_pops_its_origin() {
        // Columns: the known groups, the groups with an offset in the topic, the stored name.
        for (groups, readers, expected) in [
            (&["a"][..], &[][..], Some("%RETRY%a+b_c")),
            (&["a_b"], &[], Some("%RETRY%a_b+c")),
            (&["a_b_c"], &[], Some("%RETRY%a_b_c")),
            (&[], &[], Some("%RETRY%a_b_c")),
            (&["a", "a_b_c"], &["a_b_c"], Some("%RETRY%a_b_c")),
            (&["a", "a_b"], &["a"], Some("%RETRY%a+b_c")),
            (&["a", "a_b"], &["a", "a_b"], None),
        ] {
            let mut tables = Tables::default();
            for name in ["b_c", "c"] {
                let topic =
                    json!({"topicName": name, "perm": 6, "readQueueNums": 1, "writeQueueNums": 1});
                let topic = serde_json::from_value(topic).unwrap();
                tables.topics.topic_config_table.insert(name.into(), topic);
            }
            let known = groups.iter().map(|group| (group.to_string(), json!({})));
            tables.groups.subscription_group_table.extend(known);
            let offsets = |group| (format!("%RETRY%a_b_c@{group}"), [(0, 0)].into());
            tables
                .offsets
                .offset_table
                .extend(readers.iter().map(offsets));
            let stored = stored_name("%RETRY%a_b_c", &tables).ok();
            assert_eq!(stored.as_deref(), expected, "{groups:?} {readers:?}");
        }
    }
}
