//! Commands: the metadata changes that log entries contain.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::access::Change;
use quorumlog_raft::Level;
use serde::{Deserialize, Serialize};

use super::expiry::TopicExpiry;
use super::pop::{Pop, PopSelection, Receipt};
use super::rejection::Rejection;
use super::write_id::ForwardedId;
use crate::index::queue_item::QueueKey;
pub use quorumlog_protocol::pop::RequestMode;

/// The change that a [`Command::Place`] makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlacementChange {
    /// Puts the node into maintenance, if a majority of these voters stays out of maintenance.
    BeginMaintenance(Vec<u64>),
    /// Ends the node's maintenance.
    EndMaintenance,
    /// Records that the leader is about to transfer the leadership to the node.
    Transfer,
    /// Ends the node's back-off, because the node has kept the leadership.
    Settled,
}

quorumlog_tagged::tagged!(PlacementChange {
    0 => BeginMaintenance(voters),
    1 => EndMaintenance,
    2 => Transfer,
    3 => Settled,
});

/// Configuration of a topic, corresponding to RocketMQ's `TopicConfig`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicConfig {
    /// Topic name.
    pub name: String,
    /// Number of queues that routes offer to consumers.
    pub read_queues: u32,
    /// Number of queues that routes offer to producers.
    pub write_queues: u32,
    /// Permission bits: 4 is read, 2 is write, 1 is inherit.
    pub perm: u32,
    /// RocketMQ's `topicSysFlag`.
    pub sys_flag: i32,
    /// Whether the topic is marked as ordered.
    pub order: bool,
    /// Topic attributes in RocketMQ's `+key=value` syntax.
    pub attributes: String,
}

impl TopicConfig {
    /// Returns a configuration with `queues` read and write queues and no flags or attributes.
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

/// Configuration of a consumer group, corresponding to RocketMQ's class of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubscriptionGroupConfig {
    /// Group name.
    pub name: String,
    /// Whether the group may consume.
    pub consume_enable: bool,
    /// Whether the group may consume in broadcasting mode.
    pub broadcast_enable: bool,
    /// Number of queues in the group's retry topic. 0 disables retries.
    pub retry_queues: u32,
    /// Number of retries before a message goes to the dead-letter queue.
    pub retry_max_times: i32,
    /// Whether members are notified when the membership of the group changes.
    pub notify_changes: bool,
    /// The `brokerId` that the group's consumers pull from.
    pub broker_id: u64,
    /// The `brokerId` that consumers pull from when they are far behind.
    pub broker_id_when_slow: u64,
    /// RocketMQ's `consumeFromMinEnable`.
    pub consume_from_min: bool,
    /// RocketMQ's `consumeMessageOrderly`.
    pub orderly: bool,
    /// RocketMQ's `consumeTimeoutMinute`.
    pub timeout_minutes: i32,
    /// RocketMQ's `groupSysFlag`.
    pub sys_flag: i32,
    /// `groupRetryPolicy` as JSON, which RocketMQ's proxy reads. `None` means RocketMQ's default.
    pub retry_policy: Option<String>,
    /// Group attributes by name.
    pub attributes: BTreeMap<String, String>,
}

impl SubscriptionGroupConfig {
    /// Returns a configuration with RocketMQ's defaults.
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

/// A node's addresses and settings. They are replicated so that routes can list the node even while
/// it is down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    /// Raft node id.
    pub node: u64,
    /// The `brokerId` under which clients see the node while it is not the leader.
    pub broker_id: u64,
    /// `host:port` of the client port.
    pub address: String,
    /// `host:port` of the write front, or of the client port if the node has no front.
    pub front_address: String,
    /// `host:port` of the built-in name server.
    pub namesrv_address: String,
    /// `address:port` of the gRPC port, or an empty string if the node has none.
    pub grpc_address: String,
    /// Whether the node serves reads as a follower (`slaveReadEnable`).
    pub slave_read: bool,
    /// The node's durability settings, as keys and values.
    pub settings: Vec<(String, String)>,
    /// The source of `settings`, for the audit record of a change.
    pub settings_source: SettingsSource,
}

/// The source of a node's durability settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsSource {
    /// The configuration file and its owner.
    pub file: String,
    /// The author and the reason of the latest change, as the file states them, or an empty string.
    pub note: String,
}

/// Identifies one queue of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueueId {
    /// Topic name.
    pub topic: String,
    /// Queue id within the topic.
    pub queue: i32,
}

