//! RocketMQ's metadata tables. Its files and its admin responses have the same JSON form.

use std::collections::BTreeMap;

use quorumlog_protocol::body::TopicSettings;
use quorumlog_protocol::pop::Mode;
use serde::Deserialize;
use serde_json::Value;

/// The consumer group under which RocketMQ records the progress of its transaction checks.
pub const TRANSACTION_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// The consumer group under which RocketMQ records the POP checkpoints that it has processed.
pub const REVIVE_GROUP: &str = "CID_RMQ_SYS_REVIVE_GROUP";

/// Returns whether `topic` holds POP checkpoints and acknowledgements.
pub fn is_revive_topic(topic: &str) -> bool {
    topic.starts_with("rmq_sys_REVIVE_LOG_")
}

/// The metadata of one RocketMQ broker.
#[derive(Debug, Default)]
pub struct Tables {
    /// The topics.
    pub topics: TopicTable,
    /// The subscription groups.
    pub groups: GroupTable,
    /// The consumer offsets.
    pub offsets: OffsetTable,
    /// The progress of the delay levels.
    pub delay_offsets: DelayOffsetTable,
    /// The choices between pull and POP.
    pub request_modes: RequestModeTable,
}

impl Tables {
    /// Returns the offset of a consumer group in a queue.
    pub fn offset(&self, topic: &str, group: &str, queue: i32) -> Option<i64> {
        let queues = self.offsets.offset_table.get(&format!("{topic}@{group}"))?;
        queues.get(&queue).copied()
    }

    /// Returns the first offset of a queue that a consumer group has yet to consume. A group
    /// without an offset in a queue that the topic no longer has will never read that queue, and
    /// counts as past its end.
    pub fn next_offset(&self, topic: &str, group: &str, queue: i32) -> i64 {
        let is_removed = self
            .topics
            .topic_config_table
            .get(topic)
            .is_some_and(|found| {
                i64::from(queue) >= i64::from(found.read_queue_nums.max(found.write_queue_nums))
            });
        let start = if is_removed { i64::MAX } else { 0 };
        self.offset(topic, group, queue).unwrap_or(start)
    }

    /// Returns the next offset to deliver in a queue of the schedule topic.
    pub fn delay_offset(&self, queue: i32) -> i64 {
        let levels = &self.delay_offsets.offset_table;
        levels.get(&queue.saturating_add(1)).copied().unwrap_or(0)
    }
}

/// The content of `topics.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TopicTable {
    /// The settings by topic name.
    pub topic_config_table: BTreeMap<String, TopicSettings>,
    /// RocketMQ's `DataVersion`, whose `timestamp` is the time of the last change.
    #[serde(default)]
    data_version: Value,
}

impl TopicTable {
    /// Returns whether the table proves the deletion of a topic that existed at `time_ms`.
    pub fn was_deleted_after(&self, topic: &str, time_ms: i64) -> bool {
        !self.topic_config_table.contains_key(topic)
            && self.data_version["timestamp"].as_i64() >= Some(time_ms)
    }
}

/// The content of `subscriptionGroup.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupTable {
    /// The settings by group name.
    pub subscription_group_table: BTreeMap<String, Value>,
    /// The operations that are forbidden, as bits by group and topic.
    #[serde(default)]
    pub forbidden_table: BTreeMap<String, BTreeMap<String, i64>>,
}

/// The content of `consumerOffset.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct OffsetTable {
    /// The next offset to consume, by `topic@group` and queue.
    pub offset_table: BTreeMap<String, BTreeMap<i32, i64>>,
}

impl OffsetTable {
    /// Iterates over the topic, the group and the offsets of each row.
    pub fn rows(&self) -> impl Iterator<Item = (&str, &str, &BTreeMap<i32, i64>)> {
        self.offset_table.iter().filter_map(|(key, offsets)| {
            let (topic, group) = key.split_once('@')?;
            Some((topic, group, offsets))
        })
    }
}

/// The content of `delayOffset.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DelayOffsetTable {
    /// The next offset to deliver, by delay level.
    pub offset_table: BTreeMap<i32, i64>,
}

/// The content of `messageRequestMode.json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RequestModeTable {
    /// The modes by topic and group.
    pub message_request_mode_map: BTreeMap<String, BTreeMap<String, RequestModeRow>>,
}

/// The way in which one group consumes one topic.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RequestModeRow {
    /// Pull or POP.
    pub mode: Mode,
    /// The number of further consumers that share each queue in POP mode.
    pub pop_share_queue_num: i32,
}
