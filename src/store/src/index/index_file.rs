//! The immutable index file of a sealed segment. It locates messages by queue, key and due time.
//!
//! The file has a header and four tables (docs/internals/format.md), split into blocks with a
//! CRC32C each. A lookup reads a few blocks, and nothing stays in memory. Every non-empty queue has
//! a row, even without a message in this segment, so a binary search over the segments finds a
//! queue offset. Until the file is written, readers use the same bytes in memory.

use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quorumlog_raft::Position;
use quorumlog_runtime::crc::{crc32c, crc32c_append};
use quorumlog_runtime::env::LogFile;

use super::key_item::{KeyItem, WantedKeys};
use super::queue_item::{IndexEntry, IndexRange, QueueKey, TimerItem};

pub(crate) const SUFFIX: &str = ".index";
const MAGIC: [u8; 8] = *b"QLINDEX\n";
/// The versions at format levels 1 and 2. The later version adds the byte totals of the queues.
const VERSIONS: [u32; 2] = [1, 2];
const HEADER_BYTES: usize = 72;
pub(super) const CRC_BYTES: usize = 4;
/// Number of values per block of an index file.
pub(super) const BLOCK: usize = 256;

/// The data from which the index of a newly sealed segment is encoded.
pub(crate) struct SealedContent {
    /// Log time in ms at the segment's last entry. Retention measures age from it.
    pub sealed_ms: i64,
    /// Whether the segment belongs to format level 2 or later.
    pub has_totals: bool,
    pub queues: Vec<SealedQueue>,
    pub keys: Vec<Arc<Vec<KeyItem>>>,
    /// Pending timers, sorted by due time.
    pub timers: Vec<TimerItem>,
}

/// The part of one queue that is in a newly sealed segment.
pub(crate) struct SealedQueue {
    pub key: QueueKey,
    /// The queue's next offset at the start of the segment.
    pub first: i64,
    /// The queue's byte total at the end of the segment.
    pub end_bytes: u64,
    pub items: Vec<IndexEntry>,
}

/// The offset range of one queue in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub queue: QueueKey,
    /// Queue offset of the queue's first entry in the segment.
    pub first: i64,
    count: u32,
    /// Index of the queue's first entry in the entry table, which holds the entries of all queues.
    place: u32,
    /// The queue's byte total at the end of the segment. It is 0 in version 1.
    pub bytes: u64,
}

impl Row {
    /// Returns the queue's next offset at the end of the segment.
    pub(crate) fn end(&self) -> i64 {
        self.first + i64::from(self.count)
    }
}

/// A fixed-size table element.
pub(super) trait Value: Copy {
    const BYTES: usize = 16;
    fn put(&self, to: &mut Vec<u8>);
    fn get(from: &[u8]) -> Self;
}

/// The lengths of a row in versions 1 and 2.
const ROW_BYTES: [usize; 2] = [28, 36];

impl Value for Row {
    const BYTES: usize = ROW_BYTES[1];

    fn put(&self, to: &mut Vec<u8>) {
        to.put_u64_le(self.queue.0);
        to.put_i32_le(self.queue.1);
        to.put_i64_le(self.first);
        to.put_u32_le(self.count);
        to.put_u32_le(self.place);
        to.put_u64_le(self.bytes);
    }

    fn get(mut from: &[u8]) -> Row {
        Row {
            queue: (from.get_u64_le(), from.get_i32_le()),
            first: from.get_i64_le(),
            count: from.get_u32_le(),
            place: from.get_u32_le(),
            bytes: from.try_get_u64_le().unwrap_or(0),
        }
    }
}

impl Value for IndexEntry {
    fn put(&self, to: &mut Vec<u8>) {
        to.put_u64_le(self.position);
        to.put_u32_le(self.length);
        to.put_i32_le(self.tags);
    }

    fn get(mut from: &[u8]) -> IndexEntry {
        IndexEntry {
            position: from.get_u64_le(),
            length: from.get_u32_le(),
            tags: from.get_i32_le(),
        }
    }
}

impl Value for KeyItem {
    fn put(&self, to: &mut Vec<u8>) {
        to.put_u64_le(self.hash);
        to.put_u32_le(self.position);
        to.put_u32_le(self.stored_s);
    }

