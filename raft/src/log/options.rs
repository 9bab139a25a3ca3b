//! Settings of the log.

use std::path::PathBuf;
use std::time::Duration;

use crate::types::NodeId;

/// Most bytes of entries in a segment: offsets within one are 32 bits.
pub(super) const MAX_SEGMENT: u64 = 2 << 30;

/// When an appended entry counts as durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// After fdatasync (`flushDiskType=SYNC_FLUSH`, the default).
    Sync,
    /// After the write; a timer syncs (`ASYNC_FLUSH`). Can lose acknowledged entries when nodes lose power.
    Async { interval: Duration },
}

impl FlushMode {
    pub(super) fn waits(self) -> bool {
        self == FlushMode::Sync
    }
}

/// What a log needs to know to be opened.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The node's own directory.
    pub dir: PathBuf,
    pub group: String,
    pub node: NodeId,
    /// Bytes of a new segment's entries (at most 2 GiB).
    pub segment_bytes: u64,
    /// Bytes of recent entries kept in memory.
    pub cache_bytes: usize,
    /// Free bytes of the disk that a segment made in advance must leave.
    pub reserve: u64,
    pub flush: FlushMode,
}
