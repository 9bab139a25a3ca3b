//! Settings of the log.

use std::path::PathBuf;
use std::time::Duration;

use crate::log::boundary::TrimPosition;
use crate::types::{Level, NodeId};

/// Maximum capacity of a segment in bytes. Offsets within a segment are 32-bit.
pub(super) const MAX_SEGMENT: u64 = 2 << 30;

/// Policy that decides when an append is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// Acknowledge after `fdatasync` (`flushDiskType=SYNC_FLUSH`, the default).
    Sync,
    /// Acknowledge after a second `fdatasync`, which stores a durable mark that covers the entry
    /// (`flushDurableMark=true`). Recovery then never mistakes its corruption for a torn write.
    Marked,
    /// Acknowledge after the write, and fsync on a timer (`ASYNC_FLUSH`). A power loss can lose
    /// acknowledged entries.
    Async {
        /// Time between two fsyncs.
        interval: Duration,
    },
}

impl FlushMode {
    pub(super) fn waits(self) -> bool {
        !matches!(self, FlushMode::Async { .. })
    }
}

/// Settings for opening a log.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The node's data directory.
    pub dir: PathBuf,
    pub group: String,
    pub node: NodeId,
    pub is_witness: bool,
    /// The highest format level that the node reads.
    pub level_max: Level,
    /// Capacity of a new segment in bytes, at most 2 GiB.
    pub segment_bytes: u64,
    pub trim_position: TrimPosition,
    /// Bytes of recent entries kept in memory.
    pub cache_bytes: usize,
    /// Bytes that must remain free on the disk after the next segment is preallocated.
    pub reserve: u64,
    pub flush: FlushMode,
    /// Whether appends that wait for an fsync use direct I/O where the file system supports it.
    pub direct_io: bool,
}
