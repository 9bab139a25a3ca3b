//! The immutable run file, which maps key hashes to the segments of a *run* that contain them. A
//! run is a sequence of consecutive sealed segments.
//!
//! The file is a static B-tree with three levels (docs/internals/format.md): sorted *rows*, the
//! first row of each block as its *fence*, and the first fence of each block as the *root*. Only
//! the root stays in memory, so a lookup takes two reads.

use std::io;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use quorumlog_raft::Position;
use quorumlog_runtime::env::LogFile;

use super::index_file::{BLOCK, CRC_BYTES, Source, Table, Value, block_crc, damaged};

pub(crate) const SUFFIX: &str = ".run";
const MAGIC: [u8; 8] = *b"QLKRUN1\n";
const HEADER_BYTES: usize = 40;
/// The bits of a row that hold the number of the segment instead of the hash.
const NUMBER_BITS: u64 = 0xFF;
/// Maximum number of segments in a run.
pub(crate) const MEMBERS_MAX: usize = NUMBER_BITS as usize + 1;
/// Number of values of the summary table that describe one segment.
const MEMBER_VALUES: usize = 4;
/// Maximum number of blocks that a lookup reads from one table.
const BLOCKS_MAX: usize = 32;

impl Value for u64 {
    const BYTES: usize = 8;

    fn put(&self, to: &mut Vec<u8>) {
        to.put_u64_le(*self);
    }

    fn get(mut from: &[u8]) -> u64 {
        from.get_u64_le()
    }
}

/// Returns the row which states that the segment with this number contains `hash`.
pub(crate) fn row(hash: u64, number: usize) -> u64 {
    (hash & !NUMBER_BITS) | number as u64
}

/// Returns the number of a row's segment within its run.
pub(crate) fn number_of(row: u64) -> usize {
    (row & NUMBER_BITS) as usize
}

/// One segment of a run.
pub(crate) struct Member {
    pub first: Position,
    pub end: Position,
    /// Range of the store times of the segment's keys, in Unix seconds.
    pub stored_s: RangeInclusive<u32>,
}

/// The part of the log that a run file describes.
pub(crate) struct Coverage {
    /// The segments, oldest first. The list is not empty.
    pub members: Vec<Member>,
    /// The position from which the file has all keys. Retention deleted any earlier members while
    /// the file was written.
    pub first: Position,
    /// A hash of the log bytes around the end of the run.
    pub fingerprint: u64,
}

impl Coverage {
    pub(crate) fn positions(&self) -> Range<Position> {
        self.first..self.members[self.members.len() - 1].end
    }

    /// Returns the number of the member that starts at `first`.
    pub(crate) fn number_at(&self, first: Position) -> Option<usize> {
        let members = &self.members;
        members
            .binary_search_by_key(&first, |member| member.first)
            .ok()
    }

    pub(crate) fn file_name(&self) -> String {
        let (first, end) = (self.members[0].first, self.positions().end);
        format!("{first:020}-{end:020}{SUFFIX}")
    }
}

/// The part of a run file that stays in memory.
pub(crate) struct Run {
    pub coverage: Coverage,
    rows: Table<u64>,
    fences: Table<u64>,
    root: Vec<u64>,
}

impl Run {
    /// Reads the header and the summary. Blocks on disk I/O.
    pub(crate) fn read(source: &Source) -> io::Result<Run> {
        let mut header = source.read(0, HEADER_BYTES - CRC_BYTES)?;
        if header.split_to(MAGIC.len()) != MAGIC[..] {
            return Err(damaged("the run file has an unsupported format"));
        }
        let first = header.get_u64_le();
        let fingerprint = header.get_u64_le();
        let rows = Table::<u64>::new(HEADER_BYTES, header.get_u64_le() as usize);
        let count = header.get_u32_le() as usize;
        if !(1..=MEMBERS_MAX).contains(&count) {
            return Err(damaged("the run file has an invalid number of segments"));
        }
        let fences = Table::<u64>::new(rows.end(), rows.blocks());
        let summary = Table::<u64>::new(fences.end(), count * MEMBER_VALUES + fences.blocks());
        let mut values = source.values(summary, 0..summary.blocks())?;
        let root = values.split_off(count * MEMBER_VALUES);
        let members = values.chunks(MEMBER_VALUES).map(|member| Member {
            first: member[0],
            end: member[1],
            stored_s: member[2] as u32..=member[3] as u32,
        });
        let coverage = Coverage {
            members: members.collect(),
            first,
            fingerprint,
        };
        Ok(Run {
            coverage,
            rows,
            fences,
            root,
        })
    }

    /// Returns the numbers of the members that may contain one of `hashes`. Blocks on disk I/O.
    pub(crate) fn members_with(
        &self,
        source: &Source,
        hashes: &RangeInclusive<u64>,
    ) -> io::Result<Vec<usize>> {
        let wanted = row(*hashes.start(), 0)..=row(*hashes.end(), MEMBERS_MAX - 1);
        // `values` is a part of one level, and `skipped` is the number of values before that part.
        let mut values = self.root.clone();
        let mut skipped = 0;
        for table in [self.fences, self.rows] {
            let below = values.partition_point(|first| first <= wanted.start());
            let start = skipped + below.saturating_sub(1);
            let end = skipped + values.partition_point(|first| first <= wanted.end());
            if end - start > BLOCKS_MAX {
                // A key with this many rows is frequent, so the search will end soon.
                return Ok((0..self.coverage.members.len()).collect());
            }
            values = source.values(table, start..end)?;
            skipped = start * BLOCK;
        }
        values.retain(|value| wanted.contains(value));
        Ok(values.into_iter().map(number_of).collect())
    }
}

