//! Search for the intact entries of one directory, in which any file may be damaged or missing.

use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::runs::{Fingerprint, Run};
use crate::env::Files;
use crate::history::{self, Summary};
use crate::log::format::codec::{FrameError, Record, decode, decode_head, group_tag};
use crate::log::format::header::{self, HEADER_BYTES, Header};
use crate::log::format::names::{LOG, NODE_ID};
use crate::log::format::{identity, segment};
use crate::log::{Identity, OpenError};
use crate::offline::damaged::{names, read_leniently};
use crate::offline::error::OfflineError;
use crate::types::{EntryId, Position};

/// The intact parts of a data directory or a backup.
#[derive(Default)]
pub(super) struct Source {
    pub dir: PathBuf,
    /// The owner, unless `node.id` is lost.
    pub identity: Option<Identity>,
    /// The saved summary of the log, which is empty if its file is lost.
    pub history: Summary,
    /// The group tag of the entries.
    pub group: u32,
    /// First positions of the segment files.
    pub segments: Vec<Position>,
    pub runs: Vec<Run>,
    /// The last entry that the directory is known to have had.
    pub last: Option<EntryId>,
    /// The last entry that the directory records as committed.
    pub committed: Option<EntryId>,
}

impl Source {
    /// Reads the identity and the segment headers. `group` applies if none of them is intact.
    pub fn open(files: &dyn Files, dir: &Path, group: &str) -> Result<Source, OfflineError> {
        let identity = match identity::read(files, &dir.join(NODE_ID)) {
            Err(error @ OpenError::Version { .. }) => return Err(error.into()),
            read => read.ok().flatten(),
        };
        let names = names(files, &dir.join(LOG))?;
        let mut tag = identity.as_ref().map(|owner| group_tag(&owner.group));
        let mut source = Source {
            dir: dir.into(),
            identity,
            history: history::file::read(files, dir),
            ..Source::default()
        };
        for first in names.iter().filter_map(|name| segment::parse_name(name)) {
            let block = read_leniently(files, &source.path(first), 0..HEADER_BYTES)?;
            let (_, mark) = header::read_mark(&block).unwrap_or_default();
            tag = tag.or(Header::decode(&block).ok().map(|header| header.group));
            source.last = source.last.max(mark.last);
            source.committed = source.committed.max(mark.committed);
            source.segments.push(first);
        }
        if source.identity.is_none() && source.segments.is_empty() {
            return Err(OfflineError::NoLog(dir.into()));
        }
        source.group = tag.unwrap_or(group_tag(group));
        Ok(source)
    }

    pub fn path(&self, segment: Position) -> PathBuf {
        self.dir.join(LOG).join(segment::file_name(segment))
    }

    /// Decodes the entry at byte `at` of `bytes`, which start at the log position `start`.
    pub fn entry_at(
        &self,
        bytes: &Bytes,
        start: Position,
        at: usize,
    ) -> Result<Record, FrameError> {
        let head = decode_head(&bytes[at..], (bytes.len() - at) as u64)?;
        let record = decode(&bytes.slice(at..at + head.framed() as usize), self.group)?;
        match record.position == start + at as u64 {
            true => Ok(record),
            false => Err(FrameError::Position(record.position)),
        }
    }

    /// Adds the intact entries of a segment to the runs.
    pub fn scan(&mut self, files: &dyn Files, segment: Position) -> Result<(), OfflineError> {
        let path = self.path(segment);
        let bytes = read_leniently(files, &path, HEADER_BYTES..u64::MAX)?;
        let (mut at, mut is_adjacent) = (0, false);
        while at < bytes.len() {
            match self.entry_at(&bytes, segment, at) {
                Ok(record) => {
                    self.add(segment, &record, is_adjacent);
                    (at, is_adjacent) = (at + record.framed() as usize, true);
                }
                Err(FrameError::Version(_) | FrameError::Kind(_) | FrameError::Group) => {
                    let offset = HEADER_BYTES + at as u64;
                    let entry = format!("at position {}", segment + at as u64);
                    return Err(OpenError::Unknown {
                        path,
                        offset,
                        entry,
                    }
                    .into());
                }
                Err(_) => (at, is_adjacent) = (self.skip_damage(&bytes, segment, at), false),
            }
        }
        Ok(())
    }

    /// Returns the start of the first intact entry after the damage at byte `at`, or else the end.
    ///
    /// A message body can imitate an entry. The damaged entry is therefore skipped as a whole if
    /// its successor confirms its length.
    fn skip_damage(&self, bytes: &Bytes, segment: Position, at: usize) -> usize {
        let index_at = |at| Some(self.entry_at(bytes, segment, at).ok()?.id.index);
        let successor = self.runs.last().map_or(0, Run::end_index) + 1;
        let head = decode_head(&bytes[at..], (bytes.len() - at) as u64).ok();
        head.map(|head| at + head.framed() as usize)
            .filter(|next| index_at(*next) == Some(successor))
            .or_else(|| (at + 1..bytes.len()).find(|at| bytes[*at] != 0 && index_at(*at).is_some()))
            .unwrap_or(bytes.len())
    }

    fn add(&mut self, segment: Position, record: &Record, is_adjacent: bool) {
        let (id, len, crc) = (
            record.id,
            record.framed() as u32,
            record.payload.crc_after(0),
        );
        self.last = self.last.max(Some(id));
        // A backup has no summary, but may still have the entry of the first leader.
        if id.index == 1 && self.committed >= Some(id) {
            self.history.log = self.history.log.or(record.stamp());
        }
        match self.runs.last_mut() {
            Some(run)
                if is_adjacent && (run.first.term, run.end_index()) == (id.term, id.index) =>
            {
                run.entries.push(Fingerprint { len, crc });
            }
            _ => self.runs.push(Run {
                segment,
                position: record.position,
                first: id,
                prev_term: record.prev_term,
                entries: vec![Fingerprint { len, crc }],
                ..Run::default()
            }),
        }
    }

    /// Returns whether two directories hold one history, so that their entries may be combined.
    pub fn shares_history_with(&self, other: &Source) -> bool {
        let owners = self.identity.as_ref().zip(other.identity.as_ref());
        let is_contradicted = |run: &Run| other.runs.iter().any(|theirs| run.contradicts(theirs));
        self.group == other.group
            && self.history.fork_from(&other.history).is_none()
            && owners.is_none_or(|(ours, theirs)| ours.group == theirs.group)
            && !self.runs.iter().any(is_contradicted)
    }
}
