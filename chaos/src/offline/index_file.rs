//! Parser for the index file of a sealed segment, which lists the segment's messages by queue and
//! by key.

use super::bytes::Fields;
use super::error::FileError;

const BLOCK_VALUES: usize = 256;

/// The index entry of one message: log position, record length and tag hash.
pub type Item = (u64, u32, i32);

/// One key of a message: the key's hash, the lower 32 bits of the message's log position, and the
/// store time in seconds.
pub type Key = (u64, u32, u32);

/// The messages of one queue in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Incarnation of the topic, which changes when the topic is deleted and created again.
    pub incarnation: u64,
    /// Queue id.
    pub queue: i32,
    /// Queue offset of the queue's first message in the segment.
    pub first: i64,
    /// The queue's messages in the segment, in offset order.
    pub items: Vec<Item>,
}

/// The content of an index file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexFile {
    /// First log position of the segment.
    pub segment: u64,
    /// End position of the segment (exclusive).
    pub end: u64,
    /// The queues that have messages in the segment.
    pub rows: Vec<Row>,
    /// The message keys, sorted by hash and position.
    pub keys: Vec<Key>,
}

pub fn parse(bytes: &[u8]) -> Result<IndexFile, FileError> {
    Blocks { bytes, at: 0 }.index().ok_or(FileError::Index)
}

struct Blocks<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Blocks<'a> {
    fn block(&mut self, len: usize) -> Option<Fields<'a>> {
        let mut fields = Fields(&self.bytes[self.at..]);
        let block = fields.take(len)?;
        let is_whole = crc32c::crc32c_append(self.at as u32, block) == fields.u32()?;
        self.at += len + 4;
        is_whole.then_some(Fields(block))
    }

    fn table<T>(
        &mut self,
        count: u32,
        len: usize,
        value: fn(&mut Fields<'_>) -> Option<T>,
    ) -> Option<Vec<T>> {
        let mut values = Vec::new();
        while values.len() < count as usize {
            let block = self.block((count as usize - values.len()).min(BLOCK_VALUES) * len)?;
            for bytes in block.0.chunks(len) {
                values.push(value(&mut Fields(bytes))?);
            }
        }
        Some(values)
    }

    fn index(&mut self) -> Option<IndexFile> {
        let mut header = self.block(68)?;
        let (magic, version) = (header.take(8)?, header.u32()?);
        let is_known = magic == b"QLINDEX\n" && matches!(version, 1 | 2);
        let (segment, end) = (header.u64()?, header.u64()?);
        let queues = self.table(header.u32()?, if version == 1 { 28 } else { 36 }, |row| {
            Some((row.u64()?, row.i32()?, row.i64()?, row.u32()?, row.u32()?))
        })?;
        let items = self.table(header.u32()?, 16, |item| {
            Some((item.u64()?, item.u32()?, item.i32()?))
        })?;
        let keys = self.table(header.u32()?, 16, |key| {
            Some((key.u64()?, key.u32()?, key.u32()?))
        })?;
        let timers = self.table(header.u32()?, 16, |timer| {
            Some((timer.i64()?, timer.i64()?))
        })?;
        let mut rows = Vec::new();
        for &(incarnation, queue, first, count, place) in queues.iter().filter(|row| row.3 > 0) {
            let items = items.get(place as usize..)?.get(..count as usize)?.to_vec();
            rows.push(Row {
                incarnation,
                queue,
                first,
                items,
            });
        }
        let fits =
            is_known && self.at == self.bytes.len() && queues.is_sorted() && timers.is_sorted();
        fits.then_some(IndexFile {
            segment,
            end,
            rows,
            keys,
        })
    }
}
