//! The attributes that an import or a move leaves behind, because quorumlog refuses them.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::attributes::{self, Scope, TopicLimits};
use quorumlog_protocol::body::TopicSettings;
use serde_json::Value;

/// The most topics or groups that one warning names.
const NAMES_MAX: usize = 10;

/// The topics and groups that have lost an attribute, by the attribute's scope and key.
#[derive(Default)]
pub struct DroppedAttributes(BTreeMap<(Scope, String), BTreeSet<String>>);

impl DroppedAttributes {
    /// Removes the refused attributes of a topic.
    pub fn filter_topic(&mut self, topic: &mut TopicSettings) {
        let name = &topic.topic_name;
        let keeps = |key: &String, value: &mut String| self.keeps(Scope::Topic, name, key, value);
        topic.attributes.retain(keeps);
    }

    /// Removes the refused attributes from the JSON of a consumer group.
    pub fn filter_group(&mut self, name: &str, settings: &mut Value) {
        if let Some(Value::Object(attributes)) = settings.get_mut("attributes") {
            attributes.retain(|key, value| {
                self.keeps(Scope::Group, name, key, value.as_str().unwrap_or_default())
            });
        }
    }

    fn keeps(&mut self, scope: Scope, name: &str, key: &str, value: &str) -> bool {
        // RocketMQ's `reserve.time` deletes nothing without tiered storage, but here it would.
        let is_accepted =
            attributes::check(scope, key, value).is_ok() && !TopicLimits::is_set_by(key, value);
        if !is_accepted {
            let owners = self.0.entry((scope, key.to_string())).or_default();
            owners.insert(name.to_string());
        }
        is_accepted
    }

    /// Returns one warning for each key.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|((scope, key), owners)| {
            let named: Vec<_> = owners.iter().take(NAMES_MAX).map(String::as_str).collect();
            let others = match owners.len() - named.len() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            let reason = match TopicLimits::KEYS.contains(&&**key) {
                true => "can delete messages",
                false => "has no effect in quorumlog",
            };
            format!(
                "the {scope} attribute {key} {reason}, and is not copied for {}{others}",
                named.join(", ")
            )
        })
    }
}
