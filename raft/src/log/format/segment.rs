//! A segment file, and how a new one is made.
//!
//! Entries follow the header's blocks. A position's file offset is
//! `HEADER_BYTES + (position - first position)`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::header::{HEADER_BYTES, Header};
use super::table::Table;
use crate::env::{Files, LogFile, is_full};
use crate::sabotage::{self, Sabotage};
use crate::types::{EntryId, Position};

/// The name under which the next segment is prepared.
pub(crate) const PREPARED: &str = "next.tmp";

/// One segment, shared by the writer and all readers.
pub(crate) struct Segment {
    pub header: Header,
    pub path: PathBuf,
    /// The entry table, pinned from the moment the segment is full until the table's file is written.
    pub pinned: Mutex<Option<Arc<Table>>>,
}

impl Segment {
    /// A segment of the log in `dir`. Its file may be yet to be made.
    pub fn new(dir: &Path, header: Header) -> Segment {
        Segment {
            path: dir.join(file_name(header.first)),
            header,
            pinned: Mutex::new(None),
        }
    }

    /// File offset of a position at or after the first.
    pub fn offset(&self, position: Position) -> u64 {
        HEADER_BYTES + (position - self.header.first)
    }

    /// Path of the entry table beside the segment.
    pub fn table_path(&self) -> PathBuf {
        self.path.with_extension("entries")
    }

    /// Bytes the file is preallocated to.
    pub fn allocated(&self) -> u64 {
        HEADER_BYTES + self.header.capacity
    }

    pub fn pinned_table(&self) -> Option<Arc<Table>> {
        self.pinned.lock().clone()
    }
}

/// `<first position, 20 digits>.seg`
pub(crate) fn file_name(first: Position) -> String {
    format!("{first:020}.seg")
}

/// The first position in a segment file's name.
pub(crate) fn parse_name(name: &str) -> Option<Position> {
    let digits = name.strip_suffix(".seg")?;
    (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}

/// Prepares an empty, preallocated file that is not a segment yet; durable when this returns. `StorageFull`
/// when fewer than `reserve` bytes would be left free; the disk is then as it was before.
pub(crate) fn prepare(
    files: &dyn Files,
    dir: &Path,
    capacity: u64,
    reserve: u64,
) -> io::Result<Arc<dyn LogFile>> {
    let file = files.open(&dir.join(PREPARED), true)?;
    file.set_len(0)?;
    let bytes = HEADER_BYTES + capacity;
    // Unknown is not full: the allocation says.
    let free = files.free_bytes(dir).unwrap_or(u64::MAX);
    if reserve > 0 && free < bytes.saturating_add(reserve) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    if let Err(error) = file.allocate(bytes) {
        // A part may have been allocated.
        file.set_len(0)?;
        return Err(error);
    }
    file.sync_data()?;
    Ok(file)
}

/// Writes a new segment's header into the prepared file; durable when this returns.
pub(crate) fn write_header(
    file: &dyn LogFile,
    header: &Header,
    committed: Option<EntryId>,
) -> io::Result<()> {
    file.write_all_at(&[&header.encode(committed)], 0)?;
    file.sync_data()
}

/// Turns the prepared file, whose header is durable, into the segment. Nothing in the segment may count as durable
/// before this returns.
pub(crate) fn install(files: &dyn Files, dir: &Path, segment: &Segment) -> io::Result<()> {
    files.rename(&dir.join(PREPARED), &segment.path)?;
    // I-19: a file without its name is lost with all that is synced in it.
    if !sabotage::on(Sabotage::SegmentNameUnsynced) {
        files.sync_dir(dir)?;
    }
    Ok(())
}

/// Removes a segment's file and its entry table, as far as they are there. Not synced.
pub(crate) fn remove(files: &dyn Files, path: &Path) -> io::Result<()> {
    for path in [&path.with_extension("entries"), path] {
        if files.exists(path)? {
            files.remove(path)?;
        }
    }
    Ok(())
}

/// Gives back the space behind `end` of a segment that was sealed early. Not synced: the file is right with either length.
pub(crate) fn release_unused(
    files: &dyn Files,
    segment: &Segment,
    end: Position,
) -> io::Result<()> {
    /// Less is not worth that writes wait for it.
    const RELEASED_MIN: u64 = 512 << 10;
    let len = segment.offset(end);
    if len + RELEASED_MIN > segment.allocated() {
        return Ok(());
    }
    match files.open(&segment.path, false)?.set_len(len) {
        Err(error) if is_full(&error) => Ok(()),
        done => done,
    }
}

/// Cuts a segment's file to `end` and allocates it again, so that old bytes can never be read as entries. On a full
/// disk it gets the largest part that is to be had: what nobody can refuse, a new leader's first entry, needs room.
pub(crate) fn cut(file: &dyn LogFile, segment: &Segment, end: Position) -> io::Result<()> {
    let end = segment.offset(end);
    file.set_len(end)?;
    let mut len = segment.allocated();
    while let Err(error) = file.allocate(len) {
        if !is_full(&error) {
            return Err(error);
        }
        // A part may have been allocated.
        file.set_len(end)?;
        len = end + len.saturating_sub(end) / 2;
    }
    file.sync_data()
}
