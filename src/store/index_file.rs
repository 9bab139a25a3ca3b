//! The immutable index file beside each sealed segment: the places of its messages, by queue and by key.
//!
//! Layout (numbers little endian): header of 52 bytes; the directory, a row per queue; the items of each
//! row in blocks of up to 1,024, each with a CRC32C behind it; the keys, sorted by hash, and the timers, sorted
//! by due time, in blocks alike; a CRC32C of
//! everything before as the last four bytes. The directory stays in memory, blocks are read when needed. A file can
//! always be made again from the log.

use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use quorumlog_raft::Position;
use quorumlog_raft::env::{Files, LogFile};

use super::files::{Fields, read_file, replace_file};
use super::key_item::{KeyItem, WantedKeys};
use super::queue_item::{Item, TimerItem};

const MAGIC: [u8; 8] = *b"QLINDEX\n";
/// 2: with the keys; 3: and the timers.
const VERSION: u32 = 3;
/// Magic, version, rows, directory bytes (u64), first and end position of the segment, keys, timers, CRC.
const HEADER_BYTES: usize = 52;
const HEADER_CHECKED_BYTES: usize = 48;
/// Of a message's place, of a key, and of a timer.
const ITEM_BYTES: usize = 16;
const CRC_BYTES: usize = 4;
/// Items of a block: 16 KiB are read at once.
pub(super) const BLOCK_ITEMS: usize = 1024;
const BLOCK_BYTES: usize = BLOCK_ITEMS * ITEM_BYTES + CRC_BYTES;

/// The items of one queue in a segment that was just sealed.
#[derive(Clone)]
pub(super) struct SealedRun {
    pub topic: Arc<str>,
    pub incarnation: u64,
    pub queue: i32,
    /// Queue offset of the first item.
    pub first: i64,
    /// At least one.
    pub items: Arc<Vec<Item>>,
}

/// What the index of a segment that was just sealed is made of.
pub(super) struct SealedContent {
    /// Sorted by topic and queue.
    pub runs: Vec<SealedRun>,
    /// In the order of the log.
    pub keys: Vec<Arc<Vec<KeyItem>>>,
    /// Sorted.
    pub timers: Arc<Vec<TimerItem>>,
}

/// Where the items of one queue are in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub topic: Arc<str>,
    pub incarnation: u64,
    pub queue: i32,
    pub first: i64,
    pub count: usize,
    /// Position of the first item.
    pub first_position: Position,
    /// Of the row's first block, in the file.
    offset: u64,
}

/// Why an index file is of no use. Making it again from the log helps.
#[derive(Debug, thiserror::Error)]
pub(super) enum IndexError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("{path}: {what}")]
    Damaged { path: PathBuf, what: &'static str },
}

/// An index file whose directory is in memory.
#[derive(Debug)]
pub(super) struct IndexFile {
    path: PathBuf,
    /// First position of the segment.
    pub segment: Position,
    /// Sorted by topic and queue.
    pub rows: Vec<Row>,
    keys: KeyRows,
    /// How many follow the keys.
    pub timers: usize,
}

/// Where the keys are in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyRows {
    count: usize,
    offset: u64,
    first_hash: u64,
    /// When the first and the last of their messages were stored.
    stored_s: RangeInclusive<u32>,
}

pub(super) fn index_path(dir: &Path, segment: Position) -> PathBuf {
    dir.join(format!("{segment:020}.index"))
}

/// Writes the index of a sealed segment. The new name need not be durable: a missing file is made again.
pub(super) fn write(
    files: &dyn Files,
    dir: &Path,
    segment: Position,
    end: Position,
    content: &SealedContent,
) -> Result<IndexFile, IndexError> {
    let path = index_path(dir, segment);
    let (bytes, rows, keys) = encode(segment, end, content);
    replace_file(files, &path, &[&bytes]).map_err(|source| IndexError::Io {
        path: path.clone(),
        source,
    })?;
    Ok(IndexFile {
        path,
        segment,
        rows,
        keys,
        timers: content.timers.len(),
    })
}

