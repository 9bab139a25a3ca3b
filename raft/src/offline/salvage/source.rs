//! Search for the intact entries of one directory, in which any file may be damaged or missing.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorumlog_runtime::env::Files;

use super::runs::{Fingerprint, Run};
use crate::history::{self, Summary};
use crate::log::format::codec::{
    FrameError, Kind, Record, decode, decode_head, decode_members, group_tag,
};
use crate::log::format::header::{self, HEADER_BYTES, Header};
use crate::log::format::names::{LOG, NODE_ID, VOTE};
use crate::log::format::vote::VoteFile;
use crate::log::format::{identity, segment, snapshot};
use crate::log::{Identity, OpenError};
use crate::offline::damaged::{is_unreadable, names, read_leniently};
use crate::offline::error::{OfflineError, at};
use crate::types::{Checkpoint, EntryId, Level, Members, Position};

/// The intact parts of a data directory or a backup.
#[derive(Default)]
pub(super) struct Source {
    pub dir: PathBuf,
    /// The owner, unless `node.id` is lost.
    pub identity: Option<Identity>,
    /// The saved summary of the log, which is empty if its file is lost. A backup has none.
    saved: Summary,
    /// The summary that the snapshot and the entries prove. It ends before the first hole.
    proven: Summary,
    pub snapshot: Option<Checkpoint>,
    /// The newest intact membership.
    pub members: Option<Members>,
    /// First position of the newest segment that the node has created, unless the vote is lost.
    pub newest_segment: Option<Position>,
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
        identity::check_readable(files, dir, Level::KNOWN)?;
        let identity = identity::read(files, &dir.join(NODE_ID)).ok().flatten();
        let names = names(files, &dir.join(LOG))?;
        let mut tag = identity.as_ref().map(|owner| group_tag(&owner.group));
        let mut source = Source {
            dir: dir.into(),
            identity,
            saved: history::file::read(files, dir),
            snapshot: read_snapshot(files, dir)?,
            newest_segment: VoteFile::open_read_only(files, &dir.join(VOTE))
                .ok()
                .and_then(|(file, _)| file.newest()),
            ..Source::default()
        };
        if let Some(Checkpoint { mark, .. }) = &source.snapshot {
            source.proven.terms = mark.terms.clone();
            source.proven.last = Some(mark.id.index);
            source.committed = Some(mark.id);
            source.members = Some(mark.members.clone());
        }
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

    /// Returns the highest format level that an intact file records.
    pub fn level(&self) -> Level {
        let recorded = self.identity.as_ref().map(|owner| owner.level);
        let logged = self.members.as_ref().map(|members| members.level());
        recorded.max(logged).unwrap_or_default()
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

    /// Adds the intact entries of a segment to the runs, and passes them to `visit`.
    pub fn scan(
        &mut self,
        files: &dyn Files,
        segment: Position,
        visit: &mut dyn FnMut(&Record),
    ) -> Result<(), OfflineError> {
        let path = self.path(segment);
        let bytes = read_leniently(files, &path, HEADER_BYTES..u64::MAX)?;
        let (mut at, mut is_adjacent) = (0, false);
        while at < bytes.len() {
            match self.entry_at(&bytes, segment, at) {
                Ok(record) => {
                    self.add(segment, &record, is_adjacent);
                    visit(&record);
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
        if id.index == self.proven.last.map_or(0, |last| last + 1)
            || (id.index == 1 && self.proven.last.is_none())
        {
            self.proven.terms.record(id.term, id.index, record.stamp());
            self.proven.last = Some(id.index);
        }
        if record.kind == Kind::Membership {
            self.members = decode_members(&record.payload);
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

    /// Returns the summary of the log. All segments must have been scanned.
    pub fn history(&self) -> Summary {
        if self.saved.log.is_some() {
            return self.saved.clone();
        }
        let committed = self.committed.map(|id| id.index).min(self.proven.last);
        let origin = self
            .proven
            .terms
            .origin
            .filter(|(_, index)| Some(*index) <= committed);
        Summary {
            log: origin.map(|(stamp, _)| stamp),
            committed,
            ..self.proven.clone()
        }
    }

    /// Returns whether two directories hold one history, so that their entries may be combined.
    pub fn shares_history_with(&self, other: &Source) -> bool {
        let owners = self.identity.as_ref().zip(other.identity.as_ref());
        let is_contradicted = |run: &Run| other.runs.iter().any(|theirs| run.contradicts(theirs));
        self.group == other.group
            && self.history().fork_from(&other.history()).is_none()
            && owners.is_none_or(|(ours, theirs)| ours.group == theirs.group)
            && !self.runs.iter().any(is_contradicted)
    }
}

/// Returns the newer intact copy of the snapshot in `dir`.
fn read_snapshot(files: &dyn Files, dir: &Path) -> Result<Option<Checkpoint>, OfflineError> {
    let mut intact = Vec::new();
    for path in snapshot::COPIES.map(|name| dir.join(name)) {
        match snapshot::read(files, &path) {
            Err(error) if is_unreadable(&error) => {}
            read => intact.extend(read.map_err(at(&path))?),
        }
    }
    Ok(intact.into_iter().max_by_key(|snapshot| snapshot.mark.id))
}
