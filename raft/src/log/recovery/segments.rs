//! The segments as a start finds them: how they hang together, and what becomes of the last one.

use std::path::Path;
use std::sync::Arc;

use super::tail::{Decision, recover};
use crate::env::{Files, LogFile};
use crate::log::error::OpenError;
use crate::log::format::header::{self, HEADER_BYTES, Header, HeaderError, Mark};
use crate::log::format::purged::Purged;
use crate::log::format::segment::{self, Segment};
use crate::log::format::table::Table;
use crate::log::format::vote::VoteFile;
use crate::sabotage::{self, Sabotage};
use crate::types::{EntryId, Position};

/// The segments of a log as they were found, after recovery.
pub(crate) struct Segments {
    pub all: Vec<Arc<Segment>>,
    pub active: Option<Table>,
    /// Sequence and content of the active segment's newest mark.
    pub mark: (u64, Mark),
}

/// Refuses when the segment that is known to have been the newest is gone, and no newer one is there.
fn check_newest_exists(
    dir: &Path,
    last: Option<Position>,
    newest: Option<Position>,
) -> Result<(), OpenError> {
    match newest {
        // D25: a log without its end would pass for a shorter one.
        Some(first) if last < newest && !sabotage::on(Sabotage::NewestNotMissed) => {
            let path = dir.join(segment::file_name(first));
            Err(OpenError::Missing { path, first })
        }
        _ => Ok(()),
    }
}

/// How many of these segments are left over from a purge: they are removed in no durable order, so there may be gaps.
pub(crate) fn count_purged(
    firsts: &[Position],
    purged: Option<Purged>,
    newest: Option<Position>,
) -> usize {
    match purged.map(|purged| firsts.binary_search(&purged.end)) {
        Some(Ok(count)) => count,
        // Nothing was kept. Until the newest one is forgotten, none is removed.
        Some(Err(count)) if newest.is_none() => count,
        _ => 0,
    }
}

/// Finds the segments, checks how they hang together, and recovers the last one.
pub(crate) fn find(
    files: &dyn Files,
    dir: &Path,
    group: u32,
    (purged, newest): (Option<Purged>, Option<Position>),
) -> Result<Segments, OpenError> {
    let names = files
        .list(dir)
        .map_err(|source| OpenError::io(dir, source))?;
    let mut firsts: Vec<Position> = names
        .iter()
        .filter_map(|name| segment::parse_name(name))
        .collect();
    for first in firsts.drain(..count_purged(&firsts, purged, newest)) {
        let path = dir.join(segment::file_name(first));
        segment::remove(files, &path).map_err(|source| OpenError::io(&path, source))?;
    }
    // First of all: the one before it is then the last, and looked at as such.
    let unused = match firsts.last() {
        Some(last) if Some(*last) > newest && is_unused(files, dir, *last)? => firsts.pop(),
        _ => None,
    };
    check_newest_exists(dir, firsts.last().copied(), newest)?;
    let mut found = Segments {
        all: Vec::new(),
        active: None,
        mark: (0, Mark::default()),
    };
    // Length of the file before.
    let mut len = 0;
    for first in &firsts {
        let path = dir.join(segment::file_name(*first));
        let is_last = Some(first) == firsts.last();
        let io = |source| OpenError::io(&path, source);
        let file = open_segment(files, &path, is_last)?;
        let block = header::read_block(file.as_ref()).map_err(io)?;
        let header = read_header(&path, &block, *first, group)?;
        match found.all.last() {
            Some(before) => check_neighbours(before, len, &header)?,
            None => check_beginning(&path, &header, purged)?,
        }
        if is_last {
            // Both marks unreadable: nothing says what was durable, so nothing may be cut.
            found.mark = header::read_mark(&block)
                .ok_or_else(|| damaged(&path, "durable marks", header.first))?;
        }
        len = file.len().map_err(io)?;
        found.all.push(Arc::new(Segment::new(dir, header)));
    }
    recover_last(files, &mut found)?;
    if let Some(first) = unused {
        drop_unused(files, dir, first).map_err(|source| OpenError::io(dir, source))?;
    }
    Ok(found)
}

