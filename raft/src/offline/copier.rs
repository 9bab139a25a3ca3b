//! The transfer of a log's files to another directory. `backup` describes the whole procedure.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::env::{Files, LogFile};

use super::contents::unlink;
use super::damaged::{self, is_damage_in};
use super::error::{OfflineError, at};
use super::links::{self, Link, Links};
use crate::log::format::codec::encode_frame;
use crate::log::format::header::{self, HEADER_BYTES, Header, Mark};
use crate::log::format::names::{CHECKPOINT, DAMAGED, LINKS, LOG, PURGED, VOTE};
use crate::log::format::purged::{Purged, PurgedFile};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::format::vote::VoteFile;
use crate::log::format::{segment, snapshot};
use crate::log::{OpenError, beginning};
use crate::types::{Checkpoint, EntryId, Position};

/// Maximum number of times that one attempt continues with a newer snapshot.
const SNAPSHOTS_MAX: usize = 100;
const CHUNK_BYTES: u64 = 1 << 20;

/// The way in which the files get into the target.
#[derive(Clone, Copy)]
pub(super) enum Method<'a> {
    /// All files are copied.
    Copy,
    /// [Settled](links::settled_end) files are linked. An earlier backup has verified these links.
    Link(&'a Links),
    /// All files of a verified backup are copied. Sealed segments are checked while they are read,
    /// and are not read back: the backup still exists if the target's disk loses them.
    Restore,
}

/// The result of one attempt.
pub(super) struct Copied {
    /// The hard links in the target.
    pub links: Links,
    /// The first position of the oldest segment that needs a verification.
    pub unverified: Position,
}

/// One attempt to copy a log.
pub(super) struct Copier<'a> {
    files: &'a dyn Files,
    from: &'a Path,
    to: &'a Path,
    method: Method<'a>,
    /// The sealed segments that the target has.
    sealed: BTreeSet<Position>,
    /// The sealed segments that need no verification.
    verified: BTreeSet<Position>,
    links: Links,
}

/// Durably removes the files of an interrupted copy that a later copy may not replace. A leftover
/// checkpoint could describe another log.
pub(super) fn clear(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    unlink(files, &dir.join(LINKS))?;
    for dir in [dir.join(CHECKPOINT), dir.join(LOG)] {
        let mut names = damaged::names(files, &dir)?;
        names.retain(|name| parse_name(name).is_some());
        for path in names.iter().map(|name| dir.join(name)) {
            files.remove(&path).map_err(at(&path))?;
        }
        if !names.is_empty() {
            files.sync_dir(&dir).map_err(at(&dir))?;
        }
    }
    Ok(())
}

/// Splits the name of a segment, or of a file that is derived from one, at its first dot.
fn parse_name(name: &str) -> Option<(Position, &str)> {
    let (digits, extension) = name
        .split_once('.')
        .filter(|(digits, _)| digits.len() == 20)?;
    Some((digits.parse().ok()?, extension))
}

/// Returns whether `name` is a complete file that is derived from the segments in `range`. A
/// checkpoint is named after the end of its segment, and the other files after the start.
fn is_derived_from(name: &str, range: &Range<Position>) -> bool {
    match parse_name(name) {
        Some((first, "entries" | "index")) => range.contains(&first),
        Some((end, "ckpt" | "keys")) => range.start < end && end <= range.end,
        _ => false,
    }
}

fn segment_name(first: Position) -> PathBuf {
    Path::new(LOG).join(segment::file_name(first))
}

impl<'a> Copier<'a> {
    pub fn new(files: &'a dyn Files, from: &'a Path, to: &'a Path, method: Method<'a>) -> Self {
        Copier {
            files,
            from,
            to,
            method,
            sealed: BTreeSet::new(),
            verified: BTreeSet::new(),
            links: Links::default(),
        }
    }

    /// Makes one copy, which replaces any earlier content of the target. `reached` receives the log
    /// position after each chunk.
    pub fn copy_log(mut self, reached: &mut dyn FnMut(Position)) -> Result<Copied, OfflineError> {
        clear(self.files, self.to)?;
        // A segment is recorded only after its file exists, so the copy must include this one.
        let recorded = VoteFile::open_read_only(self.files, &self.from.join(VOTE))?
            .0
            .newest();
        let mut snapshot = self.snapshot()?;
        for _ in 0..SNAPSHOTS_MAX {
            let start = snapshot.as_ref().map_or(0, |snapshot| snapshot.mark.end);
            let source = self.from.join(LOG);
            let mut firsts = segment::list(self.files, &source).map_err(at(&source))?;
            let covered = firsts.partition_point(|first| *first <= start);
            firsts.drain(..covered.saturating_sub(1));
            let settled = links::settled_end(self.files, self.from, &firsts);
            let is_complete = covered > 0 && self.copy_segments(&firsts, settled, reached)?;
            let newest = self.snapshot()?;
            let end = |snapshot: &Option<Checkpoint>| snapshot.as_ref().map(|found| found.mark.end);
            // If the snapshot is unchanged, retention is not the cause of a missing segment.
            if is_complete || end(&newest) == end(&snapshot) {
                let copied = self.complete(&firsts, settled)?;
                self.write_metadata(snapshot.as_ref(), &firsts, recorded)?;
                return Ok(copied);
            }
            snapshot = newest;
        }
        Err(OfflineError::Outrun(self.from.into()))
    }

