//! The messages with which the nodes of a group share their consumers.

use std::time::Duration;

use quorumlog_protocol::body::ConsumerData;
use quorumlog_raft::NodeId;
use serde::{Deserialize, Serialize};

use super::caller::Caller;

/// One run of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    /// The node's id.
    pub node: NodeId,
    /// A number that changes with each start of the node.
    pub incarnation: u64,
}

/// The state of a consumer. Between records with equal counters, a later variant wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// The consumer is a member. Holds the process and the id of its last known connection.
    Connected(Process, u64),
    /// The consumer is a member, but its connection is unknown.
    Detached,
    /// The consumer has not reconnected in time. It becomes a member again if it reconnects later.
    Disconnected,
    /// The consumer has unregistered.
    Left,
}

quorumlog_tagged::tagged!(Presence {
    0 => Connected(process, connection),
    1 => Detached,
    2 => Disconnected,
    3 => Left,
});

/// The membership of one client in one consumer group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRecord {
    /// The client's id.
    pub client_id: String,
    /// The group and the subscriptions from the client's last heartbeat.
    pub consumer: ConsumerData,
    /// The sender of that heartbeat.
    pub caller: Caller,
    /// The time since that heartbeat.
    pub age: Duration,
    /// The version. A record replaces one with a lower pair of `counter` and `presence`.
    pub counter: u64,
    /// The state of the consumer.
    pub presence: Presence,
}

/// A position in the sequence of changes that one process has made to its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCursor {
    /// The process that numbers the changes.
    pub process: Process,
    /// The number of the last change that is covered.
    pub change: u64,
}

/// Exchanges member records with a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersRequest {
    /// Passes on records that have just changed.
    Push(Vec<MemberRecord>),
    /// Asks for the records that have changed after a cursor, or for all records.
    Poll(Option<MemberCursor>),
}

quorumlog_tagged::tagged!(MembersRequest { 0 => Push(records), 1 => Poll(cursor) });

/// The response to [`MembersRequest::Poll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersResponse {
    /// The next changed records. Large responses are split, so more may follow.
    pub records: Vec<MemberRecord>,
    /// The cursor for the next poll.
    pub cursor: MemberCursor,
}
