//! The settings of subscription groups: the bodies of 200, 201 and 352.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{BodyError, read, write};

/// RocketMQ's `SubscriptionGroupConfig`. A request may leave any member out.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GroupSettings {
    /// In a request `+key` sets one, and `-key` removes it.
    pub attributes: Option<BTreeMap<String, String>>,
    pub broker_id: Option<i64>,
    pub consume_broadcast_enable: Option<bool>,
    pub consume_enable: Option<bool>,
    pub consume_from_min_enable: Option<bool>,
    pub consume_message_orderly: Option<bool>,
    pub consume_timeout_minute: Option<i32>,
    pub group_name: Option<String>,
    pub group_retry_policy: Option<Value>,
    pub group_sys_flag: Option<i32>,
    pub notify_consumer_ids_changed_enable: Option<bool>,
    pub retry_max_times: Option<i32>,
    pub retry_queue_nums: Option<i64>,
    pub which_broker_when_consume_slowly: Option<i64>,
}

impl GroupSettings {
    pub fn parse(body: &[u8]) -> Result<GroupSettings, BodyError> {
        read::json("the settings of a subscription group", body)
    }
}

/// Body of a reply to 201: `most` of all groups, after the first `known`.
pub fn group_table(all: &[GroupSettings], known: usize, most: usize) -> Vec<u8> {
    // A client begins again when the version differs between two pages.
    let version = crc32c::crc32c(&write::json(&all));
    let page = all.iter().skip(known).take(most);
    let page = page.filter_map(|group| Some((group.group_name.as_deref()?, group)));
    write::json(&json!({
        "dataVersion": {"counter": version, "stateVersion": 0, "timestamp": 0},
        "forbiddenTable": {},
        "subscriptionGroupTable": BTreeMap::from_iter(page),
    }))
}
