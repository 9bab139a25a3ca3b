//! Builds and applies `Trim` commands, which delete the oldest messages. A trim stops before the
//! oldest pending message. The broker's retention task decides when to trim.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorumlog_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use quorumlog_raft::Position;

use super::locate::Located;
use crate::format::command::{Command, CommandOutcome};
use crate::format::pending::PendingMessage;
use crate::index::index_file::{IndexFile, partition_point};
use crate::index::queue_item::{IndexEntry, QueueKey};
use crate::persist::checkpoint;
use crate::state::State;
use crate::state::apply_pop::{Evictable, min_of};
use crate::state::pending::{PENDING_TOPICS, PendingBytes};
use crate::{Store, StoreError, Wait};

/// Number of messages that are listed at a time while the state is locked.
pub(super) const OFFSETS_PER_STEP: usize = 256;

/// A queue of a system topic that contains pending messages.
pub struct PendingQueue {
    /// Name of the system topic.
    pub topic: &'static str,
    /// Queue id.
    pub queue: i32,
    /// Offsets of the oldest pending messages. Never empty.
    pub offsets: Vec<i64>,
}

/// Returns the index of the segment that contains `position`, given the segments' end positions.
pub(super) fn segment_of(ends: &[Position], position: Position) -> usize {
    ends.partition_point(|end| *end <= position)
}

