//! Reading and copying of files that may be damaged. All functions block on disk I/O.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::Path;

use bytes::{Bytes, BytesMut};
use quorumlog_runtime::env::Files;

use super::contents::unlink;
use super::error::{OfflineError, at};
use crate::log::format::names::{CHECKPOINT, DAMAGED, LOG, NODE_ID, PURGED, VOTE};
use crate::log::format::slots::BLOCK;
use crate::log::format::{header, resync_marker, segment, snapshot};
use crate::log::{AddressList, OpenError, is_lost};

const DAMAGED_TEXT: &str =
    "This is a copy of a damaged log. Only `quorumlog recover --accept-loss` can use it.\n";

/// Returns whether a read has failed because of the medium, and not because of this process.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    is_lost(error) && error.kind() != ErrorKind::PermissionDenied
}

/// Returns whether `error` is caused by damage in the data directory `dir`.
pub(super) fn is_damage_in(dir: &Path, error: &OpenError) -> bool {
    match error {
        OpenError::Io { path, source } => path.starts_with(dir) && is_unreadable(source),
        _ => matches!(error, OpenError::Damaged { .. } | OpenError::Vote { .. }),
    }
}

/// Lists a directory, which may be missing.
pub(super) fn names(files: &dyn Files, dir: &Path) -> Result<Vec<String>, OfflineError> {
    match files.list(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed.map_err(at(dir)),
    }
}

/// Reads the part of `range` that a file has. Unreadable blocks are returned as zeros, and a lost
/// file is empty.
pub(super) fn read_leniently(
    files: &dyn Files,
    path: &Path,
    range: Range<u64>,
) -> Result<Bytes, OfflineError> {
    let file = match files.open_read_only(path) {
        Err(error) if is_unreadable(&error) => return Ok(Bytes::new()),
        opened => opened.map_err(at(path))?,
    };
    let end = range
        .end
        .min(file.len().map_err(at(path))?)
        .max(range.start);
    let (mut bytes, mut offset) = (BytesMut::new(), range.start);
    if file
        .read_at(&mut bytes, (end - offset) as usize, offset)
        .is_ok()
    {
        return Ok(bytes.freeze());
    }
    bytes.clear();
    while offset < end {
        let next = (offset + 1).next_multiple_of(BLOCK).min(end);
        match file.read_at(&mut bytes, (next - offset) as usize, offset) {
            Err(error) if !is_unreadable(&error) => return Err(at(path)(error)),
            _ => bytes.resize((next - range.start) as usize, 0),
        }
        offset = next;
    }
    Ok(bytes.freeze())
}

/// Copies all files that a salvage can use without verifying them, and marks the copy as damaged.
pub(super) fn copy(files: &dyn Files, from: &Path, to: &Path) -> Result<(), OfflineError> {
    resync_marker::write(files, &to.join(DAMAGED), DAMAGED_TEXT)?;
    // The state machine's checkpoints prove the state after a hole.
    for dir in [CHECKPOINT, LOG] {
        let mut names = names(files, &from.join(dir))?;
        names.retain(|name| dir != LOG || segment::parse_name(name).is_some());
        copy_files(files, &from.join(dir), &to.join(dir), &names)?;
    }
    set_backup_stamp(files, to, true)?;
    copy_files(files, from, to, &snapshot::COPIES)?;
    let voters = AddressList::Voters.file_name();
    copy_files(files, from, to, &[voters, PURGED, VOTE, NODE_ID])
}

fn copy_files(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    names: &[impl AsRef<Path>],
) -> Result<(), OfflineError> {
    files.create_dir_all(to).map_err(at(to))?;
    for name in names {
        let (bytes, path) = (
            read_leniently(files, &from.join(name), 0..u64::MAX)?,
            to.join(name),
        );
        // Even an empty `node.id` marks the copy as complete, so that no backup replaces it.
        if !bytes.is_empty() || path.ends_with(NODE_ID) {
            unlink(files, &path)?;
            let file = files.open(&path, true).map_err(at(&path))?;
            let written = file.write_all_at(&[&bytes], 0);
            written.and_then(|()| file.sync_data()).map_err(at(&path))?;
        }
    }
    files.sync_dir(to).map_err(at(to))
}

/// Durably sets or clears the backup stamp of the newest segment in the data directory `dir`.
pub(super) fn set_backup_stamp(
    files: &dyn Files,
    dir: &Path,
    is_set: bool,
) -> Result<(), OfflineError> {
    let log = dir.join(LOG);
    let Some(newest) = segment::list(files, &log).map_err(at(&log))?.pop() else {
        return Ok(());
    };
    let path = log.join(segment::file_name(newest));
    let file = files.open(&path, false).map_err(at(&path))?;
    header::write_backup_stamp(&*file, is_set).map_err(at(&path))
}
