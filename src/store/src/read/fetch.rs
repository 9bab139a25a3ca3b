//! Reads of selected records from the log. Records that are close to each other share one read.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use bytes::{Bytes, BytesMut};
use quorumlog_protocol::message::fill_in;
use quorumlog_raft::Position;

use super::{Pick, check, total_bytes};
use crate::format::entry::RECORD_PREFIX_BYTES;
use crate::persist::cold_reads::LogRange;
use crate::persist::log_bytes::LogBytes;
use crate::persist::shared::Shared;
use crate::{Store, StoreError, Wait};

/// Maximum length in bytes of a log read that covers several records.
const SPAN_BYTES_MAX: u64 = 256 * 1024;
/// Largest distance in bytes between two records at which one read of memory is cheaper than two.
const CACHED_GAP_BYTES_MAX: u64 = 4 * 1024;
/// Largest distance in bytes between two records at which one read of the disk is cheaper than two.
const COLD_GAP_BYTES_MAX: u64 = 32 * 1024;

/// Verifies and fills in the records of one queue.
struct RecordCopier<'a> {
    log: &'a dyn LogBytes,
    topic: &'a str,
    queue: i32,
    store_host: SocketAddrV4,
}

impl RecordCopier<'_> {
    /// Appends the record of `pick` to `records`. `bytes` is the log from position `start` on.
    fn append(
        &self,
        pick: &Pick,
        start: Position,
        bytes: &[u8],
        records: &mut BytesMut,
    ) -> Result<(), StoreError> {
        let from = (first_byte(pick) - start) as usize;
        let to = (end_byte(pick) - start) as usize;
        let position = pick.item.position;
        let record = check(&bytes[from..to], self.topic, self.queue)
            .inspect_err(|_| self.log.suspect(start))
            .map_err(|what| StoreError::Damaged { position, what })?;
        let at = records.len();
        records.extend_from_slice(record);
        fill_in(
            &mut records[at..],
            pick.offset,
            position as i64,
            self.store_host,
        );
        Ok(())
    }
}

impl Store {
    /// Returns the filled-in records at the given queue offsets. May block on disk I/O.
    ///
    /// Reading stops at the first missing offset, or before the total size exceeds `bytes_max`. The
    /// first record is returned even if it exceeds `bytes_max`.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read, or if a record is damaged.
    pub fn messages_at_offsets(
        &self,
        topic: &str,
        queue: i32,
        offsets: &[i64],
        bytes_max: usize,
        store_host: SocketAddrV4,
    ) -> Result<Vec<Bytes>, StoreError> {
        let shared = &self.shared;
        shared.prefetch_entries(topic, queue, offsets);
        let mut picks = Vec::new();
        let mut bytes = 0;
        for &offset in offsets {
            let found = shared.pick(topic, queue, offset)?;
            // An offset in a gap between epochs resolves to the next message.
            let Some(pick) = found.filter(|pick| pick.offset == offset) else {
                break;
            };
            bytes += pick.item.length as usize;
            if bytes > bytes_max && !picks.is_empty() {
                break;
            }
            picks.push(pick);
        }
        let copier = shared.copier(topic, queue, store_host);
        loop {
            let error = match shared.fetch_each(&copier, &picks) {
                Ok(records) => return Ok(records),
                Err(error) => error,
            };
            // Retention may have deleted a message during the read.
            let trimmed = shared.read().metadata.trimmed;
            let missing = picks.iter().position(|pick| pick.item.position < trimmed);
            picks.truncate(missing.ok_or(error)?);
        }
    }
}

