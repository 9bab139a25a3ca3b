//! Parsing of request bodies.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::lenient::{List, NotANumber, Scalar};
use super::{
    BodyError, CheckClientConfig, ConsumeType, ConsumerData, EXPRESSION_TAG, Heartbeat,
    JSON_BYTES_MAX, LockBatch, MessageModel, MessageQueue, RegisteredTopic, RegisteredTopics,
    Subscription,
};

/// Maximum number of objects and lists in a body. An empty object has two bytes, but its parsed
/// form has about a hundred.
const OBJECTS_MAX: usize = 50_000;

pub(super) const CONSUME_TYPES: [&str; 3] =
    ["CONSUME_ACTIVELY", "CONSUME_PASSIVELY", "CONSUME_POP"];
pub(super) const MESSAGE_MODELS: [&str; 2] = ["BROADCASTING", "CLUSTERING"];
pub(super) const CONSUME_FROM: [&str; 6] = [
    "CONSUME_FROM_LAST_OFFSET",
    "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
    "CONSUME_FROM_MIN_OFFSET",
    "CONSUME_FROM_MAX_OFFSET",
    "CONSUME_FROM_FIRST_OFFSET",
    "CONSUME_FROM_TIMESTAMP",
];

#[derive(Default, Deserialize)]
#[serde(default)]
struct WireHeartbeat {
    #[serde(rename = "clientID")]
    client_id: Scalar,
    #[serde(rename = "producerDataSet")]
    producers: List<WireProducer>,
    #[serde(rename = "consumerDataSet")]
    consumers: List<WireConsumer>,
    #[serde(rename = "heartbeatFingerprint")]
    fingerprint: Scalar,
    #[serde(rename = "withoutSub")]
    without_subscriptions: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireProducer {
    group_name: Scalar,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireConsumer {
    group_name: Scalar,
    consume_type: Scalar,
    message_model: Scalar,
    consume_from_where: Scalar,
    subscription_data_set: List<WireSubscription>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireSubscription {
    topic: Scalar,
    sub_string: Scalar,
    sub_version: Scalar,
    expression_type: Scalar,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireLockBatch {
    consumer_group: Scalar,
    client_id: Scalar,
    mq_set: List<WireQueue>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireQueue {
    broker_name: Scalar,
    queue_id: Scalar,
    topic: Scalar,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireCheck {
    group: Scalar,
    subscription_data: Option<WireSubscription>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireRegistration {
    topic_config_serialize_wrapper: WireTopicTable,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireTopicTable {
    data_version: WireDataVersion,
    topic_config_table: BTreeMap<String, WireTopic>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireDataVersion {
    state_version: Scalar,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WireTopic {
    read_queue_nums: Scalar,
    write_queue_nums: Scalar,
    perm: Scalar,
    topic_sys_flag: Scalar,
    order: Option<bool>,
}

/// Parses a JSON object. `what` names the body in error messages.
///
/// # Errors
///
/// Fails if the body exceeds [`JSON_BYTES_MAX`], has more than 50,000 objects, or is not a JSON
/// object of type `T`.
pub fn json<T: DeserializeOwned>(what: &'static str, body: &[u8]) -> Result<T, BodyError> {
    let error = |why: String| BodyError { what, why };
    if body.len() > JSON_BYTES_MAX {
        let len = body.len();
        return Err(error(format!(
            "{len} bytes exceed the limit of {JSON_BYTES_MAX}"
        )));
    }
    if memchr::memchr2_iter(b'{', b'[', body)
        .nth(OBJECTS_MAX)
        .is_some()
    {
        return Err(error(format!(
            "it has more than {OBJECTS_MAX} objects and lists"
        )));
    }
    // A derived deserializer would accept a list in place of an object.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(error("a list where an object was expected".into()));
    }
    let mut reader = serde_json::Deserializer::from_slice(body);
    let read =
        serde_path_to_error::deserialize(&mut reader).map_err(|cause| error(cause.to_string()))?;
    reader.end().map_err(|cause| error(cause.to_string()))?;
    Ok(read)
}

impl Heartbeat {
    /// Parses a heartbeat. A missing set is empty, and an unknown enum value becomes the default.
    ///
    /// # Errors
    ///
    /// Fails if the body is too long or malformed.
    pub fn parse(body: &[u8]) -> Result<Heartbeat, BodyError> {
        const WHAT: &str = "a heartbeat";
        let wire: WireHeartbeat = json(WHAT, body)?;
        let producers = wire.producers.0.into_iter();
        let consumers = wire.consumers.0.into_iter().map(WireConsumer::checked);
        let fingerprint = wire.fingerprint.into_number().map_err(|why| BodyError {
            what: WHAT,
            why: format!("heartbeatFingerprint: {why}"),
        })?;
        Ok(Heartbeat {
            fingerprint,
            without_subscriptions: fingerprint != 0 && wire.without_subscriptions == Some(true),
            client_id: wire.client_id.into_text(),
            producer_groups: producers
                .map(|group| group.group_name.into_text())
                .collect(),
            consumers: consumers
                .collect::<Result<_, _>>()
                .map_err(|why| BodyError { what: WHAT, why })?,
        })
    }
}

impl RegisteredTopics {
    /// Parses a broker's registration.
    ///
    /// # Errors
    ///
    /// Fails if the body is too long or malformed.
    pub fn parse(body: &[u8]) -> Result<RegisteredTopics, BodyError> {
        const WHAT: &str = "a broker's topics";
        let wire: WireRegistration = json(WHAT, body)?;
        let table = wire.topic_config_serialize_wrapper;
        let number = |value: Scalar| value.into_number().map(|number| number as i32);
        let topics = table.topic_config_table.into_iter().map(|(name, topic)| {
            Ok(RegisteredTopic {
                name,
                read_queues: number(topic.read_queue_nums)?,
                write_queues: number(topic.write_queue_nums)?,
                perm: number(topic.perm)?,
                sys_flag: number(topic.topic_sys_flag)?,
                is_ordered: topic.order == Some(true),
            })
        });
        let error = |why: NotANumber| BodyError {
            what: WHAT,
            why: why.to_string(),
        };
        let term = table.data_version.state_version.into_number();
        Ok(RegisteredTopics {
            term: term.map_err(error)?,
            topics: topics.collect::<Result<_, _>>().map_err(error)?,
        })
    }
}

impl LockBatch {
    /// Parses a lock or unlock request. Missing members are empty.
    ///
    /// # Errors
    ///
    /// Fails if the body is too long or malformed.
    pub fn parse(body: &[u8]) -> Result<LockBatch, BodyError> {
        const WHAT: &str = "a set of queues to lock";
        let wire: WireLockBatch = json(WHAT, body)?;
        let queues = wire.mq_set.0.into_iter().map(WireQueue::checked);
        Ok(LockBatch {
            consumer_group: wire.consumer_group.into_text(),
            client_id: wire.client_id.into_text(),
            queues: queues
                .collect::<Result<_, _>>()
                .map_err(|why| BodyError { what: WHAT, why })?,
        })
    }
}

impl CheckClientConfig {
    /// Parses the request body.
    ///
    /// # Errors
    ///
    /// Fails if the body is too long or malformed.
    pub fn parse(body: &[u8]) -> Result<CheckClientConfig, BodyError> {
        const WHAT: &str = "a client's configuration";
        let wire: WireCheck = json(WHAT, body)?;
        let subscription = wire.subscription_data.map(WireSubscription::checked);
        Ok(CheckClientConfig {
            group: wire.group.into_text(),
            subscription: subscription
                .transpose()
                .map_err(|why| BodyError { what: WHAT, why })?,
        })
    }
}

impl WireConsumer {
    fn checked(self) -> Result<ConsumerData, String> {
        let subscriptions = self.subscription_data_set.0.into_iter();
        Ok(ConsumerData {
            group: self.group_name.into_text(),
            consume_type: match self.consume_type.into_ordinal(&CONSUME_TYPES) {
                Some(0) => ConsumeType::Actively,
                Some(2) => ConsumeType::Pop,
                _ => ConsumeType::Passively,
            },
            message_model: match self.message_model.into_ordinal(&MESSAGE_MODELS) {
                Some(0) => MessageModel::Broadcasting,
                _ => MessageModel::Clustering,
            },
            consume_from_where: self
                .consume_from_where
                .into_ordinal(&CONSUME_FROM)
                .unwrap_or(0) as i32,
            subscriptions: subscriptions
                .map(WireSubscription::checked)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl WireSubscription {
    fn checked(self) -> Result<Subscription, String> {
        let mut expression_type = self.expression_type.into_text();
        if expression_type.is_empty() {
            expression_type.push_str(EXPRESSION_TAG);
        }
        let version = self.sub_version.into_number();
        Ok(Subscription {
            topic: self.topic.into_text(),
            expression: self.sub_string.into_text(),
            expression_type,
            version: version.map_err(|why| why.to_string())?,
        })
    }
}

impl WireQueue {
    fn checked(self) -> Result<MessageQueue, String> {
        let queue_id = self.queue_id.into_number().map_err(|why| why.to_string())?;
        Ok(MessageQueue {
            broker_name: self.broker_name.into_text(),
            queue_id: i32::try_from(queue_id).map_err(|_| format!("not a queue id: {queue_id}"))?,
            topic: self.topic.into_text(),
        })
    }
}
