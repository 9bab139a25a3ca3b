//! The history format: client operations, node observations and faults, stored as JSON lines with
//! timestamps from one monotonic clock. [`Recorder`] writes a history, [`read`] loads it, and the
//! checker interprets it.

mod recorder;
#[cfg(test)]
pub(crate) mod sample;
#[cfg(test)]
mod tests;

pub use recorder::Recorder;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err::File;
use serde::{Deserialize, Serialize};

/// Fault name for an interval without a majority. Call [`Recorder::fault_start`] once the majority
/// is certainly lost, and [`Recorder::fault_end`] before restoring it.
pub const QUORUM_LOSS: &str = "quorum-loss";

/// Fault name for wiping or replacing a node's data directory. The checker then discards what the
/// node had reported about its log. The argument [`NODE`] names the node.
pub const WIPE: &str = "wipe";

/// Fault argument with the name of the affected node, as used in [`What::Obs`].
pub const NODE: &str = "node";

/// Fault argument that is set to [`KEPT`] if a majority stays connected and healthy. The checker
/// then requires writes to continue during the fault.
pub const MAJORITY: &str = "majority";
/// The value of the fault argument [`MAJORITY`].
pub const KEPT: &str = "kept";

/// Converts a duration to nanoseconds, the time unit of histories, saturating on overflow.
pub fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// One event, stored as one line of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Nanoseconds since the history began.
    pub t: u64,
    /// Name of the actor: one connection or one sequential client loop.
    pub a: String,
    /// Operation id, shared only by an invocation and its outcome. Observations and faults have
    /// their own ids.
    pub op: u64,
    /// The kind and content of the event.
    #[serde(flatten)]
    pub what: What,
}

/// The kind and content of an event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ev", rename_all = "snake_case")]
pub enum What {
    /// An operation is about to be sent.
    Invoke(Call),
    /// The operation succeeded.
    Ok(Reply),
    /// The operation certainly had no effect, and never will.
    Fail {
        /// Response code, or -1 if the request was never sent.
        code: i32,
        /// Response remark or error text.
        remark: String,
    },
    /// The outcome of the operation is unknown.
    Info {
        /// Response code, if a response arrived.
        code: Option<i32>,
        /// Response remark or error text.
        why: String,
    },
    /// An observation: a node's report of its own state.
    Obs {
        /// Node name.
        node: String,
        /// The node's runtime info and process statistics.
        table: BTreeMap<String, String>,
    },
    /// An attempt to inject a fault.
    Start {
        /// Fault name.
        fault: String,
        /// Arguments, such as [`NODE`] and [`MAJORITY`].
        args: BTreeMap<String, String>,
        /// Whether the injection succeeded.
        #[serde(default)]
        result: FaultResult,
    },
    /// The end of the most recently started active fault with this name.
    End {
        /// Fault name.
        fault: String,
    },
    /// All faults have ended and all nodes have been started. The group must now recover without
    /// help.
    Heal,
    /// A node's process is about to be started.
    Boot {
        /// Node name.
        node: String,
    },
    /// A node's process exited.
    Exit {
        /// Node name.
        node: String,
        /// Exit status, as text.
        status: String,
        /// Whether the run caused the exit, or the active fault requires it.
        expected: bool,
    },
    /// A node's log, read offline from the files of the stopped node.
    Dump {
        /// Node name.
        node: String,
        /// Summary of the log.
        log: LogDump,
    },
}

/// The result of an attempt to inject a fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultResult {
    /// The fault took effect.
    #[default]
    Installed,
    /// The fault was not injected, for a known reason.
    Skipped,
    /// The fault may or may not have taken effect.
    Indeterminate,
}

/// A summary of a node's log and vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogDump {
    /// Term of the node's newest vote.
    pub vote_term: u64,
    /// The id of the candidate that received the node's newest vote.
    pub voted_for: Option<u64>,
    /// Whether the candidate that received the node's newest vote is known to have won the
    /// election.
    pub elected: bool,
    /// Last index that the node had persisted as committed.
    pub committed: Option<u64>,
    /// Index of the first entry that is present in the log.
    pub first: u64,
    /// The first index of each term: `[term, index]`, ascending.
    pub terms: Vec<(u64, u64)>,
    /// One hash for each entry that is present in the log, over its term, index and payload.
    pub hashes: Vec<u64>,
    /// Keys of the client messages in entries that are not known to be committed.
    pub unsure: Vec<String>,
    /// Number of non-zero bytes after the last complete entry (a torn write).
    pub torn: u64,
}

impl LogDump {
    /// Returns the index of the last entry, or `None` if the log is empty.
    pub fn last(&self) -> Option<u64> {
        (self.first + self.hashes.len() as u64)
            .checked_sub(1)
            .filter(|_| !self.hashes.is_empty())
    }

    /// Returns the term and hash of the entry at `index`, if it is present.
    pub fn entry(&self, index: u64) -> Option<(u64, u64)> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let hash = *self.hashes.get(at)?;
        let runs = self.terms.partition_point(|(_, first)| *first <= index);
        let (term, _) = self.terms.get(runs.checked_sub(1)?)?;
        Some((*term, hash))
    }
}

/// Returns the size of the largest set of logs that agree on the entry at `index`. A log that has
/// purged the entry counts as agreeing.
pub fn agreeing<'a>(logs: impl IntoIterator<Item = &'a LogDump>, index: u64) -> usize {
    let mut same: BTreeMap<(u64, u64), usize> = BTreeMap::new();
    let mut given_up = 0;
    for log in logs {
        match log.entry(index) {
            Some(entry) => *same.entry(entry).or_default() += 1,
            None if index < log.first => given_up += 1,
            None => {}
        }
    }
    same.values().max().copied().unwrap_or(0) + given_up
}

