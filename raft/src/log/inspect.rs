//! Offline verification of a data directory, for `quorumlog log dump` and `quorumlog log verify`.
//!
//! Inspection changes nothing and takes no lock. If a running node uses the directory, the last
//! entries may be reported as a torn tail.

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use quorumlog_runtime::env::Files;

use super::error::OpenError;
use super::format::codec::{FRAME_BYTES, FrameError, Kind, Record, group_tag};
use super::format::header::{self, HEADER_BYTES, Header, HeaderError, Mark};
use super::format::identity::{self, Identity};
use super::format::names::{LOG, NODE_ID, PURGED, VOTE};
use super::format::purged::{Purged, PurgedFile};
use super::format::scan::{ScanStep, Scanner};
use super::format::segment;
use super::format::table::Table;
use super::format::vote::{Vote, VoteFile};
use super::recovery::lost_vote::lost_vote;
use super::recovery::segments::{count_purged, is_beginning};
use super::recovery::tail::{Decision, Stop, beginning, decide};
use crate::types::{EntryId, Level, Position};

/// A problem found in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The affected file.
    pub path: PathBuf,
    /// Byte offset of the problem in the file.
    pub offset: u64,
    /// Index of the entry that was expected at `offset`, if the problem concerns an entry.
    pub index: Option<u64>,
    /// Description of the problem.
    pub what: String,
    /// False if a node fixes the problem locally, as it does for a torn tail or a damaged entry
    /// table.
    pub fatal: bool,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at byte {}", self.path.display(), self.offset)?;
        if let Some(index) = self.index {
            write!(f, ", entry {index}")?;
        }
        write!(f, ": {}", self.what)
    }
}

/// Summary of one segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentReport {
    /// Path of the segment file.
    pub path: PathBuf,
    /// Log position of the segment's first entry.
    pub first: Position,
    /// Log position after the segment's last valid entry.
    pub end: Position,
    /// Index of the segment's first entry.
    pub first_index: u64,
    /// The segment's last valid entry, if there is one.
    pub last: Option<EntryId>,
    /// Number of valid entries in the segment.
    pub entries: u64,
    /// True if the segment accepts no more entries, which holds for every segment except the last.
    pub sealed: bool,
    /// The newest durable mark (the position up to which the log was fsynced) in the header; `None`
    /// when both slots are damaged.
    pub mark: Option<Mark>,
}

/// Result of inspecting a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The owner of the directory, if `node.id` is readable.
    pub identity: Option<Identity>,
    /// The node's latest vote, if there is a readable one.
    pub vote: Option<Vote>,
    /// The purge watermark, if the log has been purged.
    pub purged: Option<Purged>,
    /// The readable segments, oldest first.
    pub segments: Vec<SegmentReport>,
    /// All problems that the inspection found in the data directory.
    pub findings: Vec<Finding>,
}

impl Report {
    /// Returns true if no finding is fatal: a node would start from this directory and find every
    /// entry intact.
    pub fn sound(&self) -> bool {
        self.findings.iter().all(|finding| !finding.fatal)
    }
}

/// A valid entry, as passed to the visitor of [`inspect`].
#[derive(Clone, Debug)]
pub struct Inspected<'a> {
    /// Path of the segment file that holds the entry.
    pub path: &'a Path,
    /// Byte offset of the entry in the file.
    pub offset: u64,
    /// Position of the entry in the log.
    pub position: Position,
    /// Term and index of the entry.
    pub id: EntryId,
    /// Type of the entry: `normal`, `blank` or `membership`.
    pub kind: &'static str,
    /// The payload as stored on disk.
    pub payload: Bytes,
}

