//! Backup of a log tail that is about to be truncated after a promotion, so that an operator can
//! recover its messages.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::env::Files;

use super::format::header::HEADER_BYTES;
use super::format::names::{LOG, NODE_ID, PURGED, VOTE};
use super::format::purged::{Purged, PurgedFile};
use super::format::segment::Segment;
use super::shared::Shared;

const CUT: &str = "cut";
const COPIED_BYTES: u64 = 1 << 20;

/// Copies the segments that hold entries after index `keep` to a directory under `cut/`, which
/// `quorumlog log dump` can read.
///
/// Returns that directory, or `None` if there are no such entries. The caller must not append
/// concurrently.
pub(super) fn copy(shared: &Shared, keep: Option<u64>) -> io::Result<Option<PathBuf>> {
    let (last, end, segments) = {
        let state = shared.state.lock();
        let first = keep.and_then(|keep| state.segment_of_index(keep + 1));
        let segments: Vec<Arc<Segment>> = state.segments[first.unwrap_or(0)..].to_vec();
        (state.last, state.end, segments)
    };
    let Some(last) = last.filter(|last| Some(last.index) > keep) else {
        return Ok(None);
    };
    let files = &*shared.files;
    let from = &shared.options.dir;
    let first = keep.map_or(0, |keep| keep + 1);
    let name = format!("{}-{first}-{}", last.term, last.index);
    let to = from.join(CUT).join(name);
    let needed = segments.first().map_or(0, |first| end - first.header.first)
        + HEADER_BYTES * (segments.len() as u64 + 2);
    if !files.exists(&to)? && files.free_bytes(from).is_ok_and(|free| free < needed) {
        let text = format!(
            "a later master lacks the end of this log, and saving those entries needs {needed} \
             bytes of free disk space. Free some, or move the data directory to a safe place and \
             start with an empty one"
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    files.create_dir_all(&to.join(LOG))?;
    for name in [NODE_ID, VOTE] {
        copy_file(files, &from.join(name), &to.join(name), u64::MAX)?;
    }
    if let Some(first) = segments.first()
        && let Some(id) = first.header.prev
    {
        let end = first.header.first;
        let (mut purged, _) =
            PurgedFile::open(files, &to.join(PURGED)).map_err(io::Error::other)?;
        purged.save(files, &to.join(PURGED), Purged { id, end })?;
    }
    for segment in segments {
        let name = segment.path.file_name().unwrap_or_default();
        copy_file(
            files,
            &segment.path,
            &to.join(LOG).join(name),
            segment.offset(end),
        )?;
    }
    files.sync_dir(&to.join(LOG))?;
    files.sync_dir(&to)?;
    Ok(Some(to))
}

/// Copies at most the first `len` bytes of a file.
fn copy_file(files: &dyn Files, from: &Path, to: &Path, len: u64) -> io::Result<()> {
    let source = files.open(from, false)?;
    let copy = files.open(to, true)?;
    copy.set_len(0)?;
    let mut at = 0;
    loop {
        let mut bytes = BytesMut::new();
        let count = source.read_at(&mut bytes, COPIED_BYTES.min(len - at) as usize, at)?;
        if count == 0 {
            return copy.sync_data();
        }
        copy.write_all_at(&[&bytes], at)?;
        at += count as u64;
    }
}
