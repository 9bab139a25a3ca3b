//! In-memory state that the log handle, the readers and the writer share.

pub(crate) mod cache;
pub(crate) mod open_files;
pub(crate) mod queue;
pub(crate) mod state;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use quorumlog_runtime::env::{Files, Freed, LogFile, WriterMode};
use tokio::sync::watch;

use self::queue::Queue;
use self::state::State;
use super::error::is_lost;
use super::format::identity::Identity;
use super::format::segment::Segment;
use super::options::Options;
use super::repair::damaged_segments::DamagedSegments;
use crate::timeline::Timeline;
use crate::types::{AppliedMark, Checkpoint};

/// Shared state of one open log.
pub(crate) struct Shared {
    pub options: Options,
    /// The content of `node.id`. An empty node may adopt a later generation than in `options`.
    pub identity: Mutex<Identity>,
    /// Held while `node.id` is written, so that a repair cannot restore an earlier content.
    pub identity_file: Mutex<()>,
    /// Whether the founder marker exists.
    pub is_founder: AtomicBool,
    pub log_dir: PathBuf,
    pub group: u32,
    pub files: Arc<dyn Files>,
    pub writer: WriterMode,
    pub state: Mutex<State>,
    pub queue: Queue,
    pub snapshots: Snapshots,
    /// Whether the resync marker exists: the node may have lost votes or entries that it
    /// acknowledged.
    pub needs_resync: AtomicBool,
    /// True if the disk was too full to preallocate the next segment.
    pub next_segment_missing: AtomicBool,
    /// Whether a start or a purge has lacked room, and the log has had too little room since.
    pub has_sparse_segments: AtomicBool,
    pub damaged_segments: DamagedSegments,
    /// Every background deletion of purged segments holds a clone until it ends.
    pub deletions: Arc<()>,
    /// The effect of all purges since the log was opened.
    pub freed: Arc<Mutex<Freed>>,
    pub timeline: Timeline,
    pub fatal: watch::Sender<Option<String>>,
}

#[derive(Default)]
pub(crate) struct Snapshots {
    /// The snapshot that was last read or written, from which lost files are restored. The lock is
    /// held while the snapshot files are read or written.
    pub copies: Mutex<Option<Checkpoint>>,
    /// The last entry and the membership that the durable snapshot includes.
    pub mark: Mutex<Option<AppliedMark>>,
    /// The checkpoint that the state machine has requested as the next snapshot.
    pub wanted: watch::Sender<Option<Checkpoint>>,
}

impl Shared {
    /// Reports a segment as damaged after its file could not be opened or read. Errors of a segment
    /// that is no longer in the log are expected.
    pub fn report_lost(&self, segment: &Arc<Segment>, error: &io::Error) {
        if is_lost(error) && self.state.lock().holds(segment) {
            self.damaged_segments.add(segment.header.first);
        }
    }

    /// Returns the segment's file for reading. Blocks if the file has to be opened.
    pub fn file(&self, segment: &Arc<Segment>) -> io::Result<Arc<dyn LogFile>> {
        if let Some(file) = self.state.lock().open_files.get(segment) {
            return Ok(file);
        }
        let file = self.files.open(&segment.path, false)?;
        let open_max = self.files.open_segments_max();
        let mut state = self.state.lock();
        if !state.holds(segment) {
            // The opened file may belong to a newer segment with the same name.
            return Err(io::ErrorKind::NotFound.into());
        }
        state.open_files.keep(segment, file.clone(), open_max);
        Ok(file)
    }
}
