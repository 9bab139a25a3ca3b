//! Counts the messages of a broker group that are not in their queues yet. This module does no I/O.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_client::rocketmq::tables::{
    REVIVE_GROUP, TRANSACTION_GROUP, Tables, is_revive_topic,
};
use quorumlog_client::rocketmq::{BY_KEY, BrokerConf};
use quorumlog_protocol::names::{self, SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};

use super::backlog::{Backlog, Decisions};

const DELAYED: &str = "delayed messages and retries";

/// The state of a RocketMQ master or leader, as its admin requests return it.
#[derive(Debug, Default)]
pub(super) struct Observation {
    /// Topics, groups and offsets.
    pub tables: Tables,
    /// The offsets of the messages of each internal topic, indexed by queue id.
    pub queues: BTreeMap<String, Vec<Range<i64>>>,
    /// The number of pending timers in the timer topic, if all of it has been read.
    pub scanned_timers: Option<i64>,
    /// The number of POP checkpoints in the [unrevived](Observation::unrevived) offsets, by topic.
    pub checkpoints: BTreeMap<String, i64>,
    /// The broker's configuration.
    pub conf: BrokerConf,
    /// The broker's runtime info.
    pub runtime: BTreeMap<String, String>,
}

/// The part of a revive queue that follows the last processed POP checkpoint.
#[derive(Debug)]
pub(super) struct Unrevived {
    /// The revive topic.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// Queue offsets.
    pub offsets: Range<i64>,
}

impl Observation {
    /// Returns the offsets that can hold unprocessed POP checkpoints. The offsets alone are no
    /// backlog, because `PopReviveService` never passes the acknowledgements after the last
    /// checkpoint.
    pub fn unrevived(&self) -> Vec<Unrevived> {
        let mut parts = Vec::new();
        for (topic, queues) in self
            .queues
            .iter()
            .filter(|(topic, _)| is_revive_topic(topic))
        {
            parts.extend((0..).zip(queues).map(|(queue, stored)| {
                let done = self.tables.offset(topic, REVIVE_GROUP, queue).unwrap_or(-1);
                let offsets = stored.start.max(done.saturating_add(1))..stored.end;
                Unrevived {
                    topic: topic.clone(),
                    queue,
                    offsets,
                }
            }));
        }
        parts
    }

    /// Returns the values that change when the broker stores a message or retries a popped message.
    /// Abandoned topics do not count, because RocketMQ keeps copying its pending messages.
    pub fn activity(&self, decisions: &Decisions) -> Vec<i64> {
        let watched = self
            .queues
            .iter()
            .filter(|(topic, _)| !decisions.abandons_topic(topic));
        let ends = watched
            .flat_map(|(_, queues)| queues)
            .map(|queue| queue.end);
        let rows = self.tables.offsets.rows();
        let revived =
            rows.filter(|(topic, group, _)| is_revive_topic(topic) && *group == REVIVE_GROUP);
        ends.chain(revived.flat_map(|(.., offsets)| offsets.values().copied()))
            .collect()
    }

    /// Returns a row for each kind of pending message.
    pub fn backlog(&self) -> Vec<Backlog> {
        let delayed = self.remaining(SCHEDULE_TOPIC, |id| Some(self.tables.delay_offset(id)));
        let checked = |id| {
            self.tables
                .offset(TRANSACTION_HALF_TOPIC, TRANSACTION_GROUP, id)
        };
        let halves = self.remaining(TRANSACTION_HALF_TOPIC, checked);
        let mut rows = vec![
            Backlog::new(DELAYED, Some(SCHEDULE_TOPIC), Some(delayed)),
            Backlog::new(
                "unchecked transactions",
                Some(TRANSACTION_HALF_TOPIC),
                Some(halves),
            ),
            Backlog::new(
                "timers and POP checkpoints",
                Some(TIMER_TOPIC),
                self.timers().or(self.scanned_timers),
            ),
        ];
        rows.extend(
            self.checkpoints.iter().map(|(topic, count)| {
                Backlog::new("due POP checkpoints", Some(topic), Some(*count))
            }),
        );
        let hiding = BY_KEY.iter().filter(|(key, _)| self.conf.is_on(key));
        rows.extend(hiding.map(|(key, what)| Backlog::new(what, Some(key), None)));
        rows
    }