impl State {
    /// Returns up to `limit` offsets of the pending messages in a queue, starting at `from`.
    pub(crate) fn pending_offsets(
        &self,
        topic: &str,
        id: i32,
        from: i64,
        limit: usize,
    ) -> Vec<i64> {
        match topic {
            TIMER_TOPIC => self.metadata.timers.iter_from(from).take(limit).collect(),
            TRANSACTION_HALF_TOPIC => {
                let halves = self.metadata.halves.by_offset().range(from..);
                halves.take(limit).map(|(offset, _)| *offset).collect()
            }
            SCHEDULE_TOPIC => {
                let first = from.max(self.next_delivery(id as u32 + 1));
                self.offsets_from(topic, id, Some(first))
                    .take(limit)
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    fn pending_queues(&self, limit: usize) -> Vec<PendingQueue> {
        let mut all = Vec::new();
        for topic in PENDING_TOPICS {
            let known = self.topics.by_name(topic);
            for &queue in known.iter().flat_map(|topic| topic.queues.keys()) {
                let offsets = self.pending_offsets(topic, queue, 0, limit);
                if !offsets.is_empty() {
                    all.push(PendingQueue {
                        topic,
                        queue,
                        offsets,
                    });
                }
            }
        }
        all
    }

    pub(crate) fn trim(&mut self, position: Position, mins: &[(QueueKey, i64)]) -> CommandOutcome {
        if position <= self.metadata.trimmed || self.defers_trim(position, mins) {
            return CommandOutcome::Done;
        }
        self.count_trimmed(mins);
        let dead_letters = self.dead_letter_counts();
        self.metadata.trimmed = position;
        Arc::make_mut(&mut self.sealed).retain(|sealed| sealed.end > position);
        for topic in self.topics.iter_mut() {
            for (&id, queue) in &mut topic.queues {
                if let Some(min) = min_of(mins, (topic.incarnation, id)) {
                    queue.trim(min, position);
                    self.metadata.dead_letters.trim(&topic.name, id, queue.min);
                }
            }
        }
        self.count_trimmed_dead_letters(dead_letters);
        // A trim includes pending messages only if they were already purged: see `trim_purged`.
        let [timers, halves] = [TIMER_TOPIC, TRANSACTION_HALF_TOPIC]
            .map(|topic| self.queue(topic, 0).map_or(0, |queue| queue.min));
        let offsets = self.metadata.timers.iter_from(0);
        let timers = offsets.take_while(|offset| *offset < timers);
        let timers = timers.map(PendingMessage::Timer);
        let halves = self.metadata.halves.by_offset().range(..halves);
        let halves = halves.map(|(offset, _)| PendingMessage::Half(*offset));
        for gone in Vec::from_iter(timers.chain(halves)) {
            self.remove_pending(gone, 0);
        }
        // The lengths of purged messages are unknown. They stay in the count until a trim finds
        // no pending message in their topic.
        let pending = self.pending_queues(1);
        for topic in PENDING_TOPICS {
            if pending.iter().all(|queue| queue.topic != topic) {
                self.metadata.pending_bytes.update(topic, |_| 0);
            }
        }
        CommandOutcome::Done
    }
}

impl Store {
    /// Returns the position before which all messages have been deleted.
    pub fn trimmed(&self) -> Position {
        self.shared.read().metadata.trimmed
    }

    /// Returns the end positions of the retained sealed segments, oldest first, and the end of the
    /// applied log.
    pub fn segment_ends(&self) -> (Vec<Position>, Position) {
        let state = self.shared.read();
        (
            state.sealed.iter().map(|sealed| sealed.end).collect(),
            state.applied_end(),
        )
    }

    /// Returns the end of the newest sealed segment that is at least `age_ms` old at log time
    /// `now_ms`, or 0 if there is none. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn older_than(&self, age_ms: i64, now_ms: i64) -> Result<Position, StoreError> {
        let before_ms = now_ms - age_ms;
        let sealed = self.shared.read().sealed.clone();
        let count = partition_point(sealed.len(), 0, |at| {
            let is_old = self
                .shared
                .with_index(&sealed[at], |index| Ok(index.sealed_ms <= before_ms));
            is_old.map(|is_old| is_old.unwrap_or(true))
        })?;
        Ok(sealed[..count].last().map_or(0, |last| last.end))
    }

    /// Returns the log time in ms at which the segment with `position` was sealed, if it is sealed
    /// and retained. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn sealed_ms(&self, position: Position) -> Result<Option<i64>, StoreError> {
        let sealed = self.shared.read().sealed.clone();
        let found = sealed.iter().find(|sealed| position < sealed.end);
        match found.filter(|_| position >= self.trimmed()) {
            Some(found) => self.shared.with_index(found, |index| Ok(index.sealed_ms)),
            None => Ok(None),
        }
    }

    /// Returns the queues that contain pending messages, each with up to `limit` of its oldest
    /// offsets.
    pub fn pending_queues(&self, limit: usize) -> Vec<PendingQueue> {
        self.shared.read().pending_queues(limit)
    }

    /// Returns the total record length, in bytes, of all pending messages.
    pub fn pending_bytes(&self) -> u64 {
        self.pending_bytes_by_topic().total()
    }

    /// Returns the total record length, in bytes, of the pending messages in each system topic.
    pub fn pending_bytes_by_topic(&self) -> PendingBytes {
        self.shared.read().metadata.pending_bytes
    }

    /// Returns the total record length, in bytes, of the pending messages in each of the segments
    /// from position `start` on. `ends` holds their end positions. Reads the index entry of each
    /// such message, and may block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn pending_bytes_by_segment(
        &self,
        start: Position,
        ends: &[Position],
    ) -> Result<Vec<u64>, StoreError> {
        let mut bytes = vec![0; ends.len()];
        for queue in self.pending_queues(1) {
            self.add_pending_bytes(&queue, start, ends, &mut bytes)?;
        }
        Ok(bytes)
    }

    /// Adds the length of each pending message of a queue to its segment's element of `bytes`.
    fn add_pending_bytes(
        &self,
        pending: &PendingQueue,
        start: Position,
        ends: &[Position],
        bytes: &mut [u64],
    ) -> Result<(), StoreError> {
        let PendingQueue { topic, queue, .. } = *pending;
        let mut from = self.shared.offsets_in_segment(topic, queue, start)?.start;
        loop {
            let offsets = self
                .shared
                .read()
                .pending_offsets(topic, queue, from, OFFSETS_PER_STEP);
            let items = self.index_entries(topic, queue, &offsets, ends)?;
            for item in &items {
                bytes[segment_of(ends, item.position)] += u64::from(item.length);
            }
            match offsets.last() {
                Some(last) if items.len() == offsets.len() => from = last + 1,
                _ => return Ok(()),
            }
        }
    }

