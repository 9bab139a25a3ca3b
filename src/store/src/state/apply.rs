//! Applies the operations of a log entry to the state.
//!
//! The result depends only on the entries, so every replica reaches the same state and outcomes.

use std::sync::Arc;

use bytes::Bytes;
use quorumlog_protocol::message::{Record, property, tags_code};
use quorumlog_protocol::names::{
    TIMER_TOPIC, TRANSACTION_HALF_TOPIC, is_pending_topic, is_retry_topic,
};
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::{Level, Position};
use quorumlog_runtime::sabotage::{self, Sabotage};
use smallvec::SmallVec;

use super::counts::Kind;
use super::dedup::{Key, KeyHasher, StoredAt};
use super::keys::Keys;
use super::pending::transactions::Half;
use super::pending::transactions::endings::Ending;
use super::queue::Queue;
use super::validate::TIME_MAX_MS;
use super::{State, Topic};
use crate::format::command::{Command, CommandOutcome, TopicConfig};
use crate::format::entry::{Deduplication, OutcomeWriter, WriteOutcome};
use crate::format::pending::{PendingMessage, TimerKind};
use crate::format::pop::Requeue;
use crate::format::unit::{EntryOp, EntryOpError, EntryOpErrorKind, EntryOps, PlacedRecord, Unit};
use crate::index::queue_item::{IndexEntry, TimerItem};

/// A queue to which an entry added messages, and its new end offset.
pub(crate) struct GrownQueue {
    pub topic: Arc<str>,
    pub queue: i32,
    pub end: i64,
}

/// Input and side output of applying one entry.
pub(crate) struct EntryContext<'a> {
    /// Log position of the payload's first byte.
    pub payload_position: Position,
    /// The queues that grew, each listed once, in the order of their first message.
    pub grown: &'a mut Vec<GrownQueue>,
}

impl State {
    /// Applies the operations of one payload in order, and returns their encoded outcomes.
    ///
    /// After an error the state is partly updated, and the caller must stop. The entry is
    /// committed, so other replicas may have applied it completely.
    pub(crate) fn apply(
        &mut self,
        payload: &[u8],
        context: &mut EntryContext<'_>,
    ) -> Result<Bytes, EntryOpError> {
        let units = EntryOps::new(payload)?;
        self.unblocked.clear();
        let before_ms = self.metadata.clock.log_time_ms;
        self.advance_clock(units.time_ms);
        if self.level >= Level::SECOND {
            let now_ms = self.metadata.clock.log_time_ms;
            let timeline = &mut self.metadata.timeline;
            timeline.advance(before_ms, now_ms, context.payload_position);
        }
        #[cfg(feature = "testing")]
        self.count_entry();
        let mut outcomes = OutcomeWriter::with_units(units.len());
        for unit in units {
            outcomes.push(&self.apply_once(unit?, context)?);
        }
        Ok(outcomes.finish())
    }

    /// Advances log time to the timestamp of the next entry.
    pub(crate) fn advance_clock(&mut self, time_ms: i64) {
        self.metadata.clock.log_time_ms = if sabotage::on(Sabotage::ClockFollows) {
            // Fault injection: lets log time go backward, which revives expired locks.
            time_ms
        } else {
            let time_ms = time_ms.min(TIME_MAX_MS);
            self.metadata.clock.log_time_ms.max(time_ms)
        };
        self.window.advance(self.metadata.clock.log_time_ms);
        self.metadata
            .sessions
            .expire_pops(self.metadata.clock.log_time_ms);
    }

