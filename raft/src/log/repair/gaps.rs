//! Detection of lost segment files in a log that does not open, and the two ways to continue
//! without them: starting at a snapshot, and giving up the end of the log.
//!
//! A segment is *lost* if its file is missing, too short or unreadable. All functions block on disk
//! I/O, and the caller must hold the directory lock.

use std::io;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::env::Files;

use crate::log::error::is_lost;
use crate::log::format::header::{self, HEADER_BYTES, Header, HeaderError};
use crate::log::format::names::{LOG, PURGED, RESYNC_MARKER, VOTE};
use crate::log::format::purged::{Purged, PurgedFile};
use crate::log::format::vote::VoteFile;
use crate::log::format::{identity, resync_marker, segment, snapshot};
use crate::log::recovery::segments::{count_purged, follows, is_beginning};
use crate::types::{Checkpoint, EntryId, Position};

/// A range of the log that must be fetched again, and that an intact segment follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Start of the range, which is the start of a segment.
    pub first: Position,
    /// The entry before the range; `None` at the start of the log.
    pub prev: Option<EntryId>,
    /// Capacity of the range's first segment, if its header is known.
    pub capacity: Option<u64>,
    /// Header of the segment after the range. It names the last entry of the range.
    pub next: Header,
}

/// The first loss in a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    Gap(Gap),
    /// The segments from this position on are lost, so the end of the log is unknown.
    Tail(Position),
}

/// Result of [`survey`].
#[derive(Clone, Debug)]
pub(crate) struct Survey {
    pub loss: Loss,
    /// Description of the loss that names a file.
    pub text: String,
    /// Term of this node's vote, or 0.
    pub voted: u64,
    /// First positions of the readable segments.
    boundaries: Vec<Position>,
    /// Position in the durable mark of the last readable segment.
    durable_end: Position,
}

/// A segment file with an intact header.
struct Readable {
    header: Header,
    len: u64,
    durable_end: Position,
}

/// Returns whether a snapshot that ends with the committed entry `id` replaces all entries before
/// the segment `next`.
pub(crate) fn covers(id: EntryId, next: &Header) -> bool {
    next.prev
        .is_some_and(|prev| prev == id || prev.index < id.index)
}

impl Survey {
    /// Returns whether the log can start at `snapshot` instead of filling the gap. The snapshot
    /// must not end inside a segment that is kept, because indexes are built from whole segments.
    pub fn can_start_at(&self, snapshot: &Checkpoint) -> bool {
        let mark = &snapshot.mark;
        matches!(&self.loss, Loss::Gap(gap) if covers(mark.id, &gap.next))
            && (self.boundaries.contains(&mark.end) || mark.end >= self.durable_end)
    }
}

/// Finds the first loss in the data directory `dir`. The file `suspect` is read completely; of the
/// other segments, only the headers are read.
///
/// Returns `None` if nothing is lost, or if a segment was written by another version or group.
pub(crate) fn survey(
    files: &dyn Files,
    dir: &Path,
    group: u32,
    suspect: Option<&Path>,
) -> io::Result<Option<Survey>> {
    let (votes, vote) = VoteFile::open(files, &dir.join(VOTE)).map_err(io::Error::other)?;
    let (_, purged) = PurgedFile::open(files, &dir.join(PURGED)).map_err(io::Error::other)?;
    let (log_dir, newest) = (dir.join(LOG), votes.newest());
    let path = |first| log_dir.join(segment::file_name(first));
    let firsts = segment::list(files, &log_dir)?;
    let (mut readable, mut lost) = (Vec::new(), Vec::new());
    for &first in &firsts[count_purged(&firsts, purged, newest)..] {
        match read(files, &path(first), suspect == Some(&path(first))) {
            Ok(Ok(found)) if (found.header.first, found.header.group) == (first, group) => {
                readable.push(found);
            }
            // A crash can leave an unwritten file after the newest recorded segment.
            Ok(Err(HeaderError::Torn)) if Some(first) > newest => {}
            Ok(Err(HeaderError::Torn)) => lost.push((first, "the header is damaged".to_string())),
            Ok(_) => return Ok(None),
            Err(error) if is_lost(&error) => lost.push((first, error.to_string())),
            Err(error) => return Err(error),
        }
    }
    let last = readable.last().map(|last| last.header.first);
    let (loss, range) = match first_gap(files, &log_dir, &readable, purged)? {
        Some(gap) => (Loss::Gap(gap.clone()), gap.first..gap.next.first),
        None if last < newest || lost.iter().any(|(first, _)| Some(*first) > last) => {
            let from = last.map_or(0, |last| last + 1);
            (Loss::Tail(from), from..Position::MAX)
        }
        None => return Ok(None),
    };
    let text = match (lost.iter().find(|(first, _)| range.contains(first)), &loss) {
        (Some((first, why)), _) => format!("{} is unreadable ({why})", path(*first).display()),
        (None, Loss::Gap(gap)) => format!(
            "the segment before {} is missing or truncated",
            path(gap.next.first).display()
        ),
        (None, Loss::Tail(_)) => format!(
            "{}, the newest segment, is missing",
            path(newest.unwrap_or_default()).display()
        ),
    };
    Ok(Some(Survey {
        loss,
        text,
        voted: vote.map_or(0, |vote| vote.term),
        boundaries: readable.iter().map(|found| found.header.first).collect(),
        durable_end: readable.last().map_or(0, |last| last.durable_end),
    }))
}

