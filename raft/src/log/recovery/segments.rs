//! Discovery of the segment files at startup: checks that they form a contiguous log, and recovers
//! the last segment.

use std::path::Path;
use std::sync::Arc;

use quorumlog_runtime::env::{Files, LogFile, WriterMode};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::head::{self, Head};
use super::parallel;
use super::tail::{Decision, beginning, recover};
use crate::log::error::{OpenError, is_lost};
use crate::log::format::codec::{FRAME_BYTES, FrameError};
use crate::log::format::header::{self, HEADER_BYTES, Header, HeaderError, Mark};
use crate::log::format::purged::Purged;
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::segment::{self, Segment};
use crate::log::format::table::Table;
use crate::log::format::vote::VoteFile;
use crate::types::{EntryId, Position};

/// The segments of a log after recovery.
pub(crate) struct Segments {
    pub all: Vec<Arc<Segment>>,
    pub active: Option<Table>,
    /// Sequence number and content of the active segment's newest durable mark.
    pub mark: (u64, Mark),
    /// Whether recovery has removed invalid data after the last entry.
    pub has_truncated_tail: bool,
}

/// Fails if the newest segment that the vote file records is missing and no newer segment exists.
fn check_newest_exists(
    dir: &Path,
    last: Option<Position>,
    newest: Option<Position>,
) -> Result<(), OpenError> {
    match newest {
        // Without this check, a log that lost its last segment would look like a valid shorter log.
        Some(first) if last < newest && !sabotage::on(Sabotage::MissingSegmentIgnored) => {
            let path = dir.join(segment::file_name(first));
            Err(OpenError::Missing { path, first })
        }
        _ => Ok(()),
    }
}

/// Returns how many leading segments are left over from a purge. Their removal is not ordered
/// durably, so they may have gaps.
pub(crate) fn count_purged(
    firsts: &[Position],
    purged: Option<Purged>,
    newest: Option<Position>,
) -> usize {
    match purged.map(|purged| firsts.binary_search(&purged.end)) {
        Some(Ok(count)) => count,
        // The whole log was purged. The writer clears `newest` before it removes any segment.
        Some(Err(count)) if newest.is_none() => count,
        _ => 0,
    }
}

/// Lists the segments, checks that they are contiguous, and recovers the last one.
pub(crate) fn find(
    files: &dyn Files,
    mode: WriterMode,
    dir: &Path,
    group: u32,
    (purged, newest): (Option<Purged>, Option<Position>),
) -> Result<Segments, OpenError> {
    let mut firsts = segment::list(files, dir).map_err(|source| OpenError::io(dir, source))?;
    for first in firsts.drain(..count_purged(&firsts, purged, newest)) {
        let path = dir.join(segment::file_name(first));
        segment::remove(files, &path).map_err(|source| OpenError::io(&path, source))?;
    }
    // Set aside an unused last file first, so that its predecessor is recovered as the last
    // segment.
    let unused = match firsts.last() {
        Some(last) if Some(*last) > newest && is_unused(files, dir, *last)? => firsts.pop(),
        _ => None,
    };
    check_newest_exists(dir, firsts.last().copied(), newest)?;
    let mut found = Segments {
        all: Vec::new(),
        active: None,
        mark: (0, Mark::default()),
        has_truncated_tail: false,
    };
    let heads = parallel::map(mode, &firsts, |first| {
        read_head(files, dir, *first, group, Some(first) == firsts.last())
    });
    let pairs: Vec<_> = heads.windows(2).collect();
    let joints = parallel::map(mode, &pairs, |pair| match (&pair[0], &pair[1]) {
        (Ok(before), Ok(next)) => check_neighbours(files, dir, before, next),
        // The loop below reports the errors in log order.
        _ => Ok(()),
    });
    for (head, joint) in heads.into_iter().zip(joints.into_iter().chain([Ok(())])) {
        let head = head?;
        let first = head.header.first;
        let mut segment = Segment::new(dir, head.header);
        if found.all.is_empty() {
            check_beginning(&segment.path, &head.header, purged)?;
        }
        joint?;
        if Some(&first) != firsts.last() {
            // The first entry of the last segment may still be truncated.
            segment.may_have_membership = head.may_have_membership;
        } else if head.has_backup_stamp {
            return Err(OpenError::FromBackup(segment.path));
        } else {
            // If both durable marks are damaged, the durable position is unknown and nothing may be
            // truncated.
            let unknown = || damaged(&segment.path, "the pair of durable marks", first);
            found.mark = head.mark.ok_or_else(unknown)?;
        }
        found.all.push(Arc::new(segment));
    }
    recover_last(files, &mut found)?;
    if let Some(first) = unused {
        drop_unused(files, dir, first).map_err(|source| OpenError::io(dir, source))?;
    }
    Ok(found)
}

/// Opens a segment file. For the last segment, also drops its cached pages.
fn open_segment(
    files: &dyn Files,
    path: &Path,
    is_last: bool,
) -> Result<Arc<dyn LogFile>, OpenError> {
    let io = |source| OpenError::io(path, source);
    let file = files.open(path, false).map_err(io)?;
    if is_last && !sabotage::on(Sabotage::CacheTrusted) {
        // If the previous process exited after a failed fsync, the cache holds data that is not on
        // disk.
        file.forget_cached().map_err(io)?;
    }
    Ok(file)
}

