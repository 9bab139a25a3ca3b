//! The consume queues of all imported topics, and the checks that no message of theirs is missing.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_client::rocketmq::{BrokerConf, is_built_in, is_internal};
use quorumlog_protocol::message::{Record, SYS_FLAG_PREPARED};
use quorumlog_protocol::names::{self, QUEUES_MAX};

use super::catalog::Catalog;
use super::error::{Findings, ImportError, LOG_END};
use super::pending::is_tracked;
use super::source::Source;
use super::source::commit_log::End;
use super::source::consume_queue::{ConsumeQueue, Place};
use super::source::files::list;

/// The number of slots that all queues together read ahead.
const READ_AHEAD_SLOTS: u64 = 500_000;

/// The cursors of all queues during one scan of the log.
pub(super) struct Queues {
    /// The queues by topic name in RocketMQ and queue id.
    topics: BTreeMap<String, BTreeMap<i32, ConsumeQueue>>,
    /// The positions of the last record that any slot names.
    last_record: Range<u64>,
    read_ahead: u64,
}

impl Queues {
    /// Opens the queues of the topics in `catalog` and of the topics with pending messages. Removes
    /// from `catalog` the topics that are obstacles, and the built-in topics without messages.
    pub fn open(
        source: &Source,
        conf: &BrokerConf,
        catalog: &mut Catalog,
        findings: &mut Findings,
    ) -> Result<Queues, ImportError> {
        let root = &source.replica.root;
        let batched = list(&root.join("batchconsumequeue"))?;
        for (topics, why) in [
            (
                &source.static_topics,
                "quorumlog does not support static topics",
            ),
            (&batched, "quorumlog does not support batch consume queues"),
        ] {
            topics
                .iter()
                .for_each(|topic| catalog.reject(topic, why, findings));
        }
        let mut topics = BTreeMap::new();
        for topic in list(&root.join("consumequeue"))? {
            if catalog.topics.contains_key(&topic) || is_tracked(&topic) {
                let stored = catalog.topics.get(&topic).map_or("", |topic| &topic.name);
                let is_pop_retry = names::pop_retry_origin(stored).is_some();
                match findings.keep(open_topic(source, &topic, is_pop_retry)) {
                    Some(queues) => drop(topics.insert(topic, queues)),
                    None => drop(catalog.excluded.insert(topic)),
                }
            } else if !catalog.excluded.contains(&topic) && !is_internal(&topic) {
                findings.keep(check_deleted(source, &topic));
            }
        }
        let is_unused = |name: &String| is_built_in(name, conf) && !topics.contains_key(name);
        let is_kept = |name: &String| name == names::TRANSACTION_GIVEN_UP_TOPIC || !is_unused(name);
        catalog
            .topics
            .retain(|name, _| !catalog.excluded.contains(name) && is_kept(name));
        let all = || topics.values().flat_map(BTreeMap::values);
        let last_records = all().filter_map(|queue| queue.last_record.clone());
        Ok(Queues {
            last_record: last_records
                .max_by_key(|record| record.start)
                .unwrap_or_default(),
            read_ahead: (READ_AHEAD_SLOTS / (all().count() as u64 + 1)).clamp(8, 4096),
            topics,
        })
    }

    /// Estimates the number of messages, and the number of bytes in the log.
    pub fn size(&self, source: &Source) -> (u64, u64) {
        let all = self.topics.values().flat_map(BTreeMap::values);
        let messages = all
            .map(ConsumeQueue::unmatched)
            .fold(0, u64::saturating_add);
        let log = source.replica.log.positions();
        (
            messages,
            self.last_record.end.min(log.end).saturating_sub(log.start),
        )
    }

    /// Iterates over the ids of a topic's queues, with the offsets of their messages so far.
    pub fn of(&self, topic: &str) -> impl Iterator<Item = (i32, Range<i64>)> {
        let queues = self.topics.get(topic).into_iter().flatten();
        queues.map(|(id, queue)| (*id, queue.offsets.clone()))
    }

    /// Returns the offsets of a queue's messages so far, or `None` if the queue is unknown.
    pub fn offsets(&self, topic: &str, queue: i32) -> Option<Range<i64>> {
        Some(self.topics.get(topic)?.get(&queue)?.offsets.clone())
    }

    /// Returns the place of the next record of the log, or `None` if it is in no imported queue.
    pub fn place(
        &mut self,
        record: &Record<'_>,
        catalog: &Catalog,
    ) -> Result<Option<Place>, ImportError> {
        // The bit is set in prepared and in rolled-back records. RocketMQ indexes neither.
        if record.sys_flag() & SYS_FLAG_PREPARED != 0 {
            return Ok(None);
        }
        let (topic, id) = (record.topic(), record.queue_id());
        let fields = (record.physical_offset() as u64, record.queue_offset());
        let (tail, read_ahead) = (self.last_record.end, self.read_ahead);
        let queues = self.topics.get_mut(topic);
        let known = queues.and_then(|queues| queues.get_mut(&id));
        Ok(match known {
            Some(queue) => queue.place(fields, tail, read_ahead)?,
            None if catalog.excluded.contains(topic) => None,
            None if may_have_queue(catalog, topic, id) => {
                let mut queue = ConsumeQueue::default();
                let place = queue.place(fields, tail, read_ahead)?;
                if place.is_some() {
                    let queues = self.topics.entry(topic.to_string()).or_default();
                    queues.insert(id, queue);
                }
                place
            }
            None => None,
        })
    }