/// A client operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Call {
    /// One attempt to send a message. All attempts of a message share its key, hash and length.
    Send {
        /// Topic name.
        topic: String,
        /// Queue id. A negative id lets the broker choose.
        q: i32,
        /// Message key, unique in the history.
        key: String,
        /// Number of this attempt to send the message, starting at 1.
        attempt: u32,
        /// Hash of the message body.
        hash: u64,
        /// Length of the message body in bytes.
        len: usize,
        /// Name of the node that receives the request.
        to: String,
        /// The client's timeout in milliseconds.
        timeout_ms: u64,
    },
    /// A pull from one queue.
    Pull {
        /// Topic name.
        topic: String,
        /// Queue id.
        q: i32,
        /// First queue offset that the pull requests.
        from_off: i64,
        /// Name of the node that receives the request.
        node: String,
        /// Whether the read must be linearizable, that is, not stale.
        linear: bool,
    },
    /// A read of all records that one node has in a queue.
    Drain {
        /// Topic name.
        topic: String,
        /// Queue id.
        q: i32,
        /// Name of the node that is read.
        node: String,
        /// Whether this is a final drain: all faults and sends have ended, and the node has caught
        /// up.
        last: bool,
    },
    /// A query for the maximum offset of a queue.
    MaxOffset {
        /// Topic name.
        topic: String,
        /// Queue id.
        q: i32,
        /// Name of the node that receives the request.
        node: String,
        /// Whether the read must be linearizable, that is, not stale.
        linear: bool,
    },
    /// A commit of a consumer offset.
    CommitOffset {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// Queue id.
        q: i32,
        /// The consumer offset to commit.
        off: i64,
        /// Name of the node that receives the request.
        node: String,
    },
    /// A query for a committed consumer offset.
    QueryOffset {
        /// Consumer group.
        group: String,
        /// Topic name.
        topic: String,
        /// Queue id.
        q: i32,
        /// Name of the node that receives the request.
        node: String,
        /// Whether the read must be linearizable, that is, not stale.
        linear: bool,
    },
}

/// The result of an operation that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "f", rename_all = "snake_case")]
pub enum Reply {
    /// The acknowledgement of [`Call::Send`].
    Send {
        /// Id of the queue that stores the message.
        q: i32,
        /// Queue offset of the message.
        off: i64,
        /// Commit log position of the message, if the response includes it.
        pos: Option<i64>,
        /// Response code.
        code: i32,
    },
    /// The response to [`Call::Pull`].
    Pull {
        /// Response code.
        code: i32,
        /// The records that the pull returned.
        got: Vec<Got>,
        /// Offset at which the next pull should start.
        next: i64,
        /// Minimum offset of the queue.
        min: i64,
        /// Maximum offset of the queue (exclusive).
        max: i64,
    },
    /// The result of [`Call::Drain`].
    Drain {
        /// All records of the queue.
        got: Vec<Got>,
        /// Minimum offset of the queue.
        min: i64,
        /// Maximum offset of the queue (exclusive).
        max: i64,
    },
    /// The response to [`Call::MaxOffset`] or [`Call::QueryOffset`].
    Offset {
        /// The offset, or `None` if the broker has no offset.
        off: Option<i64>,
    },
    /// A response to [`Call::QueryOffset`] that the node marked as possibly stale, because it has
    /// no majority.
    OldOffset {
        /// The last offset known to the node.
        off: Option<i64>,
    },
    /// The acknowledgement of [`Call::CommitOffset`].
    CommitOffset,
}

/// A record returned by a read, stored as `[off, key, hash, pos]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(i64, String, u64, i64)", into = "(i64, String, u64, i64)")]
pub struct Got {
    /// Queue offset of the record that was read.
    pub off: i64,
    /// Key of the message that was read.
    pub key: String,
    /// Hash of the body of the message that was read.
    pub hash: u64,
    /// Commit log position of the record that was read.
    pub pos: i64,
}

impl From<(i64, String, u64, i64)> for Got {
    fn from((off, key, hash, pos): (i64, String, u64, i64)) -> Got {
        Got {
            off,
            key,
            hash,
            pos,
        }
    }
}

impl From<Got> for (i64, String, u64, i64) {
    fn from(got: Got) -> Self {
        (got.off, got.key, got.hash, got.pos)
    }
}

/// An error in writing or reading a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The file could not be accessed.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A line is not valid JSON of the expected form.
    #[error("{path} line {line}: {source}")]
    Line {
        /// Path of the file.
        path: PathBuf,
        /// Line number, starting at 1.
        line: usize,
        /// The parse error.
        source: serde_json::Error,
    },
}

/// Reads a history file.
///
/// # Errors
///
/// Fails if the file cannot be read or a line is invalid.
pub fn read(path: &Path) -> Result<Vec<Event>, HistoryError> {
    read_first(path, u64::MAX)
}

/// Like [`read`], but reads only the first `bytes` of the file.
fn read_first(path: &Path, bytes: u64) -> Result<Vec<Event>, HistoryError> {
    let mut events = Vec::new();
    let file = File::open(path)?.take(bytes);
    for (at, line) in BufReader::new(file).lines().enumerate() {
        let wrong = |source| HistoryError::Line {
            path: path.to_owned(),
            line: at + 1,
            source,
        };
        events.push(serde_json::from_str(&line?).map_err(wrong)?);
    }
    Ok(events)
}
