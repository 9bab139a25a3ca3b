//! The content of [`Command::Expire`](super::command::Command::Expire), which deletes the oldest
//! messages of single queues.

use quorumlog_raft::Position;
use serde::{Deserialize, Serialize};

/// The reason for which messages are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryCause {
    /// The messages have expired. Only this cause spares the readers of the topic.
    Age,
    /// The messages have expired, and the topic does not keep unread messages.
    AgeOfUnread,
    /// The topic exceeds its size limit.
    TopicSize,
    /// The log exceeds its size limit, or the disk usage forces a deletion.
    LogSize,
    /// An operator purges the topic. Only this cause also ends the POP deliveries in flight.
    Purge,
}

quorumlog_tagged::tagged!(ExpiryCause {
    0 => Age,
    1 => AgeOfUnread,
    2 => TopicSize,
    3 => LogSize,
    4 => Purge,
});

impl ExpiryCause {
    /// Returns the name by which an operator knows the cause of a loss.
    pub fn name(self) -> &'static str {
        match self {
            ExpiryCause::Age => "expiry",
            ExpiryCause::AgeOfUnread => "reserve.unread",
            ExpiryCause::TopicSize => "reserve.bytes",
            ExpiryCause::LogSize => "fileReservedBytes or cleanFileForciblyEnable",
            ExpiryCause::Purge => "purge",
        }
    }
}

/// The boundary between the deleted and the retained messages of a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStart {
    /// The first retained offset.
    pub offset: i64,
    /// The total record length of the earlier messages, as far as they were stored at level 2.
    pub bytes: u64,
    /// A log position that no retained message precedes.
    pub position: Position,
}

/// The new starts of some queues of one topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicExpiry {
    /// Topic name.
    pub topic: String,
    /// The incarnation of the topic. A later topic of the same name is not affected.
    pub incarnation: u64,
    /// The attributes on which the plan relies. After their change, only a purge takes effect.
    pub attributes: String,
    /// The reason for the deletion.
    pub cause: ExpiryCause,
    /// The sorted names of the groups that [`ExpiryCause::Age`] does not spare.
    pub released: Vec<String>,
    /// The queue ids with their new starts.
    pub queues: Vec<(i32, QueueStart)>,
}
