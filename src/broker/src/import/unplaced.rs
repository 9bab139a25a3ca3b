//! Accounts for the records that are in no consume queue. This module does no I/O.
//!
//! RocketMQ deletes a topic's consume queues and keeps its records, so a deleted topic resembles a
//! topic whose queues are lost. A record counts as deleted only with one of two proofs:
//!
//! - The table of topics was changed after the record was stored, and lacks the topic.
//! - The offsets of a queue restart at 0, so the topic was created again. That ends the earlier
//!   records of this queue, and the runs that the other queues had begun before those ended.

use std::collections::BTreeMap;

use quorumlog_client::rocketmq::tables::TopicTable;
use quorumlog_protocol::message::{Record, SYS_FLAG_PREPARED};

use super::error::Findings;
use super::pending::is_tracked;
use super::report::RecordCounts;

/// The most topics that are named for deleted records, and for lost records.
const NAMED_TOPICS_MAX: usize = 100;
/// The most queues with a [`Run`]. The records of further queues count as lost.
const RUNS_MAX: usize = 100_000;
/// The name for all topics beyond [`NAMED_TOPICS_MAX`]. No topic has a dot in its name.
const OTHER_TOPICS: &str = "other.topics";

/// Successive records of one queue that precede its first message, without a restart of the
/// offsets.
struct Run {
    records: u64,
    first_position: u64,
    last_position: u64,
}

/// The records without a place, at the current position of a scan.
#[derive(Default)]
pub(super) struct Unplaced {
    /// The records whose deletion a later record may prove, by topic and queue id.
    runs: BTreeMap<(String, i32), Run>,
    /// A log position after which each topic was deleted.
    deleted_after: BTreeMap<String, u64>,
    deleted: TopicCounts,
    lost: TopicCounts,
}

/// Numbers of records by topic, in bounded memory.
#[derive(Default)]
struct TopicCounts(BTreeMap<String, u64>);

impl TopicCounts {
    fn add(&mut self, topic: &str, records: u64) {
        let is_named = self.0.len() < NAMED_TOPICS_MAX || self.0.contains_key(topic);
        let name = if is_named { topic } else { OTHER_TOPICS };
        *self.0.entry(name.to_string()).or_default() += records;
    }
}

impl Unplaced {
    /// Processes any record, which may restart the offsets of its queue. Call this before
    /// [`Unplaced::add`].
    pub fn observe(&mut self, record: &Record<'_>) {
        let topic = record.topic();
        // A prepared or rolled-back record always has the offset 0.
        if record.queue_offset() == 0
            && record.sys_flag() & SYS_FLAG_PREPARED == 0
            && let Some(run) = self.runs.get_mut(&(topic.to_string(), record.queue_id()))
            && run.records > 0
        {
            self.deleted.add(topic, std::mem::take(&mut run.records));
            let position = self.deleted_after.entry(topic.to_string()).or_default();
            *position = run.last_position.max(*position);
            run.first_position = record.physical_offset() as u64;
        }
    }

    /// Adds a record without a place. `is_live` states whether its queue has an earlier message.
    pub fn add(&mut self, record: &Record<'_>, is_live: bool, topics: &TopicTable) {
        let (topic, position) = (record.topic(), record.physical_offset() as u64);
        // RocketMQ never deletes the topics of pending messages.
        if is_live || is_tracked(topic) || self.runs.len() >= RUNS_MAX {
            self.lost.add(topic, 1);
        } else if topics.was_deleted_after(topic, record.store_ms()) {
            self.deleted.add(topic, 1);
        } else {
            let run = self.runs.entry((topic.to_string(), record.queue_id()));
            let run = run.or_insert(Run {
                records: 0,
                first_position: position,
                last_position: position,
            });
            (run.records, run.last_position) = (run.records + 1, position);
        }
    }

    /// Counts each record as deleted or as lost, after a complete scan.
    pub fn finish(mut self, counts: &mut RecordCounts, findings: &mut Findings) {
        for ((topic, _), run) in self.runs.iter().filter(|(_, run)| run.records > 0) {
            match self.deleted_after.get(topic) > Some(&run.first_position) {
                true => self.deleted.add(topic, run.records),
                false => self.lost.add(topic, run.records),
            }
        }
        for (topic, records) in &self.lost.0 {
            counts.lost += records;
            let what = format!(
                "{records} records of {topic:?} are in no consume queue. Either a queue is \
                 missing or incomplete, or the topic was deleted and the store has no proof of \
                 that"
            );
            findings.lose(topic, what);
        }
        counts.deleted = self.deleted.0.values().sum();
        if counts.deleted > 0 {
            let topics = self.deleted.0.iter();
            let topics = topics.map(|(topic, records)| format!("{records} of {topic:?}"));
            findings.warn(format!(
                "the records of deleted topics are in no consume queue, and are not imported: {}",
                topics.collect::<Vec<_>>().join(", ")
            ));
        }
    }
}
