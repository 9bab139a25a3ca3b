//! Retention in the state: how far the log may be forgotten, and forgetting it. When that is to be is the broker's to say.

use std::sync::Arc;

use quorumlog_raft::Position;

use crate::protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use crate::store::format::command::{Command, CommandOutcome};
use crate::store::format::pending::PendingMessage;
use crate::store::index::index_file::{IndexFile, partition_point};
use crate::store::index::queue_item::QueueKey;
use crate::store::persist::checkpoint;
use crate::store::state::State;
use crate::store::{Store, StoreError};

/// The messages of a system queue that still wait.
pub struct WaitingQueue {
    pub topic: &'static str,
    pub queue: i32,
    /// Of the oldest ones; at least one.
    pub offsets: Vec<i64>,
}

impl State {
    fn waiting_queues(&self, limit: usize) -> Vec<WaitingQueue> {
        let mut all = Vec::new();
        let mut add = |topic, queue, offsets: &mut dyn Iterator<Item = i64>| {
            let offsets = Vec::from_iter(offsets.take(limit));
            if !offsets.is_empty() {
                all.push(WaitingQueue {
                    topic,
                    queue,
                    offsets,
                });
            }
        };
        add(TIMER_TOPIC, 0, &mut self.metadata.timers.iter());
        add(
            TRANSACTION_HALF_TOPIC,
            0,
            &mut self.metadata.halves.all().keys().copied(),
        );
        let levels = self.topics.by_name(SCHEDULE_TOPIC);
        for (&id, queue) in levels.iter().flat_map(|topic| &topic.queues) {
            let next = self.next_delivery(id as u32 + 1);
            add(SCHEDULE_TOPIC, id, &mut (next..queue.next()));
        }
        all
    }

    pub(crate) fn trim(&mut self, position: Position, mins: &[(QueueKey, i64)]) -> CommandOutcome {
        if position <= self.metadata.trimmed {
            return CommandOutcome::Done;
        }
        self.metadata.trimmed = position;
        Arc::make_mut(&mut self.sealed).retain(|sealed| sealed.end > position);
        for topic in self.topics.iter_mut() {
            for (&id, queue) in &mut topic.queues {
                if let Ok(at) = mins.binary_search_by_key(&(topic.incarnation, id), |(key, _)| *key)
                {
                    queue.trim(mins[at].1, position);
                }
            }
            let groups = self
                .metadata
                .popped
                .get_mut(&*topic.name)
                .into_iter()
                .flatten();
            for (id, popped) in groups.flat_map(|(_, queues)| queues) {
                popped.trim(topic.queues.get(id).map_or(0, |queue| queue.min));
            }
        }
        // None, unless they were purged already: see `trim_purged`.
        let [timers, halves] = [TIMER_TOPIC, TRANSACTION_HALF_TOPIC]
            .map(|topic| self.queue(topic, 0).map_or(0, |queue| queue.min));
        let timers = self
            .metadata
            .timers
            .iter()
            .take_while(|offset| *offset < timers)
            .map(PendingMessage::Timer);
        let halves = self
            .metadata
            .halves
            .all()
            .range(..halves)
            .map(|(offset, _)| PendingMessage::Half(*offset));
        for gone in Vec::from_iter(timers.chain(halves)) {
            self.end_waiting(gone, 0);
        }
        // The lengths of purged messages are unknown. They stay in the count until a trim finds
        // no pending message.
        if self.waiting_queues(1).is_empty() {
            self.metadata.pending_bytes = 0;
        }
        CommandOutcome::Done
    }
}

impl Store {
    /// The position before which all messages are forgotten.
    pub fn trimmed(&self) -> Position {
        self.shared.read().metadata.trimmed
    }

    /// Where the sealed segments end that hold messages, oldest first, and where the log does.
    pub fn segment_ends(&self) -> (Vec<Position>, Position) {
        let state = self.shared.read();
        (
            state.sealed.iter().map(|sealed| sealed.end).collect(),
            state.applied_end(),
        )
    }

    /// The end of the last segment whose last entry is `age_ms` old when the state's clock shows `now_ms`, or 0. May block.
    pub fn older_than(&self, age_ms: i64, now_ms: i64) -> Result<Position, StoreError> {
        let before_ms = self.shared.read().metadata.running_ms_at(now_ms) - age_ms;
        let sealed = self.shared.read().sealed.clone();
        let count = partition_point(sealed.len(), 0, |at| {
            let is_old = self
                .shared
                .with_index(&sealed[at], |index| Ok(index.sealed_ms <= before_ms));
            is_old.map(|is_old| is_old.unwrap_or(true))
        })?;
        Ok(sealed[..count].last().map_or(0, |last| last.end))
    }

    /// The queues in which messages wait, each with its `limit` oldest ones.
    pub fn waiting_queues(&self, limit: usize) -> Vec<WaitingQueue> {
        self.shared.read().waiting_queues(limit)
    }

    /// Returns the total record length of all pending messages.
    pub fn pending_bytes(&self) -> u64 {
        self.shared.read().metadata.pending_bytes
    }

    /// The command that forgets all before the log's snapshot. A master needs it whose `Trim` was cut from its log after it had
    /// purged. May block.
    pub fn trim_purged(&self) -> Result<Option<Command>, StoreError> {
        let snapshot = self
            .shared
            .log
            .snapshot()
            .and_then(|snapshot| snapshot.map(checkpoint::decode).transpose());
        let Some(state) = snapshot.map_err(StoreError::io(&self.shared.log.dir()))? else {
            return Ok(None);
        };
        let mut mins = Vec::new();
        for topic in state.topics.iter() {
            mins.extend(
                topic
                    .queues
                    .iter()
                    .map(|(&id, queue)| ((topic.incarnation, id), queue.next())),
            );
        }
        mins.sort_unstable();
        Ok(Some(Command::Trim {
            position: state.segment,
            mins,
        }))
    }

    /// The command that forgets the segments up to `wanted`, as far as no message waits in them; `None` if that is none. May block.
    pub fn trim_up_to(&self, mut wanted: Position) -> Result<Option<Command>, StoreError> {
        // First: what begins to wait later is in none of these.
        let sealed = self.shared.read().sealed.clone();
        for waiting in self.waiting_queues(1) {
            let position =
                self.shared
                    .position_of(waiting.topic, waiting.queue, waiting.offsets[0])?;
            wanted = wanted.min(position.unwrap_or(0));
        }
        let Some(last) = sealed.iter().rfind(|sealed| sealed.end <= wanted) else {
            return Ok(None);
        };
        let rows = self.shared.with_index(last, IndexFile::rows)?;
        Ok(rows.map(|rows| Command::Trim {
            position: last.end,
            mins: rows.iter().map(|row| (row.queue, row.end())).collect(),
        }))
    }
}