/// Verifies the data directory `dir`, calls `visit` for each valid entry in log order, and reports
/// all problems.
///
/// # Errors
///
/// Fails only if the log directory cannot be listed, or if the format is unsupported. Every other
/// problem is a [`Finding`].
pub fn inspect(
    dir: &Path,
    files: &dyn Files,
    visit: &mut dyn FnMut(&Inspected<'_>),
) -> Result<Report, OpenError> {
    inspect_from(dir, files, 0, visit)
}

/// Like [`inspect`], but neither opens nor reports the segments that end at or before `start`.
pub(crate) fn inspect_from(
    dir: &Path,
    files: &dyn Files,
    start: Position,
    visit: &mut dyn FnMut(&Inspected<'_>),
) -> Result<Report, OpenError> {
    identity::check_readable(files, dir, Level::KNOWN)?;
    let mut report = Report::default();
    let newest = small_files(dir, files, &mut report);
    let log_dir = dir.join(LOG);
    let mut segments =
        segment::list(files, &log_dir).map_err(|source| OpenError::io(&log_dir, source))?;
    segments.drain(..count_purged(&segments, report.purged, newest));
    let begun = segments.partition_point(|first| *first <= start);
    let skipped = begun.saturating_sub(1);
    segments.drain(..skipped);
    let group = report
        .identity
        .as_ref()
        .map(|identity| group_tag(&identity.group));
    let mut opened = Vec::new();
    for &first in &segments {
        let path = log_dir.join(segment::file_name(first));
        match open(&path, files, first, group) {
            Ok(found) => opened.push(found),
            Err(finding) => report.findings.push(finding),
        }
    }
    // A first segment that exists but is unreadable has been reported above.
    if let Some(found) = opened.first()
        && skipped == 0
        && segments.first() == Some(&found.header.first)
        && !is_beginning(&found.header, report.purged)
    {
        let what = "the preceding segment is missing";
        report.findings.push(fatal(&found.path, 0, None, what));
    }
    if let Some(newest) = newest
        && segments.last() < Some(&newest)
    {
        let path = log_dir.join(segment::file_name(newest));
        report.findings.push(fatal(&path, 0, None, "missing"));
    }
    for (at, found) in opened.iter().enumerate() {
        let after = segments.iter().find(|first| **first > found.header.first);
        let next = Next {
            first: after.copied(),
            header: opened
                .get(at + 1)
                .map(|next| next.header)
                .filter(|header| Some(&header.first) == after),
        };
        walk(files, found, next, &mut report, visit);
    }
    let last = report.segments.iter().rev().find_map(|found| found.last);
    let last = last.or(report.purged.map(|purged| purged.id));
    let voted = report.vote.map(|vote| vote.term);
    if let Some(what) = lost_vote(voted, last.map(|last| last.term)) {
        report.findings.push(fatal(&dir.join(VOTE), 0, None, what));
    }
    Ok(report)
}

/// Reads the metadata files into `report`. Returns the first position of the newest segment that
/// the vote file records.
fn small_files(dir: &Path, files: &dyn Files, report: &mut Report) -> Option<Position> {
    let mut newest = None;
    let path = dir.join(NODE_ID);
    match identity::read(files, &path) {
        Ok(Some(identity)) => report.identity = Some(identity),
        Ok(None) => report.findings.push(fatal(&path, 0, None, "missing")),
        Err(error) => report.findings.push(fatal(&path, 0, None, error)),
    }
    let path = dir.join(VOTE);
    match VoteFile::open_read_only(files, &path) {
        Ok((file, vote)) => {
            report.vote = vote;
            newest = file.newest();
        }
        Err(error) => report.findings.push(fatal(&path, 0, None, error)),
    }
    let path = dir.join(PURGED);
    match PurgedFile::open_read_only(files, &path) {
        Ok((_, purged)) => report.purged = purged,
        Err(error) => report.findings.push(fatal(&path, 0, None, error)),
    }
    // The saved copy of a truncated tail has no lock file and needs no snapshot.
    let is_node = files
        .exists(&dir.join(super::format::names::LOCK))
        .unwrap_or(false);
    if is_node && report.purged.is_some() && super::format::snapshot::members(files, dir).is_none()
    {
        report.findings.push(fatal(
            &dir.join("snapshot.0"),
            0,
            None,
            "this snapshot copy is damaged or missing, and so is snapshot.1",
        ));
    }
    newest
}

fn fatal(path: &Path, offset: u64, index: Option<u64>, what: impl ToString) -> Finding {
    Finding {
        path: path.to_path_buf(),
        offset,
        index,
        what: what.to_string(),
        fatal: true,
    }
}

/// The header of a segment. The file is reopened for the scan, because a long log can have more
/// segments than the open-file limit allows.
struct Opened {
    path: PathBuf,
    header: Header,
    mark: Option<Mark>,
}

fn open(
    path: &Path,
    files: &dyn Files,
    first: Position,
    group: Option<u32>,
) -> Result<Opened, Finding> {
    let damaged = |what: String| fatal(path, 0, None, what);
    let file = files
        .open_read_only(path)
        .map_err(|error| damaged(error.to_string()))?;
    let block = header::read_block(file.as_ref()).map_err(|error| damaged(error.to_string()))?;
    let header = Header::decode(&block).map_err(|error| match error {
        HeaderError::Torn => damaged("the header is damaged".to_string()),
        HeaderError::Version(version) => damaged(format!("unsupported format version {version}")),
    })?;
    if header.first != first {
        return Err(damaged(format!(
            "the header belongs to the segment at position {}",
            header.first
        )));
    }
    if group.is_some_and(|group| group != header.group) {
        return Err(damaged("the segment belongs to another group".to_string()));
    }
    Ok(Opened {
        path: path.to_path_buf(),
        header,
        mark: header::read_mark(&block).map(|(_, mark)| mark),
    })
}

/// First position and, if readable, header of the following segment.
struct Next {
    first: Option<Position>,
    header: Option<Header>,
}

type Visit<'a> = &'a mut dyn FnMut(&Inspected<'_>);

fn walk(files: &dyn Files, found: &Opened, next: Next, report: &mut Report, visit: Visit<'_>) {
    let header = &found.header;
    let mut fail = |offset, index, what: String| {
        report
            .findings
            .push(fatal(&found.path, offset, index, what));
    };
    let file = match files.open_read_only(&found.path) {
        Ok(file) => file,
        Err(error) => return fail(0, None, error.to_string()),
    };
    let len = file.len().unwrap_or(0);
    let held = header.first + len.saturating_sub(HEADER_BYTES).min(header.capacity);
    let limit = next.first.unwrap_or(held);
    if limit > held {
        let what = format!("a part of the log is missing before position {limit}");
        fail(len, None, what);
    }
    let mut scanner = Scanner::new(file, header.group, header.first, limit, beginning(header));
    let mut table = Table::empty(header);
    let bad = loop {
        match scanner.step() {
            Ok(ScanStep::Entry(record)) => {
                table.push(&record);
                visit(&inspected(found, &record));
            }
            Ok(ScanStep::End) => break None,
            Ok(ScanStep::Bad(error)) => break Some(error),
            Err(error) => {
                let offset = HEADER_BYTES + (table.end - header.first);
                fail(offset, Some(table.next_index()), error.to_string());
                break None;
            }
        }
    };
    let (end, offset) = (table.end, HEADER_BYTES + (table.end - header.first));
    let durable = found.mark.map_or(0, |mark| mark.position);
    if let Some(error) = bad {
        classify_end(found, next.first.is_some(), &table, &error, offset, report);
    } else if next.first.is_none() && end < durable {
        let what = format!("the file ends before the durable position {durable}");
        fail(offset, Some(table.next_index()), what);
    }
    if let Some(next) = &next.header {
        check_table(files, found, &table, next, report);
    }
    report.segments.push(SegmentReport {
        path: found.path.clone(),
        first: header.first,
        end,
        first_index: header.first_index,
        last: table.last(),
        entries: table.next_index() - header.first_index,
        sealed: next.first.is_some(),
        mark: found.mark,
    });
}

/// Classifies the error that ended a segment scan as damage, a torn tail or the normal end, and
/// records a finding for the first two.
fn classify_end(
    found: &Opened,
    sealed: bool,
    table: &Table,
    error: &FrameError,
    offset: u64,
    report: &mut Report,
) {
    let stop = Stop::of(error);
    // Without a durable mark, no entry may be treated as a torn tail.
    let durable = found.mark.map_or(Position::MAX, |mark| mark.position);
    let (what, fatal) = match decide(table.end, &stop, durable) {
        _ if sealed => (format!("{error}, in a sealed segment"), true),
        Decision::Refuse if found.mark.is_none() => ("both durable marks are damaged".into(), true),
        Decision::Refuse if stop == Stop::Unknown => (error.to_string(), true),
        Decision::Refuse => (
            format!("{error}, before the durable position {durable}"),
            true,
        ),
        Decision::Truncate => (
            format!("torn tail, truncated at the next start: {error}"),
            false,
        ),
        Decision::Keep => return,
    };
    report.findings.push(Finding {
        path: found.path.clone(),
        offset,
        index: Some(table.next_index()),
        what,
        fatal,
    });
}

fn check_table(
    files: &dyn Files,
    found: &Opened,
    table: &Table,
    next: &Header,
    report: &mut Report,
) {
    if table.end == next.first && !table.fits(&found.header, next) {
        let what = format!(
            "the segment ends with entry {:?}, but the next segment expects {:?}",
            table.last(),
            next.prev
        );
        report.findings.push(fatal(&found.path, 0, None, what));
    }
    let path = found.path.with_extension("entries");
    let what = match Table::read(files, &path, &found.header, next) {
        Ok(Some(kept)) if kept == *table => return,
        Ok(_) => "the entry table is missing or damaged; it is rebuilt when needed".to_string(),
        Err(error) => error.to_string(),
    };
    report.findings.push(Finding {
        path,
        offset: 0,
        index: None,
        what,
        fatal: false,
    });
}

fn inspected<'a>(found: &'a Opened, record: &Record) -> Inspected<'a> {
    Inspected {
        path: &found.path,
        offset: HEADER_BYTES + (record.position - found.header.first),
        position: record.position,
        id: record.id,
        kind: match record.kind {
            Kind::Normal => "normal",
            Kind::Blank => "blank",
            Kind::Membership => "membership",
        },
        payload: Bytes::clone(&record.payload),
    }
}

impl Inspected<'_> {
    /// Returns the log position of the payload's first byte.
    pub fn payload_position(&self) -> Position {
        self.position + FRAME_BYTES as u64
    }
}
