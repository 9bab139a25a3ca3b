//! File corruption: flipped bits, torn writes, zeros, garbage, missing or swapped files, and
//! rolled-back directories. The `offline` reader locates the targets.
//!
//! A segment `log/<first position, 20 digits>.seg` consists of a header of four blocks, followed by
//! entries. An entry is a 56-byte frame, with the index at byte 32 and the position at byte 40,
//! followed by the payload.

use std::ops::Range;
use std::path::{Path, PathBuf};

use fs_err::File;
use fs_err::os::unix::fs::FileExt;
use quorumlog_drills::cluster::{ClusterError, tool};
use quorumlog_drills::rng::Rng;

use crate::offline;

/// Size of the segment header, in bytes.
pub const HEADER_BYTES: u64 = offline::SEGMENT_HEADER_BYTES as u64;
/// Size in bytes of the frame that precedes an entry's payload.
pub const FRAME_BYTES: u64 = 56;
/// File offsets of the two slots of a vote file.
const VOTE_SLOTS: [u64; 2] = [0, 4096];

type Result<T> = std::result::Result<T, ClusterError>;

/// The location of an entry in its segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    /// Byte range of the entry's frame and payload in the segment file.
    pub bytes: Range<u64>,
}

/// A segment file.
#[derive(Clone, Debug)]
pub struct Segment {
    pub path: PathBuf,
    /// Log position of the segment's first entry.
    pub first: u64,
}

impl Segment {
    /// Converts a log position to a file offset.
    pub fn offset(&self, position: u64) -> u64 {
        HEADER_BYTES + position.saturating_sub(self.first)
    }
}

/// The active (last) segment, as read offline.
#[derive(Clone, Debug)]
pub struct Active {
    pub segment: Segment,
    /// The segment's valid entries.
    pub entries: Vec<Entry>,
    /// File offset of the durable mark. Recovery may truncate data after it, but never before it.
    pub durable: u64,
}

/// Reads a node's data directory offline.
pub fn read_node(dir: &Path) -> Result<offline::NodeFiles> {
    let unreadable =
        |error: offline::OfflineError| ClusterError::wrong("offline", error.to_string());
    offline::read(dir).map_err(unreadable)
}

/// Reads a node's active segment.
pub fn active(dir: &Path) -> Result<Active> {
    let files = read_node(dir)?;
    let segment = last_segment(dir)?;
    let mark = files
        .mark
        .ok_or_else(|| unfit(&segment.path, "no durable mark"))?;
    let here = files
        .entries
        .iter()
        .filter(|entry| entry.position >= segment.first);
    let entries = here.map(|entry| Entry {
        index: entry.index,
        bytes: segment.offset(entry.position)..segment.offset(entry.end()),
    });
    Ok(Active {
        entries: entries.collect(),
        durable: segment.offset(mark.position),
        segment,
    })
}

fn unfit(path: &Path, what: &str) -> ClusterError {
    ClusterError::wrong(path.display().to_string(), what)
}

/// Returns the segments in a node's data directory, oldest first.
pub fn segments(dir: &Path) -> Result<Vec<Segment>> {
    let files = files_ending(&dir.join("log"), ".seg")?.into_iter();
    let segment = |path: PathBuf| {
        let first = path.file_stem()?.to_str()?.parse().ok()?;
        Some(Segment { path, first })
    };
    Ok(files.filter_map(segment).collect())
}

/// Returns the newest segment in a node's data directory.
pub fn last_segment(dir: &Path) -> Result<Segment> {
    segments(dir)?
        .pop()
        .ok_or_else(|| unfit(dir, "no segment file"))
}

fn writable(path: &Path) -> Result<File> {
    Ok(File::options().read(true).write(true).open(path)?)
}

/// Overwrites the bytes at `offset`, extending the file only if necessary.
pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
    Ok(writable(path)?.write_all_at(bytes, offset)?)
}

/// Reads a range of a file.
pub fn read(path: &Path, range: Range<u64>) -> Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).expect("fits memory")];
    File::open(path)?.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// Flips one bit of the byte at `offset`.
pub fn flip_bit(path: &Path, offset: u64, bit: u32) -> Result<()> {
    let byte = read(path, offset..offset + 1)?[0];
    overwrite(path, offset, &[byte ^ (1 << (bit % 8))])
}

/// Truncates the file to `len` bytes.
pub fn truncate(path: &Path, len: u64) -> Result<()> {
    Ok(writable(path)?.set_len(len)?)
}

/// Overwrites a range with zeros.
pub fn zero(path: &Path, range: Range<u64>) -> Result<()> {
    let len = usize::try_from(range.end - range.start).expect("fits memory");
    overwrite(path, range.start, &vec![0; len])
}

