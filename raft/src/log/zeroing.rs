//! Decides which blocks after the end of the log are filled with zeros.
//!
//! A preallocated extent is marked as unwritten. The first write to one of its blocks changes the
//! file's metadata, so the next fsync must also commit the file system's journal. That takes further
//! round trips to the disk. With zeros ahead of the log, one such commit serves many batches.
//!
//! The log writer writes the zeros itself, between two batches, so they cannot overtake an entry.
//! An unwritten block reads as zeros too, so recovery finds the same bytes if they are lost.

use std::io;
use std::ops::Range;

use quorumlog_runtime::env::{DIRECT_BLOCK, LogFile, is_full};
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::types::NodeId;

const BLOCK: u64 = DIRECT_BLOCK as u64;
/// The usual size of one write of zeros, in bytes. It delays one batch, by the time of its transfer.
const ZEROING_BYTES: u64 = 384 << 10;
/// Zeros double the written bytes. They save time only up to this mean size of a batch, in bytes.
const SMALL_BATCH_BYTES: u64 = 64 << 10;
/// The inverse weight of the newest batch in the moving average.
const SMOOTHING: u64 = 8;

/// The progress of the zeros in one preallocated file.
#[derive(Debug)]
pub struct Zeroing {
    /// The file offset of the last block, which gets no zeros. They can then neither extend the file
    /// nor hide that another process has truncated it.
    limit: u64,
    /// The distance by which the node's ranges are shifted, so that a majority is not late together.
    phase: u64,
    /// The file offset up to which ranges have been returned.
    filled: u64,
    /// The end of the entries as a file offset, and the moving average of the batch size in bytes.
    appended: Option<(u64, u64)>,
}

impl Zeroing {
    /// Starts with a file of `len` bytes that belongs to `node`.
    pub fn new(len: u64, node: NodeId) -> Zeroing {
        Zeroing {
            limit: len.saturating_sub(1) / BLOCK * BLOCK,
            // Any eight consecutive ids differ, and neighbours are far apart.
            phase: node % 8 * 3 % 8 * (ZEROING_BYTES / 8),
            filled: 0,
            appended: None,
        }
    }

    /// Records that a batch was written to the file offsets `batch`.
    pub fn record(&mut self, batch: Range<u64>) {
        let bytes = batch.end - batch.start;
        let earlier = self.appended.map_or(bytes, |(_, mean)| mean);
        let mean = (earlier * (SMOOTHING - 1) + bytes) / SMOOTHING;
        self.appended = Some((batch.end, mean));
    }

    /// Returns the next file offsets to fill, if batches are small and few zeroed blocks are left.
    /// The range has whole blocks, follows the last batch, and is returned only once.
    pub fn next_range(&mut self) -> Option<Range<u64>> {
        let (end, mean) = self.appended?;
        let from = self.filled.max(end.next_multiple_of(BLOCK));
        let wanted = end + 2 * mean.max(BLOCK);
        let to = (wanted + self.phase).next_multiple_of(ZEROING_BYTES) - self.phase;
        let to = to.min(self.limit);
        (mean <= SMALL_BATCH_BYTES && from < wanted.min(to)).then(|| {
            self.filled = to;
            from..to
        })
    }

    /// Writes zeros to a range from [`Zeroing::next_range`], with buffered or direct I/O. Does not
    /// fsync.
    ///
    /// # Errors
    ///
    /// Returns any I/O error except that of a full disk, after which the blocks still read as zeros.
    pub fn write(file: &dyn LogFile, is_direct: bool, mut range: Range<u64>) -> io::Result<()> {
        #[repr(align(4096))]
        struct Block([u8; DIRECT_BLOCK]);
        static ZEROS: Block = Block([0; DIRECT_BLOCK]);

        if sabotage::on(Sabotage::ZerosOverEntries) {
            // Fault injection: rounds down, to the block that holds the last entry.
            range.start -= BLOCK;
        }
        let blocks = vec![&ZEROS.0[..]; ((range.end - range.start) / BLOCK) as usize];
        let written = match is_direct {
            true => file.write_all_at(&blocks, range.start),
            false => file.write_pages_at(&blocks, range.start),
        };
        match written {
            Err(error) if is_full(&error) => Ok(()),
            written => written,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u64 = 64 << 20;

    /// Appends batches of the given sizes, and returns each range with the end of the log before it.
    fn ranges(node: NodeId, sizes: impl IntoIterator<Item = u64>) -> Vec<(u64, Range<u64>)> {
        let (mut zeroing, mut end) = (Zeroing::new(LEN, node), 0);
        let append = |size| {
            zeroing.record(end..end + size);
            end += size;
            let range = zeroing.next_range();
            assert_eq!(zeroing.next_range(), None);
            Some((end, range?))
        };
        sizes.into_iter().filter_map(append).collect()
    }

    #[test]
    fn zeros_start_after_the_last_entry_and_spare_the_last_block() {
        for (end, expected) in [
            (20_000, Some(20_480..ZEROING_BYTES)),
            (20_480, Some(20_480..ZEROING_BYTES)),
            (20_481, Some(24_576..ZEROING_BYTES)),
            (ZEROING_BYTES - 1, Some(ZEROING_BYTES..2 * ZEROING_BYTES)),
            (LEN - 9_000, Some(LEN - 2 * BLOCK..LEN - BLOCK)),
            (LEN - 5_000, None),
        ] {
            let mut zeroing = Zeroing::new(LEN, 0);
            zeroing.record(end - 100..end);
            assert_eq!(zeroing.next_range(), expected, "{end}");
        }
    }

    #[test]
    fn steady_batches_find_every_block_written() {
        for size in [100, 5_000, SMALL_BATCH_BYTES] {
            let ranges = ranges(1, vec![size; ((8 << 20) / size) as usize]);
            for pair in ranges[1..].windows(2) {
                let ((_, earlier), (end, later)) = (&pair[0], &pair[1]);
                assert_eq!(*later, earlier.end..earlier.end + ZEROING_BYTES);
                assert!(end + size <= later.start, "{size}");
            }
        }
    }

    #[test]
    fn small_batches_between_large_ones_cause_no_zeros() {
        assert_eq!(ranges(1, [SMALL_BATCH_BYTES + 1; 100]), []);
        assert_eq!(ranges(1, [1 << 20, 100, 100, 100].repeat(20)), []);
        assert_eq!(ranges(1, [100].into_iter().chain([1 << 20; 20])).len(), 1);
        assert_eq!(ranges(1, [1 << 20].into_iter().chain([100; 25])).len(), 1);
    }

    #[test]
    fn seven_voters_write_their_zeros_after_different_batches() {
        let later = |node| ranges(node, [20_000; 200]).into_iter().skip(1);
        let mut ends = Vec::from_iter((1..=7).flat_map(later).map(|(end, _)| end));
        ends.sort_unstable();
        assert!(ends.len() > 40 && ends.windows(2).all(|pair| pair[0] != pair[1]));
    }
}
