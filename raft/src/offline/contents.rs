//! Verification, locking and marking of the directories that backup and recovery work on.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use quorumlog_runtime::env::{DirLock, Files};

use super::error::{OfflineError, at};
use super::progress::{Extent, OnProgress};
use crate::history;
use crate::log::Identity;
use crate::log::format::codec::decode_members;
use crate::log::format::names::{DAMAGED, LOCK, LOG, NODE_ID, RESYNC_MARKER, UNRECOVERED};
use crate::log::format::{header, identity, resync_marker, segment, snapshot};
use crate::log::inspect::{Inspected, SegmentReport, inspect_from};
use crate::types::{BoxError, EntryId, Level, Members, Position, is_remote};

const UNRECOVERED_TEXT: &str =
    "This is a backup or an unfinished recovery. A node can use it after `quorumlog recover`.\n";

/// Callback that receives the payload of every normal entry during verification. An error marks the
/// log as damaged. It may see an entry more than once.
pub type CheckPayload<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), BoxError> + Send);

/// Summary of a verified log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The node that wrote the log.
    pub identity: Identity,
    /// The last entry, which may not have been committed.
    pub last: EntryId,
    /// Total size of the retained entries in bytes.
    pub bytes: u64,
    /// The part of `bytes` that was not read, because an earlier linked backup has verified it.
    pub unread_bytes: u64,
    /// Whether the node had not finished a resync, so that it may lack most of the group's log.
    pub was_resyncing: bool,
    /// The newest membership in the log.
    pub members: Members,
    /// The last entry that a recovery keeps. On a remote replica, that is the last entry which is
    /// known to be committed.
    pub(super) kept: Option<EntryId>,
    pub(super) purged: Option<EntryId>,
    pub(super) segments: Vec<SegmentReport>,
    /// The index of the last entry of each term, from `purged` on.
    term_ends: BTreeMap<u64, u64>,
}

impl Contents {
    /// Returns whether the log has or has purged the entry `id` of a more recent log.
    pub(super) fn holds(&self, id: EntryId) -> bool {
        self.purged.is_some_and(|purged| id.index < purged.index)
            || self.term_ends.get(&id.term) >= Some(&id.index)
    }
}

/// Returns the entries that the files in `dir` record as committed. The log may lack them.
/// Reads no segment before the position `start`.
fn recorded_commits(files: &dyn Files, dir: &Path, start: Position) -> Vec<EntryId> {
    let (log, saved) = (dir.join(LOG), history::file::read(files, dir));
    let in_header = |first| {
        let file = files.open_read_only(&log.join(segment::file_name(first)));
        let block = header::read_block(file.ok()?.as_ref()).ok()?;
        header::read_mark(&block)?.1.committed
    };
    let in_history = saved.committed.and_then(|index| {
        let term = saved.terms.at(index)?.term;
        Some(EntryId { term, index })
    });
    let firsts = segment::list(files, &log).unwrap_or_default().into_iter();
    let firsts = firsts.filter(|first| *first >= start);
    firsts.filter_map(in_header).chain(in_history).collect()
}

/// Returns the last entry of a log that `commits` prove to be committed.
///
/// A commit proves the earlier entries of its own term, and thereby their predecessors. Its index
/// alone proves nothing, because a crash can have prevented the truncation of older entries.
pub(super) fn last_proven(term_ends: &BTreeMap<u64, u64>, commits: &[EntryId]) -> Option<EntryId> {
    let proven = |&EntryId { term, index }: &EntryId| {
        let index = index.min(*term_ends.get(&term)?);
        Some(EntryId { term, index })
    };
    commits.iter().filter_map(proven).max()
}

pub(super) fn has(files: &dyn Files, dir: &Path, name: &str) -> Result<bool, OfflineError> {
    files.exists(&dir.join(name)).map_err(at(dir))
}

/// Removes a file if it exists. Every procedure does so before it writes a file of a copy, because
/// the name may be a hard link to the log of a node.
pub(super) fn unlink(files: &dyn Files, path: &Path) -> Result<(), OfflineError> {
    if files.exists(path).map_err(at(path))? {
        files.remove(path).map_err(at(path))?;
    }
    Ok(())
}