    /// Applies an operation, unless it is numbered and its session rejects it.
    pub(crate) fn apply_once(
        &mut self,
        unit: Unit<'_>,
        context: &mut EntryContext<'_>,
    ) -> Result<WriteOutcome, EntryOpError> {
        let Unit { attempt, first, op } = unit;
        if let Some(attempt) = &attempt
            && let Some(outcome) = self.metadata.sessions.admit(attempt, &self.metadata.clock)
        {
            return Ok(outcome);
        }
        for command in first {
            // If the command fails, the operation reports the missing topic.
            self.command(command);
        }
        let outcome = match op {
            EntryOp::Send {
                deduplicate,
                records,
            } => {
                let mut records = records.peekable();
                let first = records
                    .peek()
                    .and_then(|first| first.as_ref().ok().copied());
                let outcome = self.send(deduplicate, records, context)?;
                let pending = first
                    .filter(|first| attempt.is_some() && is_pending_topic(first.record.topic()));
                pending
                    .and_then(|first| held(&first.record, &outcome))
                    .unwrap_or(outcome)
            }
            EntryOp::Delivery {
                pending,
                bytes,
                record,
            } => self.deliver(pending, bytes, record, context)?,
            EntryOp::Requeue { from, record } => self.requeue(&from, record, context)?,
            EntryOp::Command(command) => {
                #[cfg(feature = "testing")]
                self.check_decodable(&command)?;
                let details = attempt.and_then(|_| computed_values(&command));
                let outcome = self.command_at(command, context.payload_position);
                let details = details.filter(|_| outcome == CommandOutcome::Done);
                WriteOutcome::Command(details.unwrap_or(outcome))
            }
            EntryOp::Empty => WriteOutcome::Empty,
        };
        if let Some(attempt) = &attempt {
            self.metadata.sessions.record(attempt, &outcome);
        }
        Ok(outcome)
    }

