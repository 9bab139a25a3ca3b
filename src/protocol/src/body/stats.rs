//! Response bodies with topic and consumer statistics for admin tools.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::MessageQueue;
use super::offsets::table;

/// One queue in the response to `GET_TOPIC_STATS_INFO`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueEnds {
    /// Store time of the last message, in Unix milliseconds.
    pub last_update_timestamp: i64,
    /// Offset that the queue's next message will get.
    pub max_offset: i64,
    /// Offset of the queue's first retained message.
    pub min_offset: i64,
    /// Number of messages in the queue, present if offsets were skipped between its minimum and
    /// maximum offsets. RocketMQ has no such field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,
}

/// One queue in the response to `GET_CONSUME_STATS`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Offset that the queue's next message will get.
    pub broker_offset: i64,
    /// The broker offset minus the lag. While messages are in flight, it can be beyond an
    /// unacknowledged message, so no consumer may continue from it.
    pub consumer_offset: i64,
    /// Store time of the last consumed message in Unix milliseconds, or 0 if there is none.
    pub last_timestamp: i64,
    /// First offset that has not been delivered to a consumer. RocketMQ 4 omits it.
    #[serde(default)]
    pub pull_offset: i64,
    /// Offset of the first unacknowledged message, present if messages are in flight. RocketMQ has
    /// no such field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unacked_offset: Option<i64>,
}

impl Progress {
    /// Returns the number of offsets between the consumer offset and the end of the queue.
    pub fn lag(&self) -> i64 {
        self.broker_offset - self.consumer_offset
    }
}

/// Response body of `GET_CONSUME_STATS`.
#[derive(Clone, Debug)]
pub struct ConsumeStats {
    /// Number of messages that the group consumes per second.
    pub per_second: f64,
    /// The group's progress in each queue.
    pub queues: Vec<(MessageQueue, Progress)>,
}

impl ConsumeStats {
    /// Encodes the body in RocketMQ's format, which has objects as map keys.
    pub fn encode(&self) -> String {
        format!(
            r#"{{"consumeTps":{},"offsetTable":{}}}"#,
            json!(self.per_second),
            table(&self.queues)
        )
    }
}

/// The messages of one topic that retention has deleted before a consumer group read them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletedUnread {
    /// The consumer group.
    pub group: String,
    /// Topic name.
    pub topic: String,
    /// Number of messages that the node has counted.
    pub messages: i64,
    /// Whether an unknown number of further messages may have been deleted.
    pub is_incomplete: bool,
    /// Time since the latest deletion in milliseconds, if the node knows it.
    pub age_ms: Option<i64>,
    /// The setting or the command that has caused the latest deletion, if the state records it.
    pub cause: Option<String>,
}

impl DeletedUnread {
    /// The request field with which `GET_CONSUME_STATS` returns a list of this type instead.
    /// RocketMQ has no such field.
    pub const FIELD: &str = "deletedUnread";
}

/// One queue in the response to `QUERY_CONSUME_TIME_SPAN`. Timestamps are store times in Unix
/// milliseconds, or -1 if there is no such message.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TimeSpan {
    /// The queue.
    pub message_queue: MessageQueue,
    /// Timestamp of the first message.
    pub min_time_stamp: i64,
    /// Timestamp of the last message.
    pub max_time_stamp: i64,
    /// Timestamp of the last consumed message, or else of the first message.
    pub consume_time_stamp: i64,
    /// Age of the oldest unconsumed message in milliseconds, or 0 if there is none.
    pub delay_time: i64,
}

/// Response body of `VIEW_BROKER_STATS_DATA`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rates {
    /// Statistics of the last day.
    pub stats_day: Rate,
    /// Statistics of the last hour.
    pub stats_hour: Rate,
    /// Statistics of the last minute.
    pub stats_minute: Rate,
}

/// The increase of one counter during a period.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rate {
    /// Average increase of the measured counter per request.
    pub avgpt: f64,
    /// Total increase of the measured counter in the period.
    pub sum: u64,
    /// Increase of the measured counter per second.
    pub tps: f64,
}

/// Returns the response body of `GET_TOPIC_STATS_INFO`.
pub fn of_topic(queues: &[(MessageQueue, QueueEnds)], per_second: f64) -> String {
    format!(
        r#"{{"offsetTable":{},"topicPutTps":{}}}"#,
        table(queues),
        json!(per_second)
    )
}

/// Returns the response body of `GET_BROKER_CONSUME_STATS`.
pub fn of_groups(address: &str, groups: &[(String, ConsumeStats)]) -> String {
    let rows = groups
        .iter()
        .map(|(group, stats)| format!("{{{}:[{}]}}", json!(group), stats.encode()));
    let queues = || {
        groups
            .iter()
            .flat_map(|(_, stats)| &stats.queues)
            .map(|(_, queue)| queue)
    };
    format!(
        r#"{{"brokerAddr":{},"consumeStatsList":[{}],"totalDiff":{},"totalInflightDiff":{}}}"#,
        json!(address),
        Vec::from_iter(rows).join(","),
        queues().map(Progress::lag).sum::<i64>(),
        queues()
            .map(|queue| queue.pull_offset - queue.consumer_offset)
            .sum::<i64>(),
    )
}
