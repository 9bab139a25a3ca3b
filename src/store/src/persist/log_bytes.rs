//! The store's interface to the log, which tests replace with an in-memory log.

use std::path::PathBuf;

use bytes::Bytes;
use quorumlog_raft::log::{ReadError, ScannedEntry};
use quorumlog_raft::timeline::{RunningWork, Timeline, Work};
use quorumlog_raft::{Checkpoint, Level, LogReader, Position};

/// The subset of [`LogReader`] that the store uses.
pub(crate) trait LogBytes: Send + Sync + 'static {
    fn read_cached(&self, position: Position, len: usize) -> Result<Option<Bytes>, ReadError>;
    fn read(&self, position: Position, len: usize) -> Result<Bytes, ReadError>;
    fn open_and_read_cached(
        &self,
        position: Position,
        len: usize,
    ) -> Result<Option<Bytes>, ReadError> {
        self.read_cached(position, len)
    }
    fn prefetch(&self, _position: Position, _len: usize) {}
    fn segments(&self) -> Vec<(Position, Position)>;
    /// Returns the start and end of the segment that contains `position`.
    fn segment_at(&self, position: Position) -> Option<(Position, Position)>;
    fn scan(
        &self,
        segment: Position,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<(), ReadError>;
    fn dir(&self) -> PathBuf;
    fn suspect(&self, _position: Position) {}
    fn first_position(&self) -> Position;
    fn snapshot(&self) -> std::io::Result<Option<Checkpoint>>;
    fn purge_before(&self, checkpoint: Checkpoint);
    /// Returns the highest format level that this node reads.
    fn level_max(&self) -> Level;
    /// Records `work` in the node's timeline until the returned guard is dropped.
    fn begin(&self, work: Work) -> RunningWork {
        Timeline::default().begin(work)
    }
}

impl LogBytes for LogReader {
    fn level_max(&self) -> Level {
        LogReader::level_max(self)
    }

    fn read_cached(&self, position: Position, len: usize) -> Result<Option<Bytes>, ReadError> {
        LogReader::read_cached(self, position, len)
    }

    fn read(&self, position: Position, len: usize) -> Result<Bytes, ReadError> {
        LogReader::read(self, position, len)
    }

    fn open_and_read_cached(
        &self,
        position: Position,
        len: usize,
    ) -> Result<Option<Bytes>, ReadError> {
        LogReader::open_and_read_cached(self, position, len)
    }

    fn prefetch(&self, position: Position, len: usize) {
        LogReader::prefetch(self, position, len);
    }

    fn segments(&self) -> Vec<(Position, Position)> {
        LogReader::segments(self)
    }

    fn segment_at(&self, position: Position) -> Option<(Position, Position)> {
        LogReader::segment_at(self, position)
    }

    fn scan(
        &self,
        segment: Position,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<(), ReadError> {
        LogReader::scan(self, segment, until, visit)
    }

    fn first_position(&self) -> Position {
        LogReader::first_position(self)
    }

    fn snapshot(&self) -> std::io::Result<Option<Checkpoint>> {
        LogReader::snapshot(self)
    }

    fn purge_before(&self, checkpoint: Checkpoint) {
        LogReader::purge_before(self, checkpoint);
    }

    fn begin(&self, work: Work) -> RunningWork {
        self.timeline().begin(work)
    }

    fn dir(&self) -> PathBuf {
        LogReader::dir(self)
    }

    fn suspect(&self, position: Position) {
        LogReader::report_damage(self, position);
    }
}
