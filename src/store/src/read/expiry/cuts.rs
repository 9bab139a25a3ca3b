//! Translates a log position into the starts of queues, and a size limit into a log position.
//!
//! Each row of an index has the end offset and the byte total of its queue, so whole segments cost
//! one row. Only the messages of a single segment are examined one by one.

use std::cmp::Reverse;
use std::ops::RangeInclusive;
use std::sync::Arc;

use quorumlog_protocol::attributes::TopicLimits;
use quorumlog_raft::Position;

use crate::format::expiry::{ExpiryCause, QueueStart, TopicExpiry};
use crate::index::index_file::{IndexFile, Row, partition_point};
use crate::index::queue_item::{IndexEntry, QueueKey};
use crate::index::sealed::Sealed;
use crate::read::locate::Located;
use crate::{Store, StoreError, Wait};

/// A queue that retains messages.
#[derive(Clone, Copy)]
pub(super) struct QueueRow {
    pub key: QueueKey,
    pub start: QueueStart,
    /// The offset of the queue's first message in the active segment.
    active_first: i64,
    /// The offset and the byte total after the last message.
    pub end: i64,
    pub end_bytes: u64,
}

/// The queues of a topic, and the state of the log at the same moment.
pub(super) struct Queues {
    pub topic: String,
    incarnation: u64,
    attributes: String,
    pub limits: TopicLimits,
    pub rows: Vec<QueueRow>,
    sealed: Arc<Vec<Arc<Sealed>>>,
    /// The position from which messages count in the byte totals.
    counted_from: Position,
    pub applied_end: Position,
}

impl Queues {
    pub fn bytes(&self) -> u64 {
        let retained = |queue: &QueueRow| queue.end_bytes.saturating_sub(queue.start.bytes);
        self.rows.iter().map(retained).sum()
    }

    /// Returns an expiry of the topic that has no queues yet.
    pub fn expiry(&self, cause: ExpiryCause) -> TopicExpiry {
        TopicExpiry {
            topic: self.topic.clone(),
            incarnation: self.incarnation,
            attributes: self.attributes.clone(),
            cause,
            released: Vec::new(),
            queues: Vec::new(),
        }
    }

    fn keys(&self) -> RangeInclusive<QueueKey> {
        (self.incarnation, i32::MIN)..=(self.incarnation, i32::MAX)
    }
}

/// A log position, and the queues at the last segment boundary before it.
pub(super) struct Cut {
    position: Position,
    /// The segments that end at or before the position.
    sealed: Vec<Arc<Sealed>>,
    /// The rows of the last of those segments.
    rows: Vec<Row>,
}

fn row_in(rows: &[Row], key: QueueKey) -> Option<Row> {
    let at = rows.binary_search_by_key(&key, |row| row.queue).ok()?;
    Some(rows[at])
}

impl Store {
    pub(super) fn queues_of(&self, name: &str) -> Option<Queues> {
        let state = self.shared.read();
        let topic = state.topics.by_name(name)?;
        let queues = topic.queues.iter();
        let retaining = queues.filter(|(_, queue)| queue.count_from(queue.min) > 0);
        let rows = retaining.map(|(id, queue)| QueueRow {
            key: (topic.incarnation, *id),
            start: queue.start(),
            active_first: queue.active_first(),
            end: queue.next(),
            end_bytes: queue.bytes.end,
        });
        Some(Queues {
            topic: name.into(),
            incarnation: topic.incarnation,
            attributes: topic.config.attributes.clone(),
            limits: state.limits_of(topic),
            rows: rows.collect(),
            sealed: state.sealed.clone(),
            counted_from: state.metadata.timeline.start(),
            applied_end: state.applied_end(),
        })
    }

    /// Returns a segment's rows of one topic, or of all topics.
    fn rows_of(&self, segment: &Sealed, only: Option<&Queues>) -> Result<Vec<Row>, StoreError> {
        let read = |index: &IndexFile| match only {
            Some(queues) => index.rows_in(queues.keys(), &mut 0),
            None => index.rows(),
        };
        Ok(self.shared.with_index(segment, read)?.unwrap_or_default())
    }

    /// Returns the cut at `position` for one topic, or for all topics.
    pub(super) fn cut(&self, position: Position, only: Option<&Queues>) -> Result<Cut, StoreError> {
        let all = self.shared.read().sealed.clone();
        let sealed = all[..all.partition_point(|sealed| sealed.end <= position)].to_vec();
        let rows = sealed.last().map(|last| self.rows_of(last, only));
        Ok(Cut {
            position,
            rows: rows.transpose()?.unwrap_or_default(),
            sealed,
        })
    }