    fn get(mut from: &[u8]) -> KeyItem {
        KeyItem {
            hash: from.get_u64_le(),
            position: from.get_u32_le(),
            stored_s: from.get_u32_le(),
        }
    }
}

impl Value for TimerItem {
    fn put(&self, to: &mut Vec<u8>) {
        to.put_i64_le(self.due_ms);
        to.put_i64_le(self.offset);
    }

    fn get(mut from: &[u8]) -> TimerItem {
        TimerItem {
            due_ms: from.get_i64_le(),
            offset: from.get_i64_le(),
        }
    }
}

/// The location and length of a table in the file.
#[derive(Clone, Copy)]
pub(super) struct Table<T> {
    offset: usize,
    count: usize,
    /// The length of each value. An earlier version can lack the last fields of `T`.
    width: usize,
    of: PhantomData<T>,
}

impl<T: Value> Table<T> {
    pub(super) fn new(offset: usize, count: usize) -> Table<T> {
        Table {
            offset,
            count,
            width: T::BYTES,
            of: PhantomData,
        }
    }

    pub(super) fn blocks(self) -> usize {
        self.count.div_ceil(BLOCK)
    }

    pub(super) fn end(self) -> usize {
        self.offset + self.count * self.width + self.blocks() * CRC_BYTES
    }
}

pub(crate) fn path(dir: &Path, segment: Position) -> PathBuf {
    dir.join(format!("{segment:020}{SUFFIX}"))
}

/// Encodes an index file. The encoding is deterministic.
pub(crate) fn encode(segment: Position, end: Position, content: SealedContent) -> Bytes {
    let SealedContent {
        sealed_ms,
        has_totals,
        mut queues,
        keys: chunks,
        timers,
    } = content;
    let mut keys = Vec::with_capacity(chunks.iter().map(|chunk| chunk.len()).sum());
    chunks
        .into_iter()
        .for_each(|chunk| keys.extend_from_slice(&chunk));
    keys.sort_unstable_by_key(|key| (key.hash, key.position_in(segment)));
    queues.sort_unstable_by_key(|queue| queue.key);
    let items = queues.iter().map(|queue| queue.items.len()).sum();
    let counts = [queues.len(), items, keys.len(), timers.len()];
    let mut bytes = Vec::with_capacity(
        2 * HEADER_BYTES + 20 * queues.len() + 17 * counts.iter().sum::<usize>(),
    );
    bytes.put_slice(&MAGIC);
    let version = usize::from(has_totals);
    bytes.put_u32_le(VERSIONS[version]);
    bytes.put_u64_le(segment);
    bytes.put_u64_le(end);
    for count in counts {
        bytes
            .put_u32_le(u32::try_from(count).expect("a segment has fewer than 2^32 index entries"));
    }
    bytes.put_i64_le(sealed_ms);
    bytes.put_u64_le(keys.first().map_or(u64::MAX, |key| key.hash));
    let stored_s = keys.iter().map(|key| key.stored_s);
    bytes.put_u32_le(stored_s.clone().min().unwrap_or(u32::MAX));
    bytes.put_u32_le(stored_s.max().unwrap_or(0));
    bytes.put_u32_le(crc32c(&bytes));
    let rows = queues.iter().scan(0, |next, queue| {
        let (count, place) = (queue.items.len() as u32, *next);
        *next += count;
        Some(Row {
            queue: queue.key,
            first: queue.first,
            count,
            place,
            bytes: queue.end_bytes,
        })
    });
    put_table(&mut bytes, rows, ROW_BYTES[version]);
    let items = queues.into_iter().flat_map(|queue| queue.items);
    put_table(&mut bytes, items, IndexEntry::BYTES);
    put_table(&mut bytes, keys.into_iter(), KeyItem::BYTES);
    put_table(&mut bytes, timers.into_iter(), TimerItem::BYTES);
    bytes.into()
}

/// Appends the first `width` bytes of each value.
fn put_table<T: Value>(bytes: &mut Vec<u8>, values: impl Iterator<Item = T>, width: usize) {
    let mut values = values.peekable();
    while values.peek().is_some() {
        let start = bytes.len();
        for value in values.by_ref().take(BLOCK) {
            value.put(bytes);
            bytes.truncate(bytes.len() - (T::BYTES - width));
        }
        bytes.put_u32_le(block_crc(start, &bytes[start..]));
    }
}