    /// Removes the segments other than `firsts` from the target, and adds the derived files up to
    /// the position `settled`. A node that lacks those files replays the whole log.
    fn complete(&mut self, firsts: &[Position], settled: Position) -> Result<Copied, OfflineError> {
        let log = self.to.join(LOG);
        for first in segment::list(self.files, &log).map_err(at(&log))? {
            if firsts.binary_search(&first).is_err() {
                let name = segment_name(first);
                segment::remove(self.files, &self.to.join(&name)).map_err(at(&log))?;
                self.links.remove(&name);
            }
        }
        // An entry table is checked against its segment, so it need not be settled.
        for pair in firsts.windows(2).filter(|pair| pair[0] >= settled) {
            self.copy_derived(&segment_name(pair[0]).with_extension("entries"))?;
        }
        let range = firsts.first().copied().unwrap_or(settled)..settled;
        self.add_derived_files(&range)?;
        let mut unverified = firsts.iter().filter(|first| !self.verified.contains(first));
        Ok(Copied {
            unverified: unverified.next().copied().unwrap_or(0),
            links: std::mem::take(&mut self.links),
        })
    }

    /// Durably adds the files that are derived from the segments in `range`.
    fn add_derived_files(&mut self, range: &Range<Position>) -> Result<(), OfflineError> {
        let mut names = Vec::new();
        for dir in [LOG, CHECKPOINT] {
            let listed = damaged::names(self.files, &self.from.join(dir))?.into_iter();
            let derived = listed.filter(|name| is_derived_from(name, range));
            names.extend(derived.map(|name| Path::new(dir).join(name)));
        }
        for name in &names {
            match self.method {
                Method::Link(_) => _ = self.link(name, None)?,
                Method::Copy | Method::Restore => self.copy_derived(name)?,
            }
        }
        // After a takeover, the files could describe other entries than the copied ones. A header
        // names the preceding entry, so equal headers prove equal logs before them.
        let header = |dir| links::read_header(self.files, dir, range.end).map(|found| found.0);
        if header(self.from) != header(self.to) {
            for name in &names {
                unlink(self.files, &self.to.join(name))?;
                self.links.remove(name);
            }
        }
        for dir in [self.to.join(LOG), self.to.join(CHECKPOINT)] {
            self.files.sync_dir(&dir).map_err(at(&dir))?;
        }
        Ok(())
    }

    /// Copies a file that a node can rebuild. A missing or unreadable file is omitted.
    fn copy_derived(&self, name: &Path) -> Result<(), OfflineError> {
        let copied = self.open_source(name).and_then(|source| match source {
            Some(source) => self.copy_file(name, &*source, &[], u64::MAX, &mut |_| {}),
            None => Ok(()),
        });
        match copied {
            Err(OfflineError::Open(error)) if is_damage_in(self.from, &error) => {
                unlink(self.files, &self.to.join(name))
            }
            copied => copied,
        }
    }

