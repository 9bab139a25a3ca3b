//! Reads the data directory of a stopped node. The reader follows `docs/internals/format.md` and
//! shares no code with the broker. The checker compares its results between nodes, and [`record`]
//! adds them to a history.
//!
//! `tables/`, checkpoints and entry tables are not read, because the node rebuilds them from the
//! log. Queue offsets are known only if the log has not been trimmed.

mod bytes;
mod error;
mod index_file;
mod metadata;
mod payload;
mod record;
mod replay;
mod segment;

use std::io;
use std::path::{Path, PathBuf};

use ::bytes::Bytes;

pub use error::OfflineError;
pub use index_file::{IndexFile, Item, Key, Row};
pub use metadata::{Identity, Mark, Vote, mark, vote};
pub use payload::members;
pub use record::{dump, record};
pub use replay::{Replayed, Stored};
pub use segment::{Entry, HEADER_BYTES as SEGMENT_HEADER_BYTES, Kind};

use payload::{units, voters};
use quorumlog_drills::history::Got;
use replay::Replay;
use segment::{Segment, Stop};

/// A corruption found in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Path of the file.
    pub path: PathBuf,
    /// Description of the corruption.
    pub what: String,
}

/// The content of a node's data directory.
#[derive(Clone, Debug, Default)]
pub struct NodeFiles {
    /// Path of the directory.
    pub dir: PathBuf,
    /// The node that owns the directory.
    pub identity: Identity,
    /// The persisted vote, if there is a readable one.
    pub vote: Option<Vote>,
    /// Index of the last purged entry.
    pub purged: Option<u64>,
    /// The newest durable mark of the last segment.
    pub mark: Option<Mark>,
    /// All valid entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    /// The voters of the last membership entry in the log.
    pub voters: Vec<u64>,
    /// First positions of the segments.
    pub segments: Vec<u64>,
    /// The queues that result from replaying the log. `None` if the log has been trimmed or an
    /// entry cannot be decoded.
    pub replayed: Option<Replayed>,
    /// The valid index files.
    pub indexes: Vec<IndexFile>,
    /// Number of non-zero bytes after the last entry that were never reported durable (a torn
    /// write).
    pub torn: u64,
    /// Corruption of durable data, which would prevent the node from starting or from serving an
    /// entry.
    pub damage: Vec<Damage>,
    /// Corrupt index files, which the node can rebuild.
    pub bad_indexes: Vec<Damage>,
}

impl NodeFiles {
    /// Returns the index of the first entry present, or of the next entry if the log is empty.
    pub fn first(&self) -> u64 {
        let after_purged = self.purged.map_or(0, |purged| purged + 1);
        self.entries
            .first()
            .map_or(after_purged, |entry| entry.index)
    }

    /// Returns the index of the last entry, or `None` if the log is empty.
    pub fn last(&self) -> Option<u64> {
        self.entries.last().map(|entry| entry.index)
    }

    /// Returns the entry at `index`, if it is present.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let at = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.entries.get(at)
    }

    /// Returns the messages that the entries up to index `upto` stored in a queue, in offset order.
    /// Returns `None` if the log could not be replayed.
    pub fn queue(&self, topic: &str, queue: i32, upto: u64) -> Option<Vec<Got>> {
        let replayed = self.replayed.as_ref()?;
        let alive = |stored: &Stored| {
            !replayed.deleted.iter().any(|(index, topic, incarnation)| {
                *index <= upto && *topic == stored.topic && *incarnation == stored.incarnation
            })
        };
        let in_queue = replayed.stored.iter().filter(|stored| {
            stored.index <= upto && stored.queue == queue && &*stored.topic == topic
        });
        Some(
            in_queue
                .filter(|stored| alive(stored))
                .map(|stored| stored.got.clone())
                .collect(),
        )
    }
}

/// Reads the data directory of a stopped node without modifying it. Corruption is reported in the
/// result.
///
/// # Errors
///
/// Fails on an I/O error, or if the identity file is corrupt.
pub fn read(dir: &Path) -> Result<NodeFiles, OfflineError> {
    let identity = metadata::identity(&dir.join("node.id"))?;
    let mut files = NodeFiles {
        dir: dir.to_owned(),
        identity,
        ..NodeFiles::default()
    };
    files.small_files()?;
    files.read_log()?;
    Ok(files)
}

/// Returns the valid entries of a log of `group` with their payloads, up to the first gap.
/// `segments` are the contents of the log's segment files, in order.
pub fn entries(group: &str, segments: impl Iterator<Item = Vec<u8>>) -> Vec<(Entry, Bytes)> {
    let group = group_tag(group);
    let open = |bytes: Vec<u8>| Segment::open(PathBuf::new(), bytes.into(), group).ok();
    let segments: Vec<Segment> = segments.filter_map(open).collect();
    let mut entries = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        let limit = segments.get(at + 1).map(|next| next.first);
        let (end, _) = segment.walk(limit, &mut |entry, payload| entries.push((entry, payload)));
        if Some(end) != limit {
            break;
        }
    }
    entries
}

impl NodeFiles {
    fn damaged(&mut self, path: &Path, what: impl ToString) {
        self.damage.push(Damage {
            path: path.to_owned(),
            what: what.to_string(),
        });
    }

    fn bad_index(&mut self, path: PathBuf, what: impl ToString) {
        let what = what.to_string();
        self.bad_indexes.push(Damage { path, what });
    }