/// Incremental writer of a run file. After an error, the caller must discard the file.
pub(crate) struct RunWriter {
    file: Arc<dyn LogFile>,
    /// The file offset of the next block.
    offset: usize,
    unwritten: Vec<u64>,
    fences: Vec<u64>,
    count: usize,
    last: Option<u64>,
}

impl RunWriter {
    pub(crate) fn new(file: Arc<dyn LogFile>) -> RunWriter {
        RunWriter {
            file,
            offset: HEADER_BYTES,
            unwritten: Vec::new(),
            fences: Vec::new(),
            count: 0,
            last: None,
        }
    }

    /// Adds a row, unless it repeats the previous row. Rows must be added in ascending order.
    pub(crate) fn push(&mut self, row: u64) {
        debug_assert!(self.last <= Some(row), "the rows are not sorted");
        if self.last.replace(row) == Some(row) {
            return;
        }
        if self.count.is_multiple_of(BLOCK) {
            self.fences.push(row);
        }
        self.count += 1;
        self.unwritten.push(row);
    }

    /// Writes and fsyncs the full blocks. One large fsync at the end would delay the log writer.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let full = self.unwritten.len() / BLOCK * BLOCK;
        if full == 0 {
            return Ok(());
        }
        let rows: Vec<u64> = self.unwritten.drain(..full).collect();
        self.append(&rows)?;
        self.file.sync_data()
    }

    /// Completes and fsyncs the file.
    pub(crate) fn finish(mut self, coverage: &Coverage) -> io::Result<()> {
        let rows = std::mem::take(&mut self.unwritten);
        let fences = std::mem::take(&mut self.fences);
        let mut summary: Vec<u64> = Vec::new();
        for member in &coverage.members {
            summary.extend([member.first, member.end]);
            summary.extend([*member.stored_s.start(), *member.stored_s.end()].map(u64::from));
        }
        summary.extend(fences.iter().step_by(BLOCK));
        for values in [rows, fences, summary] {
            self.append(&values)?;
        }
        let mut header = MAGIC.to_vec();
        header.put_u64_le(coverage.first);
        header.put_u64_le(coverage.fingerprint);
        header.put_u64_le(self.count as u64);
        header.put_u32_le(coverage.members.len() as u32);
        header.put_u32_le(block_crc(0, &header));
        self.file.write_all_at(&[&header], 0)?;
        self.file.sync_data()
    }

    fn append(&mut self, values: &[u64]) -> io::Result<()> {
        if values.is_empty() {
            return Ok(());
        }
        let mut bytes: Vec<u8> = Vec::new();
        for block in values.chunks(BLOCK) {
            let start = bytes.len();
            block.iter().for_each(|value| Value::put(value, &mut bytes));
            bytes.put_u32_le(block_crc(self.offset + start, &bytes[start..]));
        }
        self.file.write_all_at(&[&bytes], self.offset as u64)?;
        self.offset += bytes.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quorumlog_runtime::env::Files;
    use quorumlog_runtime::env::faulty::FaultyFiles;

    use super::*;

    #[test]
    fn a_lookup_takes_two_reads_also_at_the_boundaries_of_blocks() {
        let files = FaultyFiles::default();
        let file = files.open(Path::new("/run"), true).unwrap();
        let mut writer = RunWriter::new(file.clone());
        for key in 1..=22_000_u64 {
            for number in [0, 1, 1, 3] {
                writer.push(row(key << 32, number));
            }
            if key.is_multiple_of(5_000) {
                writer.flush().unwrap();
            }
        }
        let members = (0..4).map(|first| Member {
            first,
            end: first + 1,
            stored_s: 0..=9,
        });
        let coverage = Coverage {
            members: members.collect(),
            first: 0,
            fingerprint: 7,
        };
        writer.finish(&coverage).unwrap();
        let source = Source::File(file);
        let run = Run::read(&source).unwrap();
        assert_eq!(run.root.len(), 2);
        let find = |hash: u64| run.members_with(&source, &(hash..=hash)).unwrap();
        // The rows of 86 span two blocks, and those of 21,846 also two blocks of fences.
        for key in [1_u64, 86, 256, 257, 21_845, 21_846, 21_847, 22_000] {
            let before = files.read_calls();
            assert_eq!(find(key << 32), [0, 1, 3], "{key}");
            assert_eq!(files.read_calls() - before, 2);
            assert!(find((key << 32) + 256).is_empty());
        }
        assert!(find(0).is_empty());
        assert!(find(u64::MAX).is_empty());
        assert_eq!(
            run.members_with(&source, &(0..=u64::MAX)).unwrap(),
            [0, 1, 2, 3]
        );
    }

    #[test]
    fn the_suffix_and_the_magic_number_are_frozen() {
        assert_eq!(SUFFIX, ".run");
        assert_eq!(&MAGIC, b"QLKRUN1\n");
    }
}
