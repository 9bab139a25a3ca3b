//! Direct access to the files of a data directory, for repairing a log that is too damaged to open
//! and for serving copies to other nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::env::{DirLock, Files, LogFile};

use super::gaps::{self, Gap, Survey};
use super::patch::{Extent, Proven, entry_at};
use super::replacement::{self, Replacement};
use crate::log::boundary::TrimPosition;
use crate::log::error::OpenError;
use crate::log::format::codec::{self, Kind, Record, group_tag};
use crate::log::format::header::{self, HEADER_BYTES, Header};
use crate::log::format::names::{LOCK, LOG, RESYNC_MARKER, VOTE};
use crate::log::format::vote::VoteFile;
use crate::log::format::{resync_marker, segment, snapshot};
use crate::types::{Checkpoint, Members, Position};

/// Approximate size limit in bytes of one response with copies of entries for a peer's repair.
/// Heartbeats queue behind the response.
const COPIED_BYTES: usize = 256 << 10;

/// The data that a node requests for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// Encoded entries, starting at this position.
    Entries(Position),
    /// Bytes of the encoded snapshot, starting at this offset. The response is empty at the end.
    Snapshot(u64),
}

quorumlog_tagged::tagged!(Wanted { 0 => Entries(position), 1 => Snapshot(offset) });

/// The files of a log, which need not be open. All methods block on disk I/O.
#[derive(Clone)]
pub(crate) struct Directory {
    files: Arc<dyn Files>,
    dir: PathBuf,
    group: u32,
}

/// A segment under repair, with the directory lock that keeps the log from being opened.
pub(crate) struct Locked {
    pub extent: Extent,
    _lock: Box<dyn DirLock>,
}

impl Locked {
    pub fn write(&self, entries: &Proven) -> io::Result<()> {
        self.extent.write(entries)
    }
}

impl Directory {
    pub fn new(files: Arc<dyn Files>, dir: &Path, group: &str) -> Directory {
        Directory {
            files,
            dir: dir.to_path_buf(),
            group: group_tag(group),
        }
    }

    fn segments(&self) -> io::Result<Vec<Position>> {
        segment::list(&*self.files, &self.dir.join(LOG))
    }

    /// Returns the path of the segment that starts at `first`.
    pub fn path(&self, first: Position) -> PathBuf {
        self.dir.join(LOG).join(segment::file_name(first))
    }

    fn entry(&self, file: &dyn LogFile, behind_first: u64) -> io::Result<Option<Record>> {
        match file
            .len()?
            .saturating_sub(HEADER_BYTES)
            .checked_sub(behind_first)
        {
            Some(room) => entry_at(file, self.group, HEADER_BYTES + behind_first, room),
            None => Ok(None),
        }
    }

    /// Returns data for another node's repair. That node must prove that it matches its own log.
    pub fn copies(&self, wanted: Wanted) -> io::Result<Vec<u8>> {
        match wanted {
            Wanted::Entries(from) => self.entries(from),
            Wanted::Snapshot(offset) => {
                let path = self.dir.join(snapshot::COPIES[0]);
                let (file, mut bytes) = (self.files.open(&path, false)?, BytesMut::new());
                file.read_at(&mut bytes, COPIED_BYTES, offset.min(file.len()?))?;
                Ok(bytes.into())
            }
        }
    }

    /// Returns intact encoded entries starting at position `from`.
    fn entries(&self, from: Position) -> io::Result<Vec<u8>> {
        let Some(first) = self.segments()?.into_iter().rfind(|first| *first <= from) else {
            return Err(io::Error::other("its log starts after that position"));
        };
        let file = self.files.open(&self.path(first), false)?;
        let mut copies = Vec::new();
        while copies.len() < COPIED_BYTES
            && let Some(record) = self.entry(&*file, from - first + copies.len() as u64)?
        {
            copies.extend_from_slice(&codec::encode_frame(&record, self.group));
            copies.extend_from_slice(&record.payload);
        }
        if copies.is_empty() {
            Err(io::Error::other("it has no intact entry at that position"))
        } else {
            Ok(copies)
        }
    }

    /// Returns the newest readable membership. A membership entry always starts a segment.
    pub fn members(&self) -> io::Result<Option<Members>> {
        for first in self.segments()?.into_iter().rev() {
            let file = self.files.open(&self.path(first), false);
            let entry = file.and_then(|file| self.entry(&*file, 0)).ok().flatten();
            if let Some(entry) = entry.filter(|entry| entry.kind == Kind::Membership) {
                return Ok(codec::decode_members(&entry.payload));
            }
        }
        Ok(snapshot::members(&*self.files, &self.dir))
    }

