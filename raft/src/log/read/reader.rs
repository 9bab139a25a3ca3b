//! [`LogReader`]: reads of log bytes by position, and segment scans for rebuilding indexes.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorumlog_runtime::env::{Freed, LogFile, WriterMode};

use crate::log::error::ReadError;
use crate::log::format::codec::{Expected, FRAME_BYTES, Kind, decode_members};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::segment::Segment;
use crate::log::recovery::tail::beginning;
use crate::log::shared::Shared;
use crate::timeline::Timeline;
use crate::types::{Checkpoint, EntryId, Level, Members, Position, Stamp};

/// Handle for reading the log by position. Cheap to clone. Disk reads do not block the log writer.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// An entry passed to the visitor of [`LogReader::scan`].
#[derive(Clone, Debug)]
pub struct ScannedEntry {
    /// Term and index of the entry.
    pub id: EntryId,
    /// Position of the first byte of the entry's frame.
    pub position: Position,
    /// Position of the first byte of the payload.
    pub payload_position: Position,
    /// The proposed payload. Empty for blank and membership entries.
    pub payload: Bytes,
    /// The membership, if this is a membership entry.
    pub members: Option<Members>,
    /// The stamp, if this is a leader's first entry.
    pub stamp: Option<Stamp>,
}

/// Location of a requested byte range.
enum Location {
    Memory(Bytes),
    /// The first `len` bytes are in the file. `rest` follows them and comes from the cache, because
    /// it may not be written yet.
    File {
        segment: Arc<Segment>,
        len: usize,
        rest: Bytes,
    },
}

impl LogReader {
    pub(crate) fn of(shared: Arc<Shared>) -> LogReader {
        LogReader { shared }
    }

    /// Returns the highest format level that this node reads.
    pub fn level_max(&self) -> Level {
        self.shared.options.level_max
    }

    /// Reads `len` bytes at `position` without blocking.
    ///
    /// Returns `Ok(None)` if the bytes are not in memory; call [`LogReader::read`] on a blocking
    /// thread then. No checksum is verified.
    ///
    /// # Errors
    ///
    /// Fails if the range is not within one segment of the log, or on an I/O error.
    pub fn read_cached(&self, position: Position, len: usize) -> Result<Option<Bytes>, ReadError> {
        let (segment, in_file, rest) = match self.locate(position, len)? {
            Location::Memory(bytes) => return Ok(Some(bytes)),
            Location::File { segment, len, rest } => (segment, len, rest),
        };
        let Some(file) = self.shared.state.lock().open_files.get(&segment) else {
            return Ok(None);
        };
        let mut bytes = BytesMut::with_capacity(len);
        let read = file
            .read_at_cached(&mut bytes, in_file, segment.offset(position))
            .map_err(|source| self.io_error(&segment, source))?;
        // A short read means that the remaining bytes are not in the page cache.
        if read != Some(in_file) {
            return Ok(None);
        }
        bytes.extend_from_slice(&rest);
        Ok(Some(bytes.freeze()))
    }

    /// Reads `len` bytes at `position`, blocking on disk I/O if necessary. No checksum is verified.
    ///
    /// # Errors
    ///
    /// Fails if the range is not within one segment of the log, if the segment file is too short,
    /// or on an I/O error.
    pub fn read(&self, position: Position, len: usize) -> Result<Bytes, ReadError> {
        let (segment, in_file, rest) = match self.locate(position, len)? {
            Location::Memory(bytes) => return Ok(bytes),
            Location::File { segment, len, rest } => (segment, len, rest),
        };
        let file = self.file(&segment, position)?;
        let mut bytes = BytesMut::with_capacity(len);
        let read = file
            .read_at(&mut bytes, in_file, segment.offset(position))
            .map_err(|source| self.io_error(&segment, source))?;
        if read < in_file {
            self.report_damage(position);
            return Err(ReadError::Damaged {
                path: segment.path.clone(),
                offset: segment.offset(position) + read as u64,
                entry: format!("at position {position} (unexpected end of file)"),
            });
        }
        bytes.extend_from_slice(&rest);
        Ok(bytes.freeze())
    }

    /// Like [`LogReader::read_cached`], but a closed segment file is not a miss. May block while
    /// it opens the file.
    ///
    /// # Errors
    ///
    /// Fails if the range is not within one segment of the log, or on an I/O error.
    pub fn open_and_read_cached(
        &self,
        position: Position,
        len: usize,
    ) -> Result<Option<Bytes>, ReadError> {
        match self.locate(position, len)? {
            Location::Memory(bytes) => Ok(Some(bytes)),
            Location::File { segment, .. } => {
                self.file(&segment, position)?;
                self.read_cached(position, len)
            }
        }
    }