    /// Links a file, and returns the record of the link. Returns `None` if the file no longer
    /// exists. `end` is the end position of a segment.
    fn link(&mut self, name: &Path, end: Option<Position>) -> Result<Option<Link>, OfflineError> {
        let (from, to) = (self.from.join(name), self.to.join(name));
        unlink(self.files, &to)?;
        match self.files.hard_link(&from, &to) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                return Err(OfflineError::OtherMount { from, to });
            }
            linked => linked.map_err(at(&to))?,
        }
        let link = Link::new(self.files.stat(&to).map_err(at(&to))?, end);
        self.links.insert(name, link);
        Ok(Some(link))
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

    /// Transfers the segments that are not in `sealed` yet, and adds all but the last to that set.
    /// Returns false if a segment no longer exists.
    fn copy_segments(
        &mut self,
        firsts: &[Position],
        settled: Position,
        reached: &mut dyn FnMut(Position),
    ) -> Result<bool, OfflineError> {
        for (number, &first) in firsts.iter().enumerate() {
            let next = firsts.get(number + 1).copied();
            let exists = match (self.method, next) {
                _ if self.sealed.contains(&first) => true,
                (Method::Link(earlier), Some(end)) if end <= settled => {
                    self.link_segment(first..end, earlier)?
                }
                (Method::Restore, Some(end)) => self.restore_segment(first..end, reached)?,
                _ => self.copy_segment(first, next, reached)?,
            };
            if !exists {
                return Ok(false);
            }
            if next.is_some() {
                self.sealed.insert(first);
            }
        }
        Ok(true)
    }

    /// Links the sealed segment with the positions `range`. Returns false if it no longer exists.
    fn link_segment(
        &mut self,
        range: Range<Position>,
        earlier: &Links,
    ) -> Result<bool, OfflineError> {
        let name = segment_name(range.start);
        let Some(link) = self.link(&name, Some(range.end))? else {
            return Ok(false);
        };
        if earlier.contains(&name, link) {
            self.verified.insert(range.start);
        }
        Ok(true)
    }

    /// Copies the sealed segment with the positions `range`, and checks each entry on the way.
    /// Returns false if the segment no longer exists.
    fn restore_segment(
        &mut self,
        range: Range<Position>,
        reached: &mut dyn FnMut(Position),
    ) -> Result<bool, OfflineError> {
        let name = segment_name(range.start);
        let Some(source) = self.open_source(&name)? else {
            return Ok(false);
        };
        let (from, to) = (self.from.join(&name), self.to.join(&name));
        let changed = || OfflineError::Unstable(from.clone());
        let block = header::read_block(&*source).map_err(at(&from))?;
        let header = Header::decode(&block).ok();
        let header = header
            .filter(|header| header.first == range.start)
            .ok_or_else(changed)?;
        let copy = self.create(&to, &block)?;
        let expected = beginning(&header);
        let mut scanner = Scanner::new(source, header.group, range.start, range.end, expected);
        while scanner.position() < range.end {
            let offset = HEADER_BYTES + (scanner.position() - range.start);
            let chunk = read_entries(&mut scanner, header.group).map_err(at(&from))?;
            let chunk = chunk.ok_or_else(changed)?;
            copy.write_all_at(&[&chunk], offset).map_err(at(&to))?;
            reached(scanner.position());
        }
        copy.sync_data().map_err(at(&to))?;
        self.verified.insert(range.start);
        Ok(true)
    }

    /// Copies the segment at `first`. Returns false if it no longer exists.
    fn copy_segment(
        &self,
        first: Position,
        next: Option<Position>,
        reached: &mut dyn FnMut(Position),
    ) -> Result<bool, OfflineError> {
        let name = segment_name(first);
        let Some(source) = self.open_source(&name)? else {
            return Ok(false);
        };
        // Read the durable mark before the entries, so that it cannot be ahead of them.
        let path = self.from.join(&name);
        let block = header::read_block(&*source).map_err(at(&path))?;
        let (end, last) = match next {
            Some(next) => (next, None),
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
        let copy = self.create(&to, head)?;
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
    fn create(&self, path: &Path, content: &[u8]) -> Result<Arc<dyn LogFile>, OfflineError> {
        unlink(self.files, path)?;
        let file = self.files.open(path, true).map_err(at(path))?;
        file.write_all_at(&[content], 0).map_err(at(path))?;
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

/// Returns about one chunk of the scanner's next entries in their stored form, or `None` if an
/// entry is invalid.
fn read_entries(scanner: &mut Scanner, group: u32) -> io::Result<Option<Vec<u8>>> {
    let mut chunk = Vec::new();
    while (chunk.len() as u64) < CHUNK_BYTES {
        match scanner.step()? {
            ScanStep::Entry(record) => {
                chunk.extend_from_slice(&encode_frame(&record, group));
                chunk.extend_from_slice(&record.payload);
            }
            ScanStep::End => break,
            ScanStep::Bad(_) => return Ok(None),
        }
    }
    Ok(Some(chunk))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_files_of_settled_segments_are_derived() {
        for (position, extension, expected) in [
            (99, "index", false),
            (100, "index", true),
            (100, "entries", true),
            (200, "index", false),
            (100, "ckpt", false),
            (200, "ckpt", true),
            (200, "keys", true),
            (201, "ckpt", false),
            (150, "ckpt.tmp", false),
            (150, "seg", false),
        ] {
            let name = format!("{position:020}.{extension}");
            assert_eq!(is_derived_from(&name, &(100..200)), expected, "{name}");
        }
    }
}
