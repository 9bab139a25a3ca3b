//! Figures for tools: the bodies of 202, 208, 315 and 317.

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::MessageQueue;
use super::offsets::table;

/// One queue in a reply to 202.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QueueEnds {
    pub last_update_timestamp: i64,
    pub max_offset: i64,
    pub min_offset: i64,
    /// Not RocketMQ's: only where offsets were left out between the two.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,
}

/// One queue in a reply to 208.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    pub broker_offset: i64,
    pub consumer_offset: i64,
    /// When the last message that was consumed was stored; 0 without one.
    pub last_timestamp: i64,
    pub pull_offset: i64,
}

impl Progress {
    pub fn lag(&self) -> i64 {
        self.broker_offset - self.consumer_offset
    }
}

/// Body of a reply to 208.
#[derive(Clone, Debug)]
pub struct ConsumeStats {
    pub per_second: f64,
    pub queues: Vec<(MessageQueue, Progress)>,
}

impl ConsumeStats {
    pub fn encode(&self) -> String {
        format!(
            r#"{{"consumeTps":{},"offsetTable":{}}}"#,
            json!(self.per_second),
            table(&self.queues)
        )
    }
}

/// Body of a reply to 315.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rates {
    pub stats_day: Rate,
    pub stats_hour: Rate,
    pub stats_minute: Rate,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Rate {
    /// `sum` for each request.
    pub avgpt: f64,
    pub sum: u64,
    pub tps: f64,
}

/// Body of a reply to 202.
pub fn of_topic(queues: &[(MessageQueue, QueueEnds)], per_second: f64) -> String {
    format!(
        r#"{{"offsetTable":{},"topicPutTps":{}}}"#,
        table(queues),
        json!(per_second)
    )
}

/// Body of a reply to 317.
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