    /// Counts the messages of a topic from the `offset` in each queue on.
    fn remaining(&self, topic: &str, offset: impl Fn(i32) -> Option<i64>) -> i64 {
        let queues = (0..).zip(self.queues.get(topic).into_iter().flatten());
        let next = |id, queue: &Range<i64>| offset(id).unwrap_or(0).max(queue.start);
        let counts = queues.map(|(id, queue)| queue.end.saturating_sub(next(id, queue)).max(0));
        counts.fold(0, i64::saturating_add)
    }

    /// Counts the timers in the wheel and in front of it, or returns `None` if only a scan can show
    /// that there are none. RocketMQ 4 has no timers.
    pub fn timers(&self) -> Option<i64> {
        let timers = self.queues.get(TIMER_TOPIC).into_iter();
        if !timers.flatten().any(|queue| queue.end > 0) {
            return Some(0);
        }
        let count = |key| self.runtime.get(key)?.parse::<i64>().ok();
        let total = count("timerCongestNum")?.saturating_add(count("timerOffsetBehind")?);
        // A disabled wheel reports zeros, and each recall counts as -1.
        (total > 0).then_some(total)
    }
}

/// Returns a row for each kind of pending message in the runtime info of a quorumlog group.
pub(super) fn of_quorumlog(info: &BTreeMap<String, String>) -> Vec<Backlog> {
    let number = |text: &str| text.parse::<i64>().ok();
    let levels = info
        .iter()
        .filter(|(key, _)| key.starts_with("scheduleMessageOffset_"));
    let delayed = levels.map(|(_, offsets)| {
        let (delivered, end) = offsets.split_once(',')?;
        Some(number(end)? - number(delivered)?)
    });
    let count = |key: &str| number(info.get(key)?);
    vec![
        Backlog::new(DELAYED, Some(SCHEDULE_TOPIC), delayed.sum()),
        Backlog::new(
            "timer messages",
            Some(TIMER_TOPIC),
            count("timerCongestNum"),
        ),
        Backlog::new(
            "open transactions",
            Some(TRANSACTION_HALF_TOPIC),
            count("openTransactions"),
        ),
    ]
}

