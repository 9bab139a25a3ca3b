//! Consistent copy of a data directory, which a running node may be changing.
//!
//! # Steps
//!
//! 1. Mark the target as unrecovered.
//! 2. Read the snapshot, and copy the segments after it, oldest first. The last segment is copied
//!    up to its last valid entry.
//! 3. If retention has deleted a segment meanwhile, repeat step 2 with the newer snapshot. Segments
//!    that were already copied are kept.
//! 4. Write the snapshot, the purge watermark and the vote, and verify the copy from its disk.
//! 5. Write the voters' addresses, and then `node.id`, which makes the copy complete.
//!
//! # Safety
//!
//! A node saves a snapshot before it deletes the segments that the snapshot covers, and otherwise
//! only appends to its log. The copy is therefore a state that the node could have been left in by
//! a crash. The exception is a follower that truncates uncommitted entries during the copy.
//! Verification detects that, because every entry names the term of its predecessor.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;

use super::contents::{self, CheckPayload, Contents, has};
use super::damaged;
use super::error::{OfflineError, at};
use super::progress::{Extent, OnProgress};
use super::survey::recorded_voters;
use crate::env::{Files, LogFile};
use crate::log::format::header::{self, HEADER_BYTES, Header, Mark};
use crate::log::format::names::{
    DAMAGED, LOCK, LOG, NODE_ID, PURGED, RESYNC_MARKER, UNRECOVERED, VOTE,
};
use crate::log::format::purged::{Purged, PurgedFile};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::vote::VoteFile;
use crate::log::format::{identity, segment, snapshot};
use crate::log::{AddressList, OpenError, beginning};
use crate::types::{Checkpoint, EntryId, Position};

/// Number of times that a copy starts from scratch. A truncation spoils at most one of them.
const ATTEMPTS: usize = 2;
/// Maximum number of times that one attempt continues with a newer snapshot.
const SNAPSHOTS_MAX: usize = 100;
const CHUNK_BYTES: u64 = 1 << 20;

/// Copies the log in `from` to the new directory `to`, and verifies the copy. The copy has every
/// retained entry that the node had written when the call began. Blocks on disk I/O.
///
/// `to` may also be an incomplete copy from an earlier call. The source is not changed.
///
/// # Errors
///
/// Returns [`OfflineError::DamagedCopy`] after it has copied a damaged source for a salvage. Fails
/// if the source has not finished a resync, if `to` has other content, or on an I/O error. No node
/// and no recovery accepts the incomplete copy.
pub fn backup(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    match contents::owner(files, from) {
        Err(error @ (OfflineError::NoLog(_) | OfflineError::Incomplete(_))) => return Err(error),
        Ok(owner) if owner.is_witness => return Err(OfflineError::Witness(from.into())),
        _ => {}
    }
    if to.starts_with(from) {
        return Err(OfflineError::InsideSource(to.into()));
    }
    files.create_dir_all(to).map_err(at(to))?;
    // Check before locking too, so that no lock file is left in an unrelated directory.
    let check_target = || match is_vacant(files, to)? {
        true => Ok(()),
        false => Err(OfflineError::NotEmpty(to.into())),
    };
    check_target()?;
    let _lock = contents::lock(files, to)?;
    check_target()?;
    let what = match copy(files, from, to, check, progress) {
        Err(OfflineError::Damaged { what, .. }) => what,
        Err(OfflineError::Open(error)) if is_damage_in(from, &error) => error.to_string(),
        copied => return copied,
    };
    contents::mark_unrecovered(files, to)?;
    damaged::copy(files, from, to)?;
    sync_parent(files, to)?;
    Err(OfflineError::DamagedCopy {
        dir: to.into(),
        what,
    })
}

fn is_damage_in(dir: &Path, error: &OpenError) -> bool {
    match error {
        OpenError::Io { path, source } => path.starts_with(dir) && damaged::is_unreadable(source),
        _ => matches!(error, OpenError::Damaged { .. } | OpenError::Vote { .. }),
    }
}

fn sync_parent(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    let parent = dir.parent().filter(|parent| *parent != Path::new(""));
    parent.map_or(Ok(()), |parent| files.sync_dir(parent).map_err(at(parent)))
}

