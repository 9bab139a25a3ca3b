//! Reads of several queues in the order of the log, which is the order of storing.
//!
//! A log position identifies a place in all queues at once. Unlike a store time, it is unique and
//! never steps back, so consecutive pages neither repeat nor skip a message.

use quorumlog_raft::Position;

use super::stats::QueueLag;
use crate::{Store, StoreError};

impl Store {
    /// Returns the position of the message at a queue offset. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index cannot be read.
    pub fn position_at(
        &self,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Result<Option<Position>, StoreError> {
        self.shared.position_of(topic, queue, offset)
    }

    /// Returns the position of the first message in `queues` that was stored at or after a time.
    /// May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read, or if a record is damaged.
    pub fn position_by_time(
        &self,
        queues: &[QueueLag],
        timestamp_ms: i64,
    ) -> Result<Option<Position>, StoreError> {
        let mut found = Vec::new();
        for QueueLag { topic, queue, .. } in queues {
            let offset = self.offset_by_time(topic, *queue, timestamp_ms, false)?;
            found.extend(self.shared.position_of(topic, *queue, offset)?);
        }
        Ok(found.into_iter().min())
    }

    /// Returns the positions of the first `count` messages at or after `position`, in ascending
    /// order. Messages beyond the ends in `queues` are ignored. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index cannot be read.
    pub fn positions_from(
        &self,
        queues: &[QueueLag],
        position: Position,
        count: usize,
    ) -> Result<Vec<Position>, StoreError> {
        let mut found = Vec::new();
        for queue in queues {
            let mut offset = self.first_offset_from(queue, position)?;
            for _ in 0..count {
                let pick = self.shared.pick(&queue.topic, queue.queue, offset)?;
                let Some(pick) = pick.filter(|pick| pick.offset < queue.end) else {
                    break;
                };
                found.push(pick.item.position);
                offset = pick.offset + 1;
            }
        }
        found.sort_unstable();
        found.truncate(count);
        Ok(found)
    }

    /// Returns the position that is `count` messages before `position`, or that of the first
    /// message if there are fewer. Returns `None` without an earlier message. May block on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index cannot be read.
    pub fn position_before(
        &self,
        queues: &[QueueLag],
        position: Position,
        count: usize,
    ) -> Result<Option<Position>, StoreError> {
        let mut found = Vec::new();
        for queue in queues {
            let (topic, id) = (&*queue.topic, queue.queue);
            let previous = |offset: &i64| self.shared.read().queue(topic, id)?.last_before(*offset);
            let last = previous(&self.first_offset_from(queue, position)?);
            for offset in std::iter::successors(last, previous).take(count) {
                found.extend(self.shared.position_of(topic, id, offset)?);
            }
        }
        found.sort_unstable();
        Ok(found.get(found.len().saturating_sub(count)).copied())
    }

    /// Returns the offset from which all messages of a queue are at or after `position`.
    fn first_offset_from(&self, queue: &QueueLag, position: Position) -> Result<i64, StoreError> {
        let (topic, id) = (&*queue.topic, queue.queue);
        let (mut low, mut high) = (queue.min, queue.end);
        while low < high {
            let middle = low + (high - low) / 2;
            let is_before = match self.shared.position_of(topic, id, middle)? {
                Some(found) => found < position,
                // The message was trimmed meanwhile, or the offset is in a gap at the queue's end.
                None => self.messages_from(topic, id, middle) > 0,
            };
            if is_before {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}