    /// Returns the start of a queue without its messages that precede both `cut` and the offset
    /// `end`.
    pub(super) fn start_after(
        &self,
        queues: &Queues,
        queue: QueueRow,
        cut: &Cut,
        end: i64,
    ) -> Result<QueueStart, StoreError> {
        let (mut start, key) = (queue.start, queue.key);
        // A queue without a row had no message when the segment was sealed.
        let precedes = |row: Option<Row>| row.is_none_or(|row| row.end() <= end);
        let (mut count, mut last) = (cut.sealed.len(), row_in(&cut.rows, key));
        if !precedes(last) {
            let guess = cut
                .sealed
                .partition_point(|sealed| sealed.end <= start.position);
            let mut block = 0;
            last = None;
            count = partition_point(count, guess, |at| {
                let segment = &cut.sealed[at];
                let row = self
                    .shared
                    .row_of(segment, &queues.topic, key, &mut block)?;
                last = if precedes(row) { row } else { last };
                Ok::<_, StoreError>(precedes(row))
            })?;
        }
        if let Some(segment) = cut.sealed[..count].last() {
            start.position = start.position.max(segment.end);
        }
        if let Some(row) = last.filter(|row| row.end() >= start.offset) {
            (start.offset, start.bytes) = (row.end(), row.bytes);
        }
        if start.position >= cut.position {
            return Ok(start);
        }
        let is_exhausted = self.visit_entries(queues, key, start.offset, |offset, item| {
            start.position = item.position;
            let is_deleted = item.position < cut.position && offset < end;
            if is_deleted {
                start.offset = offset + 1;
                let is_counted = item.position >= queues.counted_from;
                start.bytes += if is_counted { item.length.into() } else { 0 };
            }
            is_deleted
        })?;
        if is_exhausted {
            start.position = cut.position;
        }
        Ok(start)
    }

    /// Calls `visit` with each entry of a queue from `offset` on, until it returns `false`. Returns
    /// whether the queue has no further message.
    fn visit_entries(
        &self,
        queues: &Queues,
        key: QueueKey,
        mut offset: i64,
        mut visit: impl FnMut(i64, &IndexEntry) -> bool,
    ) -> Result<bool, StoreError> {
        loop {
            let located = self.shared.locate(&queues.topic, key, offset, Wait::Yes)?;
            let Located::IndexRange(run) = located else {
                return Ok(true);
            };
            if run.items.is_empty() || !run.from(offset).all(|(at, item)| visit(at, item)) {
                return Ok(false);
            }
            offset = run.end();
        }
    }

    /// Returns the position from which the messages of a topic fit into `limit` bytes.
    pub(super) fn excess_before(
        &self,
        queues: &Queues,
        limit: u64,
    ) -> Result<Position, StoreError> {
        let bytes_after = |rows: &[Row]| {
            let later = |queue: &QueueRow| {
                let before = row_in(rows, queue.key).map_or(0, |row| row.bytes);
                queue
                    .end_bytes
                    .saturating_sub(before.max(queue.start.bytes))
            };
            queues.rows.iter().map(later).sum::<u64>()
        };
        let first = queues.rows.iter().map(|queue| queue.start.position).min();
        let sealed = &queues.sealed;
        let guess = sealed.partition_point(|sealed| Some(sealed.end) <= first);
        // The rows of the segment in which the excess ends, unless that is the active segment.
        let mut boundary = None;
        partition_point(sealed.len(), guess, |at| {
            let rows = self.rows_of(&sealed[at], Some(queues))?;
            let exceeds = bytes_after(&rows) > limit;
            if !exceeds {
                boundary = Some(rows);
            }
            Ok::<_, StoreError>(exceeds)
        })?;
        let mut entries = Vec::new();
        for queue in &queues.rows {
            let offsets = match &boundary {
                Some(rows) => row_in(rows, queue.key).map_or(0..0, |row| row.first..row.end()),
                None => queue.active_first..queue.end,
            };
            let from = offsets.start.max(queue.start.offset);
            self.visit_entries(queues, queue.key, from, |offset, item| {
                entries.extend((offset < offsets.end).then_some(*item));
                offset < offsets.end
            })?;
        }
        entries.sort_unstable_by_key(|item| Reverse(item.position));
        let mut kept = boundary.map_or(0, |rows| bytes_after(&rows));
        let newest_excess = entries.iter().find(|item| {
            kept += u64::from(item.length);
            kept > limit
        });
        Ok(newest_excess.map_or(0, |item| item.position + 1))
    }
}