/// Returns whether the directory `dir` is empty or holds an incomplete copy.
pub(super) fn is_vacant(files: &dyn Files, dir: &Path) -> Result<bool, OfflineError> {
    // `log` may be a link to another disk, or a mount point.
    let names = [
        files.list(dir).map_err(at(dir))?,
        damaged::names(files, &dir.join(LOG))?,
    ]
    .concat();
    let is_empty = names
        .iter()
        .all(|name| [LOCK, LOG, "lost+found"].contains(&name.as_str()));
    if is_empty {
        return Ok(true);
    }
    let is_incomplete = has(files, dir, UNRECOVERED)? && !has(files, dir, NODE_ID)?;
    // After a failed restore, `mv store.old store` puts the old data directory inside the marked
    // directory, where a salvage or an import would delete it. The lookup fails for a plain file.
    let is_data_dir = |name: &String| has(files, &dir.join(name), NODE_ID).unwrap_or(false);
    Ok(is_incomplete && !names.iter().any(is_data_dir))
}

/// Returns the path of the file that keeps a node from starting with `dir`, if `dir` is missing or
/// empty, or holds an incomplete copy. The file may be empty. A restore or a salvage accepts the
/// marked directory, and removes the file when it succeeds. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if the directory cannot be read.
pub fn marker_if_vacant(files: &dyn Files, dir: &Path) -> Result<Option<PathBuf>, OfflineError> {
    let is_occupied = files.exists(dir).map_err(at(dir))? && !is_vacant(files, dir)?;
    Ok((!is_occupied).then(|| dir.join(UNRECOVERED)))
}

/// Implements [`backup`]. The caller holds the lock of `to`, which is vacant.
pub(super) fn copy(
    files: &dyn Files,
    from: &Path,
    to: &Path,
    check: CheckPayload<'_>,
    progress: OnProgress<'_>,
) -> Result<Contents, OfflineError> {
    let mut owner = contents::owner(files, from)?;
    contents::mark_unrecovered(files, to)?;
    let copier = Copier { files, from, to };
    let mut attempts = 1..=ATTEMPTS;
    let contents = loop {
        if has(files, from, RESYNC_MARKER)? {
            return Err(OfflineError::Resyncing(from.into()));
        }
        attempts.next();
        let extent = Extent::of(files, from);
        copier.copy_log(&mut |position| progress(extent.copied(position)))?;
        // A running node may have raised its level during the copy.
        owner.level = contents::owner(files, from)?.level;
        match contents::verify(files, to, owner.clone(), NODE_ID, check, progress) {
            Err(OfflineError::Damaged { .. }) if !attempts.is_empty() => {}
            Err(OfflineError::Damaged { what, .. }) => {
                let dir = from.into();
                return Err(OfflineError::Damaged { dir, what });
            }
            Err(OfflineError::NoLog(_)) => return Err(OfflineError::NoLog(from.into())),
            verified => break verified?,
        }
    };
    let voters = recorded_voters(files, from);
    if voters != recorded_voters(files, to) {
        AddressList::Voters
            .write(files, to, &voters)
            .map_err(at(to))?;
    }
    damaged::set_backup_stamp(files, to, true)?;
    sync_parent(files, to)?;
    identity::write(files, &to.join(NODE_ID), &owner)?;
    Ok(contents)
}

struct Copier<'a> {
    files: &'a dyn Files,
    from: &'a Path,
    to: &'a Path,
}

