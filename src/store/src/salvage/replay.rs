//! Replay of a log with holes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names::{
    SCHEDULE_TOPIC, dlq_owner, dlq_topic, is_pending_topic, is_retry_topic, pop_retry_origin,
    retry_topic,
};
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::offline::{DamagedLog, IntactEntry};
use quorumlog_raft::{EntryId, Position};
use quorumlog_runtime::env::Files;
use roaring::RoaringTreemap;

use super::report::{Hole, Report, SalvageError};
use crate::format::command::{Command, CommandOutcome, SubscriptionGroupConfig, TopicConfig};
use crate::format::entry::WriteOutcome;
use crate::format::pending::PendingMessage;
use crate::format::pop::Expected;
use crate::format::unit::{EntryOp, EntryOps, Unit};
use crate::persist::checkpoint;
use crate::state::State;
use crate::state::apply::EntryContext;

/// Queue offsets by topic and queue.
type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;
pub(super) type Visit<'a> = &'a mut dyn FnMut(&Message<'_>) -> Result<(), SalvageError>;

/// A message that the old log has stored, or may have stored.
pub(super) struct Message<'a> {
    pub record: Record<'a>,
    /// The old queue offset, if the state was exact.
    pub offset: Option<i64>,
    /// The first offset of the epoch of `offset`.
    pub epoch: i64,
    /// Position of the entry.
    pub position: Position,
    pub log_time_ms: i64,
}

/// The state of a replay.
#[derive(Default)]
pub(super) struct Replay {
    pub state: State,
    pub report: Report,
    /// The checkpoint directories that have a file for each position.
    checkpoints: BTreeMap<Position, Vec<PathBuf>>,
    /// Position of the last replayed entry.
    position: Position,
    /// The ends of all queues at each checkpoint that followed a hole.
    ends: BTreeMap<Position, Offsets>,
    /// The offsets of the pending messages that an intact entry has ended, by topic and queue.
    ended: BTreeMap<&'static str, BTreeMap<i32, RoaringTreemap>>,
    /// The offsets of the dead letters that an intact entry has resent or purged, by group.
    settled: BTreeMap<String, RoaringTreemap>,
    /// The numbers that were applied to an inexact state, by session.
    numbers: BTreeMap<u64, RoaringTreemap>,
    /// By group, the first offsets that were unacknowledged before a hole. The hole may have
    /// held the retry copy of any later message.
    unacknowledged: BTreeMap<String, Offsets>,
}

fn lookup(offsets: Option<&Offsets>, topic: &str, queue: i32) -> Option<i64> {
    offsets?.get(topic)?.get(&queue).copied()
}

/// Returns the sum of the ends of a topic's queues, which changes with every stored message.
fn total_end(state: &State, topic: &str) -> i128 {
    let found = state.topics.by_name(topic).into_iter();
    let queues = found.flat_map(|topic| topic.queues.values());
    queues.map(|queue| i128::from(queue.next())).sum()
}

impl Replay {
    /// Replays the whole log, and calls `visit` for each message. Blocks on disk I/O.
    pub fn run(
        log: &DamagedLog,
        files: &dyn Files,
        visit: Visit<'_>,
    ) -> Result<Replay, SalvageError> {
        let mut replay = Replay::default();
        replay.report.is_exact = true;
        if let Some(snapshot) = log.snapshot() {
            replay.state = checkpoint::decode(snapshot.clone()).map_err(SalvageError::format)?;
            (replay.report.last, replay.position) = (Some(snapshot.mark.id), snapshot.mark.end);
        }
        for dir in log.dirs().map(|dir| dir.join("checkpoint")) {
            let names = files.list(&dir).unwrap_or_default();
            let end = |name: &String| name.strip_suffix(checkpoint::SUFFIX)?.parse().ok();
            for end in names.iter().filter_map(end) {
                replay.checkpoints.entry(end).or_default().push(dir.clone());
            }
        }
        log.read(|entry| {
            if let Some(index) = entry.id.index.checked_sub(1) {
                replay.skip_to(
                    log,
                    files,
                    EntryId {
                        term: entry.prev_term,
                        index,
                    },
                    entry.position,
                );
            }
            replay.apply(&entry, visit)
        })?;
        if let Some(last) = log
            .last_known()
            .filter(|last| Some(*last) > replay.report.last)
        {
            replay.skip_to(log, files, last, Position::MAX);
        }
        replay.report.lacks_end = log.lacks_newest_segment();
        replay.report.is_exact &= !replay.report.lacks_end;
        Ok(replay)
    }

