//! Finds topics and consumer groups whose order, type, permissions or retries differ between broker
//! groups. A client takes such a setting from any one of the groups. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use quorumlog_client::rocketmq::tables::{GroupTable, TopicTable};
use quorumlog_protocol::attributes::{
    KEEP_UNREAD, MESSAGE_TYPE, PRIORITY_FACTOR, percentage, topic_list,
};
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::names;
use serde::Serialize;
use serde_json::{Value, json};

pub(super) const TOPIC: &str = "topic";
pub(super) const GROUP: &str = "consumer group";
const DEFAULT: &str = "the default";

/// The compared settings that do not have their defaults, by RocketMQ's key.
pub(super) type Profile = BTreeMap<&'static str, String>;

/// One setting that differs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// `topic` or `consumer group`.
    pub kind: &'static str,
    /// The name of the topic or consumer group.
    pub name: String,
    /// RocketMQ's name of the setting.
    pub key: &'static str,
    /// The value in each broker group that has the topic or consumer group.
    pub values: BTreeMap<String, String>,
}

impl fmt::Display for Difference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let values: Vec<_> = self
            .values
            .iter()
            .map(|(broker, value)| format!("{value} in {broker}"))
            .collect();
        write!(
            out,
            "{} of {} {} is {}",
            self.key,
            self.kind,
            self.name,
            values.join(", ")
        )
    }
}

/// Returns whether a topic is declared ordered, by RocketMQ 4's flag or RocketMQ 5's message type.
pub(super) fn is_ordered(topic: &TopicSettings) -> bool {
    // RocketMQ 5 also marks the retry topic of each group that reads an ordered topic
    // (`ClientManageProcessor.heartBeat`). Retries have no order to keep.
    names::group_of(&topic.topic_name).is_none()
        && (topic.order
            || topic
                .attributes
                .get(MESSAGE_TYPE)
                .is_some_and(|kind| kind == "FIFO"))
}

pub(super) fn of_topic(topic: &TopicSettings) -> Profile {
    let kind = topic
        .attributes
        .get(MESSAGE_TYPE)
        .filter(|kind| !matches!(kind.as_str(), "MIXED" | "UNSPECIFIED"));
    let kind = kind.map(|kind| (MESSAGE_TYPE, kind.clone()));
    kind.into_iter()
        .chain(is_ordered(topic).then(|| ("order", "true".to_string())))
        .collect()
}

/// Returns the settings of a consumer group that must be equal in all broker groups.
fn of_group(settings: &Value) -> Profile {
    let defaults = [
        ("consumeEnable", json!(true)),
        ("consumeBroadcastEnable", json!(true)),
        ("consumeMessageOrderly", json!(false)),
        ("notifyConsumerIdsChangedEnable", json!(true)),
        ("retryMaxTimes", json!(16)),
        ("retryQueueNums", json!(1)),
        ("groupRetryPolicy", json!({"type": "CUSTOMIZED"})),
    ];
    let factor = settings["attributes"][PRIORITY_FACTOR].as_str();
    let factor = factor.and_then(percentage).filter(|percent| *percent < 100);
    let mut profile = changed(settings, defaults);
    profile.extend(factor.map(|percent| (PRIORITY_FACTOR, percent.to_string())));
    let kept = settings["attributes"][KEEP_UNREAD].as_str();
    profile.extend(kept.map(|topics| (KEEP_UNREAD, topics.to_string())));
    profile
}

/// Returns all settings of a consumer group that a copy must keep. Those beyond [`of_group`] name
/// the replicas of one broker group, or have no effect on the delivery.
pub(super) fn of_copied_group(settings: &Value) -> Profile {
    let defaults = [
        ("attributes", json!({})),
        ("brokerId", json!(0)),
        ("consumeFromMinEnable", json!(true)),
        ("consumeTimeoutMinute", json!(15)),
        ("groupSysFlag", json!(0)),
        ("whichBrokerWhenConsumeSlowly", json!(1)),
    ];
    let mut profile = of_group(settings);
    profile.extend(changed(settings, defaults));
    profile
}