impl Shared {
    fn copier<'a>(
        &'a self,
        topic: &'a str,
        queue: i32,
        store_host: SocketAddrV4,
    ) -> RecordCopier<'a> {
        RecordCopier {
            log: &*self.log,
            topic,
            queue,
            store_host,
        }
    }

    /// Reads, verifies and fills in the records, and concatenates them. `picks` must be in the
    /// order of the log. Returns `None` if the read would block.
    pub(super) fn fetch(
        &self,
        topic: &str,
        queue: i32,
        picks: &[Pick],
        store_host: SocketAddrV4,
        wait: Wait,
    ) -> Result<Option<Bytes>, StoreError> {
        let copier = self.copier(topic, queue, store_host);
        if wait == Wait::Yes {
            return self.fetch_together(&copier, picks).map(Some);
        }
        if self.must_queue(picks) {
            return Ok(None);
        }
        let mut records = BytesMut::with_capacity(total_bytes(picks));
        for span in spans(picks, CACHED_GAP_BYTES_MAX) {
            let range = range_of(span);
            let Some(bytes) = self.log.read_cached(range.start, range.length)? else {
                return Ok(None);
            };
            for pick in span {
                copier.append(pick, range.start, &bytes, &mut records)?;
            }
        }
        Ok(Some(records.freeze()))
    }

    fn must_queue(&self, picks: &[Pick]) -> bool {
        let first = picks.first();
        first.is_some_and(|first| self.cold_reads.must_queue(first.item.position))
    }

    /// Returns the records of sorted picks in one allocation. May block on disk I/O.
    fn fetch_together(
        &self,
        copier: &RecordCopier<'_>,
        picks: &[Pick],
    ) -> Result<Bytes, StoreError> {
        let mut parts: BTreeMap<i64, Bytes> = BTreeMap::new();
        self.read_spans(picks, |span, bytes| {
            let mut records = BytesMut::with_capacity(total_bytes(span));
            for pick in span {
                copier.append(pick, first_byte(&span[0]), bytes, &mut records)?;
            }
            parts.insert(span[0].offset, records.freeze());
            Ok(())
        })?;
        Ok(match Vec::from_iter(parts.into_values()).as_slice() {
            [only] => only.clone(),
            several => Bytes::from(several.concat()),
        })
    }

    /// Returns the record of each pick, in an allocation of its own. `picks` may be in any order.
    /// May block on disk I/O.
    fn fetch_each(
        &self,
        copier: &RecordCopier<'_>,
        picks: &[Pick],
    ) -> Result<Vec<Bytes>, StoreError> {
        let mut sorted = picks.to_vec();
        sorted.sort_unstable_by_key(|pick| pick.item.position);
        let mut records: BTreeMap<i64, Bytes> = BTreeMap::new();
        self.read_spans(&sorted, |span, bytes| {
            for pick in span {
                let mut record = BytesMut::with_capacity(pick.item.length as usize);
                copier.append(pick, first_byte(&span[0]), bytes, &mut record)?;
                records.insert(pick.offset, record.freeze());
            }
            Ok(())
        })?;
        let in_order = picks.iter().map(|pick| records[&pick.offset].clone());
        Ok(in_order.collect())
    }

    /// Divides sorted picks into spans, and calls `visit` with each span and its bytes, in any
    /// order. The spans before the first cache miss do not wait for the cold reads of others.
    fn read_spans(
        &self,
        picks: &[Pick],
        mut visit: impl FnMut(&[Pick], &[u8]) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let tried = if self.must_queue(picks) {
            0
        } else {
            picks.len()
        };
        let mut cached = 0;
        for span in spans(&picks[..tried], CACHED_GAP_BYTES_MAX) {
            let range = range_of(span);
            let Some(bytes) = self.log.open_and_read_cached(range.start, range.length)? else {
                break;
            };
            visit(span, &bytes)?;
            cached += span.len();
        }
        let cold = spans(&picks[cached..], COLD_GAP_BYTES_MAX);
        let ranges: Vec<LogRange> = cold.iter().copied().map(range_of).collect();
        self.cold_reads
            .read(&*self.log, &ranges, |at, bytes| visit(cold[at], &bytes))
    }
}

/// Returns the position of the CRC that precedes a message's record.
fn first_byte(pick: &Pick) -> Position {
    pick.item.position - RECORD_PREFIX_BYTES as u64
}

fn end_byte(pick: &Pick) -> Position {
    pick.item.position + u64::from(pick.item.length)
}

fn range_of(span: &[Pick]) -> LogRange {
    let start = first_byte(&span[0]);
    let length = (end_byte(&span[span.len() - 1]) - start) as usize;
    LogRange { start, length }
}

/// Divides sorted picks into groups that share one log read. A group lies within one segment, and
/// exceeds [`SPAN_BYTES_MAX`] only if it has a single record.
fn spans(picks: &[Pick], gap_bytes_max: u64) -> Vec<&[Pick]> {
    let is_near = |a: &Pick, b: &Pick| {
        a.segment == b.segment && first_byte(b).saturating_sub(end_byte(a)) <= gap_bytes_max
    };
    let mut spans = Vec::new();
    for mut near in picks.chunk_by(is_near) {
        while let Some(first) = near.first() {
            let start = first_byte(first);
            let many = near.partition_point(|pick| end_byte(pick) - start <= SPAN_BYTES_MAX);
            let (span, rest) = near.split_at(many.max(1));
            spans.push(span);
            near = rest;
        }
    }
    spans
}