/// A change of the replicated metadata.
///
/// The fields and the effect of a released command never change. A new field needs a new command,
/// which may be proposed only at the format level that introduces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates a topic or replaces its configuration. Its attributes are changes to the stored
    /// ones.
    PutTopic(TopicConfig),
    /// Creates a topic unless it exists.
    EnsureTopic(TopicConfig),
    /// Removes a topic with its queues, consumer offsets, locks and POP retry topics. Succeeds if
    /// the topic is absent.
    DeleteTopic {
        /// Topic name.
        name: String,
    },
    /// Creates a subscription group or replaces its configuration. Its attributes are changes to
    /// the stored ones: the key `-name` removes an attribute, and `+name` or `name` sets it.
    PutGroup(SubscriptionGroupConfig),
    /// Creates a subscription group unless it exists.
    EnsureGroup(SubscriptionGroupConfig),
    /// Stores a consumer group's offset. As in RocketMQ, the offset may move backward.
    CommitOffset {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// Queue id.
        queue: i32,
        /// The queue offset of the next message that the group will consume.
        offset: i64,
    },
    /// Locks each listed queue whose lock is free, expired or already held by `client`.
    Lock {
        /// Consumer group. Each group has its own locks.
        group: String,
        /// Client id.
        client: String,
        /// Queues to lock.
        queues: Vec<QueueId>,
    },
    /// Releases the listed queue locks that `client` holds.
    Unlock {
        /// Consumer group.
        group: String,
        /// Client id.
        client: String,
        /// Queues to unlock.
        queues: Vec<QueueId>,
    },
    /// Records a node's addresses and settings.
    AnnounceNode(NodeInfo),
    /// Starts a new generation of log time after a majority has restarted, and sets group wall
    /// time. Also renews all queue locks, because their last renewals may have been lost.
    ResumeClock {
        /// Group wall time minus log time, in ms.
        wall_offset_ms: i64,
    },
    /// Opens a session for a node, provided that `replaces` is the node's current session.
    OpenSession {
        /// Raft node id.
        node: u64,
        /// Id of the new session.
        id: u64,
        /// Id of the session to replace, or `None` if the node has no session.
        replaces: Option<u64>,
    },
    /// Starts a new offset epoch after an operation that may have discarded acknowledged messages.
    /// All queues continue above every offset that those messages can have had.
    ///
    /// No earlier entry in the command's segment may have added a message. A membership entry
    /// starts a segment, so the command must directly follow one.
    BeginEpoch {
        /// The system time of the operation, in Unix milliseconds. It does not affect the clocks.
        wall_ms: i64,
        /// The audit text: the operation, and the messages that it may have discarded.
        record: String,
    },
    /// Discards a timer message, if it is pending.
    Recall {
        /// Queue offset in the timer topic.
        offset: i64,
        /// Record length of the message.
        bytes: u32,
    },
    /// Discards a half message, if it is pending.
    RollBack {
        /// Transaction id.
        id: i64,
        /// Record length of the message.
        bytes: u32,
    },
    /// Assigns the next transaction check of some half messages to a node.
    CheckHalves {
        /// The node that will send the checks to producers.
        node: u64,
        /// Id and number of previous checks of each transaction. A transaction is skipped if the
        /// number is out of date.
        halves: Vec<(i64, u32)>,
    },
    /// Initializes a group's offsets in the queues where the group has none. In every listed queue,
    /// an offset beyond the end of the queue is lowered to that end. Also records that the group
    /// pops the topic.
    EnsureOffsets {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// The queue id and the initial consumer offset of each queue.
        offsets: Vec<(i32, i64)>,
    },
    /// Makes the selected messages invisible to the group, as far as they are still available.
    Pop(Pop, Vec<PopSelection>),
    /// Acknowledges popped messages.
    Acknowledge(Vec<Receipt>),
    /// Changes the time at which popped messages become visible again.
    ChangeInvisibleTime {
        /// The receipt of the popped messages whose invisible time changes.
        receipt: Receipt,
        /// Log time, in milliseconds, until which the messages stay invisible.
        until_ms: i64,
        /// If set, the next delivery does not count as a retry.
        suspend: bool,
    },
    /// Selects pull or POP consumption for a group and topic.
    SetRequestMode {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// The new consumption mode: pull or POP.
        mode: RequestMode,
    },
    /// Resets a group's offsets in a topic.
    ResetOffsets {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// The queue id and the new consumer offset of each queue.
        offsets: Vec<(i32, i64)>,
        /// If set, pull responses redirect the consumer, and its commits are ignored until it has
        /// reached the new offset.
        by_pull: bool,
    },
    /// Records a consumer's progress in following an offset reset.
    FollowReset {
        /// Consumer group.
        group: String,
        /// The queue in which the group's consumer offset was reset.
        queue: QueueId,
        /// The queue offset to which the consumer offset was reset. The command has no effect if a
        /// later reset has chosen another offset.
        offset: i64,
        /// `false` if the consumer has only been notified of the reset, `true` if it has reached
        /// the new offset.
        arrived: bool,
    },
    /// Deletes all messages before a log position.
    Trim {
        /// The log position of the end of the last segment to delete.
        position: u64,
        /// The new first offset of each queue, sorted by queue.
        mins: Vec<(QueueKey, i64)>,
    },
    /// Creates or replaces several topics.
    PutTopics(Vec<TopicConfig>),
    /// Removes a subscription group with its locks. Succeeds if the group is absent.
    DeleteGroup {
        /// Group name.
        name: String,
        /// Whether the group's consumer offsets, messages in flight and POP retry topics are
        /// removed too.
        with_offsets: bool,
    },
    /// Overrides keys of the nodes' configuration files.
    SetConfig {
        /// The new values by key. An empty value removes the override.
        changes: BTreeMap<String, String>,
        /// The address of the client that requested the change, for the audit record.
        caller: String,
    },
    /// Sets or removes a value in the name server's key-value table.
    SetKeyValue {
        /// Namespace of the key.
        namespace: String,
        /// Key within the namespace.
        key: String,
        /// The new value. `None` removes the key.
        value: Option<String>,
    },
    /// Changes nothing. Waiting until it is applied is a read barrier.
    Noop,
    /// Steps group wall time, in either direction.
    StepClock {
        /// Group wall time minus log time, in ms.
        wall_offset_ms: i64,
    },
    /// Records that a group pulls a topic that it has popped, or its ordinary retry topic. After
    /// both, its retries go to that retry topic, until it pops again.
    SwitchToPull {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
    },
    /// Changes a user or its policies.
    ChangeUser {
        /// The user's name.
        name: String,
        /// The change.
        change: Change,
        /// Whether the author of the change has the rights of a Super user.
        by_super: bool,
    },
    /// Makes queues start at given offsets, as if retention had deleted all earlier messages. A
    /// queue that has ever held a message is unchanged. Only an import or a salvage writes it.
    BeginQueues {
        /// Topic name.
        topic: String,
        /// The queue id and the offset of the first message of each queue.
        firsts: Vec<(i32, i64)>,
    },
    /// Extends the invisible time of the popped messages that still have a holder.
    Renew {
        /// The receipts of the messages.
        receipts: Vec<Receipt>,
        /// Log time, in milliseconds, until which the messages stay invisible.
        until_ms: i64,
    },
    /// Shortens the invisible time of all messages of a holder, and removes their holder.
    Release {
        /// Consumer group.
        group: String,
        /// The [`Pop::holder`] of the messages.
        holder: u64,
        /// Log time, in milliseconds, after which the messages are visible at the latest.
        until_ms: i64,
        /// If set, the next delivery does not count as a retry.
        suspend: bool,
    },
    /// Like [`Command::Pop`], for a pop that another node has forwarded. It has no effect if that
    /// node no longer awaits this attempt.
    ForwardedPop(ForwardedId, Pop, Vec<PopSelection>),
    /// Releases all queue locks of a client in a group.
    UnlockAll {
        /// Consumer group.
        group: String,
        /// Client id of the holder.
        client: String,
        /// The topics whose locks stay, because the caller may not consume them.
        except: BTreeSet<String>,
    },
    /// Like [`Command::CommitOffset`], for the offset that a pull carries. It has no effect if the
    /// offset may have been reset or deleted since that pull.
    CommitPulled {
        /// Consumer group.
        group: String,
        /// The topic and the queue.
        queue: QueueId,
        /// The queue offset of the next message that the group will consume.
        offset: i64,
        /// A log position that had been applied when the pull arrived.
        since: u64,
    },
    /// Records that a producer has answered the check of this transaction id with "unknown".
    Undecided(i64),
    /// Discards dead letters, provided that all of them are waiting. Their topic is unchanged.
    PurgeDeadLetters {
        /// Consumer group.
        group: String,
        /// Queue offsets in the group's dead-letter topic.
        offsets: Vec<i64>,
    },
    /// Changes the state of leader placement for the node with this id.
    Place(u64, PlacementChange),
    /// Deletes the oldest messages of some queues. Each part has no effect if its plan is outdated.
    Expire(Vec<TopicExpiry>),
    /// Deletes the log before a position, unless a queue may retain a message there.
    Free {
        /// The log position of the end of the last segment to delete.
        position: u64,
    },
    /// Removes a group's offsets, locks, messages in flight and POP retries in one topic.
    DeleteOffsets {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
    },
    /// Like [`Command::PutTopic`], and also sets the topic's label. Only the test level has labels.
    #[cfg(feature = "testing")]
    PutLabeledTopic(TopicConfig, String),
}

