//! Parser for segment files. It validates the header and every entry.

use std::path::PathBuf;

use bytes::Bytes;

use super::bytes::{u32_at, u64_at};
use super::error::FileError;
use super::metadata::{Mark, mark};

/// Size of a segment's header in bytes. The first entry follows it.
pub const HEADER_BYTES: usize = 16384;
const FRAME_BYTES: usize = 56;
const PAYLOAD_MAX: u32 = 256 << 20;
const ENTRY_MAGIC: u32 = 0x514c_4531;

/// The type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An entry with application data.
    Normal,
    /// The empty entry that a new leader appends.
    Blank,
    /// A membership change.
    Membership,
}

/// One valid entry, without its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Raft log index.
    pub index: u64,
    /// Raft term.
    pub term: u64,
    /// Entry type.
    pub kind: Kind,
    /// Log position of the entry's first byte.
    pub position: u64,
    /// Size of the frame and the payload, in bytes.
    pub len: u64,
    /// Hash of the entry, excluding its magic number and checksum.
    pub hash: u64,
}

impl Entry {
    /// Returns the log position after the entry.
    pub fn end(&self) -> u64 {
        self.position + self.len
    }

    /// Returns the log position of the payload's first byte.
    pub fn payload(&self) -> u64 {
        self.position + FRAME_BYTES as u64
    }
}

/// A segment file with its parsed header.
#[derive(Clone, Debug)]
pub struct Segment {
    pub path: PathBuf,
    pub first: u64,
    pub first_index: u64,
    /// Term and index of the entry that precedes the segment.
    pub before: Option<(u64, u64)>,
    pub mark: Option<Mark>,
    capacity: u64,
    group: u32,
    bytes: Bytes,
}

/// The reason why a scan ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The scan reached the end of the segment, or zeros.
    End,
    /// The bytes are not a valid next entry.
    Bad(&'static str),
    /// The entry is intact, but has an unknown version or belongs to another group.
    Unknown(&'static str),
}

impl Segment {
    /// Parses the header of a segment file with the content `bytes`.
    pub fn open(path: PathBuf, bytes: Bytes, group: u32) -> Result<Segment, FileError> {
        let Some(blocks) = bytes.get(..HEADER_BYTES) else {
            return Err(FileError::TruncatedHeader);
        };
        let is_whole = |block: &&[u8]| {
            let crc = crc32c::crc32c_append(crc32c::crc32c(&block[..12]), &block[16..72]);
            &block[..8] == b"QLSEGMNT" && u32_at(block, 12) == crc
        };
        let mut copies = blocks.chunks(3 * 4096);
        let block = copies.find(is_whole).ok_or(FileError::DamagedHeader)?;
        if u32_at(block, 8) != 1 {
            return Err(FileError::Version);
        }
        if u32_at(block, 16) != group {
            return Err(FileError::OtherGroup);
        }
        Ok(Segment {
            path,
            first: u64_at(block, 24),
            first_index: u64_at(block, 32),
            before: (block[20] == 1).then(|| (u64_at(block, 40), u64_at(block, 48))),
            mark: mark(blocks),
            capacity: u64_at(block, 56),
            group,
            bytes: bytes.clone(),
        })
    }

    /// Visits the entries up to `limit`, the first position of the next segment, or all entries if
    /// `limit` is `None`. Returns the end position of the last entry and the reason for stopping.
    pub fn walk(&self, limit: Option<u64>, visit: &mut dyn FnMut(Entry, Bytes)) -> (u64, Stop) {
        let held = (self.bytes.len() - HEADER_BYTES) as u64;
        let limit = limit.unwrap_or(self.first + held.min(self.capacity));
        let mut at = self.first;
        let mut index = self.first_index;
        let mut term = self.before.map_or(0, |(term, _)| term);
        while at < limit {
            let room = (limit - at).min(held.saturating_sub(at - self.first));
            let rest = self.rest(at, room);
            if rest.iter().take(FRAME_BYTES).all(|byte| *byte == 0) {
                return (at, Stop::End);
            }
            match entry(rest, at, index, term, self.group) {
                Err(stop) => return (at, stop),
                Ok(entry) => {
                    let start = HEADER_BYTES + (at - self.first) as usize;
                    let payload = start + FRAME_BYTES..start + entry.len as usize;
                    visit(entry, self.bytes.slice(payload));
                    at = entry.end();
                    (index, term) = (entry.index + 1, entry.term);
                }
            }
        }
        (at, Stop::End)
    }

    fn rest(&self, at: u64, room: u64) -> &[u8] {
        let start = HEADER_BYTES + (at - self.first) as usize;
        &self.bytes[start.min(self.bytes.len())..][..room as usize]
    }

    /// Returns the number of bytes from position `at` to the last non-zero byte.
    pub fn torn(&self, at: u64) -> u64 {
        let held = (self.bytes.len() - HEADER_BYTES) as u64;
        let rest = self.rest(at, held.saturating_sub(at - self.first));
        rest.iter()
            .rposition(|byte| *byte != 0)
            .map_or(0, |last| last as u64 + 1)
    }
}

/// Parses the entry at the start of `rest`, which must have position `at` and index `index`, and
/// follow an entry of term `before`.
fn entry(rest: &[u8], at: u64, index: u64, before: u64, group: u32) -> Result<Entry, Stop> {
    let Some(frame) = rest.get(..FRAME_BYTES) else {
        return Err(Stop::Bad("truncated frame"));
    };
    let payload = u32_at(frame, 8);
    if u32_at(frame, 0) != ENTRY_MAGIC {
        return Err(Stop::Bad("invalid entry magic"));
    }
    if payload > PAYLOAD_MAX {
        return Err(Stop::Bad("invalid length"));
    }
    let len = FRAME_BYTES + payload as usize;
    let Some(whole) = rest.get(..len) else {
        return Err(Stop::Bad("truncated entry"));
    };
    let crc = crc32c::crc32c(&whole[8..]);
    if crc != u32_at(frame, 4) {
        return Err(Stop::Bad("the checksum does not match"));
    }
    let kind = match (frame[12], frame[13]) {
        (1, 1) => Kind::Normal,
        (2, 1) => Kind::Blank,
        (3, 1) => Kind::Membership,
        _ => return Err(Stop::Unknown("an unknown kind or version")),
    };
    let term = u64_at(frame, 24);
    if u32_at(frame, 16) != group {
        return Err(Stop::Unknown("an entry of another group"));
    }
    if u64_at(frame, 40) != at || u64_at(frame, 32) != index {
        return Err(Stop::Bad("wrong entry position or index"));
    }
    if u64_at(frame, 48) != before || term < before {
        return Err(Stop::Bad("wrong preceding term"));
    }
    Ok(Entry {
        index,
        term,
        kind,
        position: at,
        len: len as u64,
        // Two CRCs with different polynomials together act as a 64-bit checksum.
        hash: u64::from(crc) << 32 | u64::from(crc32fast::hash(&whole[8..])),
    })
}