    fn small_files(&mut self) -> Result<(), OfflineError> {
        let path = self.dir.join("vote");
        match read_if_there(&path)?.map(|bytes| metadata::vote(&bytes)) {
            Some(Ok(vote)) => self.vote = vote,
            Some(Err(what)) => self.damaged(&path, what),
            None => self.damaged(&path, "missing"),
        }
        let path = self.dir.join("purged");
        match read_if_there(&path)?.map(|bytes| metadata::purged(&bytes)) {
            Some(Ok(purged)) => self.purged = purged,
            Some(Err(what)) => self.damaged(&path, what),
            None => {}
        }
        Ok(())
    }

    fn read_log(&mut self) -> Result<(), OfflineError> {
        let dir = self.dir.join("log");
        let names = names(&dir)?;
        let group = group_tag(&self.identity.group);
        let mut segments: Vec<Segment> = Vec::new();
        for first in names.iter().filter_map(|name| position(name, ".seg")) {
            let path = dir.join(format!("{first:020}.seg"));
            match Segment::open(path.clone(), fs_err::read(&path)?.into(), group) {
                Ok(segment) if segment.first == first => segments.push(segment),
                Ok(_) => self.damaged(&path, "the header belongs to another segment"),
                Err(what) => self.damaged(&path, what),
            }
        }
        self.segments = segments.iter().map(|segment| segment.first).collect();
        self.walk(&segments);
        for first in names.iter().filter_map(|name| position(name, ".index")) {
            let path = dir.join(format!("{first:020}.index"));
            match index_file::parse(&fs_err::read(&path)?) {
                Ok(index) if index.segment == first => self.indexes.push(index),
                Ok(_) => self.bad_index(path, "the index belongs to another segment"),
                Err(what) => self.bad_index(path, what),
            }
        }
        Ok(())
    }

    /// Scans the segments in order, up to the first that does not continue the log.
    fn walk(&mut self, segments: &[Segment]) {
        let whole = segments
            .first()
            .is_some_and(|first| first.first == 0 && first.before.is_none());
        let mut replay = whole.then(Replay::default);
        let mut unreadable = None;
        for (at, segment) in segments.iter().enumerate() {
            let last = self.entries.last().map(|entry| (entry.term, entry.index));
            let follows = self
                .entries
                .last()
                .is_none_or(|entry| entry.end() == segment.first);
            if at > 0 && (!follows || last != segment.before) {
                self.damaged(&segment.path, "does not continue the previous segment");
                break;
            }
            let limit = segments.get(at + 1).map(|next| next.first);
            let (entries, voters_now) = (&mut self.entries, &mut self.voters);
            let (end, stop) = segment.walk(limit, &mut |entry, payload| {
                entries.push(entry);
                match entry.kind {
                    Kind::Blank => {}
                    Kind::Membership => {
                        *voters_now = voters(&payload).unwrap_or_default();
                    }
                    Kind::Normal => match units(&payload) {
                        Ok(units) => {
                            if let Some(replay) = &mut replay {
                                replay.apply(&entry, units);
                            }
                        }
                        Err(what) => {
                            replay = None;
                            unreadable.get_or_insert((entry.index, what));
                        }
                    },
                }
            });
            self.ends(segment, limit, end, &stop);
        }
        if let (Some((index, what)), Some(last)) = (unreadable, segments.last()) {
            self.damaged(&last.path, format!("entry {index} cannot be read: {what}"));
        }
        self.replayed = replay.map(Replay::finish);
    }

    /// Classifies the end of a segment's entries as clean, torn or corrupt.
    fn ends(&mut self, segment: &Segment, limit: Option<u64>, end: u64, stop: &Stop) {
        if let Some(limit) = limit {
            if end != limit {
                self.damaged(
                    &segment.path,
                    format!(
                        "the entries of a sealed segment end early, at position {end}: {stop:?}"
                    ),
                );
            }
            return;
        }
        self.mark = segment.mark;
        match segment.mark {
            None => self.damaged(&segment.path, "both durable marks are damaged"),
            Some(mark) if end < mark.position => {
                let durable = mark.position;
                let what = format!(
                    "the entries end at position {end}, before the durable mark {durable}: {stop:?}"
                );
                self.damaged(&segment.path, what);
            }
            Some(_) => match stop {
                Stop::Unknown(what) => self.damaged(&segment.path, *what),
                Stop::End | Stop::Bad(_) => self.torn = segment.torn(end),
            },
        }
    }
}

/// Parses the log position in a file name that has the extension `ending`.
fn position(name: &str, ending: &str) -> Option<u64> {
    let digits = name.strip_suffix(ending)?;
    (digits.len() == 20).then(|| digits.parse().ok())?
}

/// Returns the sorted file names in a directory.
fn names(dir: &Path) -> Result<Vec<String>, OfflineError> {
    let mut names = Vec::new();
    for file in fs_err::read_dir(dir)? {
        names.push(file?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, OfflineError> {
    match fs_err::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => Ok(Some(other?)),
    }
}

/// Returns the tag of a group in its segments: the CRC32C of its name without the generation.
fn group_tag(name: &str) -> u32 {
    let parts = name.rsplit_once(".recovered-");
    crc32c::crc32c(parts.map_or(name, |(base, _)| base).as_bytes())
}