/// The bytes of an index file: the same for the same content.
fn encode(
    segment: Position,
    end: Position,
    content: &SealedContent,
) -> (Vec<u8>, Vec<Row>, KeyRows) {
    let SealedContent { runs, keys, timers } = content;
    let mut keys: Vec<KeyItem> = keys
        .iter()
        .flat_map(|chunk| chunk.iter().copied())
        .collect();
    keys.sort_unstable_by_key(|key| (key.hash, key.position_in(segment)));
    const ROW_FIXED_BYTES: usize = 2 + 8 + 4 + 8 + 4 + 8 + 8;
    let directory_bytes: usize = runs
        .iter()
        .map(|run| ROW_FIXED_BYTES + run.topic.len())
        .sum();
    let mut offset = (HEADER_BYTES + directory_bytes) as u64;
    let mut bytes = Vec::with_capacity(offset as usize);
    bytes.put_slice(&MAGIC);
    bytes.put_u32_le(VERSION);
    bytes.put_u32_le(runs.len() as u32);
    bytes.put_u64_le(directory_bytes as u64);
    bytes.put_u64_le(segment);
    bytes.put_u64_le(end);
    bytes.put_u32_le(u32::try_from(keys.len()).expect("a segment holds fewer keys"));
    bytes.put_u32_le(u32::try_from(timers.len()).expect("a segment holds fewer timers"));
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    let mut rows = Vec::with_capacity(runs.len());
    for run in runs {
        let row = Row {
            topic: run.topic.clone(),
            incarnation: run.incarnation,
            queue: run.queue,
            first: run.first,
            count: run.items.len(),
            first_position: run.items[0].position,
            offset,
        };
        bytes.put_u16_le(u16::try_from(row.topic.len()).expect("a topic in a record is shorter"));
        bytes.put_slice(row.topic.as_bytes());
        bytes.put_u64_le(row.incarnation);
        bytes.put_i32_le(row.queue);
        bytes.put_i64_le(row.first);
        bytes.put_u32_le(u32::try_from(row.count).expect("a segment holds fewer messages"));
        bytes.put_u64_le(row.first_position);
        bytes.put_u64_le(row.offset);
        offset += row_bytes(row.count);
        rows.push(row);
    }
    for run in runs {
        put_blocks(&mut bytes, &run.items, |bytes, item| {
            bytes.put_u64_le(item.position);
            bytes.put_u32_le(item.length);
            bytes.put_i32_le(item.tags);
        });
    }
    put_blocks(&mut bytes, &keys, |bytes, key| {
        bytes.put_u64_le(key.hash);
        bytes.put_u32_le(key.position);
        bytes.put_u32_le(key.stored_s);
    });
    put_blocks(&mut bytes, timers, |bytes, timer| {
        bytes.put_i64_le(timer.due_ms);
        bytes.put_i64_le(timer.offset);
    });
    bytes.put_u32_le(crc32c::crc32c(&bytes));
    let keys = KeyRows::of(&keys, offset);
    (bytes, rows, keys)
}

fn put_blocks<T>(bytes: &mut Vec<u8>, items: &[T], put: impl Fn(&mut Vec<u8>, &T)) {
    for block in items.chunks(BLOCK_ITEMS) {
        let start = bytes.len();
        for item in block {
            put(bytes, item);
        }
        bytes.put_u32_le(crc32c::crc32c(&bytes[start..]));
    }
}

impl KeyRows {
    fn of(keys: &[KeyItem], offset: u64) -> KeyRows {
        let none = (u32::MAX, 0);
        let (first, last) = keys.iter().fold(none, |(first, last), key| {
            (first.min(key.stored_s), last.max(key.stored_s))
        });
        KeyRows {
            count: keys.len(),
            offset,
            first_hash: keys.first().map_or(u64::MAX, |key| key.hash),
            stored_s: first..=last,
        }
    }
}

/// Bytes of the blocks of a row.
fn row_bytes(count: usize) -> u64 {
    (count * ITEM_BYTES + count.div_ceil(BLOCK_ITEMS) * CRC_BYTES) as u64
}

/// Removes the index files of segments from `first` on: they are not sealed, or not there, and what will be sealed may have
/// other messages at the same places.
pub(super) fn remove_from(files: &dyn Files, dir: &Path, first: Position) -> std::io::Result<()> {
    for name in files.list(dir)? {
        let segment = name
            .strip_suffix(".index")
            .and_then(|name| name.parse().ok());
        if segment.is_some_and(|segment: Position| segment >= first) {
            files.remove(&dir.join(name))?;
        }
    }
    Ok(())
}