impl Copier<'_> {
    /// Makes one unverified copy, which replaces any earlier content of the target.
    /// `reached` receives the log position after each chunk.
    fn copy_log(&self, reached: &mut dyn FnMut(Position)) -> Result<(), OfflineError> {
        let log = self.to.join(LOG);
        self.files.create_dir_all(&log).map_err(at(&log))?;
        self.remove_segments_except(&[]).map_err(at(&log))?;
        // A segment is recorded only after its file exists, so the copy must include this one.
        let recorded = VoteFile::open_read_only(self.files, &self.from.join(VOTE))?
            .0
            .newest();
        let mut sealed = BTreeSet::new();
        let mut snapshot = self.snapshot()?;
        for _ in 0..SNAPSHOTS_MAX {
            let start = snapshot.as_ref().map_or(0, |snapshot| snapshot.mark.end);
            let source = self.from.join(LOG);
            let mut firsts = segment::list(self.files, &source).map_err(at(&source))?;
            let covered = firsts.partition_point(|first| *first <= start);
            firsts.drain(..covered.saturating_sub(1));
            let is_complete = covered > 0 && self.copy_segments(&firsts, &mut sealed, reached)?;
            let newest = self.snapshot()?;
            let end = |snapshot: &Option<Checkpoint>| snapshot.as_ref().map(|found| found.mark.end);
            // If the snapshot is unchanged, retention is not the cause of a missing segment.
            if is_complete || end(&newest) == end(&snapshot) {
                self.remove_segments_except(&firsts).map_err(at(&log))?;
                return self.write_metadata(snapshot.as_ref(), &firsts, recorded);
            }
            snapshot = newest;
        }
        Err(OfflineError::Outrun(self.from.into()))
    }

    /// Returns the newer intact snapshot copy of the source.
    fn snapshot(&self) -> Result<Option<Checkpoint>, OfflineError> {
        let mut found = Vec::new();
        for name in snapshot::COPIES {
            let path = self.from.join(name);
            found.extend(snapshot::read(self.files, &path).map_err(at(&path))?);
        }
        Ok(found.into_iter().max_by_key(|copy| copy.mark.end))
    }

    fn remove_segments_except(&self, kept: &[Position]) -> io::Result<()> {
        let log = self.to.join(LOG);
        for first in segment::list(self.files, &log)? {
            if kept.binary_search(&first).is_err() {
                segment::remove(self.files, &log.join(segment::file_name(first)))?;
            }
        }
        self.files.sync_dir(&log)
    }

    /// Copies the segments that are not in `sealed` yet, and adds all but the last to that set.
    /// Returns false if a segment no longer exists.
    fn copy_segments(
        &self,
        firsts: &[Position],
        sealed: &mut BTreeSet<Position>,
        reached: &mut dyn FnMut(Position),
    ) -> Result<bool, OfflineError> {
        for (number, &first) in firsts.iter().enumerate() {
            if sealed.contains(&first) {
                continue;
            }
            let name = Path::new(LOG).join(segment::file_name(first));
            let Some(source) = self.open_source(&name)? else {
                return Ok(false);
            };
            let next = firsts.get(number + 1);
            // Read the durable mark before the entries, so that it cannot be ahead of them.
            let path = self.from.join(&name);
            let block = header::read_block(&*source).map_err(at(&path))?;
            let (end, last) = match next {
                Some(next) => (*next, None),
                None => valid_end(&source, &block, first).map_err(at(&path))?,
            };
            let len = HEADER_BYTES + (end - first);
            let mut copied = |offset: u64| reached(first + offset.saturating_sub(HEADER_BYTES));
            self.copy_file(&name, &*source, &block, len, &mut copied)?;
            if next.is_none() {
                let path = self.to.join(&name);
                self.raise_mark(&path, &block, end, last)
                    .map_err(at(&path))?;
            }
            let table = name.with_extension("entries");
            if next.is_some() {
                sealed.insert(first);
                if let Some(source) = self.open_source(&table)? {
                    self.copy_file(&table, &*source, &[], u64::MAX, &mut |_| {})?;
                }
            }
        }
        Ok(true)
    }

    /// Raises the durable mark in the copy of the last segment to the end of the copy. Otherwise
    /// later damage to the newest entries would pass as a torn tail. A mark beyond the end is
    /// kept, so that verification fails.
    fn raise_mark(
        &self,
        path: &Path,
        block: &[u8],
        end: Position,
        last: Option<EntryId>,
    ) -> io::Result<()> {
        let Some((sequence, mark)) =
            header::read_mark(block).filter(|(_, mark)| mark.position < end)
        else {
            return Ok(());
        };
        let raised = Mark {
            position: end,
            last,
            ..mark
        };
        let file = self.files.open(path, false)?;
        for sequence in [sequence + 1, sequence + 2] {
            header::write_mark(&*file, sequence, &raised)?;
        }
        file.sync_data()
    }

    fn open_source(&self, name: &Path) -> Result<Option<Arc<dyn LogFile>>, OfflineError> {
        let path = self.from.join(name);
        match self.files.open_read_only(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some).map_err(at(&path)),
        }
    }

    /// Durably copies at most `len` bytes of a file. `head` has its first bytes.
    fn copy_file(
        &self,
        name: &Path,
        source: &dyn LogFile,
        head: &[u8],
        len: u64,
        copied: &mut dyn FnMut(u64),
    ) -> Result<(), OfflineError> {
        let (from, to) = (self.from.join(name), self.to.join(name));
        let copy = self.create(&to, head).map_err(at(&to))?;
        let mut offset = head.len() as u64;
        while offset < len {
            let (mut bytes, wanted) = (BytesMut::new(), CHUNK_BYTES.min(len - offset) as usize);
            let read = source.read_at(&mut bytes, wanted, offset);
            if read.map_err(at(&from))? == 0 {
                break;
            }
            copy.write_all_at(&[&bytes], offset).map_err(at(&to))?;
            offset += bytes.len() as u64;
            copied(offset);
        }
        // Drop the cached pages, so that verification reads what the disk has stored.
        let synced = copy.sync_data().and_then(|()| copy.forget_cached());
        synced.map_err(at(&to))
    }

    /// Creates or replaces a file, without fsync.
    fn create(&self, path: &Path, content: &[u8]) -> io::Result<Arc<dyn LogFile>> {
        let file = self.files.open(path, true)?;
        file.set_len(0)?;
        file.write_all_at(&[content], 0)?;
        Ok(file)
    }

    /// Writes the snapshot, the purge watermark and the vote for a log of the segments `firsts`.
    /// `recorded` is the newest segment that the source should have had.
    fn write_metadata(
        &self,
        snapshot: Option<&Checkpoint>,
        firsts: &[Position],
        recorded: Option<Position>,
    ) -> Result<(), OfflineError> {
        // Read the vote after the segments, so that it is not older than any copied entry.
        let (_, vote) = VoteFile::open_read_only(self.files, &self.from.join(VOTE))?;
        let (files, purged) = (self.files, self.to.join(PURGED));
        let write = || -> io::Result<()> {
            let other = |error: OpenError| io::Error::other(error);
            for name in snapshot::COPIES.into_iter().chain([PURGED, DAMAGED]) {
                if files.exists(&self.to.join(name))? {
                    files.remove(&self.to.join(name))?;
                }
            }
            if let Some(snapshot) = snapshot {
                snapshot::write(files, self.to, &snapshot::COPIES, snapshot)?;
                let id = snapshot.mark.id;
                let end = firsts.first().copied().unwrap_or(snapshot.mark.end);
                let (mut file, _) = PurgedFile::open(files, &purged).map_err(other)?;
                file.save(files, &purged, Purged { id, end })?;
            }
            let mut file = VoteFile::create(files, &self.to.join(VOTE)).map_err(other)?;
            file.save(&vote.unwrap_or_default())?;
            file.save_newest(firsts.last().copied().max(recorded))?;
            files.sync_dir(self.to)
        };
        write().map_err(at(self.to))
    }
}

/// Returns the end position and the id of the last valid entry in the segment that starts at
/// `first` and has the header `block`.
fn valid_end(
    file: &Arc<dyn LogFile>,
    block: &[u8],
    first: Position,
) -> io::Result<(Position, Option<EntryId>)> {
    // Verification reports an invalid header.
    let Some(header) = Header::decode(block)
        .ok()
        .filter(|header| header.first == first)
    else {
        return Ok((first, None));
    };
    let (limit, expected) = (first + header.capacity, beginning(&header));
    let mut scanner = Scanner::new(file.clone(), header.group, first, limit, expected);
    let mut last = header.prev;
    while let ScanStep::Entry(entry) = scanner.step()? {
        last = Some(entry.id);
    }
    Ok((scanner.position(), last))
}