/// Returns a CRC that is seeded with the block's offset, so that a misplaced block fails the check.
pub(super) fn block_crc(offset: usize, block: &[u8]) -> u32 {
    crc32c_append(offset as u32, block)
}

/// The storage that an index is read from.
pub(crate) enum Source {
    Memory(Bytes),
    File(Arc<dyn LogFile>),
}

pub(crate) fn damaged(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Source {
    /// Reads `len` bytes, and verifies them against the CRC that follows.
    pub(super) fn read(&self, offset: usize, len: usize) -> io::Result<Bytes> {
        let bytes = self.unverified(offset, len + CRC_BYTES)?;
        verify(offset, &bytes)?;
        Ok(bytes.slice(..len))
    }

    /// Reads and verifies consecutive blocks in one call. Blocks beyond the table are empty.
    pub(super) fn values<T: Value>(
        &self,
        table: Table<T>,
        blocks: Range<usize>,
    ) -> io::Result<Vec<T>> {
        let stride = BLOCK * table.width + CRC_BYTES;
        let start = table.offset + blocks.start * stride;
        let end = table.end().min(table.offset + blocks.end * stride);
        let mut values = Vec::new();
        if start < end {
            let bytes = self.unverified(start, end - start)?;
            for (number, block) in bytes.chunks(stride).enumerate() {
                let block = verify(start + number * stride, block)?;
                values.extend(block.chunks(table.width).map(T::get));
            }
        }
        Ok(values)
    }

    fn unverified(&self, offset: usize, len: usize) -> io::Result<Bytes> {
        match self {
            Source::Memory(bytes) => Ok(bytes.slice(offset..offset + len)),
            Source::File(file) => {
                let mut bytes = BytesMut::with_capacity(len);
                if file.read_at(&mut bytes, len, offset as u64)? < len {
                    return Err(damaged(&format!("the block at byte {offset} is truncated")));
                }
                Ok(bytes.freeze())
            }
        }
    }
}

/// Verifies the CRC at the end of the block at `offset`, and returns the bytes before the CRC.
fn verify(offset: usize, bytes: &[u8]) -> io::Result<&[u8]> {
    match bytes.split_last_chunk::<CRC_BYTES>() {
        Some((block, crc)) if *crc == block_crc(offset, block).to_le_bytes() => Ok(block),
        _ => Err(damaged(&format!("the block at byte {offset} is damaged"))),
    }
}

/// An open index file. Every method may block on disk I/O.
pub(crate) struct IndexFile {
    source: Source,
    segment: Position,
    pub sealed_ms: i64,
    rows: Table<Row>,
    items: Table<IndexEntry>,
    keys: Table<KeyItem>,
    timers: Table<TimerItem>,
    first_hash: u64,
    /// Range of the store times of all indexed keys, in Unix seconds.
    pub stored_s: RangeInclusive<u32>,
}

impl IndexFile {
    pub(crate) fn open(source: Source, segment: Position, end: Position) -> io::Result<IndexFile> {
        let mut header = source.read(0, HEADER_BYTES - CRC_BYTES)?;
        let (magic, number) = (header.split_to(MAGIC.len()), header.get_u32_le());
        let version = VERSIONS.iter().position(|known| *known == number);
        let Some(version) = version.filter(|_| magic == MAGIC[..]) else {
            return Err(damaged("the index file has an unsupported format"));
        };
        if (header.get_u64_le(), header.get_u64_le()) != (segment, end) {
            return Err(damaged("the index file belongs to another segment"));
        }
        let rows = Table::<Row> {
            width: ROW_BYTES[version],
            ..Table::new(HEADER_BYTES, header.get_u32_le() as usize)
        };
        let items = Table::<IndexEntry>::new(rows.end(), header.get_u32_le() as usize);
        let keys = Table::<KeyItem>::new(items.end(), header.get_u32_le() as usize);
        let timers = Table::new(keys.end(), header.get_u32_le() as usize);
        Ok(IndexFile {
            source,
            segment,
            rows,
            items,
            keys,
            timers,
            sealed_ms: header.get_i64_le(),
            first_hash: header.get_u64_le(),
            stored_s: header.get_u32_le()..=header.get_u32_le(),
        })
    }

    fn block_bytes<T: Value>(&self, table: Table<T>, block: usize) -> io::Result<Bytes> {
        match table.count.saturating_sub(block * BLOCK).min(BLOCK) {
            0 => Ok(Bytes::new()),
            count => self.source.read(
                table.offset + block * (BLOCK * table.width + CRC_BYTES),
                count * table.width,
            ),
        }
    }

    /// Reads one block. A block beyond the end of the table is empty.
    fn block<T: Value>(&self, table: Table<T>, block: usize) -> io::Result<Vec<T>> {
        let bytes = self.block_bytes(table, block)?;
        Ok(bytes.chunks(table.width).map(T::get).collect())
    }

    /// Returns the last block whose first value satisfies `before`.
    fn last_block<T: Value>(
        &self,
        table: Table<T>,
        guess: usize,
        before: impl Fn(T) -> bool,
    ) -> io::Result<Option<usize>> {
        let begins_before = |block| {
            self.block_bytes(table, block)
                .map(|bytes| before(T::get(&bytes[..table.width])))
        };
        Ok(partition_point(table.blocks(), guess, begins_before)?.checked_sub(1))
    }

    /// Verifies all blocks, and returns the length of the file.
    pub(crate) fn check(&self) -> io::Result<usize> {
        self.check_table(self.rows)?;
        self.check_table(self.items)?;
        self.check_table(self.keys)?;
        self.check_table(self.timers)?;
        Ok(self.timers.end())
    }

    fn check_table<T: Value>(&self, table: Table<T>) -> io::Result<()> {
        (0..table.blocks()).try_for_each(|block| self.block_bytes(table, block).map(drop))
    }

    /// Returns all rows, sorted by queue.
    pub(crate) fn rows(&self) -> io::Result<Vec<Row>> {
        let blocks = (0..self.rows.blocks()).map(|block| self.block(self.rows, block));
        Ok(blocks.collect::<io::Result<Vec<_>>>()?.concat())
    }

    /// Returns the row of a queue, or `None` if the queue was empty when the segment was sealed.
    /// `block` is a hint for the row's block, and is updated for the search in the next segment.
    pub(crate) fn row(&self, queue: QueueKey, block: &mut usize) -> io::Result<Option<Row>> {
        let find = |block| -> io::Result<_> {
            let rows = self.block_bytes(self.rows, block)?;
            let (count, width) = (rows.len() / self.rows.width, self.rows.width);
            let row = |at: usize| Row::get(&rows[at * width..][..width]);
            let at = partition_point(count, count / 2, |at| io::Result::Ok(row(at).queue < queue))?;
            let found = (at < count).then(|| row(at));
            Ok(found.filter(|row| row.queue == queue))
        };
        if let Some(row) = find(*block)? {
            return Ok(Some(row));
        }
        *block = self
            .last_block(self.rows, *block, |row| row.queue <= queue)?
            .unwrap_or(0);
        find(*block)
    }

    /// Returns the rows of a range of queues. `block` is a hint, as for [`IndexFile::row`].
    pub(crate) fn rows_in(
        &self,
        queues: RangeInclusive<QueueKey>,
        block: &mut usize,
    ) -> io::Result<Vec<Row>> {
        let first = *queues.start();
        let reaches =
            |rows: &[Row], queue: QueueKey| rows.last().is_some_and(|row| row.queue >= queue);
        let mut rows = self.block(self.rows, *block)?;
        let is_late = *block > 0 && rows.first().is_none_or(|row| row.queue > first);
        let is_early = *block + 1 < self.rows.blocks() && !reaches(&rows, first);
        if is_late || is_early {
            let found = self.last_block(self.rows, *block, |row| row.queue <= first)?;
            *block = found.unwrap_or(0);
            rows = self.block(self.rows, *block)?;
        }
        for next in *block + 1..self.rows.blocks() {
            if reaches(&rows, *queues.end()) {
                break;
            }
            rows.extend(self.block(self.rows, next)?);
        }
        rows.retain(|row| queues.contains(&row.queue));
        Ok(rows)
    }

    /// Returns the entry at an offset in each row, which must contain that offset. Consecutive
    /// entries in one block share a read.
    pub(crate) fn entries_at(&self, wanted: &[(Row, i64)]) -> io::Result<Vec<IndexEntry>> {
        let place = |(row, offset): &(Row, i64)| row.place as usize + (offset - row.first) as usize;
        let places: Vec<usize> = wanted.iter().map(place).collect();
        let mut entries = Vec::new();
        for together in places.chunk_by(|a, b| a / BLOCK == b / BLOCK) {
            let items = self.block(self.items, together[0] / BLOCK)?;
            for place in together {
                let item = items.get(place % BLOCK);
                entries.push(*item.ok_or_else(|| damaged("a row exceeds the entry table"))?);
            }
        }
        Ok(entries)
    }

    /// Returns the row's entries in the block that contains `offset`, or in the row's first block
    /// if `offset` precedes the row.
    pub(crate) fn run(&self, row: &Row, offset: i64) -> io::Result<IndexRange> {
        let (place, count) = (row.place as usize, row.count as usize);
        let block = (place + (offset - row.first).max(0) as usize) / BLOCK;
        let (start, end) = (place.max(block * BLOCK), place + count);
        let items = self.block_bytes(self.items, block)?;
        let items = items
            .chunks(IndexEntry::BYTES)
            .skip(start % BLOCK)
            .take(end - start);
        Ok(IndexRange {
            segment: self.segment,
            first: row.first + (start - place) as i64,
            items: items.map(IndexEntry::get).collect(),
        })
    }

    /// Reads one block of timers. A block beyond the end of the table is empty.
    pub(crate) fn timers(&self, block: usize) -> io::Result<Vec<TimerItem>> {
        self.block(self.timers, block)
    }

    /// Returns the number of blocks of the key table.
    pub(crate) fn key_blocks(&self) -> usize {
        self.keys.blocks()
    }

    /// Reads consecutive blocks of keys, which are sorted by hash.
    pub(crate) fn keys_in(&self, blocks: Range<usize>) -> io::Result<Vec<KeyItem>> {
        self.source.values(self.keys, blocks)
    }

    /// Returns up to `limit` matching keys, the newest first for each hash.
    pub(crate) fn newest_keys(
        &self,
        wanted: &WantedKeys,
        limit: usize,
    ) -> io::Result<Vec<KeyItem>> {
        let wanted_times = &wanted.stored_s;
        let mut found = Vec::new();
        if !wanted.overlaps(&self.stored_s) {
            return Ok(found);
        }
        // The overflow key, which stands for the keys beyond a message's limit, has the smallest
        // hashes, and few segments contain it.
        for hashes in wanted
            .hashes
            .iter()
            .filter(|hashes| *hashes.end() >= self.first_hash)
        {
            // Hashes are uniformly distributed, so interpolation gives a good first guess.
            let guess = (u128::from(*hashes.end()) * self.keys.blocks() as u128) >> u64::BITS;
            let mut next =
                self.last_block(self.keys, guess as usize, |key| key.hash <= *hashes.end())?;
            while let Some(block) = next {
                let keys = self.block(self.keys, block)?;
                let fitting = keys.iter().rev().filter(|key| {
                    hashes.contains(&key.hash) && wanted_times.contains(&key.stored_s)
                });
                found.extend(fitting.take(limit - found.len()));
                let more = found.len() < limit && keys[0].hash >= *hashes.start();
                next = block.checked_sub(1).filter(|_| more);
            }
        }
        Ok(found)
    }
}

/// Returns the first index in `0..len` for which `before` is false. Probes near `guess` first, and
/// then does a binary search.
pub(crate) fn partition_point<E>(
    len: usize,
    mut guess: usize,
    mut before: impl FnMut(usize) -> Result<bool, E>,
) -> Result<usize, E> {
    const GUESSES: usize = 3;
    let (mut start, mut end, mut tries) = (0, len, 0);
    while start < end {
        guess = if tries < GUESSES {
            guess.clamp(start, end - 1)
        } else {
            start.midpoint(end)
        };
        if before(guess)? {
            start = guess + 1
        } else {
            end = guess
        }
        tries += 1;
    }
    Ok(start)
}
