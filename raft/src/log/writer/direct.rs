//! Appends with direct I/O (`O_DIRECT`), which saves the page cache's allocation and writeback.
//!
//! # Partial blocks
//!
//! Direct I/O writes whole blocks. An append therefore starts at the block that holds the end of
//! the log, repeats the bytes that this block already has, and pads its last block with zeros.
//!
//! This assumes that after a power loss each 512-byte sector is wholly old or wholly new, in any
//! combination. Both versions of a sector have the same durable bytes, so no combination changes a
//! durable entry. Buffered I/O needs the same assumption, because the kernel writes whole pages.
//!
//! # Zeroing
//!
//! A preallocated extent is marked as unwritten. The first write to it changes the file's metadata,
//! which the next fsync must write as well. While batches are small, the writer fills the blocks
//! after the end of the log with zeros, so that one metadata write serves many batches. The writer
//! does that itself, between two batches, so zeros can never overtake entries.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::BytesMut;

use crate::env::{DIRECT_BLOCK, LogFile, is_full};
use crate::sabotage::{self, Sabotage};
use crate::timeline::{Timeline, Work};

const BLOCK: u64 = DIRECT_BLOCK as u64;
/// The size of the largest single write, in bytes.
const BUFFER_BYTES: u64 = 1 << 20;
/// The size of one write of zeros, in bytes. It delays at most one batch, by the time of the write.
const ZEROING_BYTES: u64 = 256 << 10;
/// Zeroing doubles the bytes written. It saves time only for appends of up to this many bytes.
const SMALL_APPEND_BYTES: u64 = 16 << 10;

/// The direct I/O state of the active segment.
pub(super) struct DirectAppender {
    file: Arc<dyn LogFile>,
    /// The file offset of the last block, which is left to buffered writes. Padding can then
    /// neither extend the file nor hide that another process has truncated it.
    limit: u64,
    /// Holds an aligned buffer, which starts with the bytes of the log's last partial block.
    memory: Vec<u8>,
    /// The file offset of the end of the log, or `None` if the buffer lacks the last partial block.
    end: Option<u64>,
    /// The file offset up to which the blocks have been written, with entries or with zeros.
    filled: u64,
    /// The size of the latest append, in bytes.
    last_bytes: u64,
}

/// Returns the range to fill with zeros after an append of `last_bytes` that ended at offset `end`.
fn zeroing(end: u64, last_bytes: u64, filled: u64, limit: u64) -> Option<Range<u64>> {
    let from = filled.max(end.next_multiple_of(BLOCK));
    let to = limit.min(from + ZEROING_BYTES);
    let is_needed = from - end < 2 * last_bytes.max(BLOCK);
    (last_bytes <= SMALL_APPEND_BYTES && is_needed && from < to).then_some(from..to)
}

/// Returns the part of `memory` that starts at an aligned address.
fn aligned(memory: &mut [u8]) -> &mut [u8] {
    let start = memory.as_ptr().addr().wrapping_neg() % DIRECT_BLOCK;
    let len = memory.len() - DIRECT_BLOCK;
    &mut memory[start..start + len]
}

impl DirectAppender {
    /// Wraps `file`, a handle for direct I/O on a file of `len` bytes.
    pub fn new(file: Arc<dyn LogFile>, len: u64) -> DirectAppender {
        let limit = len.saturating_sub(1) / BLOCK * BLOCK;
        DirectAppender {
            file,
            limit,
            memory: vec![0; (limit.clamp(BLOCK, BUFFER_BYTES) + BLOCK) as usize],
            end: None,
            filled: 0,
            last_bytes: 0,
        }
    }

    /// Writes `buffers` at `offset`, which is the end of the log. `buffered` is an ordinary handle
    /// of the same file. Does not fsync.
    pub fn append(
        &mut self,
        buffered: &dyn LogFile,
        buffers: &[&[u8]],
        offset: u64,
    ) -> io::Result<()> {
        self.last_bytes = buffers.iter().map(|bytes| bytes.len() as u64).sum();
        let (end, known_end) = (offset + self.last_bytes, self.end.take());
        if end > self.limit {
            return buffered.write_all_at(buffers, offset);
        }
        let buffer = aligned(&mut self.memory);
        let (mut at, mut used) = (offset - offset % BLOCK, (offset % BLOCK) as usize);
        // Fault injection: rewrites a partial block without reading its durable bytes.
        if known_end != Some(offset) && !sabotage::on(Sabotage::PartialBlockUnread) {
            read_exactly(buffered, &mut buffer[..used], at)?;
        }
        for mut bytes in buffers.iter().copied() {
            while let Some((part, rest)) = bytes.split_at_checked(buffer.len() - used) {
                buffer[used..].copy_from_slice(part);
                self.file.write_all_at(&[buffer], at)?;
                (at, used, bytes) = (at + buffer.len() as u64, 0, rest);
            }
            buffer[used..used + bytes.len()].copy_from_slice(bytes);
            used += bytes.len();
        }
        if used > 0 {
            let padded = used.next_multiple_of(DIRECT_BLOCK);
            buffer[used..padded].fill(0);
            self.file.write_all_at(&[&buffer[..padded]], at)?;
            buffer.copy_within(used - used % DIRECT_BLOCK..used, 0);
        }
        self.end = Some(end);
        Ok(())
    }

    /// Discards the copy of the last partial block. Must be called after any other write to the
    /// file's entries.
    pub fn invalidate(&mut self) {
        self.end = None;
    }

    /// Fills the next blocks with zeros, if batches are small and few zeroed blocks are left.
    pub fn zero_ahead(&mut self, timeline: &Timeline) -> io::Result<()> {
        let due = |end| zeroing(end, self.last_bytes, self.filled, self.limit);
        let Some(mut range) = self.end.and_then(due) else {
            return Ok(());
        };
        let _work = timeline.begin(Work::Zeroing);
        self.filled = range.end;
        let zeros = &mut aligned(&mut self.memory)[DIRECT_BLOCK..];
        let zeros = &mut zeros[..(range.end - range.start) as usize];
        zeros.fill(0);
        if sabotage::on(Sabotage::ZerosOverEntries) {
            // Fault injection: rounds down, to the block that holds the last entry.
            range.start -= BLOCK;
        }
        match self.file.write_all_at(&[zeros], range.start) {
            // The blocks read as zeros with or without this write.
            Err(error) if is_full(&error) => Ok(()),
            written => written,
        }
    }
}

fn read_exactly(file: &dyn LogFile, into: &mut [u8], offset: u64) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    if file.read_at(&mut bytes, into.len(), offset)? < into.len() {
        return Err(io::Error::other(
            "the active segment was truncated while in use",
        ));
    }
    into.copy_from_slice(&bytes);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_start_after_the_last_entry_and_stay_within_the_limit() {
        const LIMIT: u64 = 1 << 20;
        let from = |start| Some(start..start + ZEROING_BYTES);
        for (end, last_bytes, filled, expected) in [
            (20_000, 100, 0, from(20_480)),
            (20_480, 100, 0, from(20_480)),
            (20_481, 100, 20_480, from(24_576)),
            (20_000, 100, 24_576, from(24_576)),
            (20_000, 100, 28_672, None),
            (20_000, 5_000, 28_672, from(28_672)),
            (60_000, SMALL_APPEND_BYTES + 1, 0, None),
            (LIMIT - 5_000, 100, 0, Some(LIMIT - BLOCK..LIMIT)),
            (LIMIT - 1, 100, 0, None),
        ] {
            assert_eq!(zeroing(end, last_bytes, filled, LIMIT), expected, "{end}");
        }
    }
}