    /// Continues after the entry `id`, which ends at or before `end`. Records any hole, and
    /// replaces an inexact state with the newest checkpoint that is proven to precede that point.
    fn skip_to(&mut self, log: &DamagedLog, files: &dyn Files, id: EntryId, end: Position) {
        let report = &mut self.report;
        let entries = report.last.map_or(0, |last| last.index + 1)..id.index + 1;
        report.is_exact &= report.last == Some(id);
        if !entries.is_empty() {
            report.holes.push(Hole {
                entries,
                after_ms: report.newest_message_ms,
                before_ms: None,
            });
        }
        if report.is_exact || end <= self.position {
            return;
        }
        let snapshot = || Ok(log.snapshot().cloned());
        let candidates = self.checkpoints.range(self.position + 1..=end).rev();
        let found = candidates
            .flat_map(|(end, dirs)| {
                dirs.iter()
                    .flat_map(|dir| checkpoint::read(files, dir, *end, snapshot))
            })
            .filter(|found| found.mark.id.term == id.term && found.mark.id <= id)
            .find_map(|found| Some((found.mark.id, checkpoint::decode(found).ok()?)));
        if let Some((reached, state)) = found {
            self.adopt(state);
            self.report.is_exact = reached == id;
        }
    }

    fn adopt(&mut self, state: State) {
        let offsets = state.metadata.offsets.iter();
        for (group, topics) in offsets.filter(|_| self.report.messages > 0) {
            // A retry first waits in the schedule topic, which all groups share.
            let has_grown = |topic: &str| total_end(&state, topic) != total_end(&self.state, topic);
            let has_retries = state.topics.by_name(&retry_topic(group)).is_some();
            let has_sent_back = has_grown(&dlq_topic(group))
                || has_grown(&retry_topic(group))
                || (has_retries && has_grown(SCHEDULE_TOPIC));
            for (topic, queues) in topics {
                let origin = pop_retry_origin(topic).unwrap_or(topic);
                if has_sent_back
                    || state
                        .metadata
                        .pop_groups
                        .consumption(group, origin)
                        .is_some()
                {
                    let first = |queue: &i32| (*queue, self.consumed_before(group, topic, *queue));
                    let firsts = queues.keys().map(first).collect();
                    self.unacknowledged
                        .entry(group.clone())
                        .or_default()
                        .insert(topic.clone(), firsts);
                }
            }
        }
        let ends = state.topics.iter().map(|topic| {
            let ends = topic.queues.iter().map(|(id, queue)| (*id, queue.next()));
            (topic.name.to_string(), ends.collect())
        });
        self.ends.insert(state.segment, ends.collect());
        self.report.undeleted.clear();
        self.state = state;
    }

    fn apply(&mut self, entry: &IntactEntry, visit: Visit<'_>) -> Result<(), SalvageError> {
        (self.report.last, self.position) = (Some(entry.id), entry.position);
        self.report.is_exact &= !entry.is_doubtful;
        if entry.segment > self.state.segment {
            self.state.seal(entry.segment);
        }
        if let Some(level) = entry.level {
            self.state.enter_level(level);
        }
        if entry.payload.is_empty() {
            return Ok(());
        }
        let units = EntryOps::new(&entry.payload).map_err(SalvageError::format)?;
        self.state.advance_clock(units.time_ms);
        for unit in units {
            let unit = unit.map_err(SalvageError::format)?;
            match self.report.is_exact {
                true => self.apply_exactly(unit, entry.payload_position, visit)?,
                false => self.apply_leniently(unit, visit)?,
            }
        }
        Ok(())
    }

    fn apply_exactly(
        &mut self,
        unit: Unit<'_>,
        payload_position: Position,
        visit: Visit<'_>,
    ) -> Result<(), SalvageError> {
        let (records, ended) = (records(&unit.op)?, self.ended_by(&unit.op));
        let settled = match &unit.op {
            EntryOp::Requeue { from, .. } if from.expected == Expected::DeadLetter => {
                Some((from.group.clone(), vec![from.offset]))
            }
            EntryOp::Command(Command::PurgeDeadLetters { group, offsets }) => {
                Some((group.clone(), offsets.clone()))
            }
            _ => None,
        };
        let mut context = EntryContext {
            payload_position,
            grown: &mut Vec::new(),
        };
        match self
            .state
            .apply_once(unit, &mut context)
            .map_err(SalvageError::format)?
        {
            WriteOutcome::Stored {
                queue_offset,
                duplicate: false,
                ..
            }
            | WriteOutcome::Held {
                queue_offset,
                duplicate: false,
                ..
            } => {
                for (record, offset) in records.into_iter().zip(queue_offset..) {
                    visit(&self.count(record, Some(offset)))?;
                }
            }
            WriteOutcome::Command(CommandOutcome::Done) => {}
            _ => return Ok(()),
        }
        self.end(ended);
        if let Some((group, offsets)) = settled {
            let all = self.settled.entry(group).or_default();
            all.extend(offsets.into_iter().map(|offset| offset as u64));
        }
        Ok(())
    }

