//! Reading messages: which ones (from the index, under the lock), then their bytes (from the log, without).
//!
//! Every record is checked against its CRC32C and against what the index says of it before it is given
//! out; bytes that fail are an error, never a message.

pub(super) mod handle;
pub(super) mod key_lookup;
pub(super) mod locate;
pub(super) mod lookup;
pub(super) mod pending;
pub(super) mod pops;
pub(super) mod rebuild;
pub(super) mod stats;
pub(super) mod trim;

use std::net::SocketAddrV4;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quorumlog_raft::Position;
use quorumlog_raft::sabotage::{self, Sabotage};

use self::locate::Located;
use super::format::entry::RECORD_PREFIX_BYTES;
use super::index::queue_item::IndexEntry;
use super::persist::shared::Shared;
use super::{ReadLimits, ReadOutcome, StoreError, Wait};
use crate::protocol::filter::Filter;
use crate::protocol::message::{self, Record, fill_in};
use crate::protocol::sql::Sql;

/// Items looked at by one read: a filter that matches nothing must not hold a thread for long.
const EXAMINED_MAX: usize = 4096;
/// Bytes of records that one read looks into for an SQL92 filter; fewer for one with many comparisons.
const EXAMINED_BYTES_MAX: usize = 1024 * 1024;
/// So many comparisons take about as long as reading their message.
const COMPARISONS_PER_READ: usize = 16;
/// Bytes read at once from the log, when several records are.
const SPAN_BYTES_MAX: u64 = 256 * 1024;
/// Foreign bytes between two records that are cheaper to read along than a read more.
const GAP_BYTES_MAX: u64 = 4 * 1024;

/// A message to be returned.
#[derive(Clone, Copy)]
struct Pick {
    offset: i64,
    item: IndexEntry,
    segment: Position,
}

/// What to read of which queue.
pub(crate) struct Request<'a> {
    pub topic: &'a str,
    pub queue: i32,
    pub from: i64,
    pub limits: ReadLimits,
    pub filter: &'a Filter,
    pub store_host: SocketAddrV4,
    pub wait: Wait,
}

/// Where a queue begins and ends, and which incarnation of its topic that was.
#[derive(Clone)]
struct Bounds {
    min: i64,
    max: i64,
    /// Offsets behind the last message that the next one will not get.
    last_gap: Range<i64>,
    incarnation: u64,
}

impl Shared {
    pub(crate) fn read_queue(&self, request: &Request<'_>) -> Result<ReadOutcome, StoreError> {
        let outcome = self.read_within_bounds(request);
        // Retention may have taken the messages from under the read.
        match self.bounds(request.topic, request.queue) {
            Some(Bounds { min, max, .. }) if request.from < min => {
                Ok(ReadOutcome::OutOfRange { min, max })
            }
            _ => outcome,
        }
    }

    fn read_within_bounds(&self, request: &Request<'_>) -> Result<ReadOutcome, StoreError> {
        let Some(bounds) = self.bounds(request.topic, request.queue) else {
            return Ok(ReadOutcome::Empty);
        };
        let (min, max) = (bounds.min, bounds.max);
        if request.from < min || request.from > max {
            return Ok(ReadOutcome::OutOfRange { min, max });
        }
        if request.from == max {
            return Ok(ReadOutcome::AtEnd { min, max });
        }
        if bounds.last_gap.contains(&request.from) {
            return Ok(ReadOutcome::NoneMatched {
                next: max,
                min,
                max,
            });
        }
        if let Filter::Sql(sql) = request.filter {
            return self.read_by_properties(request, sql, &bounds);
        }
        let Some((picks, next)) = self.select(request, bounds)? else {
            return Ok(ReadOutcome::WouldBlock);
        };
        if picks.is_empty() {
            return Ok(ReadOutcome::NoneMatched { next, min, max });
        }
        let records = self.fetch(
            request.topic,
            request.queue,
            &picks,
            request.store_host,
            request.wait,
        )?;
        Ok(match records {
            None => ReadOutcome::WouldBlock,
            Some(records) => ReadOutcome::Found {
                records,
                count: picks.len(),
                next,
                min,
                max,
            },
        })
    }

