//! The hard links of a linked backup, and the file `links` that lists them.
//!
//! # Safety
//!
//! A link shares its content with the log of a node, so no procedure writes through one. A copy
//! unlinks a name before it writes that file, the last segment of a backup is always a copy, and a
//! recovery in place refuses a segment that has a second name.
//!
//! The node ignores the links, because it must work whatever happens to a backup. It replaces
//! indexes and checkpoints by a rename, and leaves a deleted segment intact while a link exists.
//! It writes to a [settled](settled_end) segment only to repair it, or to truncate its log after a
//! takeover or a loss of files. Such a write changes the modification time. The list records that
//! time from before the verification, so [`check_links`] proves that a program which has read the
//! backup meanwhile has read the verified bytes.
//!
//! # Format
//!
//! Each line has the name, the inode number, the length, the modification time in nanoseconds, and
//! the end position of a segment or 0 for another file.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use quorumlog_runtime::env::{FileStat, Files};

use super::contents;
use super::error::{OfflineError, at};
use crate::log::format::header::{self, Header, Mark};
use crate::log::format::names::{LINKS, LOG};
use crate::log::format::{resync_marker, segment};
use crate::types::{EntryId, Position};

/// The state of a file when it was linked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    inode: u64,
    len: u64,
    modified_ns: i128,
    /// The start of the next segment, or 0 for another file. It differs after the loss of that
    /// segment, so that the next backup finds the gap.
    end: Position,
}

impl Link {
    pub fn new(stat: FileStat, end: Option<Position>) -> Link {
        Link {
            inode: stat.inode,
            len: stat.len,
            modified_ns: stat.modified_ns,
            end: end.unwrap_or(0),
        }
    }
}

/// The hard links of a backup, by their paths in its directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Links(BTreeMap<PathBuf, Link>);

impl Links {
    /// Reads the file `links` of a backup, or a copy of that file. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the file is missing, unreadable or invalid.
    pub fn read(files: &dyn Files, path: &Path) -> Result<Links, OfflineError> {
        let invalid = || OfflineError::NoLinks(path.into());
        let file = match files.open_read_only(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(invalid()),
            opened => opened.map_err(at(path))?,
        };
        let mut bytes = BytesMut::new();
        let read = file
            .len()
            .and_then(|len| file.read_at(&mut bytes, len as usize, 0));
        read.map_err(at(path))?;
        let text = str::from_utf8(&bytes).map_err(|_| invalid())?;
        let links: Option<_> = text.lines().map(parse_line).collect();
        links.map(Links).ok_or_else(invalid)
    }

    /// Durably writes the file `links` of the backup `dir`.
    pub(super) fn write(&self, files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
        let text: String = self.0.iter().map(format_line).collect();
        Ok(resync_marker::write(files, &dir.join(LINKS), &text)?)
    }

    pub(super) fn insert(&mut self, name: &Path, link: Link) {
        self.0.insert(name.into(), link);
    }

    pub(super) fn remove(&mut self, name: &Path) {
        self.0.remove(name);
    }

    pub(super) fn contains(&self, name: &Path, link: Link) -> bool {
        self.0.get(name) == Some(&link)
    }

    /// Fails unless all links in the backup `dir` are unchanged.
    pub(super) fn check(&self, files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
        for (name, link) in &self.0 {
            let path = dir.join(name);
            let found = match files.stat(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                found => Some(Link::new(found.map_err(at(&path))?, Some(link.end))),
            };
            if found != Some(*link) {
                return Err(OfflineError::LinkChanged(path));
            }
        }
        Ok(())
    }
}

fn format_line((name, link): (&PathBuf, &Link)) -> String {
    let Link {
        inode,
        len,
        modified_ns,
        end,
    } = link;
    format!("{} {inode} {len} {modified_ns} {end}\n", name.display())
}

fn parse_line(line: &str) -> Option<(PathBuf, Link)> {
    let fields: Vec<&str> = line.split(' ').collect();
    let [name, inode, len, modified_ns, end] = fields[..] else {
        return None;
    };
    let link = Link {
        inode: inode.parse().ok()?,
        len: len.parse().ok()?,
        modified_ns: modified_ns.parse().ok()?,
        end: end.parse().ok()?,
    };
    Some((name.into(), link))
}

/// Checks that no linked file in the backup `dir` has changed since the backup was taken. Returns
/// the number of links. Reads none of the linked files. Blocks on disk I/O.
///
/// # Errors
///
/// Fails if `dir` is not a complete linked backup, or if a file has changed or is missing.
pub fn check_links(files: &dyn Files, dir: &Path) -> Result<usize, OfflineError> {
    let links = Links::read(files, &dir.join(LINKS))?;
    contents::owner(files, dir)?;
    links.check(files, dir)?;
    Ok(links.0.len())
}

/// Fails if a segment in the data directory `dir` has another name. Other errors are left to the
/// verification.
pub(super) fn check_unshared(files: &dyn Files, dir: &Path) -> Result<(), OfflineError> {
    let log = dir.join(LOG);
    for first in segment::list(files, &log).unwrap_or_default() {
        let path = log.join(segment::file_name(first));
        if files.stat(&path).is_ok_and(|stat| stat.links > 1) {
            return Err(OfflineError::Linked(path));
        }
    }
    Ok(())
}

/// Returns the position before which the segments `firsts` of the data directory `dir` are
/// *settled*: sealed, committed, and no longer written. Reads no header before that position.
pub(super) fn settled_end(files: &dyn Files, dir: &Path, firsts: &[Position]) -> Position {
    let read = |first: &Position| read_header(files, dir, *first);
    let mut committed = None;
    for (header, mark) in firsts.iter().rev().filter_map(read) {
        committed = committed.max(mark.committed);
        if settles_predecessors(&header, &mark, committed) {
            return header.first;
        }
    }
    0
}

/// Returns the header and the durable mark of the segment at `first`, if both are readable.
pub(super) fn read_header(
    files: &dyn Files,
    dir: &Path,
    first: Position,
) -> Option<(Header, Mark)> {
    let file = files.open_read_only(&dir.join(LOG).join(segment::file_name(first)));
    let block = header::read_block(&*file.ok()?).ok()?;
    Some((Header::decode(&block).ok()?, header::read_mark(&block)?.1))
}

/// Returns whether the first entry of a segment is durable and committed.
///
/// The commit of the previous entry is not enough. A roll changes the previous segment until the
/// new segment has an entry, and a truncation of that entry would reopen the previous segment.
fn settles_predecessors(header: &Header, mark: &Mark, committed: Option<EntryId>) -> bool {
    mark.position > header.first && committed.is_some_and(|id| id.index >= header.first_index)
}

#[cfg(test)]
mod tests;
