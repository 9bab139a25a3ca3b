//! The entry table of a segment: the offset of each entry and the first index of each term.
//!
//! The active segment's table is in memory. Each sealed segment has a checksummed table file, which
//! is rebuilt by scanning the segment if it is missing, damaged or stale.

use std::io;
use std::path::Path;

use bytes::BytesMut;
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::env::Files;

use super::codec::{Record, u32_at, u64_at};
use super::header::Header;
use crate::types::{EntryId, Position};

const MAGIC: &[u8; 8] = b"QLENTRIS";
const FIXED: usize = 72;
const VERSION: u32 = 1;

/// Index from entry indexes to positions within one segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    /// First log position of the segment.
    pub first: Position,
    pub first_index: u64,
    /// Log position after the segment's last entry.
    pub end: Position,
    /// Byte offset of each entry from the first position of the segment.
    offsets: Vec<u32>,
    /// Term and first index of each run of entries of one term.
    terms: Vec<(u64, u64)>,
}

impl Table {
    pub fn empty(header: &Header) -> Table {
        Table {
            first: header.first,
            first_index: header.first_index,
            end: header.first,
            offsets: Vec::new(),
            terms: Vec::new(),
        }
    }

    /// Appends the next entry. Panics if `record` does not directly follow the last entry.
    pub fn push(&mut self, record: &Record) {
        assert!(
            record.position == self.end && record.id.index == self.next_index(),
            "entry {} at {} does not follow index {} at {}",
            record.id,
            record.position,
            self.next_index(),
            self.end
        );
        let offset = u32::try_from(record.position - self.first)
            .expect("segment capacity is bounded below 4 GiB");
        self.offsets.push(offset);
        if self.terms.last().map(|(term, _)| *term) != Some(record.id.term) {
            self.terms.push((record.id.term, record.id.index));
        }
        self.end = record.end();
    }

    pub fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// Returns the index of the next entry to be appended.
    pub fn next_index(&self) -> u64 {
        self.first_index + self.offsets.len() as u64
    }

    /// Returns the total length of the segment's entries in bytes.
    pub fn used(&self) -> u64 {
        self.end - self.first
    }

    /// Returns the term and index of the segment's last entry.
    pub fn last(&self) -> Option<EntryId> {
        self.terms.last().map(|(term, _)| EntryId {
            term: *term,
            index: self.next_index() - 1,
        })
    }

    /// Returns the position of the entry at `index`, or the end position for the next index.
    pub fn position(&self, index: u64) -> Option<Position> {
        let at = usize::try_from(index.checked_sub(self.first_index)?).ok()?;
        if at == self.offsets.len() {
            return Some(self.end);
        }
        Some(self.first + u64::from(*self.offsets.get(at)?))
    }

    /// Returns the last entry of each term among the indexes `from..=to`, oldest first.
    pub fn last_of_terms(&self, from: u64, to: u64) -> Vec<EntryId> {
        let mut found = Vec::new();
        for (at, (term, first)) in self.terms.iter().enumerate() {
            let next = self
                .terms
                .get(at + 1)
                .map_or(self.next_index(), |(_, next)| *next);
            let last = (next - 1).min(to);
            if *first <= to && last >= from {
                found.push(EntryId {
                    term: *term,
                    index: last,
                });
            }
        }
        found
    }

    /// Removes every entry after index `last`, which must be in the table.
    pub fn truncate_after(&mut self, last: u64) {
        let keep = usize::try_from(last + 1 - self.first_index).expect("index is in the table");
        self.end = self.position(last + 1).expect("index is in the table");
        self.offsets.truncate(keep);
        self.terms.retain(|(_, first)| *first <= last);
    }

    fn encode(&self) -> Vec<u8> {
        let last = self.last().unwrap_or_default();
        let mut bytes = vec![0; FIXED];
        bytes[0..8].copy_from_slice(MAGIC);
        bytes[8..12].copy_from_slice(&VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.first_index.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.end.to_le_bytes());
        bytes[40..48].copy_from_slice(&last.term.to_le_bytes());
        bytes[48..56].copy_from_slice(&(self.offsets.len() as u64).to_le_bytes());
        bytes[56..64].copy_from_slice(&(self.terms.len() as u64).to_le_bytes());
        for offset in &self.offsets {
            bytes.extend_from_slice(&offset.to_le_bytes());
        }
        for (term, first) in &self.terms {
            bytes.extend_from_slice(&term.to_le_bytes());
            bytes.extend_from_slice(&first.to_le_bytes());
        }
        let crc = crc32c(&bytes[16..]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Table> {
        if bytes.len() < FIXED
            || &bytes[0..8] != MAGIC
            || u32_at(bytes, 8) != VERSION
            || u32_at(bytes, 12) != crc32c(&bytes[16..])
        {
            return None;
        }
        let count = usize::try_from(u64_at(bytes, 48)).ok()?;
        let runs = usize::try_from(u64_at(bytes, 56)).ok()?;
        let body = count.checked_mul(4)?.checked_add(runs.checked_mul(16)?)?;
        if bytes.len() != FIXED.checked_add(body)? {
            return None;
        }
        let (offsets, terms) = bytes[FIXED..].split_at(count * 4);
        Some(Table {
            first: u64_at(bytes, 16),
            first_index: u64_at(bytes, 24),
            end: u64_at(bytes, 32),
            offsets: offsets
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(u32::from_le_bytes)
                .collect(),
            terms: terms
                .as_chunks::<16>()
                .0
                .iter()
                .map(|run| (u64_at(run, 0), u64_at(run, 8)))
                .collect(),
        })
    }

    /// Writes the table file without fsync. A torn file is detected and rebuilt later.
    pub fn write(&self, files: &dyn Files, path: &Path) -> io::Result<()> {
        let temporary = path.with_extension("entries.tmp");
        let file = files.open(&temporary, true)?;
        file.set_len(0)?;
        file.write_all_at(&[&self.encode()], 0)?;
        files.rename(&temporary, path)
    }

    /// Reads the table file of the segment with `header`, which is followed by `next`. Returns
    /// `Ok(None)` if the file is missing, damaged or stale.
    pub fn read(
        files: &dyn Files,
        path: &Path,
        header: &Header,
        next: &Header,
    ) -> io::Result<Option<Table>> {
        if !files.exists(path)? {
            return Ok(None);
        }
        let file = files.open_read_only(path)?;
        let len = usize::try_from(file.len()?).unwrap_or(usize::MAX);
        // A valid table is smaller than its segment: it needs at most 20 bytes per entry.
        if len as u64 > FIXED as u64 + header.capacity {
            return Ok(None);
        }
        let mut bytes = BytesMut::with_capacity(len);
        file.read_at(&mut bytes, len, 0)?;
        Ok(Table::decode(&bytes).filter(|table| table.fits(header, next)))
    }

    /// Returns whether this table describes the sealed segment between `header` and `next`.
    pub fn fits(&self, header: &Header, next: &Header) -> bool {
        self.first == header.first
            && self.first_index == header.first_index
            && self.end == next.first
            && self.next_index() == next.first_index
            && self.last() == next.prev
            && self.offsets.is_sorted_by(|before, after| before < after)
            && self.offsets.first() == Some(&0)
            && self
                .offsets
                .last()
                .is_some_and(|last| u64::from(*last) < self.used())
            && self.terms.is_sorted_by(|before, after| before < after)
            && self.terms.first().map(|(_, first)| *first) == Some(self.first_index)
    }
}