    /// Takes the directory lock, which keeps the log from being opened.
    pub fn lock(&self) -> io::Result<Box<dyn DirLock>> {
        self.files.lock(&self.dir.join(LOCK))
    }

    /// Finds the first lost segment after the file `suspect` has prevented the log from opening.
    /// Returns `None` if that file is not a segment.
    pub fn survey(&self, suspect: &Path) -> io::Result<Option<Survey>> {
        let name = suspect.file_name().and_then(|name| name.to_str());
        match name.and_then(segment::parse_name) {
            Some(_) => gaps::survey(&*self.files, &self.dir, self.group, Some(suspect)),
            None => Ok(None),
        }
    }

    /// Starts to build new segment files for `gap`; see [`Replacement::new`].
    pub fn replacement(
        &self,
        gap: Gap,
        segment_bytes: u64,
        trim_position: TrimPosition,
        reserve: u64,
    ) -> io::Result<Replacement> {
        let (files, dir) = (self.files.clone(), self.dir.join(LOG));
        Replacement::new(files, dir, gap, segment_bytes, trim_position, reserve)
    }

    /// Deletes the files of an unfinished replacement.
    pub fn discard_replacement(&self) -> io::Result<()> {
        replacement::discard(&*self.files, &self.dir.join(LOG))
    }

    /// Makes the log start at another node's snapshot, which covers `gap`. A learner also gets the
    /// resync marker, as it does for the leader's snapshot.
    pub fn skip_gap(&self, gap: &Gap, at: &Checkpoint, is_learner: bool) -> io::Result<()> {
        if is_learner {
            let path = self.dir.join(RESYNC_MARKER);
            resync_marker::create(&*self.files, &path).map_err(io::Error::other)?;
        }
        gaps::skip(&*self.files, &self.dir, gap, at)
    }

    /// Durably deletes the sealed segment that starts at `first`, which leaves a gap.
    pub fn delete_segment(&self, first: Position) -> io::Result<()> {
        segment::remove(&*self.files, &self.path(first))?;
        self.files.sync_dir(&self.dir.join(LOG))
    }

    /// Gives up the segments that start at or after `from`; see [`gaps::give_up`].
    pub fn give_up(&self, from: Position) -> io::Result<()> {
        gaps::give_up(&*self.files, &self.dir, from)
    }

    /// Locks the directory to repair the segment at `path`. Returns `None` if the path is not a
    /// segment, or if the segment's durable range is unknown.
    pub fn lock_segment(&self, path: &Path) -> io::Result<Option<Locked>> {
        let _lock = self.lock()?;
        let firsts = self.segments()?;
        let Some(at) = firsts.iter().position(|first| self.path(*first) == path) else {
            return Ok(None);
        };
        let read = |first: Position| -> io::Result<_> {
            let block = header::read_block(&*self.files.open(&self.path(first), false)?)?;
            let header = Header::decode(&block).ok();
            let header =
                header.filter(|header| (header.first, header.group) == (first, self.group));
            Ok((header, header::read_mark(&block)))
        };
        let (header, mark) = read(firsts[at])?;
        let next = firsts.get(at + 1).map(|next| read(*next)).transpose()?;
        let durable = match next {
            Some((Some(next), _)) => Some((next.first, next.prev)),
            _ => mark.map(|(_, mark)| (mark.position, mark.last)),
        };
        let (Some(header), Some((end, Some(last)))) = (header, durable) else {
            return Ok(None);
        };
        let extent = Extent {
            path: path.to_path_buf(),
            file: self.files.open(path, false)?,
            header,
            end,
            last,
        };
        // An end beyond the segment's capacity means that the following segment is missing.
        let fits = (header.first..=header.first + header.capacity).contains(&end);
        Ok(fits.then_some(Locked { extent, _lock }))
    }

    /// Replaces a lost vote file with an empty one. The resync marker is created first, so the
    /// node's voting is restricted until it has resynced.
    pub fn replace_vote(&self) -> Result<(), OpenError> {
        let locked = self.lock();
        let _lock = locked.map_err(|source| OpenError::io(&self.dir, source))?;
        resync_marker::create(&*self.files, &self.dir.join(RESYNC_MARKER))?;
        VoteFile::create(&*self.files, &self.dir.join(VOTE)).map(drop)
    }
}
