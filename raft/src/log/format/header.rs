//! The four 4 KiB blocks at the start of a segment file: the header, two durable marks, and a copy
//! of the header.

use std::io;

use bytes::BytesMut;
use quorumlog_runtime::crc::{crc32c, crc32c_append};
use quorumlog_runtime::env::LogFile;

use super::codec::{u32_at, u64_at};
use super::slots::{BLOCK, SLOT_BYTES, decode_slot, encode_slot, newest};
use crate::types::{EntryId, Position};

/// Size of a segment's header in bytes, which is also the file offset of the first entry.
pub(crate) const HEADER_BYTES: u64 = 4 * BLOCK;
const MAGIC: &[u8; 8] = b"QLSEGMNT";
pub(crate) const VERSION: u32 = 1;
const FIXED: usize = 72;
const MARK_MAGIC: u32 = 0x514c_4d31;
/// File offsets of the two copies of a segment's header. Each copy and each durable mark has its
/// own block, so a bad block or a torn write damages only one of them.
const HEADER_OFFSETS: [u64; 2] = [0, 3 * BLOCK];
const MARK_OFFSETS: [u64; 2] = [BLOCK, 2 * BLOCK];
/// Marks the last segment of a backup, whose original may have received more entries.
const BACKUP_STAMP: [u8; 8] = *b"QLBACKUP";
const BACKUP_STAMP_OFFSET: u64 = 2048;

/// The immutable header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub group: u32,
    /// Log position of the segment's first entry.
    pub first: Position,
    pub first_index: u64,
    /// The entry that precedes this segment; `None` at the start of the log.
    pub prev: Option<EntryId>,
    /// Maximum total length of the segment's entries, in bytes.
    pub capacity: u64,
}

/// The *durable mark* in a segment header: a lower bound on how much of the log has been fsynced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// All bytes before this log position were fsynced when the durable mark was written.
    pub position: Position,
    /// The last durable entry, which ends at the position of the durable mark.
    pub last: Option<EntryId>,
    /// The last entry known to be committed when the durable mark was written. It can be beyond the
    /// last durable entry.
    pub committed: Option<EntryId>,
}

/// Reason why a segment header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    Torn,
    Version(u32),
}

impl Header {
    /// Encodes the four header blocks of a segment. Both durable marks point to the start of this
    /// segment.
    pub fn encode(&self, committed: Option<EntryId>) -> Vec<u8> {
        let mut block = vec![0; HEADER_BYTES as usize];
        block[0..8].copy_from_slice(MAGIC);
        block[8..12].copy_from_slice(&VERSION.to_le_bytes());
        block[16..20].copy_from_slice(&self.group.to_le_bytes());
        block[20] = u8::from(self.prev.is_some());
        block[24..32].copy_from_slice(&self.first.to_le_bytes());
        block[32..40].copy_from_slice(&self.first_index.to_le_bytes());
        let prev = self.prev.unwrap_or_default();
        block[40..48].copy_from_slice(&prev.term.to_le_bytes());
        block[48..56].copy_from_slice(&prev.index.to_le_bytes());
        block[56..64].copy_from_slice(&self.capacity.to_le_bytes());
        let crc = header_crc(&block);
        block[12..16].copy_from_slice(&crc.to_le_bytes());
        block.copy_within(..FIXED, HEADER_OFFSETS[1] as usize);
        let mark = Mark {
            position: self.first,
            last: self.prev,
            committed,
        };
        for (sequence, offset) in MARK_OFFSETS.iter().enumerate() {
            let slot = encode_mark(sequence as u64, &mark);
            block[*offset as usize..*offset as usize + SLOT_BYTES].copy_from_slice(&slot);
        }
        block
    }

    /// Decodes the first intact copy of a segment's header.
    pub fn decode(blocks: &[u8]) -> Result<Header, HeaderError> {
        match Header::decode_copy(blocks) {
            Err(HeaderError::Torn) => Header::decode_copy(from(blocks, HEADER_OFFSETS[1])),
            decoded => decoded,
        }
    }

    fn decode_copy(block: &[u8]) -> Result<Header, HeaderError> {
        if block.len() < FIXED || &block[0..8] != MAGIC {
            return Err(HeaderError::Torn);
        }
        let version = u32_at(block, 8);
        if u32_at(block, 12) != header_crc(block) {
            return Err(HeaderError::Torn);
        }
        if version != VERSION {
            return Err(HeaderError::Version(version));
        }
        Ok(Header {
            group: u32_at(block, 16),
            first: u64_at(block, 24),
            first_index: u64_at(block, 32),
            prev: (block[20] == 1).then(|| EntryId {
                term: u64_at(block, 40),
                index: u64_at(block, 48),
            }),
            capacity: u64_at(block, 56),
        })
    }
}

