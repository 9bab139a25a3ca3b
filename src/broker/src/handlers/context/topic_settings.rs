//! Topic limits, the template for automatically created topics, and the wire form of a topic's
//! settings.

use quorumlog_api::MessageType;
use quorumlog_config::Config;
use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::names;
use quorumlog_protocol::permission::{PERM_INHERIT, PERM_READ_WRITE};
use quorumlog_store::TopicConfig;

use super::attributes;

pub(crate) fn settings(topic: &TopicConfig) -> TopicSettings {
    let added = attributes::read(&topic.attributes).into_iter();
    TopicSettings {
        attributes: added
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect(),
        order: topic.order,
        perm: topic.perm,
        read_queue_nums: topic.read_queues,
        topic_filter_type: "SINGLE_TAG".to_string(),
        topic_name: topic.name.clone(),
        topic_sys_flag: topic.sys_flag,
        write_queue_nums: topic.write_queues,
    }
}

/// Returns whether a topic is declared ordered, by RocketMQ 4's flag or RocketMQ 5's message type.
pub(crate) fn is_ordered(topic: &TopicConfig) -> bool {
    topic.order || attributes::message_types(&topic.attributes) == [MessageType::Fifo]
}

/// Returns the configured template topic (`TBW102`) if `name` denotes it and
/// `autoCreateTopicEnable` is set.
pub(crate) fn template(name: &str, config: &Config) -> Option<TopicConfig> {
    let perm = PERM_READ_WRITE | PERM_INHERIT;
    (name == names::AUTO_CREATE_TOPIC && config.auto_create_topic)
        .then(|| TopicConfig::plain(name, config.default_topic_queues, perm))
}
