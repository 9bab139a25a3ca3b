//! Changes of the small state, as they stand in entries.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::pop::{Pop, PopSelection, Receipt};
pub use crate::protocol::pop::RequestMode;
use crate::store::index::queue_item::QueueKey;

/// A topic. `perm` bits: 4 read, 2 write, 1 inherit (RocketMQ).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    pub name: String,
    pub read_queues: u32,
    pub write_queues: u32,
    pub perm: u32,
    pub sys_flag: i32,
    pub order: bool,
    /// RocketMQ's `+key=value` attribute text.
    pub attributes: String,
}

impl TopicConfig {
    /// A topic without anything special: as many queues to read as to write.
    pub fn plain(name: &str, queues: u32, perm: u32) -> TopicConfig {
        TopicConfig {
            name: name.to_string(),
            read_queues: queues,
            write_queues: queues,
            perm,
            sys_flag: 0,
            order: false,
            attributes: String::new(),
        }
    }
}

/// A subscription group, with RocketMQ's defaults (remoting-protocol 6.3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionGroupConfig {
    pub name: String,
    pub consume_enable: bool,
    pub broadcast_enable: bool,
    pub retry_queues: u32,
    pub retry_max_times: i32,
    pub notify_changes: bool,
    /// The broker that its consumers pull from, and the one for those that are far behind.
    pub broker_id: u64,
    pub broker_id_when_slow: u64,
    pub consume_from_min: bool,
    pub orderly: bool,
    pub timeout_minutes: i32,
    pub sys_flag: i32,
    /// `groupRetryPolicy` as JSON, for the proxy; `None`: RocketMQ's default.
    pub retry_policy: Option<String>,
    pub attributes: BTreeMap<String, String>,
}

impl SubscriptionGroupConfig {
    pub fn new(name: &str) -> SubscriptionGroupConfig {
        SubscriptionGroupConfig {
            name: name.to_string(),
            consume_enable: true,
            broadcast_enable: true,
            retry_queues: 1,
            retry_max_times: 16,
            notify_changes: true,
            broker_id: 0,
            broker_id_when_slow: 1,
            consume_from_min: true,
            orderly: false,
            timeout_minutes: 15,
            sys_flag: 0,
            retry_policy: None,
            attributes: BTreeMap::new(),
        }
    }
}

/// What a node tells the others of itself, so that routes can name it whether it lives or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub node: u64,
    /// What clients know it by while it does not lead.
    pub broker_id: u64,
    /// `host:port` for clients.
    pub address: String,
    /// `host:port` of its write front.
    pub front_address: String,
    pub namesrv_address: String,
    pub slave_read: bool,
    /// Keys that decide what may be lost, with their values.
    pub settings: Vec<(String, String)>,
}

/// One queue of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueueId {
    pub topic: String,
    pub queue: i32,
}

/// A change of the small state. New kinds are added at the end; the codec has a version byte.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates or replaces.
    PutTopic(TopicConfig),
    /// Creates if absent; an existing topic is left as it is.
    EnsureTopic(TopicConfig),
    /// Removes the topic, its queues and its consumer offsets. Absent is fine.
    DeleteTopic {
        name: String,
    },
    PutGroup(SubscriptionGroupConfig),
    EnsureGroup(SubscriptionGroupConfig),
    /// Stores a consumer's progress; smaller ones overwrite bigger ones (RocketMQ).
    CommitOffset {
        group: String,
        topic: String,
        queue: i32,
        offset: i64,
    },
    /// Grants each queue that is free, expired or already held by `client`.
    Lock {
        group: String,
        client: String,
        queues: Vec<QueueId>,
    },
    Unlock {
        group: String,
        client: String,
        queues: Vec<QueueId>,
    },
    AnnounceNode(NodeInfo),
    /// Nobody knows how much time has passed: each lock counts as renewed now.
    RenewLocks,
    /// Opens a node's session in place of the one that it names; does nothing if that is not the open one.
    OpenSession {
        node: u64,
        id: u64,
        replaces: Option<u64>,
    },
    /// Another node got the only vote: no queue goes on at an offset that the one before may have given out. The first command
    /// of the epoch, and nothing before it in its segment changes a queue.
    BeginEpoch {
        epoch: u64,
    },
    /// Discards the timer message with this queue offset and record length, if it is pending.
    Recall(i64, u32),
    /// Discards the half message with this queue offset and record length, if it is pending.
    RollBack(i64, u32),
    /// `node` is to ask producers about these half messages: queue offset, and the checks that each has had.
    CheckHalves {
        node: u64,
        halves: Vec<(i64, u32)>,
    },
    /// Gives a group these offsets in the queues where it has none. One beyond the end of its queue becomes that end.
    EnsureOffsets {
        group: String,
        topic: String,
        offsets: Vec<(i32, i64)>,
    },
    Pop(Pop, Vec<PopSelection>),
    Acknowledge(Vec<Receipt>),
    /// `suspend`: the next delivery is no retry.
    ChangeInvisibleTime {
        receipt: Receipt,
        until_ms: i64,
        suspend: bool,
    },
    SetRequestMode {
        group: String,
        topic: String,
        mode: RequestMode,
    },
    /// Sets a group's offsets, by queue. `by_pull`: each stays as it is until a consumer has followed.
    ResetOffsets {
        group: String,
        topic: String,
        offsets: Vec<(i32, i64)>,
        by_pull: bool,
    },
    /// A consumer is told of the reset to `offset`, or has `arrived` there.
    FollowReset {
        group: String,
        queue: QueueId,
        offset: i64,
        arrived: bool,
    },
    /// Forgets the messages before `position`. `mins`: where each queue ended there, sorted.
    Trim {
        position: u64,
        mins: Vec<(QueueKey, i64)>,
    },
    /// Creates or replaces all of them.
    PutTopics(Vec<TopicConfig>),
    /// Removes a group's settings and locks, and on request how far it has come. Absent is fine.
    DeleteGroup {
        name: String,
        with_offsets: bool,
    },
    /// Values that count in place of those in the nodes' files; an empty one counts no more.
    SetConfig(BTreeMap<String, String>),
    /// Of the name server's table; without a value the key is removed.
    SetKeyValue {
        namespace: String,
        key: String,
        value: Option<String>,
    },
}

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOutcome {
    Done,
    /// The queues now held by the client that asked.
    Locked(Vec<QueueId>),
    /// A consumer offset for a topic or group that does not exist.
    NoSuchTopic,
    NoSuchGroup,
    /// The message waits no more, or its receipt counts no more.
    Gone,
    /// For each message that a pop has read: how often it was tried before, or `None` if the pop does not get it.
    Popped(Vec<Option<i32>>),
}

/// A lock without renewal is free after this long. Clients renew it every 20 s, and trust it for 30 s.
pub const LOCK_EXPIRY_MS: i64 = 35_000;
