//! Builds new segment files for a gap in the log, from other nodes' copies of its entries.
//!
//! Each copy must name the term of the preceding copy, and the last copy must be the entry that the
//! following local segment names as its predecessor. By Log Matching (Raft thesis section 3.5), all
//! copies then equal the lost entries, whichever nodes they came from. The files have temporary
//! names until that proof is complete, so a failed attempt destroys nothing.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quorumlog_runtime::env::{Files, LogFile};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::gaps::Gap;
use crate::log::boundary::{TrimPosition, starts_segment};
use crate::log::format::codec::{self, Expected, Record};
use crate::log::format::header::{HEADER_BYTES, Header};
use crate::log::format::segment;
use crate::types::{EntryId, Position};

/// Extension of a segment file that is being built.
const UNFINISHED: &str = "part";

/// Unfinished segment files for one gap. All methods block on disk I/O.
pub(crate) struct Replacement {
    files: Arc<dyn Files>,
    /// The directory of the segment files.
    dir: PathBuf,
    gap: Gap,
    /// Capacity of a segment whose header is lost.
    segment_bytes: u64,
    trim_position: TrimPosition,
    /// The entry that must be copied next.
    next: Expected,
    last: Option<EntryId>,
    /// Headers of the new segments, oldest first.
    headers: Vec<Header>,
    /// File of the newest new segment.
    file: Option<Arc<dyn LogFile>>,
}

/// Deletes the unfinished segment files in `dir`.
pub(crate) fn discard(files: &dyn Files, dir: &Path) -> io::Result<()> {
    let paths = files.list(dir)?.into_iter().map(|name| dir.join(name));
    paths
        .filter(|path| path.extension().is_some_and(|found| found == UNFINISHED))
        .try_for_each(|path| files.remove(&path))
}

impl Replacement {
    /// Starts an attempt. Fails with `StorageFull` if fewer than `reserve` bytes would remain free.
    pub fn new(
        files: Arc<dyn Files>,
        dir: PathBuf,
        gap: Gap,
        segment_bytes: u64,
        trim_position: TrimPosition,
        reserve: u64,
    ) -> io::Result<Replacement> {
        discard(&*files, &dir)?;
        let needed = gap.next.first.saturating_sub(gap.first) + reserve;
        if files.free_bytes(&dir).is_ok_and(|free| free < needed) {
            let text = format!("the repair needs {needed} bytes of free disk space");
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        Ok(Replacement {
            files,
            dir,
            segment_bytes,
            trim_position,
            next: Expected {
                position: gap.first,
                index: gap.prev.map(|prev| prev.index + 1),
                prev_term: Some(gap.prev.map_or(0, |prev| prev.term)),
            },
            last: gap.prev,
            gap,
            headers: Vec::new(),
            file: None,
        })
    }

    /// Returns the position of the next entry to copy.
    pub fn position(&self) -> Position {
        self.next.position
    }

    /// Returns whether the files hold proven copies of all entries of the gap, and are durable.
    pub fn is_complete(&self) -> bool {
        self.next.position == self.gap.next.first
    }

    /// Writes the encoded entries in `copies`, until one of them does not continue the chain.
    pub fn extend(&mut self, mut copies: Bytes) -> io::Result<()> {
        while let Ok(head) = codec::decode_head(&copies, copies.len() as u64)
            && let bytes = copies.split_to(head.framed() as usize)
            && let Ok(copy) = codec::decode(&bytes, self.gap.next.group)
            && self.accepts(&copy)
        {
            let (file, first) = self.segment_for(&copy)?;
            file.write_all_at(&[&bytes], HEADER_BYTES + (copy.position - first))?;
            if copy.end() == self.gap.next.first {
                file.sync_data()?;
            }
            (self.next, self.last) = (Expected::after(&copy), Some(copy.id));
        }
        Ok(())
    }

    fn accepts(&self, copy: &Record) -> bool {
        // Fault injection: accepts the entries of a diverged log.
        let is_last = Some(copy.id) == self.gap.next.prev || sabotage::on(Sabotage::CopyUnproven);
        let end = self.gap.next.first;
        self.next.check(copy).is_ok() && (copy.end() < end || (copy.end() == end && is_last))
    }

    /// Returns the file and the first position of the segment for `copy`. Segments are split as
    /// `State::append` splits them, so their indexes remain valid.
    fn segment_for(&mut self, copy: &Record) -> io::Result<(Arc<dyn LogFile>, Position)> {
        if let (Some(file), Some(header)) = (&self.file, self.headers.last()) {
            let starts = starts_segment(copy.kind, &copy.payload, header.first, self.trim_position);
            if !starts && copy.end() - header.first <= header.capacity {
                return Ok((file.clone(), header.first));
            }
            file.sync_data()?;
        }
        let known = self.gap.capacity.filter(|_| self.headers.is_empty());
        let header = Header {
            group: self.gap.next.group,
            first: copy.position,
            first_index: copy.id.index,
            prev: self.last,
            capacity: known.unwrap_or(self.segment_bytes).max(copy.framed()),
        };
        let path = self.path(header.first).with_extension(UNFINISHED);
        let file = self.files.open(&path, true)?;
        file.write_all_at(&[&header.encode(None)], 0)?;
        self.headers.push(header);
        self.file = Some(file.clone());
        Ok((file, header.first))
    }

    fn path(&self, first: Position) -> PathBuf {
        self.dir.join(segment::file_name(first))
    }

    /// Durably puts the complete files in place of the lost segments. The newest file is renamed
    /// first, so a crash leaves a smaller gap.
    pub fn install(&self) -> io::Result<()> {
        assert!(self.is_complete(), "the copies are not proven");
        let (files, range) = (&*self.files, self.gap.first..self.gap.next.first);
        for first in segment::list(files, &self.dir)? {
            // The segment size has changed if no new segment starts at a lost one.
            if range.contains(&first) && self.headers.iter().all(|new| new.first != first) {
                segment::set_aside(files, &self.path(first))?;
            }
        }
        for header in self.headers.iter().rev() {
            let path = self.path(header.first);
            let rename = || files.rename(&path.with_extension(UNFINISHED), &path);
            match rename() {
                Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                    segment::set_aside(files, &path).and_then(|()| rename())?;
                }
                renamed => renamed?,
            }
            files.sync_dir(&self.dir)?;
        }
        Ok(())
    }
}
