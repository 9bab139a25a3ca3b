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

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use quorumlog_runtime::env::{DIRECT_BLOCK, LogFile};
use quorumlog_runtime::sabotage::{self, Sabotage};

const BLOCK: u64 = DIRECT_BLOCK as u64;
/// The size of the largest single write, in bytes.
const BUFFER_BYTES: u64 = 1 << 20;

/// The direct I/O state of the active segment.
pub(super) struct DirectAppender {
    pub file: Arc<dyn LogFile>,
    /// The file offset of the last block, which is left to buffered writes. Padding can then
    /// neither extend the file nor hide that another process has truncated it.
    limit: u64,
    /// Holds an aligned buffer, which starts with the bytes of the log's last partial block.
    memory: Vec<u8>,
    /// The file offset of the end of the log, or `None` if the buffer lacks the last partial block.
    end: Option<u64>,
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
        let end = offset + buffers.iter().map(|bytes| bytes.len() as u64).sum::<u64>();
        let known_end = self.end.take();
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
