//! Builds the commands that restore consumer groups, their offsets and their unacknowledged
//! messages. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_client::rocketmq::tables::Tables;
use quorumlog_protocol::names;
use quorumlog_protocol::pop::RequestMode;
use quorumlog_store::format::pop::{Pop, PopQueue, PopSelection};
use quorumlog_store::state::popped::{IN_FLIGHT_MAX, POP_MESSAGES_MAX};
use quorumlog_store::{Command, SubscriptionGroupConfig};

use super::catalog::Catalog;
use super::error::{Findings, ImportError};
use super::pending::pops::{Delivery, InFlight};
use super::queues::Queues;
use super::report::Report;

/// The bound on an imported pop time and invisible time, in milliseconds.
const TIME_MAX_MS: i64 = 1 << 50;
/// The number of messages that a queue with messages in flight counts as, in [`IN_FLIGHT_MAX`].
const QUEUE_WEIGHT: usize = 16;

/// The facts that the commands depend on. The scan of the log must be complete.
pub(super) struct Consumers<'a> {
    pub tables: &'a Tables,
    pub catalog: &'a Catalog,
    pub queues: &'a Queues,
    /// The time of the import. Log time and wall time are equal then.
    pub now_ms: i64,
}

/// Consumer offsets by topic name in RocketMQ, group and queue.
type Offsets<'a> = BTreeMap<(&'a str, &'a str, i32), i64>;

