//! Converts a store into the operations of a new log, in one pass over the old log.
//!
//! The operations have this order: the topics and groups, the messages in their old order, the
//! pending messages, and the consumer offsets. Log time follows the old store times, so retention
//! treats a message as old as it is. Log time ends at the time of the import and never exceeds it.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_client::rocketmq::is_internal;
use quorumlog_config::Config;
use quorumlog_protocol::message::{BODY_BYTES_MAX, NewRecord, Record, property, push_property};
use quorumlog_protocol::names::{self, QUEUES_MAX, SCHEDULE_TOPIC, TIMER_TOPIC};
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_store::{Command, TopicConfig};

use super::catalog::Catalog;
use super::consumers;
use super::error::{Findings, ImportError};
use super::pending::scheduled::due_ms;
use super::pending::{PendingMessages, is_tracked};
use super::queues::Queues;
use super::report::{Progress, QueueReport, Report};
use super::source::Source;
use super::target::Sink;
use super::unplaced::Unplaced;
use crate::handlers::context::attributes::is_priority;
use crate::handlers::{check_reserve, missing_feature};

/// The `sysFlag` bit of a record that holds a whole batch.
const SYS_FLAG_INNER_BATCH: i32 = 1 << 7;
/// The number of log bytes between two progress reports.
const PROGRESS_BYTES: u64 = 4 << 20;
/// The tolerated difference between the old broker's clock and this machine's, in milliseconds.
const SKEW_MAX_MS: i64 = 5_000;
const HOUR_MS: i64 = 3_600_000;

/// The state of one conversion.
pub(super) struct Conversion<'a> {
    pub source: &'a Source,
    pub catalog: Catalog,
    pub queues: Queues,
    pub config: &'a Config,
    /// The time of the import, in Unix milliseconds.
    pub now_ms: i64,
    pub sink: &'a mut dyn Sink,
    pub findings: &'a mut Findings,
    pub report: &'a mut Report,
}