/// Opens a segment's file. What is read of the last one is what the disk has.
fn open_segment(
    files: &dyn Files,
    path: &Path,
    is_last: bool,
) -> Result<Arc<dyn LogFile>, OpenError> {
    let io = |source| OpenError::io(path, source);
    let file = files.open(path, false).map_err(io)?;
    // I-19: what is read is perhaps on no disk.
    if is_last && !sabotage::on(Sabotage::CacheTrusted) {
        // A process before this one may have ended because a sync failed: then memory shows what no disk has.
        file.forget_cached().map_err(io)?;
    }
    Ok(file)
}

fn read_header(
    path: &Path,
    block: &[u8],
    first: Position,
    group: u32,
) -> Result<Header, OpenError> {
    match Header::decode(block) {
        Ok(header) if header.first == first && header.group == group => Ok(header),
        Err(HeaderError::Version(found)) => Err(OpenError::Version {
            path: path.to_path_buf(),
            found,
            known: header::VERSION,
        }),
        _ => Err(damaged(path, "header", 0)),
    }
}

/// No header, and zeros where the first entry would be: the file was renamed into place, but never written to.
fn is_unused(files: &dyn Files, dir: &Path, first: Position) -> Result<bool, OpenError> {
    let path = dir.join(segment::file_name(first));
    let io = |source| OpenError::io(&path, source);
    let file = open_segment(files, &path, true)?;
    let block = header::read_block(file.as_ref()).map_err(io)?;
    let mut entries = bytes::BytesMut::new();
    file.read_at(&mut entries, HEADER_BYTES as usize, HEADER_BYTES)
        .map_err(io)?;
    let torn = Header::decode(&block) == Err(HeaderError::Torn);
    Ok(torn && entries.iter().all(|byte| *byte == 0))
}

fn drop_unused(files: &dyn Files, dir: &Path, first: Position) -> std::io::Result<()> {
    let path = dir.join(segment::file_name(first));
    tracing::warn!(path = %path.display(), "dropping a segment that was never begun");
    files.remove(&path)?;
    files.sync_dir(dir)
}

fn recover_last(files: &dyn Files, found: &mut Segments) -> Result<(), OpenError> {
    let Some(last) = found.all.last().cloned() else {
        return Ok(());
    };
    let io = |source| OpenError::io(&last.path, source);
    let file = files.open(&last.path, false).map_err(io)?;
    let recovered = recover(&last.path, &file, &last.header, &found.mark.1)?;
    let table = recovered.table;
    if recovered.decision == Decision::Truncate {
        tracing::warn!(
            path = %last.path.display(),
            end = table.end,
            reason = recovered.reason.map(|reason| reason.to_string()),
            "cutting a torn tail: what follows the last whole entry is invalid, and lies beyond the durable mark"
        );
    }
    forget_lost(found, file.as_ref(), table.last().or(last.header.prev)).map_err(io)?;
    write_again(file.as_ref(), &last, found.mark.1.position, table.end).map_err(io)?;
    // Also when nothing was seen after the end: bytes further on must never be read as entries.
    segment::cut(file.as_ref(), &last, table.end).map_err(io)?;
    if table.is_empty() && last.header.prev.is_none() {
        // Any index may begin an empty log: let the first entry begin the segment.
        found.all.pop();
        return Ok(());
    }
    found.active = Some(table);
    Ok(())
}

