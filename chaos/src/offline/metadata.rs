//! Parsers for the metadata files `node.id`, `vote` and `purged`, and for the durable marks in
//! segment headers. Votes, purge points and durable marks are each stored in two checksummed slots.

use std::path::Path;

use super::OfflineError;
use super::bytes::{Fields, u32_at, u64_at};
use super::error::FileError;

const SLOT_BYTES: usize = 64;
const VOTE_MAGIC: u32 = 0x514c_5631;
const PURGED_MAGIC: u32 = 0x514c_5031;
const MARK_MAGIC: u32 = 0x514c_4d31;
/// Byte offsets of the two slots in a metadata file.
const OWN: [usize; 2] = [0, 4096];
/// Byte offsets of the two durable mark slots in a segment header.
const IN_HEADER: [usize; 2] = [4096, 8192];

/// The owner of a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Name of the replica group.
    pub group: String,
    /// Raft node id.
    pub node: u64,
}

/// A node's persisted Raft vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    /// Term of the vote.
    pub term: u64,
    /// Node id of the candidate that received the vote.
    pub voted_for: u64,
    /// Whether the candidate that received the vote is known to have won the election.
    pub elected: bool,
}

/// A segment's durable mark: the durable and committed state at the time the mark was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Log position up to which all data was durable.
    pub position: u64,
    /// Index of the last durable entry.
    pub index: Option<u64>,
    /// Term and index of the last entry known to be committed.
    pub committed: Option<(u64, u64)>,
}

/// Returns the content of the valid slot with the higher sequence number.
fn newest(bytes: &[u8], places: [usize; 2], magic: u32) -> Option<&[u8]> {
    let valid = places.iter().filter_map(|at| {
        let slot = bytes.get(*at..*at + SLOT_BYTES)?;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&slot[..4]), &slot[8..]);
        let whole = u32_at(slot, 0) == magic && u32_at(slot, 4) == crc;
        whole.then(|| (u64_at(slot, 8), &slot[16..56]))
    });
    valid
        .max_by_key(|(sequence, _)| *sequence)
        .map(|(_, content)| content)
}

pub fn identity(path: &Path) -> Result<Identity, OfflineError> {
    let bytes = fs_err::read(path)?;
    let damaged = || OfflineError::Damaged {
        path: path.to_owned(),
        what: "no valid copy of the identity".to_owned(),
    };
    bytes
        .chunks(4096)
        .find_map(parse_identity)
        .ok_or_else(damaged)
}

fn parse_identity(bytes: &[u8]) -> Option<Identity> {
    let mut fields = Fields(bytes);
    let magic = fields.take(8)?;
    let crc = fields.u32()?;
    // Level 3 is the test level.
    if magic != b"QLNODE01" || !(1..=3).contains(&fields.u32()?) {
        return None;
    }
    let node = fields.u64()?;
    // The upper half of the field holds the role.
    let len = usize::try_from(fields.u32()? & 0xffff).ok()?;
    let group = std::str::from_utf8(fields.take(len)?).ok()?.to_owned();
    (crc32c::crc32c(&bytes[12..28 + len]) == crc).then_some(Identity { group, node })
}

/// Parses a vote file. Returns `None` if the node has not voted yet.
///
/// # Errors
///
/// Fails if both slots are corrupt.
pub fn vote(bytes: &[u8]) -> Result<Option<Vote>, FileError> {
    let content = newest(bytes, OWN, VOTE_MAGIC).ok_or(FileError::Slots)?;
    Ok((content[16] == 1).then(|| Vote {
        term: u64_at(content, 0),
        voted_for: u64_at(content, 8),
        elected: content[17] == 1,
    }))
}

/// Parses a `purged` file, and returns the index of the last purged entry.
pub fn purged(bytes: &[u8]) -> Result<Option<u64>, FileError> {
    let content = newest(bytes, OWN, PURGED_MAGIC).ok_or(FileError::Slots)?;
    Ok((content[24] == 1).then(|| u64_at(content, 8)))
}

/// Returns the newest valid durable mark of a segment header.
pub fn mark(block: &[u8]) -> Option<Mark> {
    let content = newest(block, IN_HEADER, MARK_MAGIC)?;
    let index = |at| u64_at(content, at).checked_sub(1);
    Some(Mark {
        position: u64_at(content, 0),
        index: index(8),
        committed: index(24).map(|index| (u64_at(content, 16), index)),
    })
}
