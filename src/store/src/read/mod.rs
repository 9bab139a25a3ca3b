//! The read path. A read selects index entries under the state lock, and then reads the records
//! from the log without the lock.
//!
//! Every record is verified against its CRC32C and its index entry. A record that fails the check
//! causes an error and is never returned.

pub(super) mod ages;
pub(super) mod dead_letters;
pub(super) mod expiry;
mod fetch;
pub(super) mod handle;
pub(super) mod key_lookup;
mod key_runs;
pub(super) mod locate;
pub(super) mod lookup;
mod losses;
mod merged;
pub(super) mod pending;
pub(super) mod pops;
pub(super) mod progress;
pub(super) mod rebuild;
pub(super) mod run_builder;
pub(super) mod stats;
pub(super) mod trim;
pub(super) mod unread;
mod usage;

use std::net::SocketAddrV4;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quorumlog_protocol::filter::{Filter, Verdict};
use quorumlog_protocol::message::{self, Record};
use quorumlog_raft::Position;
use quorumlog_runtime::crc::crc32c;
use quorumlog_runtime::sabotage::{self, Sabotage};

use self::locate::Located;
use super::format::entry::RECORD_PREFIX_BYTES;
use super::index::queue_item::IndexEntry;
use super::persist::shared::Shared;
use super::{Attempt, Need, ReadLimits, ReadOutcome, StoreError, Wait};

/// Number of index entries after which a read stops, so that a selective filter cannot occupy a
/// thread for long.
const EXAMINED_MAX: usize = 4096;
/// Maximum number of record bytes that one read examines for an SQL92 filter. The budget shrinks
/// for filters with many comparisons.
const EXAMINED_BYTES_MAX: usize = 1024 * 1024;
/// The number of messages that a read with an SQL92 filter fetches at a time.
const BATCH_MESSAGES: usize = 32;
/// The most index entries that a read loads for later reads.
const AHEAD_MESSAGES_MAX: usize = 1024;
/// The most later reads of the same size that they cover. A reader of single messages may be
/// sampling.
const AHEAD_READS_MAX: usize = 32;
/// Number of SQL92 comparisons that cost about as much as reading one message.
const COMPARISONS_PER_READ: usize = 16;
/// The most bytes of properties, times comparisons, that a read examines unless it may block. That
/// takes 3 ms at worst.
const COMPARED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// A message selected for the result of a read.
#[derive(Clone, Copy)]
struct Pick {
    offset: i64,
    item: IndexEntry,
    segment: Position,
}

fn total_bytes(picks: &[Pick]) -> usize {
    picks.iter().map(|pick| pick.item.length as usize).sum()
}

/// The parameters of a queue read.
pub struct Request<'a> {
    /// The topic.
    pub topic: &'a str,
    /// The id of the queue.
    pub queue: i32,
    /// The queue offset at which the read starts.
    pub from: i64,
    /// The bounds on the result.
    pub limits: ReadLimits,
    /// The filter that a message must match.
    pub filter: &'a Filter,
    /// The address that is filled in as the store host of each record.
    pub store_host: SocketAddrV4,
    /// Whether the read may wait for the disk.
    pub wait: Wait,
    /// The most bytes of records that the read may return. More result in [`Need::Bytes`].
    pub allowance: usize,
}

/// The offset range of a queue, and the incarnation of its topic at that time.
#[derive(Clone)]
struct Bounds {
    min: i64,
    max: i64,
    /// Unused offsets between the last message and the start of the current epoch.
    last_gap: Range<i64>,
    /// Unused offsets before the first message of a queue that began in an epoch. Consumers that
    /// found the queue empty wait at offset 0.
    first_gap: Range<i64>,
    incarnation: u64,
}