quorumlog_tagged::tagged!(Command {
    0 => PutTopic(config),
    1 => EnsureTopic(config),
    2 => DeleteTopic { name },
    3 => PutGroup(config),
    4 => EnsureGroup(config),
    5 => CommitOffset { group, topic, queue, offset },
    6 => Lock { group, client, queues },
    7 => Unlock { group, client, queues },
    8 => AnnounceNode(info),
    9 => ResumeClock { wall_offset_ms },
    10 => OpenSession { node, id, replaces },
    11 => BeginEpoch { wall_ms, record },
    12 => Recall { offset, bytes },
    13 => RollBack { id, bytes },
    14 => CheckHalves { node, halves },
    15 => EnsureOffsets { group, topic, offsets },
    16 => Pop(pop, selections),
    17 => Acknowledge(receipts),
    18 => ChangeInvisibleTime { receipt, until_ms, suspend },
    19 => SetRequestMode { group, topic, mode },
    20 => ResetOffsets { group, topic, offsets, by_pull },
    21 => FollowReset { group, queue, offset, arrived },
    22 => Trim { position, mins },
    23 => PutTopics(topics),
    24 => DeleteGroup { name, with_offsets },
    25 => SetConfig { changes, caller },
    26 => SetKeyValue { namespace, key, value },
    27 => Noop,
    28 => StepClock { wall_offset_ms },
    29 => SwitchToPull { group, topic },
    30 => ChangeUser { name, change, by_super },
    31 => BeginQueues { topic, firsts },
    32 => Renew { receipts, until_ms },
    33 => Release { group, holder, until_ms, suspend },
    34 => ForwardedPop(id, pop, selections),
    35 => UnlockAll { group, client, except },
    36 => CommitPulled { group, queue, offset, since },
    37 => Undecided(id),
    38 => PurgeDeadLetters { group, offsets },
    39 => Place(node, change),
    40 => Expire(topics),
    41 => Free { position },
    42 => DeleteOffsets { group, topic },
    #[cfg(feature = "testing")]
    200 => PutLabeledTopic(config, label),
});