    /// Checks, after a scan that reached `end`, that the log has every message that the queues and
    /// the DLedger checkpoints know.
    pub fn check_complete(&mut self, end: &End, source: &Source, findings: &mut Findings) {
        let log = &source.replica.log;
        let mut lost: u64 = 0;
        for queue in self.topics.values_mut().flat_map(BTreeMap::values_mut) {
            if findings.keep(queue.check_matched(end.position)).is_some() {
                lost = lost.saturating_add(queue.unmatched());
            }
        }
        let index = end.entry.map_or(-1, |(_, index)| index);
        let uncommitted = source
            .committed
            .map_or(0, |last| index.saturating_sub(last));
        let lost = lost.max(uncommitted.min(0).unsigned_abs());
        let last = self.last_record.start;
        let is_continued = last >= end.position
            && (last >= log.positions().end || !matches!(log.lookup().record(last), Ok(None)));
        let defect = end.defect.as_deref().unwrap_or("the log ends");
        let (path, byte) = log.locate(end.position);
        let place = format!("{} at byte {byte}", path.display());
        match judge_end(
            lost,
            end.defect.is_some(),
            source.replica.is_unclean,
            is_continued,
        ) {
            Ending::Complete => {}
            Ending::Torn => findings.warn(format!(
                "the invalid data at the end of the log is ignored ({place}: {defect})"
            )),
            Ending::LostInCrash => findings.lose(
                LOG_END,
                format!(
                    "the crash has lost the last {lost} messages of the log ({place}: {defect})"
                ),
            ),
            Ending::Damaged => {
                let what = format!("{defect}, but at least {lost} more messages were stored");
                findings.obstacles.push(log.damaged(end.position, what));
            }
        }
        if uncommitted > 0 {
            findings.warn(format!(
                "the last {uncommitted} DLedger entries are beyond the recorded committedIndex. \
                 They are imported, because they may have been acknowledged"
            ));
        }
    }
}

/// Opens all queues of a topic, including those beyond its current number of queues.
fn open_topic(
    source: &Source,
    topic: &str,
    is_pop_retry: bool,
) -> Result<BTreeMap<i32, ConsumeQueue>, ImportError> {
    let dir = source.replica.root.join("consumequeue").join(topic);
    let mut queues = BTreeMap::new();
    for name in list(&dir)? {
        let Ok(id) = name.parse::<i32>() else {
            continue;
        };
        if !(0..if is_pop_retry { 1 } else { QUEUES_MAX }).contains(&id) {
            return Err(ImportError::topic(
                topic,
                format!("the queue id {id} is out of range"),
            ));
        }
        queues.insert(
            id,
            ConsumeQueue::open(&dir.join(name), &source.replica.log)?,
        );
    }
    Ok(queues)
}

/// Checks that a topic which the table of topics lacks has no messages. RocketMQ deletes the
/// consume queues with their topic, so the table may be out of date.
fn check_deleted(source: &Source, topic: &str) -> Result<(), ImportError> {
    let queues_dir = source.replica.root.join("consumequeue");
    let is_directory = queues_dir.join(topic).is_dir();
    if !is_directory
        || open_topic(source, topic, false)?
            .values()
            .all(|queue| queue.unmatched() == 0)
    {
        return Ok(());
    }
    let why = "it has messages, but topics.json does not list it. Either the topic was deleted, or \
               that file is out of date and you need the store of the last leader";
    Err(ImportError::topic(topic, why))
}

fn may_have_queue(catalog: &Catalog, topic: &str, id: i32) -> bool {
    let count = match catalog.topics.get(topic) {
        Some(config) if names::pop_retry_origin(&config.name).is_some() => 1,
        Some(config) => config.read_queues.max(config.write_queues) as i32,
        None if is_tracked(topic) => QUEUES_MAX,
        None => 0,
    };
    (0..count).contains(&id)
}

/// The state of the end of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Complete,
    /// Invalid data follows the last record, and no other file knows a later message.
    Torn,
    /// A power loss has persisted the slots of the last messages, but not their records.
    LostInCrash,
    /// Messages are missing, and no crash explains that.
    Damaged,
}

/// Classifies the end of a log. `lost` is the number of later messages that other files know.
/// `is_continued` states whether the last of them is intact, or lies in a missing file.
fn judge_end(lost: u64, has_defect: bool, is_unclean: bool, is_continued: bool) -> Ending {
    match lost {
        0 if has_defect => Ending::Torn,
        0 => Ending::Complete,
        _ if is_unclean && !is_continued => Ending::LostInCrash,
        _ => Ending::Damaged,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crash_excuses_messages_that_are_missing_at_the_end() {
        for (lost, has_defect, is_unclean, is_continued, expected) in [
            (0, false, true, false, Ending::Complete),
            (0, true, true, false, Ending::Torn),
            (2, true, true, false, Ending::LostInCrash),
            (2, true, true, true, Ending::Damaged),
            (2, false, false, false, Ending::Damaged),
        ] {
            assert_eq!(
                judge_end(lost, has_defect, is_unclean, is_continued),
                expected
            );
        }
    }
}