    fn deliver<'a>(
        &mut self,
        pending: PendingMessage,
        bytes: u32,
        record: PlacedRecord<'a>,
        context: &mut EntryContext<'_>,
    ) -> Result<WriteOutcome, EntryOpError> {
        let (topic, length) = (record.record.topic(), record.record.len() as u32);
        // A move names the copy that it replaces, so a repeated move has no effect.
        let pending = if is_pending_topic(topic) {
            pending
        } else {
            self.current(pending)
        };
        let is_next = match pending {
            PendingMessage::Delayed { level, offset } => self.next_delivery(level) == offset,
            PendingMessage::Timer(_) | PendingMessage::Half(_) => self.is_pending(pending),
        };
        if !is_next {
            return Ok(WriteOutcome::NotNext);
        }
        let outcome = self.send(Deduplication::Off, std::iter::once(Ok(record)), context)?;
        if let (PendingMessage::Half(from), TRANSACTION_HALF_TOPIC) = (pending, topic)
            && let WriteOutcome::Stored { queue_offset, .. } = outcome
        {
            self.metadata.halves.relocate(from, queue_offset);
        }
        // If the topic or queue is gone, the message stays pending and the leader picks another
        // destination.
        let is_stored = matches!(outcome, WriteOutcome::Stored { .. });
        if is_stored
            && self.counts
            && let Some(topic) = self.topics.by_name_mut(topic)
        {
            let kind = match pending {
                PendingMessage::Delayed { .. } => Kind::Delayed,
                PendingMessage::Timer(_) => Kind::Timer,
                PendingMessage::Half(_) => Kind::Transaction,
            };
            let delivered = topic.delivered.entry(kind).or_default();
            delivered.add(std::iter::once(length));
        }
        if is_stored || sabotage::on(Sabotage::DueDropped) {
            // A transaction that was only moved is no longer at `pending`.
            self.record_ending(pending, Ending::of_delivery(topic));
            self.remove_pending(pending, bytes);
        }
        Ok(outcome)
    }

    /// Registers a newly stored timer or half message as pending. Such messages are never batched.
    fn add_pending(&mut self, record: &Record<'_>, offset: i64, position: Position) {
        match record.topic() {
            TIMER_TOPIC => {
                let (kind, due_ms) = TimerKind::of(record);
                let due_ms = kind.key(due_ms);
                self.metadata.timers.insert(offset);
                self.timers.insert(TimerItem { due_ms, offset });
            }
            TRANSACTION_HALF_TOPIC => {
                let half = Half::new(record, offset, position, self.metadata.clock.log_time_ms);
                self.metadata.halves.insert(half);
            }
            _ => {}
        }
    }

    /// Replaces a popped message or a dead letter with its copy, if it has the expected state.
    fn requeue(
        &mut self,
        from: &Requeue,
        copy: PlacedRecord<'_>,
        context: &mut EntryContext<'_>,
    ) -> Result<WriteOutcome, EntryOpError> {
        let topic = copy.record.topic();
        if !self.may_requeue(from, topic) {
            return Ok(WriteOutcome::NotNext);
        }
        let config = TopicConfig::plain(topic, 1, PERM_READ_WRITE);
        self.command(Command::EnsureTopic(config));
        let outcome = self.send(Deduplication::Off, std::iter::once(Ok(copy)), context)?;
        if let WriteOutcome::Stored { queue_offset, .. } = outcome {
            self.metadata.requeued.insert(from);
            self.end_requeue(from, is_retry_topic(topic).then_some((topic, queue_offset)));
        }
        Ok(outcome)
    }

    /// Assigns consecutive offsets in one queue to the records of a send.
    fn send<'a>(
        &mut self,
        deduplicate: Deduplication,
        mut records: impl Iterator<Item = Result<PlacedRecord<'a>, EntryOpError>>,
        context: &mut EntryContext<'_>,
    ) -> Result<WriteOutcome, EntryOpError> {
        let first = records.next().expect("a send has at least one record")?;
        let position = context.payload_position + first.at as u64;
        let given = self.given_key(deduplicate, &first.record);
        let Some(topic) = self.topics.by_name_mut(first.record.topic()) else {
            return Ok(WriteOutcome::NoSuchTopic);
        };
        let queue_id = first.record.queue_id();
        if !topic.has_queue(queue_id) {
            return Ok(WriteOutcome::NoSuchQueue);
        }
        let by_content = deduplicate == Deduplication::ByContent && topic.deduplicates;
        let records = std::iter::once(Ok(first)).chain(records);
        let (payload, keys) = (context.payload_position, &mut self.keys);
        keys.begin_operation();
        let (items, key) = index_records(topic, queue_id, by_content, records, payload, keys)?;
        // Fault injection: ignores the deduplication key, so a retry is stored twice.
        let key = given
            .or(key)
            .filter(|_| !sabotage::on(Sabotage::NoDeduplication));
        if let Some(place) = key.and_then(|key| self.window.find(&key)) {
            self.keys.discard_operation();
            return Ok(stored(place, true));
        }
        if self.counts {
            topic.stored.add(items.iter().map(|item| item.length));
            self.stored.add(items.iter().map(|item| item.length));
        }
        let bytes: u64 = items.iter().map(|item| u64::from(item.length)).sum();
        let with_items = |total| total + bytes;
        self.metadata.pending_bytes.update(&topic.name, with_items);
        let begin = self.metadata.first_offset;
        let queue = topic.queues.entry(queue_id);
        let queue = queue.or_insert_with(|| Queue::beginning_at(begin));
        let queue_offset = queue.next();
        if self.level >= Level::SECOND {
            queue.bytes.end += bytes;
        }
        queue.note_store_time(first.record.store_ms());
        items.into_iter().for_each(|item| queue.push(item));
        context.grew(&topic.name, queue_id, queue);
        let dead_letters = &mut self.metadata.dead_letters;
        dead_letters.add(&topic.name, queue_id, queue_offset..queue.next());
        self.add_pending(&first.record, queue_offset, position);
        let place = StoredAt {
            queue: queue_id,
            queue_offset,
            position,
        };
        if let Some(key) = key {
            self.window.insert(key, place);
        }
        Ok(stored(place, false))
    }

    /// Returns the deduplication key of a send that brings an idempotency key.
    fn given_key(&self, deduplicate: Deduplication, first: &Record<'_>) -> Option<Key> {
        let Deduplication::ByKey(key) = deduplicate else {
            return None;
        };
        let destination = self.topics.by_name(first.real_topic());
        Some(Key::given(key, destination.map(|topic| topic.incarnation)))
    }
}

