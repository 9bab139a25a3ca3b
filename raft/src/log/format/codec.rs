//! On-disk encoding of entries: the checksummed frame in front of each payload, and the payload of
//! membership entries.
//!
//! Leader and followers use the same encoding, so a log prefix is byte-identical on every replica.
//! `docs/internals/format.md` specifies the layout.

use bincode::Options;
use bytes::Bytes;
use quorumlog_runtime::crc::crc32c;

use crate::checksum::Checksummed;
use crate::types::{EntryId, Members, Position, Stamp};

/// Length in bytes of the frame that precedes every payload.
pub(crate) const FRAME_BYTES: usize = 56;
/// Maximum payload length in bytes. It bounds allocations during recovery and is far above the size
/// of any proposal.
pub(crate) const MAX_PAYLOAD: u32 = 256 << 20;
/// Format version of the frame.
const VERSION: u8 = 1;
const MAGIC: u32 = 0x514c_4531;
/// Format version of a membership payload.
const MEMBERS_VERSION: u8 = 1;
/// Largest encoded membership, in bytes.
const MAX_MEMBERS: u64 = 1 << 20;

/// Type of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// An entry that holds a proposed payload.
    Normal,
    /// The entry that a leader appends at the start of its term. It holds only a [`Stamp`].
    Blank,
    /// A group membership, encoded by [`encode_members`].
    Membership,
}

impl Kind {
    fn code(self) -> u8 {
        match self {
            Kind::Normal => 1,
            Kind::Blank => 2,
            Kind::Membership => 3,
        }
    }

    fn of(code: u8) -> Option<Kind> {
        match code {
            1 => Some(Kind::Normal),
            2 => Some(Kind::Blank),
            3 => Some(Kind::Membership),
            _ => None,
        }
    }
}

/// A log entry with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub kind: Kind,
    pub id: EntryId,
    /// Term of the preceding entry; 0 for the first entry of the log.
    pub prev_term: u64,
    /// Log position of the first byte of the entry's frame.
    pub position: Position,
    pub payload: Checksummed,
}

impl Record {
    /// Returns the stamp of a blank entry.
    pub fn stamp(&self) -> Option<Stamp> {
        Stamp::decode(&self.payload).filter(|_| self.kind == Kind::Blank)
    }

    /// Returns the length of the entry's frame and payload, in bytes.
    pub fn framed(&self) -> u64 {
        framed(self.payload.len())
    }

    /// Returns the position after the entry's last byte.
    pub fn end(&self) -> Position {
        self.position + self.framed()
    }
}

/// Returns the on-disk length of an entry with a payload of `len` bytes.
pub(crate) fn framed(len: usize) -> u64 {
    (FRAME_BYTES + len) as u64
}

pub(crate) fn unchecked_kind(frame: &[u8]) -> Option<Kind> {
    Kind::of(frame[12])
}

/// Encodes the frame that precedes `record`'s payload. `group` is the [`group_tag`].
pub(crate) fn encode_frame(record: &Record, group: u32) -> [u8; FRAME_BYTES] {
    let mut frame = [0; FRAME_BYTES];
    let len = u32::try_from(record.payload.len()).expect("append bounds the payload");
    frame[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    frame[8..12].copy_from_slice(&len.to_le_bytes());
    frame[12] = record.kind.code();
    frame[13] = VERSION;
    // Bytes 14..16 and 20..24 are reserved and zero.
    frame[16..20].copy_from_slice(&group.to_le_bytes());
    frame[24..32].copy_from_slice(&record.id.term.to_le_bytes());
    frame[32..40].copy_from_slice(&record.id.index.to_le_bytes());
    frame[40..48].copy_from_slice(&record.position.to_le_bytes());
    frame[48..56].copy_from_slice(&record.prev_term.to_le_bytes());
    let crc = record.payload.crc_after(crc32c(&frame[8..]));
    frame[4..8].copy_from_slice(&crc.to_le_bytes());
    frame
}

/// Reason why bytes on disk are not the expected entry.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// The frame is all zeros, as in preallocated space that was never written.
    #[error("the entry contains only zeros")]
    Zero,
    #[error("the entry has an invalid magic number")]
    Magic,
    #[error("incomplete entry: {have} of {need} bytes")]
    Short { have: u64, need: u64 },
    #[error("invalid payload length {0}")]
    Length(u32),
    #[error("the checksum does not match")]
    Checksum,
    #[error("unsupported entry format version {0}")]
    Version(u8),
    #[error("unknown entry kind {0}")]
    Kind(u8),
    #[error("the entry belongs to another group")]
    Group,
    #[error("the entry was written for position {0}")]
    Position(Position),
    #[error("the stored entry is out of sequence: its id is {found}, expected index {index}")]
    Index { found: EntryId, index: u64 },
    #[error(
        "the stored entry breaks the sequence of terms: it records previous term {found}, but the \
         entry before it in the log has term {expected}"
    )]
    Chain { found: u64, expected: u64 },
}