/// Reads the header of a segment file and, if `whole` is set, all of its other bytes.
fn read(files: &dyn Files, path: &Path, whole: bool) -> io::Result<Result<Readable, HeaderError>> {
    const PIECE: usize = 1 << 20;
    let file = files.open(path, false)?;
    let (block, len) = (header::read_block(&*file)?, file.len()?);
    if whole {
        for offset in (HEADER_BYTES..len).step_by(PIECE) {
            file.read_at(&mut BytesMut::new(), PIECE, offset)?;
        }
    }
    if len < HEADER_BYTES {
        return Ok(Err(HeaderError::Torn));
    }
    Ok(Header::decode(&block).map(|header| Readable {
        header,
        len,
        durable_end: header::read_mark(&block).map_or(header.first, |(_, mark)| mark.position),
    }))
}

/// Returns the first gap between the readable segments. Only a segment's successor records where
/// the segment ends, so a gap includes the readable segment before it.
fn first_gap(
    files: &dyn Files,
    log_dir: &Path,
    readable: &[Readable],
    purged: Option<Purged>,
) -> io::Result<Option<Gap>> {
    if let Some(oldest) = readable.first()
        && !is_beginning(&oldest.header, purged)
    {
        return Ok(Some(Gap {
            first: purged.map_or(0, |purged| purged.end),
            prev: purged.map(|purged| purged.id),
            capacity: None,
            next: oldest.header,
        }));
    }
    for (before, after) in readable.iter().zip(readable.iter().skip(1)) {
        let sealed = segment::Segment::new(log_dir, before.header);
        if !follows(files, &sealed, before.len, &after.header)? {
            return Ok(Some(Gap {
                first: before.header.first,
                prev: before.header.prev,
                capacity: Some(before.header.capacity),
                next: after.header,
            }));
        }
    }
    Ok(None)
}

/// Makes the log start after `gap`, at a snapshot that [`covers`] the gap.
///
/// The segments are deleted first, because the disk may be full. After a crash, the next start
/// finds a gap again.
pub(crate) fn skip(files: &dyn Files, dir: &Path, gap: &Gap, at: &Checkpoint) -> io::Result<()> {
    let (log_dir, end) = (dir.join(LOG), gap.next.first);
    let id = gap.next.prev.ok_or(io::ErrorKind::InvalidInput)?;
    for first in segment::list(files, &log_dir)? {
        if first < end {
            segment::remove(files, &log_dir.join(segment::file_name(first)))?;
        }
    }
    identity::raise_level(files, dir, at.mark.level()).map_err(io::Error::other)?;
    snapshot::write(files, dir, &snapshot::COPIES, at)?;
    let path = dir.join(PURGED);
    let (mut purged, _) = PurgedFile::open(files, &path).map_err(io::Error::other)?;
    purged.save(files, &path, Purged { id, end })
}

/// Skips the first gap if a snapshot in the data directory covers it, and returns whether it did.
/// A replica with a full disk leaves such a gap when it accepts the leader's snapshot.
pub(crate) fn skip_if_covered(files: &dyn Files, dir: &Path, group: u32) -> io::Result<bool> {
    let Some(Survey {
        loss: Loss::Gap(gap),
        ..
    }) = survey(files, dir, group, None)?
    else {
        return Ok(false);
    };
    let names = snapshot::COPIES.into_iter().chain([snapshot::RECEIVED]);
    let intact = names.filter_map(|name| snapshot::read(files, &dir.join(name)).ok()?);
    match intact.max_by_key(|found| found.mark.id.index) {
        Some(found) if covers(found.mark.id, &gap.next) => skip(files, dir, &gap, &found)?,
        _ => return Ok(false),
    }
    Ok(true)
}

/// Removes the segments that start at or after `from` from the log, and keeps their files under
/// other names.
///
/// The node may have acknowledged their entries, so the resync marker is created first.
pub(crate) fn give_up(files: &dyn Files, dir: &Path, from: Position) -> io::Result<()> {
    resync_marker::create(files, &dir.join(RESYNC_MARKER)).map_err(io::Error::other)?;
    let log_dir = dir.join(LOG);
    let mut firsts = segment::list(files, &log_dir)?;
    while let Some(first) = firsts.pop_if(|first| *first >= from) {
        segment::set_aside(files, &log_dir.join(segment::file_name(first)))?;
    }
    files.sync_dir(&log_dir)?;
    let (mut votes, _) = VoteFile::open(files, &dir.join(VOTE)).map_err(io::Error::other)?;
    votes.save_newest(firsts.last().copied())
}