/// Opens the index of a sealed segment with these bounds, checking the whole file.
pub(super) fn load(
    files: &dyn Files,
    dir: &Path,
    segment: Position,
    end: Position,
) -> Result<IndexFile, IndexError> {
    let path = index_path(dir, segment);
    let bytes = read_file(files, &path).map_err(|source| IndexError::Io {
        path: path.clone(),
        source,
    })?;
    match parse(&bytes, segment, end) {
        Ok((rows, keys, timers)) => Ok(IndexFile {
            path,
            segment,
            rows,
            keys,
            timers,
        }),
        Err(what) => Err(IndexError::Damaged { path, what }),
    }
}

fn parse(
    bytes: &[u8],
    segment: Position,
    end: Position,
) -> Result<(Vec<Row>, KeyRows, usize), &'static str> {
    const SHORT: &str = "cut short";
    let (checked, crc) = bytes.split_last_chunk::<CRC_BYTES>().ok_or(SHORT)?;
    let mut header = Fields(checked);
    if header.array() != Some(MAGIC) {
        return Err("not an index file");
    }
    if header.u32() != Some(VERSION) {
        return Err("a version that this program does not know");
    }
    if crc32c::crc32c(checked) != u32::from_le_bytes(*crc) {
        return Err("the CRC of the file is wrong");
    }
    let count = header.u32().ok_or(SHORT)?;
    let directory_bytes = header.u64().ok_or(SHORT)?;
    if (header.u64(), header.u64()) != (Some(segment), Some(end)) {
        return Err("made for another segment");
    }
    let key_count = header.u32().ok_or(SHORT)? as usize;
    let timers = header.u32().ok_or(SHORT)? as usize;
    let header_crc = header.u32().ok_or(SHORT)?;
    if header_crc != crc32c::crc32c(&checked[..HEADER_CHECKED_BYTES]) {
        return Err("the CRC of the header is wrong");
    }
    let mut offset = HEADER_BYTES as u64 + directory_bytes;
    let mut rows = Vec::new();
    for _ in 0..count {
        let row = parse_row(&mut header).ok_or("a row of the directory is cut short")?;
        if row.count == 0 || row.offset != offset {
            return Err("a row of the directory is out of place");
        }
        offset += row_bytes(row.count);
        rows.push(row);
    }
    let keys_end = offset + row_bytes(key_count);
    if keys_end + row_bytes(timers) != checked.len() as u64 {
        return Err("the directory does not fit the file");
    }
    let mut keys = Vec::with_capacity(key_count);
    for block in checked[offset as usize..keys_end as usize].chunks(BLOCK_BYTES) {
        let count = (key_count - keys.len()).min(BLOCK_ITEMS);
        keys.extend(parse_block(block, count, parse_key).ok_or("a block of keys is damaged")?);
    }
    Ok((rows, KeyRows::of(&keys, offset), timers))
}

fn parse_row(fields: &mut Fields<'_>) -> Option<Row> {
    let name = fields.u16()? as usize;
    Some(Row {
        topic: Arc::from(std::str::from_utf8(fields.take(name)?).ok()?),
        incarnation: fields.u64()?,
        queue: fields.i32()?,
        first: fields.i64()?,
        count: fields.u32()? as usize,
        first_position: fields.u64()?,
        offset: fields.u64()?,
    })
}

impl IndexFile {
    /// Reads a block of a row. May wait for the disk.
    pub(super) fn read_block(
        &self,
        files: &dyn Files,
        row: usize,
        block: usize,
    ) -> Result<Vec<Item>, IndexError> {
        let row = &self.rows[row];
        let file = self.open(files)?;
        self.read(&*file, (row.offset, row.count), block, parse_item)
    }

    /// Reads a block of the timers; nothing behind the last one. May wait for the disk.
    pub(super) fn read_timers(
        &self,
        files: &dyn Files,
        block: usize,
    ) -> Result<Vec<TimerItem>, IndexError> {
        if block * BLOCK_ITEMS >= self.timers {
            return Ok(Vec::new());
        }
        let place = (self.keys.offset + row_bytes(self.keys.count), self.timers);
        self.read(&*self.open(files)?, place, block, |fields| {
            Some(TimerItem {
                due_ms: fields.i64()?,
                offset: fields.i64()?,
            })
        })
    }