/// Writes the header and what is beyond the mark once more; the caller syncs. A process before this one may have
/// ended because a sync failed: the kernel counts such pages as clean, they can be read, and no sync writes them.
fn write_again(
    file: &dyn LogFile,
    segment: &Segment,
    mark: Position,
    end: Position,
) -> std::io::Result<()> {
    const PIECE: u64 = 1 << 20;
    if sabotage::on(Sabotage::CacheTrusted) {
        return Ok(()); // I-19
    }
    let mut ranges = vec![(0, HEADER_BYTES)];
    let mut at = segment.offset(mark);
    while at < segment.offset(end) {
        let next = (at + PIECE).min(segment.offset(end));
        ranges.push((at, next));
        at = next;
    }
    for (from, to) in ranges {
        let mut bytes = bytes::BytesMut::new();
        file.read_at(&mut bytes, (to - from) as usize, from)?;
        file.write_all_at(&[&bytes], from)?;
    }
    Ok(())
}

/// A mark must not call committed what this log has lost: other entries may get those indexes.
fn forget_lost(
    found: &mut Segments,
    file: &dyn LogFile,
    last: Option<EntryId>,
) -> std::io::Result<()> {
    let (sequence, mark) = &mut found.mark;
    let known = mark.committed.map(|committed| committed.index);
    if known <= last.map(|last| last.index) {
        return Ok(());
    }
    mark.committed = last;
    for _ in 0..2 {
        *sequence += 1;
        header::write_mark(file, *sequence, mark)?;
    }
    Ok(())
}

fn check_beginning(path: &Path, header: &Header, purged: Option<Purged>) -> Result<(), OpenError> {
    if is_beginning(header, purged) {
        Ok(())
    } else {
        Err(damaged(path, "segment before it (missing)", header.first))
    }
}

/// May a log begin with this segment, of which everything up to `purged` was given up?
pub(crate) fn is_beginning(header: &Header, purged: Option<Purged>) -> bool {
    header.prev.map(|prev| prev.index) <= purged.map(|purged| purged.id.index)
}

/// `len`: of the file of the segment before.
fn check_neighbours(before: &Segment, len: u64, header: &Header) -> Result<(), OpenError> {
    let used = header.first - before.header.first;
    let missing = used > before.header.capacity
        || len < HEADER_BYTES + used
        || header.prev.is_none_or(|prev| {
            prev.index + 1 != header.first_index || prev.index < before.header.first_index
        });
    if missing {
        return Err(OpenError::Damaged {
            path: before.path.clone(),
            offset: len.min(HEADER_BYTES + before.header.capacity),
            entry: "after its last (a part of the log is missing)".to_string(),
            durable: header.first,
        });
    }
    Ok(())
}

fn damaged(path: &Path, entry: &str, durable: u64) -> OpenError {
    OpenError::Damaged {
        path: path.to_path_buf(),
        offset: 0,
        entry: entry.to_string(),
        durable,
    }
}

/// Finishes a purge that a crash cut short.
pub(crate) fn drop_purged(
    files: &dyn Files,
    dir: &Path,
    mut found: Segments,
    purged: Option<Purged>,
    vote: &mut VoteFile,
) -> Result<Segments, OpenError> {
    let Some(purged) = purged else {
        return Ok(found);
    };
    let last = found.active.as_ref().and_then(Table::last);
    let last = last.or(found.all.last().and_then(|last| last.header.prev));
    let count = if last.is_none_or(|last| last.index < purged.id.index) {
        found.active = None;
        found.all.len()
    } else {
        found
            .all
            .windows(2)
            .take_while(|pair| pair[1].header.first_index <= purged.id.index + 1)
            .count()
    };
    if count == found.all.len() {
        let io = |source| OpenError::io(dir, source);
        vote.save_newest(None).map_err(io)?;
    }
    for segment in found.all.drain(..count) {
        let io = |source| OpenError::io(&segment.path, source);
        segment::remove(files, &segment.path).map_err(io)?;
    }
    if count > 0 {
        files
            .sync_dir(dir)
            .map_err(|source| OpenError::io(dir, source))?;
    }
    Ok(found)
}