    /// Applies an operation whose original outcome is unknown. Only a repeated copy is dropped.
    fn apply_leniently(&mut self, unit: Unit<'_>, visit: Visit<'_>) -> Result<(), SalvageError> {
        if let Some(copy) = unit.attempt.filter(|_| !matches!(unit.op, EntryOp::Empty)) {
            let metadata = &mut self.state.metadata;
            let verdict = metadata.sessions.admit(&copy, &metadata.clock);
            let numbers = self.numbers.entry(copy.id.session).or_default();
            let is_new = numbers.insert(copy.id.number);
            if !is_new || matches!(verdict, Some(WriteOutcome::Repeated(_))) {
                return Ok(());
            }
        }
        unit.first
            .into_iter()
            .for_each(|command| self.command_leniently(command));
        for record in records(&unit.op)? {
            self.ensure_queue(record.topic(), record.queue_id());
            if is_pending_topic(record.topic()) {
                let queue = record.properties().number(property::REAL_QID);
                self.ensure_queue(record.real_topic(), queue.unwrap_or(0));
            }
            visit(&self.count(record, None))?;
        }
        match unit.op {
            EntryOp::Delivery { .. } => self.end(self.ended_by(&unit.op)),
            EntryOp::Requeue { from, record } if is_retry_topic(record.record.topic()) => {
                self.subscribe(&from.group, record.record.topic());
            }
            EntryOp::Command(command) => self.command_leniently(command),
            _ => {}
        }
        Ok(())
    }

    /// Applies a command, unless it can advance a consumer or discard messages.
    fn command_leniently(&mut self, command: Command) {
        match command {
            Command::DeleteTopic { name } | Command::DeleteGroup { name, .. } => {
                self.report.undeleted.insert(name);
            }
            Command::CommitOffset {
                group,
                topic,
                queue,
                offset,
            } => self.rewind(&group, &topic, &[(queue, offset)]),
            Command::ResetOffsets {
                group,
                topic,
                offsets,
                ..
            } => self.rewind(&group, &topic, &offsets),
            Command::CommitPulled {
                group,
                queue,
                offset,
                ..
            } => self.rewind(&group, &queue.topic, &[(queue.queue, offset)]),
            Command::EnsureOffsets { group, topic, .. } => self.subscribe(&group, &topic),
            Command::Pop(pop, _) | Command::ForwardedPop(_, pop, _) => {
                self.state.metadata.pop_groups.pop(&pop.group, &pop.topic);
                self.subscribe(&pop.group, &pop.topic);
            }
            #[cfg(feature = "testing")]
            Command::PutLabeledTopic(topic, _) => self.command_leniently(Command::PutTopic(topic)),
            Command::PutTopic(_)
            | Command::PutTopics(_)
            | Command::EnsureTopic(_)
            | Command::PutGroup(_)
            | Command::EnsureGroup(_)
            | Command::SetRequestMode { .. }
            | Command::SetConfig { .. }
            | Command::SetKeyValue { .. }
            | Command::ChangeUser { .. }
            | Command::ResumeClock { .. }
            | Command::StepClock { .. }
            | Command::BeginEpoch { .. } => drop(self.state.command(command)),
            _ => {}
        }
    }

    /// Records that a group consumes a topic. Without an offset, it could start at the end.
    fn subscribe(&mut self, group: &str, topic: &str) {
        self.rewind(group, topic, &[]);
    }

    /// Subscribes a group to a topic, and lowers its offsets to at most `offsets`, by queue.
    fn rewind(&mut self, group: &str, topic: &str, offsets: &[(i32, i64)]) {
        self.state
            .command(Command::EnsureGroup(SubscriptionGroupConfig::new(group)));
        let queues = self.state.offsets_mut(group.into(), topic.into());
        for &(queue, offset) in offsets {
            queues
                .entry(queue)
                .and_modify(|known| *known = offset.min(*known));
        }
    }

    fn ensure_queue(&mut self, name: &str, queue: i32) {
        let count = queue.max(0) as u32 + 1;
        let config = match self.state.topics.by_name(name) {
            Some(topic) if topic.has_queue(queue.max(0)) => return,
            Some(topic) => TopicConfig {
                read_queues: count,
                write_queues: count,
                ..topic.config.clone()
            },
            None => TopicConfig::plain(name, count, PERM_READ_WRITE),
        };
        self.state.command(Command::PutTopic(config));
    }