impl Consumers<'_> {
    pub fn commands(
        &self,
        in_flight: InFlight,
        report: &mut Report,
        findings: &mut Findings,
    ) -> Vec<Command> {
        let offsets = self.offsets(&in_flight, findings);
        report.offsets = offsets.len();
        self.warn_about_unconsumed(&offsets, findings);
        // RocketMQ can keep the offsets of a deleted group, but a commit needs the group.
        let mut deleted = BTreeSet::from_iter(offsets.keys().map(|(_, group, _)| *group));
        deleted.retain(|group| !self.catalog.groups.contains_key(*group));
        let temporary = deleted
            .iter()
            .map(|name| SubscriptionGroupConfig::new(name));
        let groups = self.catalog.groups.values().cloned().chain(temporary);
        let mut commands: Vec<_> = groups.map(Command::PutGroup).collect();
        commands.extend(self.request_modes());
        let (mut expired, mut weight) = (0, 0);
        for (&(topic, group, queue), &offset) in &offsets {
            let key = (topic.to_string(), group.to_string(), queue);
            let range = self.queues.offsets(topic, queue);
            let first = range.map_or(0, |range| range.start);
            // The messages from the group's offset on are delivered again anyway.
            let popped = in_flight.get(&key).into_iter();
            let mut popped: Vec<_> = popped.flat_map(|popped| popped.range(..offset)).collect();
            expired += popped.extract_if(.., |(at, _)| **at < first).count();
            report.popped += popped.len();
            weight += popped.len() + QUEUE_WEIGHT * popped.len().min(1);
            let topic = &self.catalog.topics[topic].name;
            commands.extend(self.restore((topic, group, queue), offset, &popped));
        }
        commands.extend(deleted.into_iter().map(|name| Command::DeleteGroup {
            name: name.to_string(),
            with_offsets: false,
        }));
        if weight > IN_FLIGHT_MAX / 2 {
            findings
                .obstacles
                .push(ImportError::TooManyPops(report.popped));
        }
        if expired > 0 {
            findings.warn(format!(
                "{expired} popped messages are unacknowledged, but RocketMQ has deleted them"
            ));
        }
        commands
    }

    /// Returns the offsets in the imported queues. None is beyond the end of its queue.
    fn offsets<'a>(&'a self, in_flight: &'a InFlight, findings: &mut Findings) -> Offsets<'a> {
        let mut offsets = Offsets::new();
        // If a crash has lost the offset, the group must not start after its first open pop.
        for ((topic, group, queue), popped) in in_flight {
            let first = popped.keys().next().copied();
            offsets.extend(first.map(|first| ((&**topic, &**group, *queue), first)));
        }
        for (name, topic) in &self.catalog.topics {
            if let Some((group, Some(_))) = names::retry_owner(&topic.name) {
                offsets.insert((name, group, 0), 0);
            }
        }
        for (topic, group, queues) in self.tables.offsets.rows() {
            offsets.extend(queues.iter().map(|(id, at)| ((topic, group, *id), *at)));
        }
        offsets.retain(|&(topic, group, queue), offset| {
            // No client can use an invalid group name, and its retry topic could be too long.
            let config = self.catalog.topics.get(topic);
            let Some(config) = config.filter(|_| names::check_group(group).is_ok()) else {
                return false;
            };
            let count = config.read_queues.max(config.write_queues) as i32;
            let end = self.queues.offsets(topic, queue).map(|range| range.end);
            let Some(end) = end.or((0..count).contains(&queue).then_some(0)) else {
                return false;
            };
            if *offset > end {
                findings.warn(format!(
                    "the offset {offset} of the group {group:?} is beyond the end of queue {queue} \
                     of {topic}, and becomes {end}"
                ));
                *offset = end;
            }
            *offset >= 0
        });
        offsets
    }

    /// Warns about each group with an offset before the first imported message of a queue.
    fn warn_about_unconsumed(&self, offsets: &Offsets<'_>, findings: &mut Findings) {
        let mut missed = BTreeMap::<&str, i64>::new();
        for (&(topic, group, queue), &offset) in offsets {
            let imported = self.queues.offsets(topic, queue).unwrap_or_default();
            if offset < imported.start {
                let count = missed.entry(group).or_default();
                *count = count.saturating_add(imported.start - offset);
            }
        }
        for (group, count) in missed {
            findings.warn(format!(
                "the group {group:?} has not consumed {count} messages that precede the first log \
                 file, and will never receive them"
            ));
        }
    }

    fn request_modes(&self) -> impl Iterator<Item = Command> {
        let topics = self.tables.request_modes.message_request_mode_map.iter();
        let topics = topics.filter(|(topic, _)| !self.catalog.excluded.contains(*topic));
        topics.flat_map(|(topic, groups)| {
            groups.iter().map(|(group, row)| Command::SetRequestMode {
                group: group.clone(),
                topic: topic.clone(),
                mode: RequestMode {
                    mode: row.mode,
                    share: row.pop_share_queue_num,
                },
            })
        })
    }

    /// Returns the commands that put the `popped` messages of a queue in flight, and then set the
    /// group's offset. The pop times are kept, so the receipts of running consumers stay valid.
    fn restore(
        &self,
        (topic, group, queue): (&str, &str, i32),
        offset: i64,
        popped: &[(&i64, &Delivery)],
    ) -> Vec<Command> {
        let commit = |offset| Command::CommitOffset {
            group: group.to_string(),
            topic: topic.to_string(),
            queue,
            offset,
        };
        let (origin, selected) = match names::retry_owner(topic) {
            Some((owner, Some(origin))) if owner == group => (origin, PopQueue::Retry),
            _ => (topic, PopQueue::Topic(queue)),
        };
        let pop = |delivery: &Delivery| Pop {
            holder: None,
            group: group.to_string(),
            topic: origin.to_string(),
            queues: queue..queue + 1,
            pop_ms: delivery.pop_ms.clamp(0, TIME_MAX_MS),
            now_ms: self.now_ms,
            invisible_ms: delivery
                .until_ms
                .saturating_sub(self.now_ms)
                .clamp(0, TIME_MAX_MS),
            orderly: None,
            attempt: None,
        };
        let mut commands = Vec::new();
        if selected == PopQueue::Retry && self.catalog.topics.contains_key(origin) {
            // This links the retry topic to its origin, so that they are deleted together.
            commands.push(Command::EnsureOffsets {
                group: group.to_string(),
                topic: origin.to_string(),
                offsets: Vec::new(),
            });
        }
        let runs = popped.chunk_by(|(_, a), (_, b)| a == b);
        for batch in runs.flat_map(|run| run.chunks(POP_MESSAGES_MAX)) {
            let offsets: Vec<_> = batch.iter().map(|(offset, _)| **offset).collect();
            let scanned = offsets[0]..offsets[offsets.len() - 1] + 1;
            commands.push(commit(scanned.start));
            let selection = PopSelection {
                queue: selected,
                offsets,
                scanned: Some(scanned),
            };
            commands.push(Command::Pop(pop(batch[0].1), vec![selection]));
        }
        commands.push(commit(offset));
        commands
    }
}
