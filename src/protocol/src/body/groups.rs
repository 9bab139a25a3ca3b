//! Bodies of the admin requests that set and list subscription groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{BodyError, read, write};

/// RocketMQ's `SubscriptionGroupConfig`. A request may omit any member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupSettings {
    /// Group attributes. In a request, `+key` sets an attribute and `-key` removes it.
    pub attributes: Option<BTreeMap<String, String>>,
    /// The `brokerId` that consumers pull from.
    pub broker_id: Option<i64>,
    /// Whether the group may consume in broadcasting mode.
    pub consume_broadcast_enable: Option<bool>,
    /// Whether the group may consume.
    pub consume_enable: Option<bool>,
    /// Whether the group may start at the first offset of a queue.
    pub consume_from_min_enable: Option<bool>,
    /// Whether the group consumes in order.
    pub consume_message_orderly: Option<bool>,
    /// Timeout for consuming one message, in minutes.
    pub consume_timeout_minute: Option<i32>,
    /// Group name.
    pub group_name: Option<String>,
    /// The group's retry policy, which RocketMQ's proxy reads.
    pub group_retry_policy: Option<Value>,
    /// RocketMQ's system flags of the group.
    pub group_sys_flag: Option<i32>,
    /// Whether members are notified when the membership changes.
    pub notify_consumer_ids_changed_enable: Option<bool>,
    /// Number of retries before a message goes to the dead-letter queue.
    pub retry_max_times: Option<i32>,
    /// Number of queues in the retry topic.
    pub retry_queue_nums: Option<i64>,
    /// The `brokerId` that consumers pull from when they are far behind.
    pub which_broker_when_consume_slowly: Option<i64>,
}

impl GroupSettings {
    /// Parses the body of `UPDATE_AND_CREATE_SUBSCRIPTIONGROUP`.
    ///
    /// # Errors
    ///
    /// Fails if the body is too long, is not a JSON object, or has a member of the wrong type.
    pub fn parse(body: &[u8]) -> Result<GroupSettings, BodyError> {
        read::json("the settings of a subscription group", body)
    }
}

/// Returns one page of the response to `GET_ALL_SUBSCRIPTIONGROUP_CONFIG`: up to `most` groups
/// after the first `known`.
pub fn group_table(all: &[GroupSettings], known: usize, most: usize) -> Vec<u8> {
    // A client restarts the listing if the version differs between two pages.
    let version = crc_fast::crc32_iscsi(&write::json(&all));
    let page = all.iter().skip(known).take(most);
    let page = page.filter_map(|group| Some((group.group_name.as_deref()?, group)));
    write::json(&json!({
        "dataVersion": {"counter": version, "stateVersion": 0, "timestamp": 0},
        "forbiddenTable": {},
        "subscriptionGroupTable": BTreeMap::from_iter(page),
    }))
}