/// A frame with a valid magic number and a plausible length. Its checksum is not verified yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub payload_len: u32,
}

impl Head {
    /// Returns the length of the frame and its payload, in bytes.
    pub fn framed(&self) -> u64 {
        framed(self.payload_len as usize)
    }
}

/// Decodes the length of the entry at the start of `bytes`. The entry must fit in `room` bytes.
pub(crate) fn decode_head(bytes: &[u8], room: u64) -> Result<Head, FrameError> {
    let Some(frame) = bytes.get(..FRAME_BYTES) else {
        return if bytes.iter().all(|byte| *byte == 0) {
            Err(FrameError::Zero)
        } else {
            Err(FrameError::Short {
                have: bytes.len() as u64,
                need: FRAME_BYTES as u64,
            })
        };
    };
    if frame.iter().all(|byte| *byte == 0) {
        return Err(FrameError::Zero);
    }
    if u32_at(frame, 0) != MAGIC {
        return Err(FrameError::Magic);
    }
    let payload_len = u32_at(frame, 8);
    let head = Head { payload_len };
    if payload_len > MAX_PAYLOAD {
        return Err(FrameError::Length(payload_len));
    }
    if head.framed() > room {
        return Err(FrameError::Short {
            have: room,
            need: head.framed(),
        });
    }
    Ok(head)
}

/// Decodes and verifies one entry. `bytes` must be exactly its frame and payload.
pub(crate) fn decode(bytes: &Bytes, group: u32) -> Result<Record, FrameError> {
    let head = decode_head(bytes, bytes.len() as u64)?;
    if head.framed() != bytes.len() as u64 {
        return Err(FrameError::Length(head.payload_len));
    }
    let payload = Checksummed::from(bytes.slice(FRAME_BYTES..));
    if payload.crc_after(crc32c(&bytes[8..FRAME_BYTES])) != u32_at(bytes, 4) {
        return Err(FrameError::Checksum);
    }
    if bytes[13] != VERSION {
        return Err(FrameError::Version(bytes[13]));
    }
    let kind = Kind::of(bytes[12]).ok_or(FrameError::Kind(bytes[12]))?;
    if u32_at(bytes, 16) != group {
        return Err(FrameError::Group);
    }
    Ok(Record {
        kind,
        id: EntryId {
            term: u64_at(bytes, 24),
            index: u64_at(bytes, 32),
        },
        prev_term: u64_at(bytes, 48),
        position: u64_at(bytes, 40),
        payload,
    })
}

/// Position, index and previous term that the next entry of a log must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expected {
    pub position: Position,
    /// Index that the next entry must have. `None` accepts any index.
    pub index: Option<u64>,
    /// Term of the preceding entry; `None` if it is unknown.
    pub prev_term: Option<u64>,
}

impl Expected {
    /// Returns the position, index and previous term that are expected of the entry that follows
    /// `record`.
    pub fn after(record: &Record) -> Expected {
        Expected {
            position: record.end(),
            index: Some(record.id.index + 1),
            prev_term: Some(record.id.term),
        }
    }

    /// Checks that `record` has the expected position, index and previous term.
    pub fn check(&self, record: &Record) -> Result<(), FrameError> {
        if record.position != self.position {
            return Err(FrameError::Position(record.position));
        }
        if let Some(index) = self.index
            && record.id.index != index
        {
            return Err(FrameError::Index {
                found: record.id,
                index,
            });
        }
        if let Some(expected) = self.prev_term
            && (record.prev_term != expected || record.id.term < expected)
        {
            return Err(FrameError::Chain {
                found: record.prev_term,
                expected,
            });
        }
        Ok(())
    }
}

/// Returns the tag that identifies a group in every frame and header: the CRC32C of its name.
pub(crate) fn group_tag(group: &str) -> u32 {
    crc32c(super::generation::base_name(group).as_bytes())
}

fn bincode_options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(MAX_MEMBERS)
}

/// Encodes a membership as an entry payload of at most 1 MiB.
pub(crate) fn encode_members(members: &Members) -> Bytes {
    let bytes = bincode_options().serialize(&(MEMBERS_VERSION, members));
    bytes.expect("a membership is far below the limit").into()
}

/// Decodes the output of [`encode_members`]. Returns `None` if the bytes are invalid.
pub(crate) fn decode_members(bytes: &[u8]) -> Option<Members> {
    let body = bytes.strip_prefix(&[MEMBERS_VERSION])?;
    bincode_options().deserialize(body).ok()
}

/// Reads a little-endian `u32` at offset `at`. Panics if `bytes` is too short.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads a little-endian `u64` at offset `at`. Panics if `bytes` is too short.
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

#[cfg(test)]
mod tests;
