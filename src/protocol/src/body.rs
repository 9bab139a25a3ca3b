//! JSON bodies of requests and responses.
//!
//! Parsing is lenient: enums may be names or numbers, numbers may be strings, and members may be
//! missing. Output is compact, and has quoted keys unless a function documents otherwise.

pub mod connections;
pub mod dead_letters;
pub mod deletions;
pub mod groups;
mod lenient;
pub mod offsets;
mod read;
pub mod replicas;
pub mod stats;
mod write;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use read::json as from_json;
pub use write::{
    TopicSettings, cluster_info, consumer_ids, json, locked_queues, registration, runtime_info,
    topic_list, topic_route, topic_table, with_bare_ids,
};

/// Maximum length in bytes of a JSON body that is parsed. RocketMQ has no limit below the frame
/// size. A heartbeat of this size lists tens of thousands of subscriptions.
pub const JSON_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The default expression type of a subscription.
pub const EXPRESSION_TAG: &str = "TAG";

/// The body of a client heartbeat (`HEART_BEAT`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The client's id.
    pub client_id: String,
    /// The producer groups that the client belongs to.
    pub producer_groups: Vec<String>,
    /// The consumer groups that the client belongs to.
    pub consumers: Vec<ConsumerData>,
    /// In heartbeat v2, a hash of the client's groups and subscriptions without their versions.
    /// Otherwise 0.
    pub fingerprint: i64,
    /// If set, the subscriptions are omitted, and equal those sent earlier with the same
    /// fingerprint.
    pub without_subscriptions: bool,
}

/// The way in which a consumer fetches messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ConsumeType {
    /// A pull consumer.
    Actively,
    /// A push consumer that uses pull requests.
    #[default]
    Passively,
    /// A push consumer that uses POP.
    Pop,
}

quorumlog_tagged::tagged!(ConsumeType { 0 => Actively, 1 => Passively, 2 => Pop });

/// The way in which a consumer group distributes messages.
///
/// Clients use the names in JSON. In bincode, the position of a variant is its tag.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum MessageModel {
    /// Every member gets every message.
    Broadcasting,
    /// The members share the messages.
    #[default]
    Clustering,
}

/// One consumer group in a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerData {
    /// Group name.
    pub group: String,
    /// Pull, push or POP consumer.
    pub consume_type: ConsumeType,
    /// Broadcasting or clustering.
    pub message_model: MessageModel,
    /// Ordinal of RocketMQ's `ConsumeFromWhere`: 0 is the last offset, 4 the first, 5 a timestamp.
    pub consume_from_where: i32,
    /// The client's subscriptions in this group.
    pub subscriptions: Vec<Subscription>,
}

/// A consumer's subscription to one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// Topic name.
    pub topic: String,
    /// The filter expression. The broker computes tag codes from it, and ignores the client's
    /// codes.
    pub expression: String,
    /// `TAG` (the default) or `SQL92`.
    pub expression_type: String,
    /// The client's `subVersion`. A higher version replaces a lower one.
    pub version: i64,
}

/// Identifies a queue in JSON bodies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MessageQueue {
    /// Name of the broker group.
    pub broker_name: String,
    /// Queue id within the topic.
    pub queue_id: i32,
    /// Topic name.
    pub topic: String,
}

/// The body of a request to lock or unlock queues (`LOCK_BATCH_MQ`, `UNLOCK_BATCH_MQ`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockBatch {
    /// The group whose locks are requested.
    pub consumer_group: String,
    /// The id of the client that takes or releases the locks.
    pub client_id: String,
    /// The queues to lock or unlock.
    pub queues: Vec<MessageQueue>,
}

/// The body of `CHECK_CLIENT_CONFIG`, with which a client asks the broker to validate a
/// subscription.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckClientConfig {
    /// Consumer group.
    pub group: String,
    /// The subscription to validate, if any.
    pub subscription: Option<Subscription>,
}

/// The brokers that serve a topic: the result of `GET_ROUTEINFO_BY_TOPIC`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicRoute {
    /// The brokers that serve the topic, one entry per broker name.
    pub brokers: Vec<RouteBroker>,
}

/// One broker name of a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteBroker {
    /// Broker name.
    pub name: String,
    /// Cluster name.
    pub cluster: String,
    /// The `host:port` of each member of the broker group, by `brokerId`.
    pub addresses: BTreeMap<u64, String>,
    /// Number of queues offered to consumers.
    pub read_queue_nums: i32,
    /// Number of queues offered to producers.
    pub write_queue_nums: i32,
    /// Permission bits of the topic.
    pub perm: i32,
    /// RocketMQ's `topicSysFlag`.
    pub topic_sys_flag: i32,
}

/// Body of `REGISTER_BROKER`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegisteredTopics {
    /// The broker's Raft term, sent as `stateVersion`.
    pub term: i64,
    /// The topics that the broker serves.
    pub topics: Vec<RegisteredTopic>,
}

/// One topic in a broker's registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredTopic {
    /// Topic name.
    pub name: String,
    /// Number of queues offered to consumers.
    pub read_queues: i32,
    /// Number of queues offered to producers.
    pub write_queues: i32,
    /// Permission bits of the topic: 4 is read, 2 is write, 1 is inherit.
    pub perm: i32,
    /// RocketMQ's `topicSysFlag`.
    pub sys_flag: i32,
    /// Whether the topic is declared ordered.
    pub is_ordered: bool,
}

/// A body cannot be parsed. The client gets `SYSTEM_ERROR`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the body cannot be read as {what}: {why}")]
pub struct BodyError {
    /// The kind of body that was expected.
    pub what: &'static str,
    /// The parser's error message.
    pub why: String,
}

#[cfg(test)]
mod tests;