    /// Returns the total record length, in bytes, of the POP messages that the deletion of each of
    /// the oldest segments would evict. A message counts once for each group. `ends` holds the end
    /// positions of the segments. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn evicted_bytes_by_segment(&self, ends: &[Position]) -> Result<Vec<u64>, StoreError> {
        let (mut bytes, all) = (vec![0; ends.len()], self.shared.read().evictable());
        for Evictable {
            topic,
            queue,
            offsets,
            is_whole,
        } in all
        {
            let items = self.index_entries(&topic, queue, &offsets, ends)?;
            if is_whole && let Some(first) = items.first() {
                let whole = self.index_entries(&topic, queue, &offsets, &[Position::MAX])?;
                let lengths = whole.iter().map(|item| u64::from(item.length));
                bytes[segment_of(ends, first.position)] += lengths.sum::<u64>();
                continue;
            }
            for item in items {
                bytes[segment_of(ends, item.position)] += u64::from(item.length);
            }
        }
        Ok(bytes)
    }

    /// Returns the index entries of those messages at the ascending `offsets` that precede the last
    /// of the positions `ends`.
    pub(super) fn index_entries(
        &self,
        topic: &str,
        queue: i32,
        mut offsets: &[i64],
        ends: &[Position],
    ) -> Result<Vec<IndexEntry>, StoreError> {
        let mut items = Vec::new();
        let key = self
            .shared
            .read()
            .keyed_queue(topic, queue)
            .map(|keyed| keyed.0);
        while let (Some(key), Some(&first)) = (key, offsets.first())
            && let Located::IndexRange(run) = self.shared.locate(topic, key, first, Wait::Yes)?
        {
            let mut last = first;
            for (offset, item) in run.from(first) {
                if ends.last().is_none_or(|end| item.position >= *end) {
                    return Ok(items);
                }
                if offsets.binary_search(&offset).is_ok() {
                    items.push(*item);
                }
                last = offset;
            }
            offsets = &offsets[offsets.partition_point(|offset| *offset <= last)..];
        }
        Ok(items)
    }

    /// Returns a command that trims everything before the log's snapshot, or `None` without a
    /// snapshot. May block on disk I/O.
    ///
    /// A master needs this command if it purged segments and then lost the `Trim` entry when its
    /// log was truncated.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot cannot be read.
    pub fn trim_purged(&self) -> Result<Option<Command>, StoreError> {
        let snapshot = self.shared.log.snapshot();
        let snapshot = snapshot.and_then(|found| found.map(checkpoint::decode).transpose());
        let Some(state) = snapshot.map_err(StoreError::io(&self.shared.log.dir()))? else {
            return Ok(None);
        };
        let mut mins = Vec::new();
        for topic in state.topics.iter() {
            for (&id, queue) in &topic.queues {
                // `maxQueues` does not bound the removed queues that are empty.
                if queue.min < queue.next() {
                    mins.push(((topic.incarnation, id), queue.next()));
                }
            }
        }
        mins.sort_unstable();
        Ok(Some(Command::Trim {
            position: state.segment,
            mins,
        }))
    }

    /// Returns a command that trims the sealed segments up to position `wanted`, stopping before
    /// the first segment with a pending message. Returns `None` if no segment can be trimmed. May
    /// block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn trim_up_to(&self, mut wanted: Position) -> Result<Option<Command>, StoreError> {
        // List the segments first: a message that becomes pending later cannot be in them.
        let sealed = self.shared.read().sealed.clone();
        for pending in self.pending_queues(1) {
            let position =
                self.shared
                    .position_of(pending.topic, pending.queue, pending.offsets[0])?;
            wanted = wanted.min(position.unwrap_or(0));
        }
        let Some(last) = sealed.iter().rfind(|sealed| sealed.end <= wanted) else {
            return Ok(None);
        };
        let Some(rows) = self.shared.with_index(last, IndexFile::rows)? else {
            return Ok(None);
        };
        // Without this filter, deleting topics would not shrink a command that exceeds one write.
        let existing = self.topic_incarnations();
        let rows = rows.iter().filter(|row| existing.contains(&row.queue.0));
        Ok(Some(Command::Trim {
            position: last.end,
            mins: rows.map(|row| (row.queue, row.end())).collect(),
        }))
    }

    fn topic_incarnations(&self) -> BTreeSet<u64> {
        let state = self.shared.read();
        state.topics.iter().map(|topic| topic.incarnation).collect()
    }
}