impl Command {
    /// Returns the format level that introduces the command.
    pub fn level(&self) -> Level {
        match self {
            #[cfg(feature = "testing")]
            Command::PutLabeledTopic(..) => Level::TEST,
            Command::Expire(_) | Command::Free { .. } | Command::DeleteOffsets { .. } => {
                Level::SECOND
            }
            _ => Level::FIRST,
        }
    }
}

/// The result of applying a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutcome {
    /// The command was applied.
    Done,
    /// The requested queues whose locks the client now holds.
    Locked(Vec<QueueId>),
    /// The topic or queue does not exist.
    NoSuchTopic,
    /// The subscription group does not exist.
    NoSuchGroup,
    /// The message is no longer pending, or the receipt is no longer valid.
    Gone,
    /// For each message selected by a pop: the number of its failed deliveries from that queue,
    /// or `None` if the message was no longer available.
    Popped(Vec<Option<i32>>),
    /// The command violates a precondition and has changed nothing. Holds the reason.
    Rejected(Rejection),
    /// A numbered [`Command::ResetOffsets`] was applied.
    Reset {
        /// The queue id and the new consumer offset of each queue.
        offsets: Vec<(i32, i64)>,
        /// Whether pull responses redirect the consumer.
        by_pull: bool,
    },
    /// A numbered [`Command::ChangeInvisibleTime`] was applied with this `until_ms`.
    InvisibleUntil(i64),
}

quorumlog_tagged::tagged!(CommandOutcome {
    0 => Done,
    1 => Locked(queues),
    2 => NoSuchTopic,
    3 => NoSuchGroup,
    4 => Gone,
    5 => Popped(failures),
    6 => Rejected(rejection),
    7 => Reset { offsets, by_pull },
    8 => InvisibleUntil(until_ms),
});

/// Time in milliseconds after which a queue lock expires without renewal. Clients renew a lock
/// every 20 s, and rely on it for 30 s.
pub const LOCK_EXPIRY_MS: i64 = 35_000;

/// Applies comma-separated `+key=value` and `-key` changes to the `stored` attributes of a topic,
/// which are `+key=value` pairs.
pub fn merge_topic_attributes(stored: &str, changes: &str) -> String {
    let mut merged = BTreeMap::new();
    for part in stored.split(',').chain(changes.split(',')).map(str::trim) {
        if let Some(key) = part.strip_prefix('-') {
            merged.remove(key);
        } else if let Some((key, _)) = part.strip_prefix('+').and_then(|pair| pair.split_once('='))
        {
            merged.insert(key, part);
        }
    }
    Vec::from_iter(merged.into_values()).join(",")
}