/// Overwrites a range with random bytes.
pub fn garbage(path: &Path, range: Range<u64>, seed: u64) -> Result<()> {
    let mut rng = Rng::new(seed);
    let bytes: Vec<u8> = range.clone().map(|_| rng.below(256) as u8).collect();
    overwrite(path, range.start, &bytes)
}

/// Appends `count` torn entries after `last`, and returns the file offset of their end. Each is a
/// copy of `last` with the next index and position, so its checksum is wrong.
pub fn append_torn(segment: &Segment, last: &Entry, count: u64) -> Result<u64> {
    let mut bytes = read(&segment.path, last.bytes.clone())?;
    let mut at = last.bytes.end;
    for number in 1..=count {
        bytes[32..40].copy_from_slice(&(last.index + number).to_le_bytes());
        bytes[40..48].copy_from_slice(&(segment.first + at - HEADER_BYTES).to_le_bytes());
        overwrite(&segment.path, at, &bytes)?;
        at += bytes.len() as u64;
    }
    Ok(at)
}

/// The form of a torn write: the content that replaces the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tear {
    /// The file is truncated.
    End,
    Zeros,
    Garbage,
    /// The torn part holds stale data: complete older entries.
    Recycled,
    /// The torn part holds one sector of zeros, followed by the written data.
    LostSector,
    /// The torn part holds a long run of zeros, followed by garbage.
    Hole,
}

pub const TEARS: [Tear; 6] = [
    Tear::End,
    Tear::Zeros,
    Tear::Garbage,
    Tear::Recycled,
    Tear::LostSector,
    Tear::Hole,
];

const SECTOR: u64 = 512;
/// Length in bytes of the run of zeros in a segment that is torn with a hole.
const HOLE: u64 = 20_000;

/// Tears a segment from file offset `from`. `end` is the end of its last entry. Only [`Tear::End`]
/// removes the file's preallocated space.
pub fn tear(segment: &Segment, how: Tear, from: u64, end: u64, seed: u64) -> Result<()> {
    let path = &segment.path;
    match how {
        Tear::End => truncate(path, from),
        Tear::Zeros => zero(path, from..end),
        Tear::Garbage => garbage(path, from..end + SECTOR, seed),
        Tear::Recycled => {
            zero(path, from..end)?;
            let older = read(path, HEADER_BYTES..HEADER_BYTES + (end - from))?;
            overwrite(path, from, &older)
        }
        Tear::LostSector => zero(path, from..(from / SECTOR + 1) * SECTOR),
        Tear::Hole => {
            zero(path, from..end)?;
            garbage(path, end + HOLE..end + HOLE + SECTOR, seed)
        }
    }
}

/// A kind of damage to a vote file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteDamage {
    /// A flipped bit in one of the two slots. The other slot remains valid.
    OneSlot,
    BothSlots,
    Empty,
    Missing,
}

/// Damages the vote file of a node's directory.
pub fn damage_vote(dir: &Path, how: VoteDamage) -> Result<()> {
    let path = dir.join("vote");
    match how {
        VoteDamage::OneSlot => flip_bit(&path, VOTE_SLOTS[1] + 20, 1),
        VoteDamage::BothSlots => VOTE_SLOTS
            .iter()
            .try_for_each(|slot| flip_bit(&path, slot + 20, 1)),
        VoteDamage::Empty => truncate(&path, 0),
        VoteDamage::Missing => Ok(fs_err::remove_file(&path)?),
    }
}

/// Returns the sorted paths of the files directly in `dir` whose names end with `ending`.
pub fn files_ending(dir: &Path, ending: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for file in fs_err::read_dir(dir)? {
        let path = file?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.ends_with(ending) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// Copies a directory, preserving attributes and holes.
pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    let copy = tool("cp", "-a --sparse=always -T").arg(from).arg(to);
    copy.run()
}

/// Empties a directory.
pub fn wipe_dir(dir: &Path) -> Result<()> {
    fs_err::remove_dir_all(dir)?;
    Ok(fs_err::create_dir(dir)?)
}

/// Replaces a directory's content with an older copy.
pub fn roll_back_dir(dir: &Path, older: &Path) -> Result<()> {
    wipe_dir(dir)?;
    copy_dir(older, dir)
}

/// Swaps two directories, using the unused path `free` as a temporary name.
pub fn swap_dirs(one: &Path, other: &Path, free: &Path) -> Result<()> {
    for (from, to) in [(one, free), (other, one), (free, other)] {
        fs_err::rename(from, to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
