//! What time, firmware and operators do to files: flipped bits, torn tails, zeros, garbage, missing and swapped
//! files, directories rolled back. Where to aim is read by `offline`.
//!
//! A segment `log/<first position, 20 digits>.seg` is a header of four blocks, then entries. An entry is a frame of
//! 56 bytes, with its index at 32 and its position at 40, and its payload.

use std::ops::Range;
use std::path::{Path, PathBuf};

use fs_err::File;
use fs_err::os::unix::fs::FileExt;

use crate::cluster::ClusterError;
use crate::cluster::host::tool;
use crate::offline;
use crate::rng::Rng;

/// Bytes in front of the first entry.
pub const HEADER_BYTES: u64 = offline::SEGMENT_HEADER_BYTES as u64;
/// Bytes in front of a payload.
pub const FRAME_BYTES: u64 = 56;
/// A slot of a vote file lies at the start of a block.
const VOTE_SLOTS: [u64; 2] = [0, 4096];

type Result<T> = std::result::Result<T, ClusterError>;

/// An entry as it lies in its file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    /// File offsets of frame and payload.
    pub bytes: Range<u64>,
}

/// A segment file.
#[derive(Clone, Debug)]
pub struct Segment {
    pub path: PathBuf,
    /// Position of its first entry.
    pub first: u64,
}

impl Segment {
    /// Where a position of the log lies in the file.
    pub fn offset(&self, position: u64) -> u64 {
        HEADER_BYTES + position.saturating_sub(self.first)
    }
}

/// The segment that is written to, as an offline reader finds it.
#[derive(Clone, Debug)]
pub struct Active {
    pub segment: Segment,
    /// Its whole entries.
    pub entries: Vec<Entry>,
    /// File offset of the byte up to which the file says that it is durable: what is before it may never be cut, what
    /// is after it may.
    pub durable: u64,
}

/// Everything in a node's files.
pub fn read_node(dir: &Path) -> Result<offline::NodeFiles> {
    let unreadable =
        |error: offline::OfflineError| ClusterError::wrong("offline", error.to_string());
    offline::read(dir).map_err(unreadable)
}

/// The segment that a node writes to.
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

/// The segments of a node's directory, oldest first.
pub fn segments(dir: &Path) -> Result<Vec<Segment>> {
    let files = files_ending(&dir.join("log"), ".seg")?.into_iter();
    let segment = |path: PathBuf| {
        let first = path.file_stem()?.to_str()?.parse().ok()?;
        Some(Segment { path, first })
    };
    Ok(files.filter_map(segment).collect())
}

/// The segment that is written to.
pub fn last_segment(dir: &Path) -> Result<Segment> {
    segments(dir)?
        .pop()
        .ok_or_else(|| unfit(dir, "no segment file"))
}

fn writable(path: &Path) -> Result<File> {
    Ok(File::options().read(true).write(true).open(path)?)
}

/// Writes over the bytes at `offset`; the file does not become longer than it must.
pub fn overwrite(path: &Path, offset: u64, bytes: &[u8]) -> Result<()> {
    Ok(writable(path)?.write_all_at(bytes, offset)?)
}

/// Some bytes of a file.
pub fn read(path: &Path, range: Range<u64>) -> Result<Vec<u8>> {
    let mut bytes = vec![0; usize::try_from(range.end - range.start).expect("fits memory")];
    File::open(path)?.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// Turns one bit of the byte at `offset` around.
pub fn flip_bit(path: &Path, offset: u64, bit: u32) -> Result<()> {
    let byte = read(path, offset..offset + 1)?[0];
    overwrite(path, offset, &[byte ^ (1 << (bit % 8))])
}

/// Ends the file before the byte at `len`.
pub fn truncate(path: &Path, len: u64) -> Result<()> {
    Ok(writable(path)?.set_len(len)?)
}

/// Puts zeros over a range.
pub fn zero(path: &Path, range: Range<u64>) -> Result<()> {
    let len = usize::try_from(range.end - range.start).expect("fits memory");
    overwrite(path, range.start, &vec![0; len])
}

/// Puts random bytes over a range.
pub fn garbage(path: &Path, range: Range<u64>, seed: u64) -> Result<()> {
    let mut rng = Rng::new(seed);
    let bytes: Vec<u8> = range.clone().map(|_| rng.below(256) as u8).collect();
    overwrite(path, range.start, &bytes)
}

/// Writes `count` more entries behind the last one, each a copy of it under the next index and position whose
/// checksum is wrong: entries of which not every byte reached the disk. Returns the file offset of their end.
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

/// What is found where the log should go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tear {
    /// The file ends.
    End,
    Zeros,
    Garbage,
    /// Whole older entries.
    Recycled,
    /// A sector of zeros, then what was written.
    LostSector,
    /// A long hole, then garbage.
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
/// Length of a hole.
const HOLE: u64 = 20_000;

/// Tears a segment from the byte at `from` on; `end` is the end of its last entry. What the file is allocated
/// beyond that stays.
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

/// What became of a vote file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoteDamage {
    /// A bit of one of its two slots: the other one counts.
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

/// Files directly below `dir` whose name ends with `ending`, sorted.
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

/// Copies a directory as it is; holes stay holes.
pub fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    let copy = tool("cp", "-a --sparse=always -T").arg(from).arg(to);
    copy.run()
}

/// Empties a directory.
pub fn wipe_dir(dir: &Path) -> Result<()> {
    fs_err::remove_dir_all(dir)?;
    Ok(fs_err::create_dir(dir)?)
}

/// Puts an older copy in place of a directory's content.
pub fn roll_back_dir(dir: &Path, older: &Path) -> Result<()> {
    wipe_dir(dir)?;
    copy_dir(older, dir)
}

/// Exchanges two directories by way of a name that is free.
pub fn swap_dirs(one: &Path, other: &Path, free: &Path) -> Result<()> {
    for (from, to) in [(one, free), (other, one), (free, other)] {
        fs_err::rename(from, to)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