    /// Starts to load `len` bytes at `position` into the page cache. May block while it opens the
    /// file. The [`LogReader::read`] that follows reports any error.
    pub fn prefetch(&self, position: Position, len: usize) {
        if let Ok(Location::File { segment, len, .. }) = self.locate(position, len)
            && let Ok(file) = self.file(&segment, position)
        {
            file.prefetch(len, segment.offset(position));
        }
    }

    /// Opens the segment's file. If the segment was removed concurrently, `position` is reported as
    /// out of range.
    fn file(
        &self,
        segment: &Arc<Segment>,
        position: Position,
    ) -> Result<Arc<dyn LogFile>, ReadError> {
        self.shared.file(segment).map_err(|source| {
            if self.shared.state.lock().holds(segment) {
                self.io_error(segment, source)
            } else {
                ReadError::OutOfRange(position)
            }
        })
    }

    /// Reports the segment for repair, and adds its path to the error.
    fn io_error(&self, segment: &Arc<Segment>, source: std::io::Error) -> ReadError {
        self.shared.report_lost(segment, &source);
        ReadError::Io {
            path: segment.path.clone(),
            source,
        }
    }

    /// Locates a byte range.
    ///
    /// An entry can be committed by other nodes before this node has written it. Bytes beyond the
    /// written position therefore come from the cache, which holds all unwritten entries.
    fn locate(&self, position: Position, len: usize) -> Result<Location, ReadError> {
        let out_of_range = ReadError::OutOfRange(position);
        let state = self.shared.state.lock();
        let Some(end) = position.checked_add(len as u64) else {
            return Err(out_of_range);
        };
        let Some(at) = state.segment_of(position) else {
            return Err(out_of_range);
        };
        if end > state.segment_end(at) {
            return Err(out_of_range);
        }
        if let Some(bytes) = state.cache.slice(position, len, self.shared.group) {
            return Ok(Location::Memory(bytes));
        }
        let segment = state.segments[at].clone();
        if end <= state.written {
            let rest = Bytes::new();
            return Ok(Location::File { segment, len, rest });
        }
        let from = state.cache.first_position().unwrap_or(end);
        assert!(
            (position..=state.written).contains(&from),
            "bytes {position}..{end}: written up to {}, in memory from {from}",
            state.written
        );
        let rest = state
            .cache
            .slice(from, (end - from) as usize, self.shared.group);
        Ok(Location::File {
            segment,
            len: (from - position) as usize,
            rest: rest.expect("the cache is contiguous up to the end of the log"),
        })
    }

    /// Returns the entry with this index, if the log has it. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the entry is damaged, or on an I/O error.
    pub fn entry(&self, index: u64) -> std::io::Result<Option<ScannedEntry>> {
        let records = super::entries::read(&self.shared, index..index + 1, u64::MAX)?;
        Ok(records.first().map(scanned))
    }

    /// Returns whether the files of purged segments are still being deleted in the background.
    pub fn is_deleting(&self) -> bool {
        Arc::strong_count(&self.shared.deletions) > 1
    }

    /// Returns the total effect of the deletions of purged segments since the log was opened.
    pub fn freed(&self) -> Freed {
        *self.shared.freed.lock()
    }

    /// Returns the recent times of the node's entries and background work.
    pub fn timeline(&self) -> &Timeline {
        &self.shared.timeline
    }

    /// Returns the number of bytes that are appended but not yet durable.
    pub fn unsynced_bytes(&self) -> u64 {
        let state = self.shared.state.lock();
        state.end.saturating_sub(state.durable_end)
    }

    /// Returns the first position that is still in the log.
    pub fn first_position(&self) -> Position {
        let state = self.shared.state.lock();
        state
            .segments
            .first()
            .map_or(state.end, |first| first.header.first)
    }

    /// Returns the first and end position of every segment, oldest first. The last one is the
    /// active segment.
    pub fn segments(&self) -> Vec<(Position, Position)> {
        let state = self.shared.state.lock();
        state
            .segments
            .iter()
            .enumerate()
            .map(|(at, segment)| (segment.header.first, state.segment_end(at)))
            .collect()
    }

    /// Returns the first and end position of the segment that holds `position`, in logarithmic
    /// time.
    pub fn segment_at(&self, position: Position) -> Option<(Position, Position)> {
        let state = self.shared.state.lock();
        let at = state.segment_of(position)?;
        let end = state.segment_end(at);
        (position < end).then(|| (state.segments[at].header.first, end))
    }

