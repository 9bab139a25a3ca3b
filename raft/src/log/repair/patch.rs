//! Finding damaged entries in a segment, and proving that another node's entries are those that stood there.
//!
//! The proof is Raft's log matching. It rests on what this node's own files say, not on what the other node is or claims.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::env::LogFile;
use crate::log::format::codec::{self, Expected, FRAME_BYTES, Kind, Record};
use crate::log::format::header::{HEADER_BYTES, Header};
use crate::log::format::scan::{Scanner, Step};
use crate::log::recovery::tail::beginning;
use crate::types::{EntryId, Position};

/// Must a log that has `known` have `copy`? The leader of a term only appends, and a log with one of its entries has all
/// that it had before that one.
fn is_proven(copy: EntryId, known: EntryId) -> bool {
    copy.term == known.term && copy.index <= known.index
}

/// The durable part of a segment.
#[derive(Clone)]
pub(crate) struct Extent {
    pub path: PathBuf,
    pub(crate) file: Arc<dyn LogFile>,
    pub(crate) header: Header,
    pub end: Position,
    /// The entry that ends at `end`.
    pub(crate) last: EntryId,
}

/// How a check of some entries ended.
pub(crate) enum Checked {
    Whole,
    /// They are valid, and more follow.
    UpTo(Expected),
    /// What should stand there, and a text that names file, byte and entry.
    Damaged(Expected, String),
}

/// Copies of the entries from a damaged one on, each following the one before.
pub(crate) struct Patch {
    records: Vec<Record>,
    pub next: Expected,
    /// The last one is proven, and so are all: each names the term of the one before.
    is_proven: bool,
}

/// Entries that are known to be this log's.
pub(crate) struct Proven(Vec<Record>);

impl Patch {
    pub fn new(damaged: Expected) -> Patch {
        Patch {
            records: Vec::new(),
            next: damaged,
            is_proven: false,
        }
    }

    pub fn take_proven(&mut self) -> Option<Proven> {
        self.is_proven
            .then(|| Proven(std::mem::take(&mut self.records)))
    }
}

impl Extent {
    pub fn beginning(&self) -> Expected {
        beginning(&self.header)
    }

    fn offset(&self, position: Position) -> u64 {
        HEADER_BYTES + (position - self.header.first)
    }

    /// Checks about `bytes` of entries.
    pub fn check(&self, from: Expected, bytes: u64) -> io::Result<Checked> {
        let Header { group, first, .. } = self.header;
        let mut scanner = Scanner::new(self.file.clone(), group, first, self.end, from);
        while scanner.position() - from.position < bytes {
            match scanner.step()? {
                Step::Entry(_) => {}
                Step::End => return Ok(Checked::Whole),
                Step::Bad(error) => {
                    let text = format!(
                        "{}: entry {} at byte {} is damaged ({error})",
                        self.path.display(),
                        scanner.expected().index.unwrap_or_default(),
                        self.offset(scanner.position())
                    );
                    return Ok(Checked::Damaged(*scanner.expected(), text));
                }
            }
        }
        Ok(Checked::UpTo(*scanner.expected()))
    }

    /// Adds another node's entries to a patch as far as they fit, and are damaged here.
    pub fn extend(&self, patch: &mut Patch, mut copies: Bytes) -> io::Result<()> {
        while let Ok(head) = codec::decode_head(&copies, copies.len() as u64)
            && let bytes = copies.split_to(head.framed() as usize)
            && let Ok(copy) = codec::decode(&bytes, self.header.group)
            && patch.next.check(&copy).is_ok()
            && self.has_place_for(&copy)
        {
            patch.next = Expected::after(&copy);
            // A valid entry of our own behind it names its index and term.
            let is_followed = self.has(patch.next)?;
            patch.is_proven = is_followed || is_proven(copy.id, self.last);
            patch.records.push(copy);
            if is_followed {
                break;
            }
        }
        Ok(())
    }

    fn has_place_for(&self, copy: &Record) -> bool {
        // A membership begins a segment: where one stands further on, that segment is missing.
        let is_misplaced = copy.kind == Kind::Membership && copy.position != self.header.first;
        let is_before_last =
            copy.end() < self.end && copy.id.index < self.last.index && copy.id < self.last;
        let is_last = copy.end() == self.end && copy.id == self.last;
        !is_misplaced && (is_before_last || is_last)
    }

    fn has(&self, expected: Expected) -> io::Result<bool> {
        let (offset, room) = (self.offset(expected.position), self.end - expected.position);
        let own = entry_at(&*self.file, self.header.group, offset, room)?;
        Ok(own.is_some_and(|own| expected.check(&own).is_ok()))
    }

    /// Writes entries over the damaged ones; durable when this returns.
    pub(crate) fn write(&self, Proven(records): &Proven) -> io::Result<()> {
        for record in records {
            let frame = codec::encode_frame(record, self.header.group);
            let offset = self.offset(record.position);
            self.file.write_all_at(&[&frame, &record.payload], offset)?;
        }
        self.file.sync_data()
    }
}

/// The entry at a file offset, if a whole one of at most `room` bytes stands there.
pub(crate) fn entry_at(
    file: &dyn LogFile,
    group: u32,
    offset: u64,
    room: u64,
) -> io::Result<Option<Record>> {
    let mut bytes = BytesMut::new();
    file.read_at(&mut bytes, FRAME_BYTES, offset)?;
    let Ok(head) = codec::decode_head(&bytes, room) else {
        return Ok(None);
    };
    let payload = offset + FRAME_BYTES as u64;
    file.read_at(&mut bytes, head.payload_len as usize, payload)?;
    Ok(codec::decode(&bytes.freeze(), group).ok())
}
