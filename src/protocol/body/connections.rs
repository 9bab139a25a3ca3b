//! Connected clients as tools are shown them: the bodies of 203, 204 and 328.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::read::{CONSUME_FROM, CONSUME_TYPES, MESSAGE_MODELS};
use super::{ConsumerData, EXPRESSION_TAG, Subscription};
use crate::protocol::message::tags_code;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Connection {
    pub client_addr: String,
    pub client_id: String,
    pub language: String,
    pub version: i32,
}

/// Body of a reply to 203.
pub fn of_consumers(group: &ConsumerData, members: &[Connection]) -> Value {
    let subscriptions = group
        .subscriptions
        .iter()
        .map(|data| (&data.topic, subscription(data)));
    json!({
        "connectionSet": members,
        "consumeFromWhere": CONSUME_FROM.get(group.consume_from_where as usize),
        "consumeType": CONSUME_TYPES[group.consume_type as usize],
        "messageModel": MESSAGE_MODELS[group.message_model as usize],
        "subscriptionTable": BTreeMap::from_iter(subscriptions),
    })
}

/// One producer in a reply to 328.
pub fn producer(connection: &Connection, heartbeat_ms: i64) -> Value {
    json!({
        "clientId": connection.client_id,
        "language": connection.language,
        "lastUpdateTimestamp": heartbeat_ms,
        "remoteIP": format!("/{}", connection.client_addr),
        "version": connection.version,
    })
}

/// RocketMQ's `SubscriptionData`.
pub fn subscription(data: &Subscription) -> Value {
    let has_tags = data.expression_type == EXPRESSION_TAG && data.expression != "*";
    let tags = data.expression.split("||").map(str::trim);
    let tags: Vec<_> = tags.filter(|tag| has_tags && !tag.is_empty()).collect();
    json!({
        "classFilterMode": false,
        "codeSet": Vec::from_iter(tags.iter().map(|tag| tags_code(Some(tag)))),
        "expressionType": data.expression_type,
        "subString": data.expression,
        "subVersion": data.version,
        "tagsSet": tags,
        "topic": data.topic,
    })
}