    /// Calls `visit` for each entry of the segment that starts at `segment`, in order, up to
    /// position `until`.
    ///
    /// Verifies every checksum. Blocks on disk I/O, and while damage is being repaired.
    ///
    /// # Errors
    ///
    /// Fails if the range is not in the log, if an entry is still damaged after the wait for its
    /// repair, or on an I/O error.
    pub fn scan(
        &self,
        segment: Position,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<(), ReadError> {
        let (segment, end) = {
            let state = self.shared.state.lock();
            let at = state
                .segment_of(segment)
                .filter(|at| state.segments[*at].header.first == segment)
                .ok_or(ReadError::OutOfRange(segment))?;
            (state.segments[at].clone(), state.segment_end(at))
        };
        if until > end || until < segment.header.first {
            return Err(ReadError::OutOfRange(until));
        }
        let mut next = beginning(&segment.header);
        while next.position < until {
            // Every entry is in the cache or in the file: unwritten entries are never evicted.
            let record = self.shared.state.lock().cache.at_position(next.position);
            match record {
                Some(record) => {
                    next = Expected::after(&record);
                    visit(scanned(&record));
                }
                None => next = self.scan_file(&segment, next, until, visit)?,
            }
        }
        Ok(())
    }

    /// Visits entries in the file up to `until` or the written position, and returns where the scan
    /// stopped.
    fn scan_file(
        &self,
        segment: &Arc<Segment>,
        from: Expected,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<Expected, ReadError> {
        let limit = until.min(self.shared.state.lock().written);
        let io = |source| self.io_error(segment, source);
        let file = self.file(segment, from.position)?;
        let header = &segment.header;
        let mut scanner = Scanner::new(file, header.group, header.first, limit, from);
        let mut waited_at = None;
        loop {
            match scanner.step().map_err(io)? {
                ScanStep::Entry(record) => visit(scanned(&record)),
                ScanStep::End => return Ok(*scanner.expected()),
                ScanStep::Bad(_) if waited_at != Some(scanner.position()) => {
                    waited_at = Some(scanner.position());
                    let pauses = self.pauses_for_repair(scanner.position());
                    // In the single-threaded simulation, sleeping would also block the repair.
                    if self.shared.writer == WriterMode::Thread {
                        pauses.for_each(std::thread::sleep);
                    }
                    scanner.discard_buffer();
                }
                ScanStep::Bad(error) => {
                    let index = scanner.expected().index.unwrap_or(header.first_index);
                    return Err(ReadError::Damaged {
                        path: segment.path.clone(),
                        offset: segment.offset(scanner.position()),
                        entry: format!("{index} ({error})"),
                    });
                }
            }
        }
    }

    /// Reports that the bytes at `position` failed a checksum. Their segment is then checked and
    /// repaired from other nodes in the background. Does not block.
    pub fn report_damage(&self, position: Position) {
        if let Some((segment, _)) = self.segment_at(position) {
            self.shared.damaged_segments.add(segment);
        }
    }

    /// Like [`LogReader::report_damage`], and returns the delays to sleep before retrying the read.
    pub(crate) fn pauses_for_repair(&self, position: Position) -> impl Iterator<Item = Duration> {
        self.report_damage(position);
        let segment = self
            .segment_at(position)
            .map_or(position, |(first, _)| first);
        self.shared.damaged_segments.pauses(segment)
    }

    /// Returns the number of segments that are waiting for repair.
    pub fn damaged_segments(&self) -> usize {
        self.shared.damaged_segments.watch().borrow().len()
    }

    /// Describes the oldest damage that is waiting for repair, and anything that blocks the repair.
    pub fn damage(&self) -> Option<String> {
        self.shared.damaged_segments.reason()
    }

    /// Returns the number of repairs made since the log was opened.
    pub fn repairs(&self) -> u64 {
        self.shared.damaged_segments.repairs.load(Ordering::Relaxed)
    }

    /// Returns the checkpoint that replaces the purged entries, or `None` if there is none. Blocks
    /// on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if no snapshot copy is intact and reading one of them fails.
    pub fn snapshot(&self) -> std::io::Result<Option<Checkpoint>> {
        self.shared.snapshot()
    }

    /// Requests a purge of all entries that `checkpoint` covers. The checkpoint must end at a
    /// segment boundary. It is saved as the snapshot, and the segments are deleted in the
    /// background.
    pub fn purge_before(&self, checkpoint: Checkpoint) {
        self.shared.snapshots.wanted.send_replace(Some(checkpoint));
    }

    /// Returns the directory of the segment files, where the state machine may keep its index
    /// files.
    pub fn dir(&self) -> PathBuf {
        self.shared.log_dir.clone()
    }
}

fn scanned(record: &crate::log::format::codec::Record) -> ScannedEntry {
    ScannedEntry {
        id: record.id,
        position: record.position,
        stamp: record.stamp(),
        members: (record.kind == Kind::Membership)
            .then(|| decode_members(&record.payload))
            .flatten(),
        payload_position: record.position + FRAME_BYTES as u64,
        payload: match record.kind {
            Kind::Normal => Bytes::clone(&record.payload),
            Kind::Blank | Kind::Membership => Bytes::new(),
        },
    }
}
