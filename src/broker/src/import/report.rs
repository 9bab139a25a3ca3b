//! The result and the progress of an import.

use std::path::PathBuf;

pub use quorumlog_raft::offline::Progress;
use serde::Serialize;

/// The data that an import has copied, or that a dry run would copy.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// The store that provided the messages.
    pub source: PathBuf,
    /// The reason why that store was chosen.
    pub reason: String,
    /// The store that provided topics, groups and consumer offsets.
    pub metadata_source: PathBuf,
    /// Number of topics.
    pub topics: usize,
    /// Number of consumer groups.
    pub groups: usize,
    /// Number of consumer offsets.
    pub offsets: usize,
    /// Number of messages in queues.
    pub messages: u64,
    /// Number of pending delayed messages, including the retries of pull consumers.
    pub delayed: u64,
    /// Number of pending timer messages.
    pub timers: u64,
    /// Number of open transactions.
    pub transactions: u64,
    /// Number of popped messages that are not acknowledged.
    pub popped: usize,
    /// Number of offsets before the first message of each queue. Their log files are deleted.
    pub expired: u64,
    /// The outcome of every record of the log.
    pub records: RecordCounts,
    /// The queues that hold or once held a message, sorted by their names in RocketMQ.
    pub queues: Vec<QueueReport>,
}

/// The records of RocketMQ's log by outcome. Each record has exactly one outcome.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct RecordCounts {
    /// All records.
    pub total: u64,
    /// Imported messages, in queues or pending.
    pub imported: u64,
    /// RocketMQ's own bookkeeping, and pending messages that were delivered or cancelled.
    pub internal: u64,
    /// Records of topics whose deletion is proven.
    pub deleted: u64,
    /// Messages of excluded topics.
    pub excluded: u64,
    /// All other records. The operator must accept their loss.
    pub lost: u64,
}

impl Report {
    /// Returns whether every record has one outcome, and the imported records are exactly the
    /// reported messages. This holds for every import without an obstacle.
    pub fn adds_up(&self) -> bool {
        let RecordCounts {
            total,
            imported,
            internal,
            deleted,
            excluded,
            lost,
        } = self.records;
        let lengths = self
            .queues
            .iter()
            .map(|queue| queue.old.1.abs_diff(queue.old.0));
        total == imported + internal + deleted + excluded + lost
            && imported == self.messages + self.delayed + self.timers + self.transactions
            && self.messages == lengths.sum::<u64>()
    }
}

/// The offsets of one queue, each as the first offset and the offset of the next message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct QueueReport {
    /// The topic's name in RocketMQ.
    pub topic: String,
    /// The topic's name in quorumlog. It differs for a POP retry topic.
    pub new_topic: String,
    /// Queue id.
    pub queue: i32,
    /// The offsets in RocketMQ's store.
    pub old: (i64, i64),
    /// The offsets that were read back from the new directory. `None` in a dry run.
    pub new: Option<(i64, i64)>,
}