    /// The index knows no properties: reads all messages, some at a time, and keeps those that match.
    fn read_by_properties(
        &self,
        request: &Request<'_>,
        sql: &Sql,
        bounds: &Bounds,
    ) -> Result<ReadOutcome, StoreError> {
        let (min, max, limits) = (bounds.min, bounds.max, request.limits);
        let mut budget = EXAMINED_BYTES_MAX / sql.comparisons().div_ceil(COMPARISONS_PER_READ);
        let (mut kept, mut count, mut next) = (BytesMut::new(), 0, request.from);
        'reading: while next < max && budget > 0 {
            let some = Request {
                from: next,
                filter: &Filter::All,
                limits: ReadLimits {
                    messages_max: 32,
                    bytes_max: budget,
                },
                ..*request
            };
            let records = match self.read_queue(&some)? {
                ReadOutcome::Found { records, .. } => records,
                other if next == request.from => return Ok(other),
                _ => break,
            };
            budget = budget.saturating_sub(records.len());
            for record in message::records(&records).into_iter().flatten() {
                if sql.matches(record.properties()) {
                    if count > 0 && kept.len() + record.len() > limits.bytes_max {
                        break 'reading;
                    }
                    kept.extend_from_slice(record.bytes());
                    count += 1;
                }
                next = record.queue_offset() + 1;
                if count >= limits.messages_max.max(1) {
                    break 'reading;
                }
            }
        }
        // The queue may have grown meanwhile.
        let (records, max) = (kept.freeze(), max.max(next));
        Ok(match count {
            0 => ReadOutcome::NoneMatched { next, min, max },
            _ => ReadOutcome::Found {
                records,
                count,
                next,
                min,
                max,
            },
        })
    }

    /// `None` for a queue that never held a message.
    fn bounds(&self, topic: &str, queue: i32) -> Option<Bounds> {
        let state = self.read();
        let topic = state.topics.by_name(topic)?;
        let queue = topic.queues.get(&queue)?;
        Some(Bounds {
            min: queue.min,
            max: queue.next(),
            last_gap: queue.last_gap(),
            incarnation: topic.incarnation,
        })
    }

    /// The messages to return, and the offset to go on from. `None`: the disk would have to be waited for.
    fn select(
        &self,
        request: &Request<'_>,
        bounds: Bounds,
    ) -> Result<Option<(Vec<Pick>, i64)>, StoreError> {
        let limits = request.limits;
        let messages_max = limits.messages_max.max(1);
        let key = (bounds.incarnation, request.queue);
        let mut picks: Vec<Pick> = Vec::with_capacity(messages_max.min(64));
        let mut bytes = 0;
        let mut next = request.from;
        while next < bounds.max && next - request.from < EXAMINED_MAX as i64 {
            let run = match self.locate(request.topic, key, next, request.wait)? {
                Located::IndexRange(run) => run,
                Located::Nothing => break,
                Located::WouldBlock => return Ok(None),
            };
            let segment = run.segment;
            next = next.max(run.first);
            for (_, item) in run.from(next) {
                if request.filter.matches(item.tags_code()) {
                    let length = item.length as usize;
                    let full = picks.len() == messages_max
                        || (!picks.is_empty() && bytes + length > limits.bytes_max);
                    if full {
                        return Ok(Some((picks, next)));
                    }
                    bytes += length;
                    picks.push(Pick {
                        offset: next,
                        item: *item,
                        segment,
                    });
                }
                next += 1;
            }
        }
        Ok(Some((picks, next)))
    }

    /// Copies the records into one buffer, checked and filled in. `None`: the disk would have to be waited
    /// for.
    fn fetch(
        &self,
        topic: &str,
        queue: i32,
        picks: &[Pick],
        store_host: SocketAddrV4,
        wait: Wait,
    ) -> Result<Option<Bytes>, StoreError> {
        let total = picks.iter().map(|pick| pick.item.length as usize).sum();
        let mut records = BytesMut::with_capacity(total);
        for group in picks.chunk_by(near).flat_map(spans) {
            let (start, end) = (first_byte(&group[0]), end_byte(&group[group.len() - 1]));
            let length = (end - start) as usize;
            let bytes = match wait {
                Wait::Yes => self.log.read(start, length)?,
                Wait::No => match self.log.read_cached(start, length)? {
                    Some(bytes) => bytes,
                    None => return Ok(None),
                },
            };
            for pick in group {
                let from = (first_byte(pick) - start) as usize;
                let to = (end_byte(pick) - start) as usize;
                let record = check(&bytes[from..to], topic, queue)
                    .inspect_err(|_| self.log.suspect(start))
                    .map_err(|what| StoreError::Damaged {
                        position: pick.item.position,
                        what,
                    })?;
                let at = records.len();
                records.extend_from_slice(record);
                let position = pick.item.position as i64;
                fill_in(&mut records[at..], pick.offset, position, store_host);
            }
        }
        Ok(Some(records.freeze()))
    }

    /// The message at a queue offset, filled in. Waits for the disk.
    pub(crate) fn message_at_offset(
        &self,
        topic: &str,
        queue: i32,
        offset: i64,
        store_host: SocketAddrV4,
    ) -> Result<Option<Bytes>, StoreError> {
        let Some(pick) = self.pick(topic, queue, offset)? else {
            return Ok(None);
        };
        match self.fetch(topic, queue, &[pick], store_host, Wait::Yes) {
            Err(_) if pick.item.position < self.read().metadata.trimmed => Ok(None),
            fetched => fetched,
        }
    }

    /// Where the message at a queue offset is. Waits for the disk.
    pub(crate) fn position_of(
        &self,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Result<Option<Position>, StoreError> {
        Ok(self
            .pick(topic, queue, offset)?
            .map(|pick| pick.item.position))
    }

    /// The index's item at a queue offset; `None` when it is not there. Waits for the disk.
    fn pick(&self, topic: &str, queue: i32, offset: i64) -> Result<Option<Pick>, StoreError> {
        let Some(bounds) = self.bounds(topic, queue) else {
            return Ok(None);
        };
        let Located::IndexRange(run) =
            self.locate(topic, (bounds.incarnation, queue), offset, Wait::Yes)?
        else {
            return Ok(None);
        };
        let segment = run.segment;
        Ok(run.from(offset).next().map(|(offset, &item)| Pick {
            offset,
            item,
            segment,
        }))
    }

    /// The queue offset of the message whose record starts at `position`, by the queue's index.
    pub(crate) fn offset_of_position(
        &self,
        topic: &str,
        queue: i32,
        segment: Position,
        position: Position,
    ) -> Result<Option<(i64, IndexEntry)>, StoreError> {
        let Range { mut start, mut end } = self.offsets_in_segment(topic, queue, segment)?;
        while start < end {
            let middle = start + (end - start) / 2;
            let Some(pick) = self.pick(topic, queue, middle)? else {
                return Ok(None);
            };
            match pick.item.position.cmp(&position) {
                std::cmp::Ordering::Equal => return Ok(Some((middle, pick.item))),
                std::cmp::Ordering::Less => start = middle + 1,
                std::cmp::Ordering::Greater => end = middle,
            }
        }
        Ok(None)
    }
}

