//! Positioned reads of the log's bytes, and scans for what is derived from them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::env::{LogFile, WriterMode};
use crate::log::error::ReadError;
use crate::log::format::codec::{self, Expected, FRAME_BYTES, Kind, decode_members};
use crate::log::format::scan::{Scanner, Step};
use crate::log::format::segment::Segment;
use crate::log::recovery::tail::beginning;
use crate::log::shared::Shared;
use crate::types::{Checkpoint, EntryId, Members, Position};

/// Positioned reads, shared and cheap to clone. Reads never block the log writer.
#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

/// An entry met by [`LogReader::scan`]. `payload` is empty for entries that Raft made for itself.
#[derive(Clone, Debug)]
pub struct ScannedEntry {
    pub id: EntryId,
    pub position: Position,
    pub payload_position: Position,
    pub payload: Bytes,
    /// Of a membership entry.
    pub members: Option<Members>,
}

/// Where bytes are.
enum Place {
    Memory(Bytes),
    /// `len` bytes are in the file; what follows them may not be written yet and comes from memory.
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

    /// Reads `len` bytes at `position` if they can be had without waiting for the disk. `Ok(None)`: use
    /// [`LogReader::read`] on a thread that may wait. A range never spans two segments.
    pub fn read_cached(&self, position: Position, len: usize) -> Result<Option<Bytes>, ReadError> {
        let (segment, in_file, rest) = match self.place(position, len)? {
            Place::Memory(bytes) => return Ok(Some(bytes)),
            Place::File { segment, len, rest } => (segment, len, rest),
        };
        let Some(file) = self.shared.state.lock().open_files.get(&segment) else {
            return Ok(None);
        };
        let mut bytes = BytesMut::with_capacity(len);
        let read = file
            .read_at_cached(&mut bytes, in_file, segment.offset(position))
            .map_err(|source| io_error(&segment, source))?;
        // Fewer bytes than asked for: the others are not in memory.
        if read != Some(in_file) {
            return Ok(None);
        }
        bytes.extend_from_slice(&rest);
        Ok(Some(bytes.freeze()))
    }

    /// Reads `len` bytes at `position`, waiting for the disk if need be.
    pub fn read(&self, position: Position, len: usize) -> Result<Bytes, ReadError> {
        let (segment, in_file, rest) = match self.place(position, len)? {
            Place::Memory(bytes) => return Ok(bytes),
            Place::File { segment, len, rest } => (segment, len, rest),
        };
        let file = self.file(&segment, position)?;
        let mut bytes = BytesMut::with_capacity(len);
        let read = file
            .read_at(&mut bytes, in_file, segment.offset(position))
            .map_err(|source| io_error(&segment, source))?;
        if read < in_file {
            self.report_damage(position);
            return Err(ReadError::Damaged {
                path: segment.path.clone(),
                offset: segment.offset(position) + read as u64,
                entry: format!("with position {position} (the file ends)"),
            });
        }
        bytes.extend_from_slice(&rest);
        Ok(bytes.freeze())
    }

    /// The file to read `position` from. When the segment was purged meanwhile, the position is simply not in the log.
    fn file(
        &self,
        segment: &Arc<Segment>,
        position: Position,
    ) -> Result<Arc<dyn LogFile>, ReadError> {
        self.shared.file(segment).map_err(|source| {
            if self.shared.state.lock().holds(segment) {
                io_error(segment, source)
            } else {
                ReadError::OutOfRange(position)
            }
        })
    }

    /// A committed entry may not be written here yet: the majority may be others. So what lies beyond the
    /// written end comes from memory, which holds all of that and, after a restart, nothing before it.
    fn place(&self, position: Position, len: usize) -> Result<Place, ReadError> {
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
            return Ok(Place::Memory(bytes));
        }
        let segment = state.segments[at].clone();
        if end <= state.written {
            let rest = Bytes::new();
            return Ok(Place::File { segment, len, rest });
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
        Ok(Place::File {
            segment,
            len: (from - position) as usize,
            rest: rest.expect("memory holds everything from its first entry to the end"),
        })
    }

    /// Bytes that are appended and not yet durable.
    pub fn unsynced_bytes(&self) -> u64 {
        let state = self.shared.state.lock();
        state.end.saturating_sub(state.durable_end)
    }

    /// First position still in the log.
    pub fn first_position(&self) -> Position {
        let state = self.shared.state.lock();
        state
            .segments
            .first()
            .map_or(state.end, |first| first.header.first)
    }

    /// First and end positions of every sealed segment, oldest first, and of the active one, last.
    pub fn segments(&self) -> Vec<(Position, Position)> {
        let state = self.shared.state.lock();
        state
            .segments
            .iter()
            .enumerate()
            .map(|(at, segment)| (segment.header.first, state.segment_end(at)))
            .collect()
    }