    /// Returns the pending message that an operation ends if it takes effect.
    fn ended_by(&self, op: &EntryOp<'_>) -> Option<PendingMessage> {
        Some(self.state.current(match op {
            EntryOp::Delivery { pending, .. } => *pending,
            EntryOp::Command(Command::Recall { offset, .. }) => PendingMessage::Timer(*offset),
            EntryOp::Command(Command::RollBack { id, .. }) => PendingMessage::Half(*id),
            _ => return None,
        }))
    }

    fn end(&mut self, pending: Option<PendingMessage>) {
        let Some(pending) = pending else { return };
        let (queue, offset) = match pending {
            PendingMessage::Delayed { level, offset } => (level as i32 - 1, offset),
            PendingMessage::Timer(offset) | PendingMessage::Half(offset) => (0, offset),
        };
        let queues = self.ended.entry(pending.topic()).or_default();
        queues.entry(queue).or_default().insert(offset as u64);
    }

    /// Adds a message to the report, and returns it.
    fn count<'a>(&mut self, record: Record<'a>, offset: Option<i64>) -> Message<'a> {
        let report = &mut self.report;
        report.messages += 1;
        report.bytes += record.len() as u64;
        report.unproven += u64::from(offset.is_none());
        report.newest_message_ms = Some(record.store_ms());
        let newest_first = report.holes.iter_mut().rev();
        for hole in newest_first.take_while(|hole| hole.before_ms.is_none()) {
            hole.before_ms = report.newest_message_ms;
        }
        Message {
            record,
            offset,
            epoch: self.state.metadata.first_offset,
            position: self.position,
            log_time_ms: self.state.metadata.clock.log_time_ms,
        }
    }

    /// Returns an offset that is above the old offset of a message, if one is known.
    pub fn offset_after(&self, message: &Message<'_>) -> Option<i64> {
        message.offset.map(|offset| offset + 1).or_else(|| {
            let (_, ends) = self.ends.range(message.position + 1..).next()?;
            lookup(
                Some(ends),
                message.record.topic(),
                message.record.queue_id(),
            )
        })
    }

    /// Returns the old offset below which a group is proven to have consumed a queue.
    pub fn consumed_before(&self, group: &str, topic: &str, queue: i32) -> i64 {
        let metadata = &self.state.metadata;
        let committed = lookup(metadata.offsets.get(group), topic, queue).unwrap_or(0);
        let in_flight = metadata
            .popped
            .get(group, topic, queue)
            .and_then(|popped| popped.first());
        let before_hole = lookup(self.unacknowledged.get(group), topic, queue);
        in_flight
            .into_iter()
            .chain(before_hole)
            .fold(committed, i64::min)
    }

    /// Returns the group of a dead letter that an intact entry has resent or purged. A checkpoint
    /// is not enough proof, because the resent copy may be in a hole.
    pub fn settled_by<'a>(&self, message: &Message<'a>) -> Option<&'a str> {
        let (group, offset) = (dlq_owner(message.record.topic())?, message.offset?);
        let is_settled = message.record.queue_id() == 0
            && self.settled.get(group)?.contains(offset as u64)
            && !self.state.metadata.dead_letters.contains(group, offset);
        is_settled.then_some(group)
    }

    /// Returns false if the replay proves that a message was deleted, or is no longer pending.
    pub fn is_live(&self, message: &Message<'_>) -> bool {
        let (topic, id) = (message.record.topic(), message.record.queue_id());
        let queue = self.state.queue(topic, id);
        let ended = self.ended.get(topic).and_then(|queues| queues.get(&id));
        let has_ended = message
            .offset
            .zip(ended)
            .is_some_and(|(offset, all)| all.contains(offset as u64));
        let is_retained = match self.offset_after(message) {
            Some(after) => queue.is_some_and(|queue| after > queue.min),
            None => self.state.topics.by_name(topic).is_some(),
        };
        is_retained && !has_ended
    }
}

fn records<'a>(op: &EntryOp<'a>) -> Result<Vec<Record<'a>>, SalvageError> {
    match op {
        EntryOp::Send { records, .. } => {
            let records = records
                .clone()
                .map(|placed| placed.map(|placed| placed.record));
            records
                .collect::<Result<_, _>>()
                .map_err(SalvageError::format)
        }
        EntryOp::Delivery { record, .. } | EntryOp::Requeue { record, .. } => {
            Ok(vec![record.record])
        }
        EntryOp::Command(_) | EntryOp::Empty => Ok(Vec::new()),
    }
}
