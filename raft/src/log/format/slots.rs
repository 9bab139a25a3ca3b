//! Crash-safe storage for a small record that is overwritten in place.
//!
//! The record has two checksummed slots with sequence numbers, and the newer intact slot is
//! current. The vote and the purge watermark each use a [`SlotFile`]. The durable marks in segment
//! headers use the same slot encoding, without an fsync of their own.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::crc::{crc32c, crc32c_append};
use quorumlog_runtime::env::{Files, LogFile, open_for_check};

use super::codec::{u32_at, u64_at};

/// Encoded length of a slot in bytes. The rest of its block is unused.
pub(crate) const SLOT_BYTES: usize = 64;
const CONTENT: usize = 40;
/// Size of a file block in bytes. Each slot has its own block, so a torn write or a bad block
/// damages only one slot.
pub(crate) const BLOCK: u64 = 4096;

/// Encodes a slot: magic, sequence, up to 40 bytes of content, checksum.
pub(crate) fn encode_slot(magic: u32, sequence: u64, content: &[u8; CONTENT]) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[0..4].copy_from_slice(&magic.to_le_bytes());
    slot[8..16].copy_from_slice(&sequence.to_le_bytes());
    slot[16..56].copy_from_slice(content);
    let crc = crc32c_append(crc32c(&slot[0..4]), &slot[8..]);
    slot[4..8].copy_from_slice(&crc.to_le_bytes());
    slot
}

/// Returns the sequence number and content of a slot, or `None` if the slot is damaged.
pub(crate) fn decode_slot(magic: u32, bytes: &[u8]) -> Option<(u64, [u8; CONTENT])> {
    let slot = bytes.get(..SLOT_BYTES)?;
    let crc = crc32c_append(crc32c(&slot[0..4]), &slot[8..]);
    if u32_at(slot, 0) != magic || u32_at(slot, 4) != crc {
        return None;
    }
    let content = slot[16..56].try_into().expect("forty bytes");
    Some((u64_at(slot, 8), content))
}

/// Returns the intact slot with the higher sequence number.
pub(crate) fn newest(magic: u32, first: &[u8], second: &[u8]) -> Option<(u64, [u8; CONTENT])> {
    match (decode_slot(magic, first), decode_slot(magic, second)) {
        (Some(first), Some(second)) if second.0 > first.0 => Some(second),
        (Some(first), _) => Some(first),
        (None, second) => second,
    }
}

/// A file of two slots.
pub(crate) struct SlotFile {
    file: Arc<dyn LogFile>,
    magic: u32,
    sequence: u64,
    /// The record that was last read or written.
    content: [u8; CONTENT],
}

impl SlotFile {
    /// Creates the file with `content` in both slots. The caller must fsync the directory.
    pub fn create(
        files: &dyn Files,
        path: &Path,
        magic: u32,
        content: &[u8; CONTENT],
    ) -> io::Result<SlotFile> {
        let file = files.open(path, true)?;
        file.set_len(0)?;
        file.set_len(2 * BLOCK)?;
        let mut slots = SlotFile {
            file,
            magic,
            sequence: 0,
            content: *content,
        };
        slots.save(content)?;
        Ok(slots)
    }

    /// Like [`SlotFile::create`], but atomic and durable: a crash cannot leave a partial file.
    pub fn create_atomically(
        files: &dyn Files,
        path: &Path,
        magic: u32,
        content: &[u8; CONTENT],
    ) -> io::Result<SlotFile> {
        let temporary = path.with_extension("tmp");
        let slots = SlotFile::create(files, &temporary, magic, content)?;
        files.rename(&temporary, path)?;
        path.parent().map_or(Ok(()), |dir| files.sync_dir(dir))?;
        Ok(slots)
    }

    /// Returns whether `path` still names the open file.
    pub fn is_at(&self, path: &Path) -> bool {
        self.file.len_at(path).is_ok()
    }

    /// Writes the current record to a new file at `path`, and uses that file from now on.
    pub fn restore(&mut self, files: &dyn Files, path: &Path) -> io::Result<()> {
        *self = SlotFile::create_atomically(files, path, self.magic, &self.content)?;
        Ok(())
    }

    /// Opens the file and reads the current record. Returns `Ok(None)` if both slots are damaged.
    pub fn open(
        file: Arc<dyn LogFile>,
        magic: u32,
    ) -> io::Result<Option<(SlotFile, [u8; CONTENT])>> {
        // Read from the disk, not from pages that a failed fsync left in the cache.
        file.forget_cached()?;
        let Some((sequence, content)) = read(file.as_ref(), magic)? else {
            return Ok(None);
        };
        let slots = SlotFile {
            file,
            magic,
            sequence,
            content,
        };
        Ok(Some((slots, content)))
    }

    /// Writes and fsyncs the record in one slot, then in the other. One slot is intact at all
    /// times, and afterwards either slot alone holds the record.
    pub fn save(&mut self, content: &[u8; CONTENT]) -> io::Result<()> {
        self.save_once(content)?;
        self.save_once(content)
    }

    /// Writes and fsyncs the record in the older of the file's two slots. The other slot keeps the
    /// previous record.
    pub fn save_once(&mut self, content: &[u8; CONTENT]) -> io::Result<()> {
        self.put(content)?;
        self.file.sync_data()
    }

    /// Writes the record to the older of the file's two slots, without fsync.
    pub fn put(&mut self, content: &[u8; CONTENT]) -> io::Result<()> {
        self.sequence += 1;
        self.content = *content;
        let slot = encode_slot(self.magic, self.sequence, content);
        self.file
            .write_all_at(&[&slot], (self.sequence % 2) * BLOCK)
    }
}

fn read(file: &dyn LogFile, magic: u32) -> io::Result<Option<(u64, [u8; CONTENT])>> {
    let mut first = BytesMut::new();
    let mut second = BytesMut::new();
    file.read_at(&mut first, SLOT_BYTES, 0)?;
    file.read_at(&mut second, SLOT_BYTES, BLOCK)?;
    Ok(newest(magic, &first, &second))
}

/// Returns whether both slots of a file have valid checksums, for any magic number.
pub(crate) fn are_intact(files: &dyn Files, path: &Path) -> io::Result<bool> {
    let len = BLOCK as usize + SLOT_BYTES;
    let mut bytes = BytesMut::new();
    let read = open_for_check(files, path)?.read_at(&mut bytes, len, 0)?;
    let is_intact = |slot: &[u8]| decode_slot(u32_at(slot, 0), slot).is_some();
    Ok(read == len && bytes.chunks(BLOCK as usize).all(is_intact))
}