    /// First and end position of the segment that holds `position`. Costs the same in a log of any length.
    pub fn segment_at(&self, position: Position) -> Option<(Position, Position)> {
        let state = self.shared.state.lock();
        let at = state.segment_of(position)?;
        let end = state.segment_end(at);
        (position < end).then(|| (state.segments[at].header.first, end))
    }

    /// Calls `visit(entry)` for each entry of the segment that begins at `segment`, in order, up to the
    /// entry whose end is `until`. For rebuilding what is derived from the log. Checks every CRC, and waits
    /// for the repair of what is damaged.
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
            // What the log writer has not written yet is in memory; what is not in memory is written.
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

    /// Visits entries in the file; returns where it stopped: at `until`, or at what is not written yet.
    fn scan_file(
        &self,
        segment: &Arc<Segment>,
        from: Expected,
        until: Position,
        visit: &mut dyn FnMut(ScannedEntry),
    ) -> Result<Expected, ReadError> {
        let limit = until.min(self.shared.state.lock().written);
        let io = |source| io_error(segment, source);
        let file = self.file(segment, from.position)?;
        let header = &segment.header;
        let mut scanner = Scanner::new(file, header.group, header.first, limit, from);
        let mut waited_at = None;
        loop {
            match scanner.step().map_err(io)? {
                Step::Entry(record) => visit(scanned(&record)),
                Step::End => return Ok(*scanner.expected()),
                Step::Bad(_) if waited_at != Some(scanner.position()) => {
                    waited_at = Some(scanner.position());
                    let pauses = self.pauses_for_repair(scanner.position());
                    // Without threads nobody could repair meanwhile.
                    if self.shared.writer == WriterMode::Thread {
                        pauses.for_each(std::thread::sleep);
                    }
                    scanner.forget_read();
                }
                Step::Bad(error) => {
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

    /// Reports that bytes at a position failed a check: their segment is checked, and repaired from other nodes. Cheap.
    pub fn report_damage(&self, position: Position) {
        if let Some((segment, _)) = self.segment_at(position) {
            self.shared.damaged_segments.add(segment);
        }
    }

    /// As [`LogReader::report_damage`]; the pauses to make before reading there again.
    pub(crate) fn pauses_for_repair(&self, position: Position) -> impl Iterator<Item = Duration> {
        self.report_damage(position);
        let segment = self
            .segment_at(position)
            .map_or(position, |(first, _)| first);
        self.shared.damaged_segments.pauses(segment)
    }

    /// Segments that wait for their repair.
    pub fn damaged_segments(&self) -> usize {
        self.shared.damaged_segments.watch().borrow().len()
    }

    /// Places in the log's files that were repaired since it was opened.
    pub fn repairs(&self) -> u64 {
        self.shared.damaged_segments.repairs.load(Ordering::Relaxed)
    }

    /// Whether a segment certainly begins with no membership. Reads a few KiB.
    pub(crate) fn begins_plainly(&self, segment: Position) -> bool {
        const MEMBERSHIP_BYTES_MAX: u64 = 16 << 10;
        let plain = || {
            let frame = self.read(segment, FRAME_BYTES).ok()?;
            let len = codec::decode_head(&frame, u64::MAX).ok()?.framed();
            // Unchecked, but length and kind would both have to be wrong.
            if len > MEMBERSHIP_BYTES_MAX {
                return Some(codec::unchecked_kind(&frame)? == Kind::Normal);
            }
            let entry = codec::decode(&self.read(segment, len as usize).ok()?, self.shared.group);
            Some(entry.ok()?.kind != Kind::Membership)
        };
        plain().unwrap_or(false)
    }

    /// The checkpoint that stands for the entries that were purged; `None` while none were. Waits for the disk.
    pub fn snapshot(&self) -> std::io::Result<Option<Checkpoint>> {
        self.shared.snapshot()
    }

    /// The state machine needs no entry up to this checkpoint any more, which is at the end of a segment. They go soon.
    pub fn purge_before(&self, checkpoint: Checkpoint) {
        self.shared.snapshots.wanted.send_replace(Some(checkpoint));
    }

    /// The directory that holds the segment files, for files that live beside them.
    pub fn dir(&self) -> PathBuf {
        self.shared.log_dir.clone()
    }
}

fn scanned(record: &crate::log::format::codec::Record) -> ScannedEntry {
    ScannedEntry {
        id: record.id,
        position: record.position,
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

fn io_error(segment: &Segment, source: std::io::Error) -> ReadError {
    ReadError::Io {
        path: segment.path.clone(),
        source,
    }
}