impl Conversion<'_> {
    /// Sends all operations to the sink, and fills in the report. The operations are incomplete if
    /// this adds an obstacle to the findings.
    pub fn run(mut self, progress: &mut dyn FnMut(Progress)) -> Result<(), ImportError> {
        self.create_topics()?;
        let mut pending = self.copy_messages(progress)?;
        self.sink.advance(self.now_ms)?;
        self.copy_pending(&mut pending)?;
        let consumers = consumers::Consumers {
            tables: &self.source.tables,
            catalog: &self.catalog,
            queues: &self.queues,
            now_ms: self.now_ms,
        };
        for command in consumers.commands(pending.pops.in_flight(), self.report, self.findings) {
            self.sink.command(command)?;
        }
        for (name, topic) in &self.catalog.topics {
            self.sink.command(Command::PutTopic(topic.clone()))?;
            let used = self.queues.of(name).filter(|(_, offsets)| offsets.end > 0);
            self.report
                .queues
                .extend(used.map(|(queue, Range { start, end })| QueueReport {
                    topic: name.clone(),
                    new_topic: topic.name.clone(),
                    queue,
                    old: (start, end),
                    new: None,
                }));
        }
        self.report.topics = self.catalog.topics.len();
        self.report.groups = self.catalog.groups.len();
        let firsts = self.report.queues.iter().map(|queue| queue.old.0 as u64);
        self.report.expired = firsts.fold(0, u64::saturating_add);
        self.warn_about_log_start();
        if self.findings.obstacles.is_empty() && !self.report.adds_up() {
            let what = format!("the records do not add up: {:?}", self.report.records);
            return Err(ImportError::Failed(what));
        }
        Ok(())
    }

    /// Warns if the log lacks its first files. Nothing in a store shows whether RocketMQ has
    /// deleted them, or whether a copy has omitted them.
    fn warn_about_log_start(&mut self) {
        let log = &self.source.replica.log;
        let start = log.positions().start;
        if start > 0 {
            let (file, _) = log.locate(start);
            self.findings.warn(format!(
                "{} messages, and any pending messages, precede the first log file {} and are NOT \
                 imported. They are assumed to have expired. If RocketMQ has not deleted the \
                 earlier files, restore them and import again",
                self.report.expired,
                file.display()
            ));
        }
    }

    /// Creates each topic with all queues that it ever had, and starts them at their first offsets.
    fn create_topics(&mut self) -> Result<(), ImportError> {
        for (name, topic) in &self.catalog.topics {
            let firsts = self.queues.of(name).map(|(id, range)| (id, range.start));
            let mut firsts: Vec<_> = firsts.collect();
            let used = firsts.last().map_or(1, |(id, _)| *id as u32 + 1);
            self.sink.command(Command::PutTopic(TopicConfig {
                write_queues: topic.write_queues.max(used),
                ..topic.clone()
            }))?;
            firsts.retain(|(_, first)| *first > 0);
            if !firsts.is_empty() {
                let topic = topic.name.clone();
                self.sink.command(Command::BeginQueues { topic, firsts })?;
            }
        }
        Ok(())
    }

    /// Scans the log, copies the messages of the queues, and returns the pending messages.
    fn copy_messages(
        &mut self,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<PendingMessages, ImportError> {
        let (source, mut pending) = (self.source, PendingMessages::default());
        let (log, (_, total)) = (&source.replica.log, self.queues.size(source));
        let (mut next_report, mut newest_ms, mut expired) = (0, 0, 0_u64);
        let expiry_ms = self.now_ms - i64::from(self.config.retention.hours) * HOUR_MS;
        let mut unplaced = Unplaced::default();
        let end = log.scan(&mut |record| {
            let position = record.physical_offset() as u64;
            if position >= next_report {
                next_report = position + PROGRESS_BYTES;
                progress(Progress {
                    is_verifying: false,
                    done: total.min(position - log.positions().start),
                    total,
                });
            }
            newest_ms = record.store_ms().max(newest_ms);
            let place = self.queues.place(record, &self.catalog)?;
            self.count(record, place.is_some(), &mut unplaced);
            let observed = pending.observe(record, place, source);
            observed.map_err(|what| log.damaged(position, what.to_string()))?;
            let is_copied = || place.is_some() && self.catalog.topics.contains_key(record.topic());
            expired += u64::from(record.store_ms() < expiry_ms && is_copied());
            place.map_or(Ok(()), |place| self.copy_message(record, place.offset))
        })?;
        self.queues.check_complete(&end, source, self.findings);
        unplaced.finish(&mut self.report.records, self.findings);
        if expired > 0 {
            self.findings.warn(format!(
                "{expired} messages are older than fileReservedTime, so the new group may delete \
                 them soon. To keep them, raise that key before you start the group"
            ));
        }
        if newest_ms > self.now_ms.saturating_add(SKEW_MAX_MS) {
            self.findings.warn(format!(
                "the newest message was stored {} s in the future of this machine's clock. Check \
                 the clock, because delays and timers depend on it",
                (newest_ms - self.now_ms) / 1000
            ));
        }
        Ok(pending)
    }

    /// Counts a record. A pending message counts as internal until [`Conversion::copy_pending`].
    fn count(&mut self, record: &Record<'_>, is_placed: bool, unplaced: &mut Unplaced) {
        let (counts, topic) = (&mut self.report.records, record.topic());
        counts.total += 1;
        if is_internal(topic) && (is_placed || !is_tracked(topic)) {
            counts.internal += 1;
            return;
        }
        unplaced.observe(record);
        if self.catalog.excluded.contains(topic) {
            counts.excluded += 1;
        } else if is_placed {
            counts.imported += 1;
        } else {
            let offsets = self.queues.offsets(topic, record.queue_id());
            let is_live = offsets.is_some_and(|offsets| !offsets.is_empty());
            unplaced.add(record, is_live, &self.source.tables.topics);
        }
    }

    fn copy_message(&mut self, record: &Record<'_>, offset: i64) -> Result<(), ImportError> {
        let Some(topic) = self.catalog.topics.get(record.topic()) else {
            return Ok(());
        };
        let checked = check_message(record, record.properties().0);
        if let Err(why) = checked.and_then(|()| check_priority(record, topic)) {
            let why = format!(
                "the message at offset {offset} of queue {} {why}",
                record.queue_id()
            );
            self.catalog.reject(record.topic(), &why, self.findings);
            return Ok(());
        }
        let copy = NewRecord {
            topic: &topic.name,
            body: record.body(),
            properties: record.properties().0,
            ..record.fixed_fields()
        };
        self.report.messages += 1;
        self.sink.advance(record.store_ms().min(self.now_ms))?;
        self.sink.message(&copy, Some(offset))
    }

    fn copy_pending(&mut self, pending: &mut PendingMessages) -> Result<(), ImportError> {
        let log = &self.source.replica.log;
        let scheduled = pending.scheduled.take().into_iter();
        let scheduled = scheduled.map(|(position, message)| (position, message.delay_ms));
        let halves = pending.open_transactions(self.source).into_iter();
        let mut lookup = log.lookup();
        let (mut created, mut undeliverable) = (BTreeMap::new(), BTreeMap::new());
        for (position, delay_ms) in scheduled.chain(halves.map(|position| (position, None))) {
            let record = lookup.record(position)?;
            let record = record.ok_or_else(|| log.damaged(position, "the record has changed"))?;
            if pending.scheduled.is_recalled(&record) {
                continue;
            }
            let (counts, destination) = (&mut self.report.records, record.real_topic());
            counts.internal -= 1;
            if self.catalog.excluded.contains(destination) {
                counts.excluded += 1;
            } else if names::check_topic(destination).is_err() || is_internal(destination) {
                counts.lost += 1;
                let positions = undeliverable.entry(record.topic().to_string());
                positions.or_insert_with(Vec::new).push(position);
            } else {
                counts.imported += 1;
                self.copy_pending_message(&record, delay_ms, &mut created)?;
            }
        }
        for (topic, positions) in undeliverable {
            let (path, byte) = log.locate(positions[0]);
            let what = format!(
                "{} pending messages have no valid destination topic. The first is in {} at byte \
                 {byte}",
                positions.len(),
                path.display()
            );
            self.findings.lose(&topic, what);
        }
        Ok(())
    }

    /// Copies a pending message. `delay_ms` is the delay that its level had in RocketMQ, and
    /// `created` is the number of queues that each system topic has so far.
    fn copy_pending_message(
        &mut self,
        record: &Record<'_>,
        delay_ms: Option<i64>,
        created: &mut BTreeMap<String, u32>,
    ) -> Result<(), ImportError> {
        let (topic, mut queue_id) = (record.topic(), 0);
        let (count, time) = match topic {
            SCHEDULE_TOPIC => {
                queue_id = record.queue_id().min(QUEUES_MAX - 1);
                let start_ms = self.delay_start_ms(record, delay_ms);
                (
                    &mut self.report.delayed,
                    Some((property::DELAY_START_MS, start_ms)),
                )
            }
            TIMER_TOPIC => (
                &mut self.report.timers,
                Some((property::TIMER_OUT_MS, due_ms(record))),
            ),
            _ => (&mut self.report.transactions, None),
        };
        let properties = pending_properties(record, time);
        if let Err(why) = check_message(record, &properties) {
            let (destination, why) = (record.real_topic(), format!("a pending message {why}"));
            self.catalog.excluded.insert(destination.to_string());
            self.findings
                .obstacles
                .push(ImportError::topic(destination, why));
            return Ok(());
        }
        *count += 1;
        let queues = created.entry(topic.to_string()).or_default();
        if queue_id as u32 >= *queues {
            *queues = queue_id as u32 + 1;
            let config = TopicConfig::plain(topic, *queues, PERM_READ_WRITE);
            self.sink.command(Command::PutTopic(config))?;
        }
        let copy = NewRecord {
            topic,
            queue_id,
            prepared_transaction_offset: 0,
            body: record.body(),
            properties: &properties,
            ..record.fixed_fields()
        };
        self.sink.message(&copy, None)
    }

    /// Returns the log time from which a delay counts. The message keeps its due time even if the
    /// new configuration gives its level another delay.
    fn delay_start_ms(&self, record: &Record<'_>, old_delay_ms: Option<i64>) -> i64 {
        let levels = &self.config.delay_levels;
        let delay = levels.get(record.queue_id() as usize).or(levels.last());
        let delay_ms = delay.map_or(0, |delay| delay.as_millis() as i64);
        record.store_ms().clamp(0, self.now_ms.max(0)) + old_delay_ms.unwrap_or(delay_ms) - delay_ms
    }
}

