//! The layout of a topic: its broker groups with their queues and gRPC addresses.

use serde::{Deserialize, Serialize};

use super::produce::MessageType;

/// Looks up the broker groups that serve a topic to gRPC clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutRequest {
    /// The topic.
    pub topic: String,
    /// The consumer group, if a consumer asks for its assignment.
    pub consumer_group: Option<String>,
}

/// The response to a [`LayoutRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutResponse {
    /// The broker groups, sorted by name.
    pub groups: Vec<GroupLayout>,
    /// The message types that the topic accepts.
    pub message_types: Vec<MessageType>,
    /// Whether the consumer group has `consumeMessageOrderly`.
    pub orderly: bool,
}

/// The part of a topic that one broker group serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLayout {
    /// The `brokerName`.
    pub name: String,
    /// The `host:port` of the gRPC port of each node, running or not, or the group address.
    pub addresses: Vec<String>,
    /// The number of queues that consumers may read.
    pub read_queues: u32,
    /// The number of queues that producers may write.
    pub write_queues: u32,
}