fn from(blocks: &[u8], offset: u64) -> &[u8] {
    blocks.get(offset as usize..).unwrap_or_default()
}

fn header_crc(block: &[u8]) -> u32 {
    crc32c_append(crc32c(&block[0..12]), &block[16..FIXED])
}

fn encode_mark(sequence: u64, mark: &Mark) -> [u8; SLOT_BYTES] {
    let mut content = [0; 40];
    content[0..8].copy_from_slice(&mark.position.to_le_bytes());
    if let Some(last) = mark.last {
        content[8..16].copy_from_slice(&(last.index + 1).to_le_bytes());
        content[32..40].copy_from_slice(&last.term.to_le_bytes());
    }
    if let Some(committed) = mark.committed {
        content[16..24].copy_from_slice(&committed.term.to_le_bytes());
        content[24..32].copy_from_slice(&(committed.index + 1).to_le_bytes());
    }
    encode_slot(MARK_MAGIC, sequence, &content)
}

/// Writes a durable mark to the slot that `sequence` selects. Does not fsync.
pub(crate) fn write_mark(file: &dyn LogFile, sequence: u64, mark: &Mark) -> io::Result<()> {
    let slot = encode_mark(sequence, mark);
    file.write_all_at(&[&slot], MARK_OFFSETS[(sequence % 2) as usize])
}

/// Returns the newest durable mark and its sequence number, or `None` if both slots are damaged.
pub(crate) fn read_mark(block: &[u8]) -> Option<(u64, Mark)> {
    let [first, second] = MARK_OFFSETS.map(|offset| from(block, offset));
    let (sequence, content) = newest(MARK_MAGIC, first, second)?;
    let mark = Mark {
        position: u64_at(&content, 0),
        last: u64_at(&content, 8).checked_sub(1).map(|index| EntryId {
            term: u64_at(&content, 32),
            index,
        }),
        committed: u64_at(&content, 24).checked_sub(1).map(|index| EntryId {
            term: u64_at(&content, 16),
            index,
        }),
    };
    Some((sequence, mark))
}

/// Returns whether the header blocks are those of the last segment of a backup.
pub(crate) fn has_backup_stamp(block: &[u8]) -> bool {
    from(block, BACKUP_STAMP_OFFSET).starts_with(&BACKUP_STAMP)
}

/// Durably sets or clears the backup stamp.
pub(crate) fn write_backup_stamp(file: &dyn LogFile, is_set: bool) -> io::Result<()> {
    let stamp = if is_set { BACKUP_STAMP } else { [0; 8] };
    file.write_all_at(&[&stamp], BACKUP_STAMP_OFFSET)?;
    file.sync_data()
}

/// Reads the four header blocks of a segment file.
pub(crate) fn read_block(file: &dyn LogFile) -> io::Result<BytesMut> {
    let mut block = BytesMut::with_capacity(HEADER_BYTES as usize);
    file.read_at(&mut block, HEADER_BYTES as usize, 0)?;
    Ok(block)
}

/// Returns the writes (file offset, bytes) that restore every damaged header copy and durable mark.
/// `mark` is the newest durable mark, if the caller has it in memory.
pub(crate) fn repair_writes(
    file: &dyn LogFile,
    header: &Header,
    mark: Option<(u64, Mark)>,
) -> io::Result<Vec<(u64, Vec<u8>)>> {
    let (found, new) = (read_block(file)?, header.encode(None));
    let mark = mark.or(read_mark(&found)).or(read_mark(&new));
    let (sequence, mark) = mark.expect("a new header has marks");
    let headers = HEADER_OFFSETS
        .into_iter()
        .filter(|offset| !from(&found, *offset).starts_with(&new[..FIXED]))
        .map(|offset| (offset, new[..FIXED].to_vec()));
    let marks = MARK_OFFSETS
        .into_iter()
        .filter(|offset| decode_slot(MARK_MAGIC, from(&found, *offset)).is_none())
        .map(|offset| (offset, encode_mark(sequence, &mark).to_vec()));
    Ok(headers.chain(marks).collect())
}