    /// The wanted keys, `limit` at most: the newest ones of a hash. May wait for the disk.
    pub(super) fn newest_keys(
        &self,
        files: &dyn Files,
        wanted: &WantedKeys,
        limit: usize,
    ) -> Result<Vec<KeyItem>, IndexError> {
        let (times, wanted_times) = (&self.keys.stored_s, &wanted.stored_s);
        let mut found = Vec::new();
        if times.end() < wanted_times.start() || wanted_times.end() < times.start() {
            return Ok(found);
        }
        let file = self.open(files)?;
        // Further keys have the smallest hashes; few segments have any.
        let hashes = wanted.hashes.iter();
        for hashes in hashes.filter(|hashes| *hashes.end() >= self.keys.first_hash) {
            let mut next = self.last_block_up_to(&*file, *hashes.end())?;
            while let Some(block) = next {
                let keys = self.read_keys(&*file, block)?;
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

    /// The last block of keys that begins with no larger hash. Hashes are spread evenly, so it is most often near the
    /// place where it would be if they were so exactly.
    fn last_block_up_to(&self, file: &dyn LogFile, hash: u64) -> Result<Option<usize>, IndexError> {
        /// After that many guesses somebody has chosen the keys.
        const GUESSES: usize = 4;
        let blocks = self.keys.count.div_ceil(BLOCK_ITEMS);
        let mut guess = ((u128::from(hash) * blocks as u128) >> u64::BITS) as usize;
        // The first block that begins with a larger hash is in this range.
        let (mut start, mut end) = (0, blocks);
        for tries in 0.. {
            if start == end {
                break;
            }
            let at = match tries < GUESSES {
                true => guess.clamp(start, end - 1),
                false => start + (end - start) / 2,
            };
            if self.read_keys(file, at)?[0].hash <= hash {
                start = at + 1;
                guess = start;
            } else {
                end = at;
                guess = at.saturating_sub(1);
            }
        }
        Ok(start.checked_sub(1))
    }

    fn read_keys(&self, file: &dyn LogFile, block: usize) -> Result<Vec<KeyItem>, IndexError> {
        let place = (self.keys.offset, self.keys.count);
        self.read(file, place, block, parse_key)
    }

    fn open(&self, files: &dyn Files) -> Result<Arc<dyn LogFile>, IndexError> {
        let file = files.open(&self.path, false);
        file.map_err(|source| self.unreadable(source))
    }

    fn unreadable(&self, source: io::Error) -> IndexError {
        let path = self.path.clone();
        IndexError::Io { path, source }
    }

    /// Reads a block of so many items that begin at an offset.
    fn read<T>(
        &self,
        file: &dyn LogFile,
        (offset, count): (u64, usize),
        block: usize,
        item: fn(&mut Fields<'_>) -> Option<T>,
    ) -> Result<Vec<T>, IndexError> {
        let count = count.saturating_sub(block * BLOCK_ITEMS).min(BLOCK_ITEMS);
        let offset = offset + (block * BLOCK_BYTES) as u64;
        let length = count * ITEM_BYTES + CRC_BYTES;
        let mut bytes = BytesMut::with_capacity(length);
        let read = file.read_at(&mut bytes, length, offset);
        read.map_err(|source| self.unreadable(source))?;
        parse_block(&bytes, count, item).ok_or_else(|| IndexError::Damaged {
            path: self.path.clone(),
            what: "the CRC of a block is wrong",
        })
    }
}

fn parse_block<T>(
    bytes: &[u8],
    count: usize,
    item: fn(&mut Fields<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let (content, crc) = bytes.split_last_chunk::<CRC_BYTES>()?;
    if content.len() != count * ITEM_BYTES || crc32c::crc32c(content) != u32::from_le_bytes(*crc) {
        return None;
    }
    let mut fields = Fields(content);
    (0..count).map(|_| item(&mut fields)).collect()
}

fn parse_item(fields: &mut Fields<'_>) -> Option<Item> {
    Some(Item {
        position: fields.u64()?,
        length: fields.u32()?,
        tags: fields.i32()?,
    })
}

fn parse_key(fields: &mut Fields<'_>) -> Option<KeyItem> {
    Some(KeyItem {
        hash: fields.u64()?,
        position: fields.u32()?,
        stored_s: fields.u32()?,
    })
}