fn stored(place: StoredAt, duplicate: bool) -> WriteOutcome {
    WriteOutcome::Stored {
        queue: place.queue,
        queue_offset: place.queue_offset,
        position: place.position,
        duplicate,
    }
}

/// Returns the outcome of a successful command whose response has values that the leader computed.
/// The next leader would compute others, so they must be part of the recorded outcome.
fn computed_values(command: &Command) -> Option<CommandOutcome> {
    match command {
        Command::ResetOffsets {
            offsets, by_pull, ..
        } => Some(CommandOutcome::Reset {
            offsets: offsets.clone(),
            by_pull: *by_pull,
        }),
        Command::ChangeInvisibleTime { until_ms, .. } => {
            Some(CommandOutcome::InvisibleUntil(*until_ms))
        }
        _ => None,
    }
}

/// Like [`computed_values`], for the send of a pending message.
fn held(record: &Record<'_>, outcome: &WriteOutcome) -> Option<WriteOutcome> {
    let &WriteOutcome::Stored {
        queue_offset,
        position,
        duplicate,
        ..
    } = outcome
    else {
        return None;
    };
    let properties = record.properties();
    let is_timer = record.topic() == TIMER_TOPIC;
    Some(WriteOutcome::Held {
        queue: properties.number(property::REAL_QID).unwrap_or(0),
        queue_offset,
        position,
        due_ms: properties
            .number(property::TIMER_OUT_MS)
            .filter(|_| is_timer),
        duplicate,
    })
}

/// Builds the index entries of a send's records, and adds their keys to `keys`.
///
/// Also returns the send's deduplication key if `deduplicate` is set and every record has a
/// `UNIQ_KEY`.
fn index_records<'a>(
    topic: &Topic,
    queue_id: i32,
    deduplicate: bool,
    records: impl Iterator<Item = Result<PlacedRecord<'a>, EntryOpError>>,
    payload_position: Position,
    keys: &mut Keys,
) -> Result<(SmallVec<IndexEntry, 1>, Option<Key>), EntryOpError> {
    let mut items = SmallVec::new();
    let mut key = deduplicate.then(|| KeyHasher::send_to(&topic.name, topic.incarnation));
    for placed in records {
        let PlacedRecord { at, record } = placed?;
        if record.queue_id() != queue_id || record.topic() != &*topic.name {
            return Err(EntryOpError {
                at,
                what: EntryOpErrorKind::MixedQueues,
            });
        }
        let hot = record.properties().hot();
        let sender = *record.born_host().ip();
        key = key.and_then(|key| {
            Some(key.with(hot.unique_key?, record.body_crc(), record.body(), sender))
        });
        let position = payload_position + at as u64;
        keys.add(&record, &hot, position);
        items.push(IndexEntry {
            position,
            length: record.len() as u32,
            // The code is a sign-extended 32-bit hash, so the cast loses nothing.
            tags: tags_code(hot.tags) as i32,
        });
    }
    Ok((items, key.map(KeyHasher::finish)))
}

impl EntryContext<'_> {
    fn grew(&mut self, topic: &Arc<str>, queue_id: i32, queue: &mut Queue) {
        let end = queue.next();
        let (entry, place) = queue.grown_by;
        if entry == self.payload_position
            && let Some(grown) = self.grown.get_mut(place)
        {
            grown.end = end;
            return;
        }
        queue.grown_by = (self.payload_position, self.grown.len());
        self.grown.push(GrownQueue {
            topic: topic.clone(),
            queue: queue_id,
            end,
        });
    }
}