/// Returns the owner of `dir`. Fails if `dir` is neither a data directory nor a complete backup.
pub(super) fn owner(files: &dyn Files, dir: &Path) -> Result<Identity, OfflineError> {
    identity::check_readable(files, dir, Level::KNOWN)?;
    match identity::read(files, &dir.join(NODE_ID))? {
        Some(identity) => Ok(identity),
        None if has(files, dir, UNRECOVERED)? => Err(OfflineError::Incomplete(dir.into())),
        None if segment::list(files, &dir.join(LOG)).is_ok_and(|all| !all.is_empty()) => {
            Err(OfflineError::Damaged {
                dir: dir.into(),
                what: format!("{NODE_ID} is missing"),
            })
        }
        None => Err(OfflineError::NoLog(dir.into())),
    }
}

/// Takes the lock that a running node holds, and creates the directory if necessary.
pub(super) fn lock(files: &dyn Files, dir: &Path) -> Result<Box<dyn DirLock>, OfflineError> {
    files.create_dir_all(dir).map_err(at(dir))?;
    let path = dir.join(LOCK);
    files.lock(&path).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => OfflineError::InUse(dir.into()),
        _ => at(&path)(error),
    })
}

/// Returns whether `dir` has the marker that keeps a node from starting with it. An unreadable
/// directory counts as unmarked. Blocks on disk I/O.
pub fn is_unrecovered(files: &dyn Files, dir: &Path) -> bool {
    has(files, dir, UNRECOVERED).unwrap_or(false)
}

/// Durably creates the marker that keeps a node from starting with `dir`.
pub(super) fn mark_unrecovered(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    let path = dir.join(UNRECOVERED);
    let is_new = !has(files, dir, UNRECOVERED)?;
    let written = resync_marker::write(files, &path, UNRECOVERED_TEXT);
    if written.is_err() && is_new {
        // Nothing else has changed, so a node may still use the directory.
        let _ = resync_marker::remove(files, &path);
    }
    Ok(written?)
}

/// Reads and verifies the log in `dir` from the segment at the position `start` on. Problems of the
/// file `ignored` are not errors. A recovery needs the result of the whole log.
pub(super) fn verify(
    files: &dyn Files,
    dir: &Path,
    identity: Identity,
    ignored: &str,
    start: Position,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    let (mut members, mut invalid) = (snapshot::members(files, dir), None);
    let commits = is_remote(identity.node).then(|| recorded_commits(files, dir, start));
    let newest_commit = commits.iter().flatten().max().copied();
    let mut term_ends = BTreeMap::new();
    let mut visit = |entry: &Inspected<'_>| match entry.kind {
        "membership" => members = decode_members(&entry.payload),
        _ if newest_commit.is_some_and(|commit| entry.id > commit) => {}
        "normal" if invalid.is_none() && !entry.payload.is_empty() => {
            let error = check(&entry.payload).err();
            invalid = error.map(|what| format!("entry {}: {what}", entry.id));
        }
        _ => {}
    };
    let extent = Extent::of(files, dir).starting_at(start);
    let report = inspect_from(dir, files, start, &mut |entry| {
        visit(entry);
        term_ends.insert(entry.id.term, entry.id.index);
        progress(extent.verified(entry));
    })?;
    let mut findings = report.findings.iter();
    let fatal = findings.find(|finding| finding.fatal && finding.path != dir.join(ignored));
    let marked = has(files, dir, DAMAGED)?.then(|| "it is a copy of a damaged log".to_string());
    if let Some(what) = fatal.map(ToString::to_string).or(invalid).or(marked) {
        let dir = dir.into();
        return Err(OfflineError::Damaged { dir, what });
    }
    let segments = report.segments.iter();
    let last = segments.clone().filter_map(|segment| segment.last).max();
    let purged = report.purged.map(|purged| purged.id);
    let last = last.max(purged);
    if let Some(purged) = purged {
        let end = term_ends.entry(purged.term).or_default();
        *end = purged.index.max(*end);
    }
    let retained = report.purged.map_or(0, |purged| purged.end);
    let read: u64 = segments.map(|segment| segment.end - segment.first).sum();
    Ok(Contents {
        identity,
        last: last.ok_or_else(|| OfflineError::NoLog(dir.into()))?,
        bytes: start.saturating_sub(retained) + read,
        unread_bytes: start.saturating_sub(retained),
        was_resyncing: has(files, dir, RESYNC_MARKER)?,
        members: members.unwrap_or_default(),
        kept: commits.map_or(last, |all| last_proven(&term_ends, &all).max(purged)),
        purged,
        segments: report.segments,
        term_ends,
    })
}
