//! Segment files: naming, preallocation, installation and truncation.
//!
//! Entries follow the header blocks. The file offset of a position is `HEADER_BYTES + (position -
//! first position)`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_runtime::env::{Files, Freed, LogFile, is_full};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::header::{HEADER_BYTES, Header};
use super::table::Table;
use crate::types::{EntryId, Position};

/// File name of the preallocated next segment.
pub(crate) const PREPARED: &str = "next.tmp";
/// The bytes that are allocated for new entries in a sparse segment.
const SPARSE_ALLOCATED_BYTES: u64 = 64 << 10;

/// One segment of the log, shared by the writer and all readers.
pub(crate) struct Segment {
    pub header: Header,
    pub path: PathBuf,
    /// False if recovery has seen that the first entry is not a membership.
    pub may_have_membership: bool,
    /// The entry table, kept in memory from the time the segment is sealed until the table file has
    /// been written.
    pub pinned: Mutex<Option<Arc<Table>>>,
}

impl Segment {
    /// Describes a segment in `dir`. Its file need not exist yet.
    pub fn new(dir: &Path, header: Header) -> Segment {
        Segment {
            path: dir.join(file_name(header.first)),
            header,
            may_have_membership: true,
            pinned: Mutex::new(None),
        }
    }

    /// Returns the file offset of `position`, which must not be before the segment's first
    /// position.
    pub fn offset(&self, position: Position) -> u64 {
        HEADER_BYTES + (position - self.header.first)
    }

    /// Returns the path of the segment's entry table file.
    pub fn table_path(&self) -> PathBuf {
        self.path.with_extension("entries")
    }

    /// Returns the preallocated length of the file in bytes.
    pub fn allocated(&self) -> u64 {
        HEADER_BYTES + self.header.capacity
    }

    pub fn pinned_table(&self) -> Option<Arc<Table>> {
        self.pinned.lock().clone()
    }
}

/// Returns the file name of the segment that starts at `first`: 20 digits and `.seg`.
pub(crate) fn file_name(first: Position) -> String {
    format!("{first:020}.seg")
}

/// Parses the first position from a segment file name.
pub(crate) fn parse_name(name: &str) -> Option<Position> {
    let digits = name.strip_suffix(".seg")?;
    (digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit()))
        .then(|| digits.parse().ok())?
}

/// Returns the first positions of the segment files in `dir`, in ascending order.
pub(crate) fn list(files: &dyn Files, dir: &Path) -> io::Result<Vec<Position>> {
    let names = files.list(dir)?;
    Ok(names.iter().filter_map(|name| parse_name(name)).collect())
}

/// Creates, preallocates and fsyncs the file for the next segment.
///
/// Fails with `StorageFull`, without keeping any space, if fewer than `reserve` bytes would remain
/// free.
pub(crate) fn prepare(
    files: &dyn Files,
    dir: &Path,
    capacity: u64,
    reserve: u64,
) -> io::Result<Arc<dyn LogFile>> {
    let file = files.open(&dir.join(PREPARED), true)?;
    file.set_len(0)?;
    let bytes = HEADER_BYTES + capacity;
    // If free space is unknown, try the allocation anyway.
    let free = files.free_bytes(dir).unwrap_or(u64::MAX);
    if reserve > 0 && free < bytes.saturating_add(reserve) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    if let Err(error) = file.allocate(bytes) {
        // Release any partial allocation.
        file.set_len(0)?;
        return Err(error);
    }
    file.sync_data()?;
    Ok(file)
}

/// Like [`prepare`], but allocates only the start of the file.
pub(crate) fn prepare_sparse(
    files: &dyn Files,
    dir: &Path,
    capacity: u64,
    reserve: u64,
) -> io::Result<Arc<dyn LogFile>> {
    let file = prepare(files, dir, SPARSE_ALLOCATED_BYTES.min(capacity), reserve)?;
    file.set_len(HEADER_BYTES + capacity)?;
    Ok(file)
}

/// Frees most of the preallocated space after `end` in the active segment, which must have no
/// writer yet. No fsync is needed, because the file is valid with either length.
pub(crate) fn make_sparse(files: &dyn Files, segment: &Segment, end: Position) -> io::Result<()> {
    let file = files.open(&segment.path, false)?;
    let len = file.len()?;
    file.set_len(len.min(segment.offset(end) + SPARSE_ALLOCATED_BYTES))?;
    file.set_len(len)
}

/// Writes a new segment's header to the preallocated file and fsyncs it.
pub(crate) fn write_header(
    file: &dyn LogFile,
    header: &Header,
    committed: Option<EntryId>,
) -> io::Result<()> {
    file.write_all_at(&[&header.encode(committed)], 0)?;
    file.sync_data()
}

/// Durably renames the preallocated file, whose header must be durable, to the segment's name. No
/// entry in the segment may be reported durable before this returns.
pub(crate) fn install(files: &dyn Files, dir: &Path, segment: &Segment) -> io::Result<()> {
    files.rename(&dir.join(PREPARED), &segment.path)?;
    // Without a directory fsync, a power loss can lose the file and all entries in it.
    if !sabotage::on(Sabotage::SegmentNameUnsynced) {
        files.sync_dir(dir)?;
    }
    Ok(())
}

/// Removes a segment file and its entry table, if they exist. Does not fsync the directory.
pub(crate) fn remove(files: &dyn Files, path: &Path) -> io::Result<()> {
    remove_with(files, path, |path| files.remove(path))
}

/// Like [`remove`], with [`Files::remove_segment`] for the segment file.
pub(crate) fn purge(files: &dyn Files, segment: &Path, is_gradual: bool) -> io::Result<Freed> {
    let mut freed = Freed::default();
    remove_with(files, segment, |path| match path == segment {
        true => files.remove_segment(path, is_gradual).map(|of| freed = of),
        false => files.remove(path),
    })?;
    Ok(freed)
}

fn remove_with(
    files: &dyn Files,
    path: &Path,
    mut remove: impl FnMut(&Path) -> io::Result<()>,
) -> io::Result<()> {
    for path in [&path.with_extension("entries"), path] {
        if files.exists(path)? {
            match remove(path) {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                    set_aside(files, path)?;
                }
                removed => removed?,
            }
        }
    }
    Ok(())
}

/// Takes a file out of the log without deleting it, by appending `.damaged` to its name. Does not
/// fsync the directory.
pub(crate) fn set_aside(files: &dyn Files, path: &Path) -> io::Result<()> {
    let mut aside = path.as_os_str().to_owned();
    aside.push(".damaged");
    files.rename(path, Path::new(&aside))
}

/// Frees the preallocated space after `end` in a segment that was sealed before it was full. No
/// fsync is needed, because the file is valid with either length.
pub(crate) fn release_unused(
    files: &dyn Files,
    segment: &Segment,
    end: Position,
) -> io::Result<()> {
    /// Minimum number of preallocated bytes that are worth releasing. Smaller savings do not
    /// justify delaying writes.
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

/// Truncates a segment file at `end` and preallocates it again, so that stale bytes can never be
/// read as entries.
///
/// On a full disk, as much as possible is preallocated: a new leader's first entry cannot be
/// rejected and needs space.
pub(crate) fn truncate(file: &dyn LogFile, segment: &Segment, end: Position) -> io::Result<()> {
    let end = segment.offset(end);
    file.set_len(end)?;
    let mut len = segment.allocated();
    while let Err(error) = file.allocate(len) {
        if !is_full(&error) {
            return Err(error);
        }
        // Release any partial allocation.
        file.set_len(end)?;
        len = end + len.saturating_sub(end) / 2;
    }
    file.sync_data()
}
