//! Direct access to the files of a data directory, for repairing a log that is too damaged to open
//! and for serving copies to other nodes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::patch::{Extent, Proven, entry_at};
use crate::env::{DirLock, Files, LogFile};
use crate::log::error::OpenError;
use crate::log::format::codec::{self, Kind, Record, group_tag};
use crate::log::format::header::{self, HEADER_BYTES, Header};
use crate::log::format::names::{LOCK, LOG, RESYNC_MARKER, VOTE};
use crate::log::format::vote::VoteFile;
use crate::log::format::{resync_marker, segment};
use crate::types::{Members, Position};

/// Approximate size limit in bytes of one response with copies of entries for a peer's repair.
/// Heartbeats queue behind the response.
const COPIED_BYTES: usize = 256 << 10;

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
        let names = self.files.list(&self.dir.join(LOG))?;
        let firsts = names.iter().filter_map(|name| segment::parse_name(name));
        Ok(firsts.collect())
    }

    fn path(&self, first: Position) -> PathBuf {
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

    /// Returns intact encoded entries starting at position `from`, for another node's repair. That
    /// node must prove that they match its own log.
    pub fn copies(&self, from: Position) -> io::Result<Vec<u8>> {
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
            let entry = self.entry(&*self.files.open(&self.path(first), false)?, 0)?;
            if let Some(entry) = entry.filter(|entry| entry.kind == Kind::Membership) {
                return Ok(codec::decode_members(&entry.payload));
            }
        }
        Ok(crate::log::format::snapshot::members(
            &*self.files,
            &self.dir,
        ))
    }

    /// Locks the directory to repair the segment at `path`. Returns `None` if the path is not a
    /// segment, or if the segment's durable range is unknown.
    pub fn lock_segment(&self, path: &Path) -> io::Result<Option<Locked>> {
        let _lock = self.files.lock(&self.dir.join(LOCK))?;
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
        let locked = self.files.lock(&self.dir.join(LOCK));
        let _lock = locked.map_err(|source| OpenError::io(&self.dir, source))?;
        resync_marker::create(&*self.files, &self.dir.join(RESYNC_MARKER))?;
        VoteFile::create(&*self.files, &self.dir.join(VOTE)).map(drop)
    }
}
