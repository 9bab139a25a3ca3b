//! Maps queue offsets to log positions, using memory for the active segment and index files for
//! sealed segments.

use std::ops::Range;
use std::sync::Arc;

use quorumlog_protocol::names::TIMER_TOPIC;
use quorumlog_raft::Position;

use crate::index::index_file::{Row, partition_point};
use crate::index::queue_item::{IndexRange, QueueKey};
use crate::index::sealed::Sealed;
use crate::persist::shared::Shared;
use crate::{StoreError, Wait};

/// Maximum number of index entries copied from the active segment in one call.
const ACTIVE_ITEMS: usize = 64;
/// The distance below which only the first of two offsets is prefetched.
const NEARBY_OFFSETS: i64 = 32;

pub(crate) enum Located {
    /// A range that contains the offset, or that starts after it if the offset is in a gap.
    IndexRange(IndexRange),
    /// The topic was deleted, or the offset is outside the queue.
    Nothing,
    WouldBlock,
}

impl Shared {
    /// Returns index entries of a queue at and after `offset`.
    pub(crate) fn locate(
        &self,
        topic: &str,
        key: QueueKey,
        offset: i64,
        wait: Wait,
    ) -> Result<Located, StoreError> {
        let state = self.read();
        let current = state
            .topics
            .by_name(topic)
            .filter(|topic| topic.incarnation == key.0);
        let Some(queue) = current.and_then(|topic| topic.queues.get(&key.1)) else {
            return Ok(Located::Nothing);
        };
        let (offset, active_first) = (queue.skip_gap(offset), queue.active_first());
        if offset < queue.min || offset >= queue.next() {
            return Ok(Located::Nothing);
        }
        if let Ok(from) = usize::try_from(offset - active_first) {
            let items = queue.active[from..]
                .iter()
                .take(ACTIVE_ITEMS)
                .copied()
                .collect();
            return Ok(Located::IndexRange(IndexRange {
                segment: state.segment,
                first: offset,
                items,
            }));
        }
        let sealed = state.sealed.clone();
        drop(state);
        let near = match self.runs.nearest(key, offset) {
            Some(run) if offset < run.end() => return Ok(Located::IndexRange(run)),
            _ if wait == Wait::No => return Ok(Located::WouldBlock),
            near => near.map_or(Position::MAX, |run| run.segment),
        };
        // A row is missing only if the log was truncated to before a `Trim` whose segments were
        // already purged. The read then continues in the active segment.
        let run = self.find_sealed(&sealed, topic, key, offset, near)?;
        Ok(Located::IndexRange(run.unwrap_or(IndexRange {
            segment: 0,
            first: active_first,
            items: Arc::default(),
        })))
    }

    /// Searches for the first sealed segment in which the queue's end exceeds `offset`. The search
    /// starts at position `near`, because that segment or the next one usually matches.
    fn find_sealed(
        &self,
        sealed: &[Arc<Sealed>],
        topic: &str,
        key: QueueKey,
        offset: i64,
        near: Position,
    ) -> Result<Option<IndexRange>, StoreError> {
        let (mut found, mut block) = (None, 0);
        let guess = sealed.partition_point(|segment| segment.first < near);
        let at = partition_point(sealed.len(), guess, |at| {
            let row = self.row_of(&sealed[at], topic, key, &mut block)?;
            let row = row.filter(|row| offset < row.end());
            found = row.or(found);
            Ok::<_, StoreError>(row.is_none())
        })?;
        let Some(row) = found else { return Ok(None) };
        let run = self.with_index(&sealed[at], |index| index.run(&row, offset))?;
        Ok(run.inspect(|run| self.runs.insert(key, run)))
    }

    /// Returns a queue's row in a segment's index. `block` is a hint for the row's block.
    pub(super) fn row_of(
        &self,
        segment: &Sealed,
        topic: &str,
        key: QueueKey,
        block: &mut usize,
    ) -> Result<Option<Row>, StoreError> {
        if let Some(&(cached, row)) = segment.timer_row.get()
            && cached == key
        {
            return Ok(row);
        }
        let row = self.with_index(segment, |index| index.row(key, block))?;
        let row = row.flatten();
        if topic == TIMER_TOPIC {
            segment.timer_row.get_or_init(|| (key, row));
        }
        Ok(row)
    }

    /// Loads the index entries of many offsets into the cache, in parallel. May block on disk I/O.
    pub(crate) fn prefetch_entries(&self, topic: &str, queue: i32, offsets: &[i64]) {
        let key = self.read().keyed_queue(topic, queue).map(|(key, _)| key);
        let Some(key) = key else { return };
        let locate = |offset: i64, wait: Wait| self.locate(topic, key, offset, wait);
        let is_missing =
            |offset: &i64| matches!(locate(*offset, Wait::No), Ok(Located::WouldBlock));
        let mut missing: Vec<i64> = offsets.iter().copied().filter(is_missing).collect();
        missing.sort_unstable();
        // Nearby offsets usually share a block, and would start threads for a single read.
        missing.dedup_by(|later, earlier| *later - *earlier < NEARBY_OFFSETS);
        // The lookup that needs an entry reports its error.
        let _ = self.read_indexes(&missing, |part| {
            part.iter()
                .try_for_each(|offset| locate(*offset, Wait::Yes).map(drop))
        });
    }

    /// Returns the offsets of a queue's messages in the segment that starts at `segment`. May block
    /// on disk I/O.
    pub(crate) fn offsets_in_segment(
        &self,
        topic: &str,
        queue: i32,
        segment: Position,
    ) -> Result<Range<i64>, StoreError> {
        let state = self.read();
        let Some((key, queue)) = state.keyed_queue(topic, queue) else {
            return Ok(0..0);
        };
        let min = queue.min;
        if segment == state.segment {
            return Ok(queue.active_first().max(min)..queue.next());
        }
        let Ok(at) = state
            .sealed
            .binary_search_by_key(&segment, |sealed| sealed.first)
        else {
            return Ok(0..0);
        };
        let sealed = state.sealed[at].clone();
        drop(state);
        let row = self.row_of(&sealed, topic, key, &mut 0)?;
        Ok(row.map_or(0..0, |row| row.first.max(min)..row.end()))
    }

    /// Returns the number of log bytes between the message at `offset` and the end of the applied
    /// log. The result is an estimate if the message's index entry is not in memory.
    pub(crate) fn bytes_behind(&self, topic: &str, queue: i32, offset: i64) -> Option<u64> {
        let state = self.read();
        let (key, queue) = state.keyed_queue(topic, queue)?;
        let mut position = queue.estimated_position(offset)?;
        if offset < queue.active_first()
            && let Some(run) = self
                .runs
                .nearest(key, offset)
                .filter(|run| offset <= run.end())
            && let Some((_, item)) = run.from(offset.min(run.end() - 1)).next()
        {
            position = item.position;
        }
        Some(state.applied_end().saturating_sub(position))
    }
}