impl Shared {
    pub(crate) fn read_queue(&self, request: &Request<'_>) -> Result<Attempt, StoreError> {
        let outcome = self.read_within_bounds(request);
        // Retention may have deleted the messages during the read.
        let Some(bounds) = self.bounds(request.topic, request.queue) else {
            return outcome;
        };
        let (next, min, max) = (bounds.min, bounds.min, bounds.max);
        if bounds.first_gap.contains(&request.from) {
            Ok(Ok(ReadOutcome::NoneMatched { next, min, max }))
        } else if request.from < min {
            Ok(Ok(ReadOutcome::OutOfRange { min, max }))
        } else {
            outcome
        }
    }

    fn read_within_bounds(&self, request: &Request<'_>) -> Result<Attempt, StoreError> {
        let Some(bounds) = self.bounds(request.topic, request.queue) else {
            return Ok(Ok(ReadOutcome::Empty));
        };
        let (min, max) = (bounds.min, bounds.max);
        if request.from < min || request.from > max {
            return Ok(Ok(ReadOutcome::OutOfRange { min, max }));
        }
        if request.from == max {
            return Ok(Ok(ReadOutcome::AtEnd { min, max }));
        }
        if bounds.last_gap.contains(&request.from) {
            return Ok(Ok(ReadOutcome::NoneMatched {
                next: max,
                min,
                max,
            }));
        }
        if request.filter.comparisons() > 0 {
            return self.read_by_properties(request, &bounds);
        }
        let Some((picks, next)) = self.select(request, &bounds)? else {
            return Ok(Err(Need::Disk));
        };
        // The selection includes messages that were applied after the bounds were read. With the
        // earlier end, a client would compute a negative lag.
        let max = max.max(next);
        if picks.is_empty() {
            return Ok(Ok(ReadOutcome::NoneMatched { next, min, max }));
        }
        if total_bytes(&picks) > request.allowance {
            return Ok(Err(Need::Bytes(total_bytes(&picks))));
        }
        let records = self.fetch(
            request.topic,
            request.queue,
            &picks,
            request.store_host,
            request.wait,
        )?;
        if request.wait == Wait::Yes && next < max {
            // The read that needs these entries reports any error.
            let count = picks.len() * AHEAD_READS_MAX;
            let load = || {
                self.read_ahead(request, &bounds, next, count)
                    .unwrap_or(next)
            };
            let key = (bounds.incarnation, request.queue);
            self.readers.advance(key, request.from..next, load);
        }
        Ok(records.ok_or(Need::Disk).map(|records| ReadOutcome::Found {
            records,
            count: picks.len(),
            next,
            min,
            max,
        }))
    }