/// First byte to be read of a message: its CRC.
fn first_byte(pick: &Pick) -> Position {
    pick.item.position - RECORD_PREFIX_BYTES as u64
}

fn end_byte(pick: &Pick) -> Position {
    pick.item.position + u64::from(pick.item.length)
}

/// Are two successive messages worth one read?
fn near(a: &Pick, b: &Pick) -> bool {
    a.segment == b.segment && first_byte(b).saturating_sub(end_byte(a)) <= GAP_BYTES_MAX
}

/// Splits neighbours into groups that one read may cover.
fn spans(mut picks: &[Pick]) -> Vec<&[Pick]> {
    let mut spans = Vec::new();
    while let Some(first) = picks.first() {
        let start = first_byte(first);
        let many = picks.partition_point(|pick| end_byte(pick) - start <= SPAN_BYTES_MAX);
        let (span, rest) = picks.split_at(many.max(1));
        spans.push(span);
        picks = rest;
    }
    spans
}

/// Checks bytes that should be a CRC and then a record of this queue; the record's bytes.
pub(crate) fn check<'a>(bytes: &'a [u8], topic: &str, queue: i32) -> Result<&'a [u8], String> {
    let Some((prefix, record)) = bytes.split_first_chunk::<RECORD_PREFIX_BYTES>() else {
        return Err("cut short".to_string());
    };
    let (expected, found) = (u32::from_le_bytes(*prefix), crc32c::crc32c(record));
    // I-5: bytes that are not what was written are not served.
    if expected != found && !sabotage::on(Sabotage::RecordUnchecked) {
        return Err(format!("its CRC32C is {found:#010x}, not {expected:#010x}"));
    }
    let parsed = Record::parse(record).map_err(|error| error.to_string())?;
    if parsed.len() != record.len() || parsed.topic() != topic || parsed.queue_id() != queue {
        return Err(format!(
            "it is of {}/{} with {} bytes, not of {topic}/{queue} with {}",
            parsed.topic(),
            parsed.queue_id(),
            parsed.len(),
            record.len()
        ));
    }
    Ok(record)
}