/// Returns the number of queues to observe in each topic. It includes the queues that only a
/// consumer offset still names, and the internal topics that RocketMQ may not list.
pub(super) fn queue_counts(tables: &Tables, conf: &BrokerConf) -> BTreeMap<String, i32> {
    let mut counts = BTreeMap::from(
        [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC].map(|topic| (topic.into(), 1)),
    );
    for (name, topic) in &tables.topics.topic_config_table {
        let count = topic.read_queue_nums.max(topic.write_queue_nums);
        counts.insert(name.clone(), count.min(names::QUEUES_MAX as u32) as i32);
    }
    let levels = tables.delay_offsets.offset_table.keys().copied();
    // RocketMQ lists 18 queues for any number of levels, and an offset only after a delivery.
    let configured = conf.value("messageDelayLevel");
    let configured = configured.map(|levels| levels.split_whitespace().count() as i32);
    let levels = levels
        .chain(configured)
        .map(|level| (SCHEDULE_TOPIC, level));
    let rows = tables.offsets.rows();
    let named = rows
        .flat_map(|(topic, _, queues)| queues.keys().map(move |id| (topic, id.saturating_add(1))));
    for (topic, needed) in named.chain(levels) {
        if let Some(count) = counts.get_mut(topic) {
            *count = needed.min(names::QUEUES_MAX).max(*count);
        }
    }
    counts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_queue(old: &mut Observation, topic: &str, offsets: Range<i64>) {
        old.queues.insert(topic.into(), vec![0..0, offsets]);
    }

    fn set_offset(old: &mut Observation, key: &str, offset: i64) {
        let table = &mut old.tables.offsets.offset_table;
        table.insert(key.into(), [(1, offset)].into());
    }

    fn set_key(old: &mut Observation, key: &str, value: &str) {
        old.conf.0.insert(key.into(), value.into());
    }

    fn drained() -> Observation {
        let mut old = Observation::default();
        for topic in [SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC] {
            set_queue(&mut old, topic, 5..9);
        }
        set_offset(&mut old, "RMQ_SYS_TRANS_HALF_TOPIC@CID_RMQ_SYS_TRANS", 9);
        old.tables.delay_offsets.offset_table.insert(2, 9);
        old.scanned_timers = Some(0);
        let idle = ["timerCongestNum", "timerOffsetBehind"];
        old.runtime = idle.map(|key| (key.into(), "0".into())).into();
        old
    }

    fn set_topic(old: &mut Observation, topic: &str, read_queues: u32, write_queues: u32) {
        let settings = serde_json::json!({"topicName": topic, "perm": 6,
            "readQueueNums": read_queues, "writeQueueNums": write_queues});
        let table = &mut old.tables.topics.topic_config_table;
        table.insert(topic.into(), serde_json::from_value(settings).unwrap());
    }

    #[test]
    fn a_removed_queue_is_a_backlog_only_of_the_groups_that_have_read_it() {
        // Each case: the read and write queues, the group's offset in queue 1, and the result.
        for (read, write, offset, next) in [
            (1, 1, None, i64::MAX),
            (1, 1, Some(8), 8),
            (2, 1, None, 0),
            (1, 2, None, 0),
        ] {
            let mut old = drained();
            set_topic(&mut old, "t", read, write);
            let offsets = offset.map(|offset| (1, offset)).into_iter().collect();
            let table = &mut old.tables.offsets.offset_table;
            table.insert("t@other".into(), offsets);
            assert_eq!(
                old.tables.next_offset("t", "other", 1),
                next,
                "{read} {write} {offset:?}"
            );
        }
    }

    #[test]
    fn every_configured_delay_level_is_observed() {
        let mut old = Observation::default();
        set_key(&mut old, "messageDelayLevel", &"1s ".repeat(20));
        assert_eq!(queue_counts(&old.tables, &old.conf)[SCHEDULE_TOPIC], 20);
    }

    #[test]
    fn every_kind_of_remaining_message_is_a_backlog() {
        let backlog = |old: &Observation| Decisions::default().undecided(old.backlog());
        assert_eq!(backlog(&drained()), []);
        type Change = fn(&mut Observation);
        let table: [(Change, &str, Option<i64>); 6] = [
            (
                |old| set_queue(old, SCHEDULE_TOPIC, 5..11),
                "delayed",
                Some(2),
            ),
            (
                |old| set_queue(old, TRANSACTION_HALF_TOPIC, 5..10),
                "unchecked",
                Some(1),
            ),
            (
                |old| drop(old.runtime.insert("timerCongestNum".into(), "3".into())),
                "timers",
                Some(3),
            ),
            (|old| old.scanned_timers = None, "timers", None),
            (|old| old.scanned_timers = Some(1), "timers", Some(1)),
            (
                |old| set_key(old, "transRocksDBEnable", "true"),
                "transactions in",
                None,
            ),
        ];
        for (change, what, messages) in table {
            let mut observation = drained();
            change(&mut observation);
            let rows = backlog(&observation);
            assert_eq!(rows.len(), 1, "{what}: {rows:?}");
            assert!(rows[0].what.starts_with(what), "{what}: {rows:?}");
            assert_eq!(rows[0].messages, messages, "{what}");
            assert!(rows[0].name.is_some(), "{what} cannot be abandoned");
        }
    }
}