    /// Reads with an SQL92 filter. The index has no properties, so this reads every message, in
    /// small batches, and keeps the matches. Each batch must fit into the allowance too.
    fn read_by_properties(
        &self,
        request: &Request<'_>,
        bounds: &Bounds,
    ) -> Result<Attempt, StoreError> {
        let (min, max, limits) = (bounds.min, bounds.max, request.limits);
        let reads = request.filter.comparisons().div_ceil(COMPARISONS_PER_READ);
        let mut budget = (EXAMINED_BYTES_MAX / reads).max(1);
        let (mut kept, mut count, mut next) = (BytesMut::new(), 0, request.from);
        let (comparisons, mut compared) = (request.filter.comparisons(), 0);
        'reading: while next < max && budget > 0 {
            let some = Request {
                from: next,
                filter: &Filter::All,
                limits: ReadLimits {
                    messages_max: BATCH_MESSAGES,
                    bytes_max: budget,
                },
                ..*request
            };
            let records = match self.read_queue(&some)? {
                Ok(ReadOutcome::Found { records, .. }) => records,
                // With memory for only one batch, many matches would need a second attempt.
                Err(Need::Bytes(bytes)) if next == request.from => {
                    let batches =
                        (max - next).unsigned_abs().div_ceil(BATCH_MESSAGES as u64) as usize;
                    let all = bytes.saturating_mul(batches).min(limits.bytes_max);
                    return Ok(Err(Need::Bytes(bytes.max(all))));
                }
                other if next == request.from => return Ok(other),
                _ => break,
            };
            budget = budget.saturating_sub(records.len());
            for record in message::records(&records).into_iter().flatten() {
                compared += comparisons * record.properties().0.len();
                if compared > COMPARED_BYTES_MAX && request.wait == Wait::No {
                    if next == request.from {
                        return Ok(Err(Need::Disk));
                    }
                    break 'reading;
                }
                let verdict = request.filter.by_properties(record.properties());
                if verdict == Verdict::Stop {
                    break 'reading;
                }
                if verdict == Verdict::Take {
                    let bytes = kept.len() + record.len();
                    if count > 0 && bytes > limits.bytes_max {
                        break 'reading;
                    }
                    if bytes > request.allowance {
                        return Ok(Err(Need::Bytes(limits.bytes_max)));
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
        // The queue may have grown during the read.
        let (records, max) = (kept.freeze(), max.max(next));
        Ok(Ok(match count {
            0 => ReadOutcome::NoneMatched { next, min, max },
            _ => ReadOutcome::Found {
                records,
                count,
                next,
                min,
                max,
            },
        }))
    }

    /// Returns the bounds of a queue, or `None` if the queue never held a message.
    fn bounds(&self, topic: &str, queue: i32) -> Option<Bounds> {
        let state = self.read();
        let topic = state.topics.by_name(topic)?;
        let queue = topic.queues.get(&queue)?;
        let has_first_gap = state.has_epoch() && queue.min == queue.begin;
        Some(Bounds {
            first_gap: 0..if has_first_gap { queue.min } else { 0 },
            min: queue.min,
            max: queue.next(),
            last_gap: queue.last_gap(),
            incarnation: topic.incarnation,
        })
    }

    /// Loads the index entries of up to `count` messages, from the offset `from` on. Returns the
    /// first offset that is not loaded.
    fn read_ahead(
        &self,
        request: &Request<'_>,
        bounds: &Bounds,
        from: i64,
        count: usize,
    ) -> Result<i64, StoreError> {
        let limits = ReadLimits {
            messages_max: count.min(AHEAD_MESSAGES_MAX),
            bytes_max: request.limits.bytes_max.saturating_mul(AHEAD_READS_MAX),
        };
        let ahead = Request {
            from,
            limits,
            ..*request
        };
        Ok(self.select(&ahead, bounds)?.map_or(from, |(_, next)| next))
    }

    /// Returns the messages to read and the offset to continue from, or `None` if that would block.
    fn select(
        &self,
        request: &Request<'_>,
        bounds: &Bounds,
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
                let verdict = request.filter.by_tag(item.tags_code());
                if verdict == Verdict::Stop {
                    return Ok(Some((picks, next)));
                }
                if verdict == Verdict::Take {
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

    /// Returns the record at a queue offset, with its queue offset, position and store host filled
    /// in. May block on disk I/O.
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

    /// Returns the position of the message at a queue offset. May block on disk I/O.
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

    /// Returns the index entry at a queue offset, if any. May block on disk I/O.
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

    /// Searches a queue's index for the record at `position`, and returns its offset and entry.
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

/// Verifies that `bytes` is a CRC followed by a record of the given queue, and returns the record.
fn check<'a>(bytes: &'a [u8], topic: &str, queue: i32) -> Result<&'a [u8], String> {
    let Some((prefix, record)) = bytes.split_first_chunk::<RECORD_PREFIX_BYTES>() else {
        return Err("the data is truncated".to_string());
    };
    let (expected, found) = (u32::from_le_bytes(*prefix), crc32c(record));
    // Fault injection: skips the check, so a damaged record is served.
    if expected != found && !sabotage::on(Sabotage::RecordUnchecked) {
        return Err(format!(
            "the CRC32C is {found:#010x}, expected {expected:#010x}"
        ));
    }
    let parsed = Record::parse(record).map_err(|error| error.to_string())?;
    if parsed.len() != record.len() || parsed.topic() != topic || parsed.queue_id() != queue {
        return Err(format!(
            "found a record of {}/{} with {} bytes, expected {topic}/{queue} with {} bytes",
            parsed.topic(),
            parsed.queue_id(),
            parsed.len(),
            record.len()
        ));
    }
    Ok(record)
}