fn changed(settings: &Value, defaults: impl IntoIterator<Item = (&'static str, Value)>) -> Profile {
    defaults
        .into_iter()
        .filter(|(key, default)| !settings[key].is_null() && settings[key] != *default)
        .map(|(key, _)| (key, settings[key].to_string()))
        .collect()
}

/// Compares the profiles of one topic or consumer group, by broker group.
pub(super) fn compare(
    kind: &'static str,
    name: &str,
    profiles: &BTreeMap<&str, Profile>,
) -> Vec<Difference> {
    let keys: BTreeSet<_> = profiles.values().flat_map(Profile::keys).copied().collect();
    let all = keys.into_iter().map(|key| {
        let value =
            |profile: &Profile| profile.get(key).map_or(DEFAULT, String::as_str).to_string();
        let values = profiles
            .iter()
            .map(|(broker, profile)| (broker.to_string(), value(profile)));
        Difference {
            kind,
            name: name.to_string(),
            key,
            values: values.collect(),
        }
    });
    all.filter(|found| found.values.values().min() != found.values.values().max())
        .collect()
}

/// The settings of several broker groups.
#[derive(Default)]
pub struct Comparison<'a>(BTreeMap<(&'static str, String), BTreeMap<&'a str, Profile>>);

impl<'a> Comparison<'a> {
    /// Adds the tables of the broker group `broker`.
    pub fn add(&mut self, broker: &'a str, topics: &TopicTable, groups: &GroupTable) {
        let topics = topics
            .topic_config_table
            .iter()
            .map(|(name, topic)| (TOPIC, name, of_topic(topic)));
        let groups = groups
            .subscription_group_table
            .iter()
            .map(|(name, group)| (GROUP, name, of_group(group)));
        for (kind, name, profile) in topics.chain(groups) {
            self.0
                .entry((kind, name.clone()))
                .or_default()
                .insert(broker, profile);
        }
    }

    /// Returns the differences, sorted by kind and name.
    pub fn differences(&self) -> Vec<Difference> {
        let all = self.0.iter();
        all.flat_map(|((kind, name), profiles)| {
            compare(kind, name, &self.with_unprotected(profiles))
        })
        .collect()
    }

    /// Adds the broker groups that have a kept topic, but not the consumer group that keeps it.
    fn with_unprotected(
        &self,
        profiles: &BTreeMap<&'a str, Profile>,
    ) -> BTreeMap<&'a str, Profile> {
        let mut all = profiles.clone();
        for profile in profiles.values() {
            let lists = profile.get(KEEP_UNREAD).into_iter();
            let topics = lists.flat_map(|list| topic_list(list));
            let holders = topics.filter_map(|topic| self.0.get(&(TOPIC, topic.to_string())));
            for broker in holders.flat_map(BTreeMap::keys) {
                all.entry(broker).or_insert_with(|| {
                    let mut absent = profile.clone();
                    absent.remove(KEEP_UNREAD);
                    absent
                });
            }
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_protocol::body::groups::GroupSettings;

    use super::*;

    #[test]
    fn a_copy_keeps_every_setting_of_a_consumer_group() {
        let unset = json!(GroupSettings::parse(b"{}").unwrap());
        for key in unset.as_object().unwrap().keys() {
            let profile = of_copied_group(&json!({key: "changed"}));
            assert_eq!(profile.contains_key(&**key), key != "groupName", "{key}");
        }
    }

    #[test]
    fn only_settings_with_another_effect_differ() {
        let fifo = json!({"message.type": "FIFO"});
        for (left, right, expected) in [
            (json!({"attributes": fifo}), json!({}), "message.type order"),
            (
                json!({"attributes": fifo}),
                json!({"attributes": fifo, "order": true}),
                "",
            ),
            (
                json!({"attributes": {"message.type": "MIXED"}}),
                json!({}),
                "",
            ),
            (
                json!({"consumeMessageOrderly": true}),
                json!({}),
                "consumeMessageOrderly",
            ),
            (json!({"consumeEnable": false}), json!({}), "consumeEnable"),
            (
                json!({"retryMaxTimes": 3}),
                json!({"retryMaxTimes": 4}),
                "retryMaxTimes",
            ),
            (
                json!({"attributes": {"priority.factor": "50"}}),
                json!({"attributes": {"priority.factor": "100"}}),
                "priority.factor",
            ),
            (
                json!({"groupRetryPolicy": {"type": "CUSTOMIZED"}}),
                json!({"brokerId": 1}),
                "",
            ),
        ] {
            let mut comparison = Comparison::default();
            for (broker, mut settings) in [("a", left), ("b", right)] {
                settings["topicName"] = json!("x");
                for key in ["perm", "readQueueNums", "writeQueueNums"] {
                    settings[key] = json!(6);
                }
                let tables = json!({
                    "topicConfigTable": {"x": settings}, "subscriptionGroupTable": {"x": settings},
                });
                let topics = serde_json::from_value(tables.clone()).unwrap();
                comparison.add(broker, &topics, &serde_json::from_value(tables).unwrap());
            }
            let keys: Vec<_> = comparison
                .differences()
                .iter()
                .map(|found| found.key)
                .collect();
            assert_eq!(keys.join(" "), expected);
        }
    }
}