fn read_head(
    files: &dyn Files,
    dir: &Path,
    first: Position,
    group: u32,
    is_last: bool,
) -> Result<Head, OpenError> {
    let path = dir.join(segment::file_name(first));
    let io = |source| OpenError::io(&path, source);
    let file = open_segment(files, &path, is_last)?;
    let bytes = head::read_bytes(file.as_ref()).map_err(io)?;
    let header = read_header(&path, &bytes, first, group)?;
    Ok(Head::new(header, &bytes, file.len().map_err(io)?))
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
        _ => Err(damaged(path, "the segment header", 0)),
    }
}

/// Returns whether a segment file was renamed into place but never written: it has no valid header,
/// and zeros where the first entry would be.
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
    tracing::warn!(path = %path.display(), "removing a segment file that was never written");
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
        found.has_truncated_tail = true;
        tracing::warn!(
            path = %last.path.display(),
            end = table.end,
            reason = recovered.reason.map(|reason| reason.to_string()),
            "truncating a torn tail: the data after the last valid entry is invalid and beyond \
             the durable mark"
        );
    }
    clamp_commit_index(found, file.as_ref(), table.last().or(last.header.prev)).map_err(io)?;
    rewrite_tail(file.as_ref(), &last, found.mark.1.position, table.end).map_err(io)?;
    // Truncate even if the scan ended at zeros: bytes further on must never be read as entries.
    segment::truncate(file.as_ref(), &last, table.end).map_err(io)?;
    if table.is_empty() && last.header.prev.is_none() {
        // An empty log may start at any index, so the first append creates its own segment.
        found.all.pop();
        return Ok(());
    }
    found.active = Some(table);
    Ok(())
}

/// Rewrites the header blocks and the entries beyond the durable mark (the position up to which the
/// log is known to be fsynced). The caller must fsync.
///
/// After a failed fsync in the previous process, the kernel treats those pages as clean: they are
/// readable, but no fsync writes them.
fn rewrite_tail(
    file: &dyn LogFile,
    segment: &Segment,
    mark: Position,
    end: Position,
) -> std::io::Result<()> {
    const PIECE: u64 = 1 << 20;
    if sabotage::on(Sabotage::CacheTrusted) {
        // Fault injection: trusts the page cache.
        return Ok(());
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

/// Lowers the commit index in the durable mark to the last entry. Different entries may later get
/// the indexes that this log has lost.
fn clamp_commit_index(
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
        Err(damaged(
            path,
            "the log (the preceding segment file is missing)",
            header.first,
        ))
    }
}

/// Returns whether a log purged up to `purged` can start with the segment that has this header.
pub(crate) fn is_beginning(header: &Header, purged: Option<Purged>) -> bool {
    header.prev.map(|prev| prev.index) <= purged.map(|purged| purged.id.index)
}

/// Returns whether the segment with `header` directly follows `before`, whose file has `len` bytes.
/// Fails if the process lacks the descriptors or the memory for the check.
pub(crate) fn follows(
    files: &dyn Files,
    before: &Segment,
    len: u64,
    header: &Header,
) -> std::io::Result<bool> {
    if !can_follow(before, len, header) {
        return Ok(false);
    }
    match ends_early(files, before, header) {
        // An unreadable segment is repaired after the log has opened.
        Err(error) if is_lost(&error) => Ok(true),
        checked => checked.map(|is_short| !is_short),
    }
}

/// The part of [`follows`] that needs no read.
fn can_follow(before: &Segment, len: u64, header: &Header) -> bool {
    let used = header.first - before.header.first;
    used <= before.header.capacity
        && len >= HEADER_BYTES + used
        && header.prev.is_some_and(|prev| {
            prev.index + 1 == header.first_index && prev.index >= before.header.first_index
        })
}

/// Returns whether the entries of the sealed segment `before` end before `next` begins.
///
/// A membership entry seals a segment that is not full. The unused space can be as long as a lost
/// segment after it, so the length of the file proves nothing. Unused space holds zeros, and the
/// segment is scanned only if it ends with zeros and has no readable, matching entry table.
fn ends_early(files: &dyn Files, before: &Segment, next: &Header) -> std::io::Result<bool> {
    let (file, header) = (files.open(&before.path, false)?, &before.header);
    let mut last = bytes::BytesMut::new();
    let offset = before.offset(next.first) - FRAME_BYTES as u64;
    file.read_at(&mut last, FRAME_BYTES, offset)?;
    if last.iter().any(|byte| *byte != 0)
        || matches!(
            Table::read(files, &before.table_path(), header, next),
            Ok(Some(_))
        )
    {
        return Ok(false);
    }
    let from = beginning(header);
    let mut scanner = Scanner::new(file, header.group, header.first, next.first, from);
    loop {
        match scanner.step()? {
            ScanStep::Entry(_) => {}
            end => return Ok(matches!(end, ScanStep::Bad(FrameError::Zero))),
        }
    }
}

fn check_neighbours(
    files: &dyn Files,
    dir: &Path,
    before: &Head,
    next: &Head,
) -> Result<(), OpenError> {
    let segment = Segment::new(dir, before.header);
    let is_contiguous = if before.is_marked_up_to(&next.header) {
        can_follow(&segment, before.len, &next.header)
    } else {
        follows(files, &segment, before.len, &next.header)
            .map_err(|source| OpenError::io(&segment.path, source))?
    };
    if !is_contiguous {
        return Err(OpenError::Damaged {
            path: segment.path,
            offset: before.len.min(HEADER_BYTES + before.header.capacity),
            entry: "the log (the part after this segment is missing)".to_string(),
            durable: next.header.first,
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

/// Completes a purge that a crash interrupted.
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
