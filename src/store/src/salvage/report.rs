//! The results of a salvage.

use std::collections::BTreeSet;
use std::ops::Range;

use quorumlog_raft::EntryId;
use quorumlog_raft::offline::OfflineError;

/// Consecutive entries that no directory has intact.
#[derive(Clone, Debug)]
pub struct Hole {
    /// The indexes of the entries.
    pub entries: Range<u64>,
    /// Store time of the last message before the hole, in Unix milliseconds.
    pub after_ms: Option<i64>,
    /// Store time of the first message after the hole, in Unix milliseconds.
    pub before_ms: Option<i64>,
}

/// The content and the losses of a damaged log.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The known losses, in log order.
    pub holes: Vec<Hole>,
    /// The last intact entry. The number of entries that followed it is unknown.
    pub last: Option<EntryId>,
    /// Whether a segment is known to have followed the last intact entry.
    pub lacks_end: bool,
    /// Store time of the last intact message, in Unix milliseconds.
    pub newest_message_ms: Option<i64>,
    /// Number of intact messages, including deleted messages.
    pub messages: u64,
    /// Total record length of those messages in bytes.
    pub bytes: u64,
    /// Number of intact messages whose offsets are unknown. The old group may have dropped them.
    pub unproven: u64,
    /// Whether the final topics, groups, users and settings include the changes in all holes.
    pub is_exact: bool,
    /// The topics and groups whose deletion was not applied, because the state was inexact.
    pub undeleted: BTreeSet<String>,
}

/// Reason why a salvage failed. Each message states the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    /// A directory cannot be read or written.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// Data with a valid checksum cannot be decoded.
    #[error("intact data cannot be decoded: {0}. Run the version that wrote the log")]
    Format(String),
    /// The new log differs from the plan.
    #[error("the new log is invalid: {0}. Check its disk, and report a bug if this happens again")]
    Invalid(String),
}

impl SalvageError {
    pub(super) fn format(error: impl ToString) -> SalvageError {
        SalvageError::Format(error.to_string())
    }
}
