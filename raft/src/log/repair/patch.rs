//! Finds damaged entries in a segment, and proves that copies from another node are identical to
//! the originals.
//!
//! The proof uses Raft's Log Matching property (Raft thesis section 3.5). It relies only on this
//! node's intact data, not on the role or the claims of the other node.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use quorumlog_runtime::env::LogFile;

use crate::log::format::codec::{self, Expected, FRAME_BYTES, Kind, Record};
use crate::log::format::header::{HEADER_BYTES, Header};
use crate::log::format::scan::{ScanStep, Scanner};
use crate::log::recovery::tail::beginning;
use crate::types::{EntryId, Position};

/// Returns whether every log that contains `known` also contains `copy`. That holds for an earlier
/// entry of the same term, because a term has one leader and a leader only appends.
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
    /// The last entry in the durable part of the segment.
    pub(crate) last: EntryId,
}

/// Result of checking a range of entries.
pub(crate) enum Checked {
    Intact,
    /// The checked entries are valid, and more entries follow.
    UpTo(Expected),
    /// The entry expected at the damaged position, and a message that names file, offset and index.
    Damaged(Expected, String),
}

/// Contiguous copies of entries, starting at a damaged entry.
pub(crate) struct Patch {
    records: Vec<Record>,
    pub next: Expected,
    /// True if the last entry copied from a peer is proven to belong to this log. The earlier
    /// copies are then proven too, because each entry records its predecessor's term.
    is_proven: bool,
}

/// Copies that are proven to equal this log's original entries.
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

    /// Verifies about `bytes` bytes of entries, starting at `from`.
    pub fn check(&self, from: Expected, bytes: u64) -> io::Result<Checked> {
        let Header { group, first, .. } = self.header;
        let mut scanner = Scanner::new(self.file.clone(), group, first, self.end, from);
        while scanner.position() - from.position < bytes {
            match scanner.step()? {
                ScanStep::Entry(_) => {}
                ScanStep::End => return Ok(Checked::Intact),
                ScanStep::Bad(error) => {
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

    /// Appends another node's entries to `patch`, until one does not fit or the local damage ends.
    pub fn extend(&self, patch: &mut Patch, mut copies: Bytes) -> io::Result<()> {
        while let Ok(head) = codec::decode_head(&copies, copies.len() as u64)
            && let bytes = copies.split_to(head.framed() as usize)
            && let Ok(copy) = codec::decode(&bytes, self.header.group)
            && patch.next.check(&copy).is_ok()
            && self.has_place_for(&copy)
        {
            patch.next = Expected::after(&copy);
            // An intact local entry that follows the copy confirms the copy's index and term.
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
        // A membership entry always starts a segment. One at a later position means that a segment
        // file is missing.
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

    /// Overwrites the damaged entries with the proven copies and fsyncs the file.
    pub(crate) fn write(&self, Proven(records): &Proven) -> io::Result<()> {
        for record in records {
            let frame = codec::encode_frame(record, self.header.group);
            let offset = self.offset(record.position);
            self.file.write_all_at(&[&frame, &record.payload], offset)?;
        }
        self.file.sync_data()
    }
}

/// Reads the entry at file offset `offset`, if an intact entry of at most `room` bytes is there.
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
