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
    /// The message types that the topic accepts. The list is empty for a priority topic, whose type
    /// has no tag at format level 1.
    pub message_types: Vec<MessageType>,
    /// Whether the consumer group has `consumeMessageOrderly`.
    pub orderly: bool,
}

/// The part of a topic that one broker group serves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLayout {
    /// The `brokerName`.
    pub name: String,
    /// The addresses of the group.
    pub addresses: GrpcAddresses,
    /// The number of queues that consumers may read.
    pub read_queues: u32,
    /// The number of queues that producers may write.
    pub write_queues: u32,
}

/// The `host:port` of the gRPC ports of a broker group, or its group address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrpcAddresses {
    /// All nodes, running or not. Most clients get this list, because a client opens new
    /// connections and drops its queues whenever its list changes.
    pub all: Vec<String>,
    /// The nodes that can serve clients now. Empty if that is unknown.
    pub reachable: Vec<String>,
}
