//! Response bodies that list connected clients for admin tools.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::read::{CONSUME_FROM, CONSUME_TYPES, MESSAGE_MODELS};
use super::{ConsumerData, EXPRESSION_TAG, Subscription};
use crate::message::tags_code;

/// An addition to RocketMQ's `ConsumerConnection`: the topics for which the members wait for each
/// other, because they have different filters. It is absent if there are none.
pub const CONFLICTING_TOPICS: &str = "conflictingTopics";

/// An addition to `ConsumerConnection`, if the request names a `topic`: whether the members have
/// different filters for that topic now.
pub const IS_DISPUTED: &str = "filterDisputed";

/// An addition to RocketMQ's `GroupList`, if the request has a field of this name: the groups that
/// hold the unread messages of the topic.
pub const READERS: &str = "readers";
/// Accompanies [`READERS`]: the [`Beginning`] of each group that is known to have one.
pub const BEGINNINGS: &str = "beginnings";

/// The time at which a consumer group started at the end of a topic.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Beginning {
    /// The milliseconds since then. This is right if the clocks of two broker groups differ.
    pub age_ms: i64,
    /// The Unix time in milliseconds. This is right if a clock has stepped since then.
    pub wall_ms: i64,
    /// Whether the clock of the responding group may have stepped since then, as after an outage.
    pub has_stepped: bool,
}

impl Beginning {
    /// Returns the time on a clock that shows `now_ms`. After a step of either clock, the earlier
    /// estimate counts, because the later one could skip messages.
    pub fn time_ms(self, now_ms: i64, has_stepped: bool) -> i64 {
        let by_age = now_ms.saturating_sub(self.age_ms);
        if has_stepped || self.has_stepped {
            by_age.min(self.wall_ms)
        } else {
            by_age
        }
    }
}

/// One connected client.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Connection {
    /// The client's `host:port`.
    pub client_addr: String,
    /// The client's id.
    pub client_id: String,
    /// Name of the client's language, such as `JAVA`.
    pub language: String,
    /// Ordinal of the client's RocketMQ version.
    pub version: i32,
}

/// Returns the response body of `GET_CONSUMER_CONNECTION_LIST`.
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

/// Returns the subscription to a topic in a body from [`of_consumers`].
pub fn subscription_in(body: &Value, topic: &str) -> Option<Subscription> {
    let data = &body["subscriptionTable"][topic];
    Some(Subscription {
        topic: topic.to_string(),
        expression: data["subString"].as_str()?.to_string(),
        expression_type: data["expressionType"].as_str()?.to_string(),
        version: data["subVersion"].as_i64()?,
    })
}

/// Returns the entry of one producer in the response to `GET_ALL_PRODUCER_INFO`.
pub fn producer(connection: &Connection, heartbeat_ms: i64) -> Value {
    json!({
        "clientId": connection.client_id,
        "language": connection.language,
        "lastUpdateTimestamp": heartbeat_ms,
        "remoteIP": format!("/{}", connection.client_addr),
        "version": connection.version,
    })
}

/// Returns a subscription as RocketMQ's `SubscriptionData`.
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
