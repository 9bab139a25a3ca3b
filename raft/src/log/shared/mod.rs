//! State that the log handle, the readers and the writer share.

pub(crate) mod cache;
pub(crate) mod open_files;
pub(crate) mod queue;
pub(crate) mod state;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::watch;

use self::queue::Queue;
use self::state::State;
use super::format::segment::Segment;
use super::options::Options;
use super::repair::damaged_segments::DamagedSegments;
use crate::env::{Files, LogFile, WriterMode};
use crate::types::{AppliedMark, Checkpoint};

/// What the log's callers, readers and writer share.
pub(crate) struct Shared {
    pub options: Options,
    pub log_dir: PathBuf,
    pub group: u32,
    pub files: Arc<dyn Files>,
    pub writer: WriterMode,
    pub state: Mutex<State>,
    pub queue: Queue,
    pub snapshots: Snapshots,
    /// The directory was made empty, and what the node promised from an earlier one may be missing.
    pub needs_resync: AtomicBool,
    /// There was no space to make the next segment in advance.
    pub next_segment_missing: AtomicBool,
    pub damaged_segments: DamagedSegments,
    pub fatal: watch::Sender<Option<String>>,
}

#[derive(Default)]
pub(crate) struct Snapshots {
    /// Held while the copies are read or written.
    pub copies: Mutex<()>,
    /// Of the one that is durable.
    pub mark: Mutex<Option<AppliedMark>>,
    /// What the state machine wants to be the next one.
    pub wanted: watch::Sender<Option<Checkpoint>>,
}

impl Shared {
    /// The segment's file, for reading. Waits for the disk when it is not open. The error names the file.
    pub fn file(&self, segment: &Arc<Segment>) -> io::Result<Arc<dyn LogFile>> {
        if let Some(file) = self.state.lock().open_files.get(segment) {
            return Ok(file);
        }
        let file = self.files.open(&segment.path, false)?;
        let mut state = self.state.lock();
        if !state.holds(segment) {
            // What was opened may be the file of the segment that took its place.
            return Err(io::ErrorKind::NotFound.into());
        }
        state.open_files.keep(segment, file.clone());
        Ok(file)
    }
}
