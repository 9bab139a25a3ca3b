//! Store times of the oldest and the newest message among the queues of a topic.
//!
//! The rows of a topic are adjacent in each index file. One search over the segments therefore
//! serves all of its queues, and only one message is read.

use std::collections::BTreeMap;

use quorumlog_raft::Position;

use super::locate::Located;
use crate::index::index_file::{Row, partition_point};
use crate::index::queue_item::QueueKey;
use crate::index::sealed::Sealed;
use crate::{Store, StoreError, Wait};

/// The place at which a search has ended. It shortens a search for nearby offsets, and never
/// changes a result.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchHint {
    segment: Option<Position>,
    row_block: usize,
}

/// The location of a message. Locations compare by their order in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Location {
    position: Position,
    queue: i32,
    offset: i64,
}

impl Store {
    /// Returns the latest store time among a topic's queues that have messages. Reads no file.
    pub fn newest_store_time(&self, topic: &str) -> Option<i64> {
        let state = self.shared.read();
        let queues = state.topics.by_name(topic)?.queues.values();
        queues.filter_map(|queue| queue.latest_store_time()).max()
    }

    /// Returns the store time of the first message in the log that is at or after its queue's
    /// offset in `offsets`. Returns `None` if there is no such message, or if it is deleted during
    /// the call. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read, or if the record is damaged.
    pub fn oldest_store_time(
        &self,
        topic: &str,
        offsets: &BTreeMap<i32, i64>,
        hint: &mut SearchHint,
    ) -> Result<Option<i64>, StoreError> {
        let mut locations = Vec::new();
        let mut on_disk = BTreeMap::new();
        for (key, offset) in self.retained_offsets(topic, offsets) {
            if let Located::IndexRange(run) = self.shared.locate(topic, key, offset, Wait::No)?
                && let Some((offset, item)) = run.from(offset).next()
            {
                locations.push(Location {
                    position: item.position,
                    queue: key.1,
                    offset,
                });
            } else {
                on_disk.insert(key, offset);
            }
        }
        if !on_disk.is_empty() {
            // The other queues alone could give too small an age.
            let Some(location) = self.first_sealed(&on_disk, hint)? else {
                return Ok(None);
            };
            locations.push(location);
        }
        match locations.into_iter().min() {
            Some(first) => self.store_time(topic, first.queue, first.offset),
            None => Ok(None),
        }
    }

    /// Moves each offset to the next retained message, and omits the queues without one.
    fn retained_offsets(
        &self,
        topic: &str,
        offsets: &BTreeMap<i32, i64>,
    ) -> BTreeMap<QueueKey, i64> {
        let state = self.shared.read();
        let retained = offsets.iter().filter_map(|(&id, &offset)| {
            let (key, queue) = state.keyed_queue(topic, id)?;
            let offset = queue.skip_gap(offset.max(queue.min));
            (offset < queue.next()).then_some((key, offset))
        });
        retained.collect()
    }

    /// Locates the first of the messages at `offsets` in the sealed segments.
    fn first_sealed(
        &self,
        offsets: &BTreeMap<QueueKey, i64>,
        hint: &mut SearchHint,
    ) -> Result<Option<Location>, StoreError> {
        let Some((&low, &high)) = offsets.keys().min().zip(offsets.keys().max()) else {
            return Ok(None);
        };
        let with_offset = |row: Row| {
            let offset = *offsets.get(&row.queue)?;
            (offset < row.end()).then_some((row, offset))
        };
        let sealed = self.shared.read().sealed.clone();
        let near = hint.segment.unwrap_or(Position::MAX);
        let guess = sealed.partition_point(|segment| segment.first < near);
        let mut found: Vec<(Row, i64)> = Vec::new();
        let at = partition_point(sealed.len(), guess, |at| {
            let rows = self.shared.with_index(&sealed[at], |index| {
                index.rows_in(low..=high, &mut hint.row_block)
            })?;
            let reached: Vec<_> = rows.into_iter().flatten().filter_map(with_offset).collect();
            let is_before = reached.is_empty();
            if !is_before {
                found = reached;
            }
            Ok::<_, StoreError>(is_before)
        })?;
        // An offset precedes its row if retention has deleted its segment during the search.
        if found.is_empty() || found.iter().any(|(row, offset)| *offset < row.first) {
            return Ok(None);
        }
        hint.segment = Some(sealed[at].first);
        self.first_in_segment(&sealed[at], &found)
    }

    /// Locates the first of some messages in one segment. Caches its index range, so that reading
    /// the message needs no second search.
    fn first_in_segment(
        &self,
        segment: &Sealed,
        wanted: &[(Row, i64)],
    ) -> Result<Option<Location>, StoreError> {
        let first = self.shared.with_index(segment, |index| {
            let entries = index.entries_at(wanted)?.into_iter().zip(wanted);
            let Some((item, &(row, offset))) = entries.min_by_key(|(item, _)| item.position) else {
                return Ok(None);
            };
            self.shared
                .runs
                .insert(row.queue, &index.run(&row, offset)?);
            Ok(Some(Location {
                position: item.position,
                queue: row.queue.1,
                offset,
            }))
        })?;
        Ok(first.flatten())
    }
}