/// Returns the properties of a pending message with the property `time`, and without RocketMQ's
/// record of transaction checks.
fn pending_properties(record: &Record<'_>, time: Option<(&str, i64)>) -> Vec<u8> {
    let mut properties = Vec::new();
    for (name, value) in record.properties().iter() {
        let is_replaced = match time {
            Some((replaced, _)) => name == replaced || name == property::DELAY_START_MS,
            None => [
                property::TRANSACTION_CHECK_TIMES,
                property::TRANSACTION_OWNER,
                "TRAN_PREPARED_QUEUE_OFFSET",
            ]
            .contains(&name),
        };
        if !is_replaced {
            push_property(&mut properties, name, value);
        }
    }
    if let Some((name, ms)) = time {
        push_property(&mut properties, name, &ms.to_string());
    }
    properties
}

/// Checks that quorumlog can store, serve and retry `record` with these properties. The error
/// continues a sentence whose subject is the message.
fn check_message(record: &Record<'_>, properties: &[u8]) -> Result<(), String> {
    let mut names = record.properties().iter();
    let is_batch = record.sys_flag() & SYS_FLAG_INNER_BATCH != 0;
    let feature = names.find_map(|(name, _)| missing_feature(name));
    if let Some(feature) = feature.or(is_batch.then_some("inner batches")) {
        Err(format!("uses {feature}, which quorumlog does not support"))
    } else if record.body().len() > BODY_BYTES_MAX {
        Err(format!("has a body of more than {BODY_BYTES_MAX} bytes"))
    } else if check_reserve(properties).is_err() {
        Err("has properties that leave no space for those of a retry".to_string())
    } else {
        Ok(())
    }
}

/// Checks that the producer of `record` could send it to quorumlog too. RocketMQ accepts a priority
/// in any topic. The error continues a sentence whose subject is the message.
fn check_priority(record: &Record<'_>, topic: &TopicConfig) -> Result<(), String> {
    let is_accepted = record.properties().value(property::PRIORITY).is_none()
        || names::group_of(&topic.name).is_some()
        || is_priority(&topic.attributes);
    let why = "has a priority, which needs the topic attribute message.type=PRIORITY";
    is_accepted.ok_or_else(|| why.to_string())
}
