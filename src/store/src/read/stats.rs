//! Statistics for operators: stored messages and consumer lag.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorumlog_protocol::message::Record;
use quorumlog_protocol::names::is_pending_topic;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::format::command::RequestMode;
use crate::index::index_file::IndexFile;
use crate::persist::shared::ApplyTimes;
use crate::state::counts::{Count, Kind, Stored};
use crate::state::queue::Queue;
use crate::state::settings::Settings;
use crate::state::{State, Topic};
use crate::{Store, StoreError, TimerKind};

/// Upper limit of the reported number of overdue timers.
const OVERDUE_MAX: usize = 10_000;
const NO_HOST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0);

/// The progress of a consumer group in one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLag {
    /// Topic name.
    pub topic: Arc<str>,
    /// Queue id.
    pub queue: i32,
    /// Offset of the queue's first retained message.
    pub min: i64,
    /// Offset that the queue's next message will get.
    pub end: i64,
    /// The group's committed offset, if any.
    pub offset: Option<i64>,
    /// Offset of the oldest retained message that is not consumed, or `end` if there is none.
    pub next: i64,
    /// Number of retained messages that are not consumed.
    pub lag: i64,
    /// Number of messages after `next` that are consumed. Only POP consumes out of order.
    pub consumed_ahead: i64,
    /// First offset that has not been delivered to a consumer.
    pub pulled: i64,
    /// Number of unconsumed messages that have been delivered but not acknowledged.
    pub in_flight: i64,
}

impl Topic {
    /// Returns the ids of the configured queues, and of removed queues that still hold messages.
    fn queue_ids(&self) -> impl Iterator<Item = i32> {
        let count = self.config.read_queues.max(self.config.write_queues) as i32;
        let beyond = self.queues.range(count..);
        let beyond = beyond.filter(|(_, queue)| queue.count_from(queue.min) > 0);
        (0..count).chain(beyond.map(|(id, _)| *id))
    }
}

impl State {
    fn lag(&self, group: &str, topic: &Topic, id: i32) -> QueueLag {
        let empty = Queue::default();
        let queue = topic.queues.get(&id).unwrap_or(&empty);
        let offset = || {
            self.metadata
                .offsets
                .get(group)?
                .get(&*topic.name)?
                .get(&id)
        };
        let within = |offset: i64| queue.skip_gap(offset.clamp(queue.min, queue.next()));
        let offset = offset().copied();
        let committed = within(offset.unwrap_or(queue.min));
        let (next, pulled, in_flight) = match self.metadata.popped.get(group, &topic.name, id) {
            Some(popped) => (
                popped.first().unwrap_or(committed),
                within(popped.next(committed)),
                popped.len() as i64,
            ),
            None => (committed, committed, 0),
        };
        let mut lag = queue.count_from(pulled);
        // Fault injection: skipping this step reports too small a lag.
        if !sabotage::on(Sabotage::LagOmitsInFlight) {
            lag += in_flight;
        }
        QueueLag {
            topic: topic.name.clone(),
            queue: id,
            min: queue.min,
            end: queue.next(),
            offset,
            next,
            lag,
            consumed_ahead: queue.count_from(next) - lag,
            pulled,
            in_flight,
        }
    }
}

impl Store {
    /// Enables the message statistics. An entry is counted only if `leads` returns `true` when the
    /// entry is applied.
    ///
    /// # Panics
    ///
    /// Panics if called twice.
    pub fn count_while(&self, leads: impl Fn() -> bool + Send + Sync + 'static) {
        let first = self.shared.counts.set(Box::new(leads)).is_ok();
        assert!(first, "the statistics are already enabled");
    }

    /// Returns the busy time of apply and the waits for the state lock.
    pub fn apply_times(&self) -> ApplyTimes {
        self.shared.apply_times()
    }

    /// Returns the statistics of each topic that has counted messages, sorted by topic name.
    pub fn stored(&self) -> Vec<(Arc<str>, Stored)> {
        let state = self.shared.read();
        let topics = state
            .topics
            .iter()
            .filter(|topic| topic.stored.count.times > 0);
        let mut stored: Vec<_> = topics
            .map(|topic| (topic.name.clone(), topic.stored))
            .collect();
        drop(state);
        stored.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        stored
    }

    /// Returns the statistics by topic and message kind. A pending message is counted once, when it
    /// is delivered.
    pub fn stored_by_kind(&self) -> Vec<(Arc<str>, Kind, Stored)> {
        let mut all = Vec::new();
        for topic in self
            .shared
            .read()
            .topics
            .iter()
            .filter(|topic| !is_pending_topic(&topic.name))
        {
            let plain = topic.delivered.values().fold(topic.stored, Stored::without);
            let kinds = topic.delivered.iter().chain([(&Kind::Plain, &plain)]);
            let kinds = kinds.filter(|(_, stored)| stored.count.messages > 0);
            all.extend(kinds.map(|(kind, stored)| (topic.name.clone(), *kind, *stored)));
        }
        all
    }

    /// Returns each topic with the number of messages that it retains.
    pub fn topic_sizes(&self) -> Vec<(Arc<str>, i64)> {
        let size = |topic: &Topic| {
            let kept = topic
                .queues
                .values()
                .map(|queue| queue.count_from(queue.min));
            (topic.name.clone(), kept.sum())
        };
        self.shared.read().topics.iter().map(size).collect()
    }

    /// Returns the number of topics and the number of subscription groups.
    pub fn topic_and_group_count(&self) -> (usize, usize) {
        let state = self.shared.read();
        (state.topics.iter().count(), state.metadata.groups.len())
    }

    /// Returns the statistics of one topic. They are zero if the topic does not exist.
    pub fn stored_in(&self, topic: &str) -> Stored {
        let state = self.shared.read();
        let topic = state.topics.by_name(topic);
        topic.map(|topic| topic.stored).unwrap_or_default()
    }

    /// Returns the statistics summed over all topics, including deleted topics.
    pub fn stored_total(&self) -> Stored {
        self.shared.read().stored
    }

    /// Returns the number of timer messages that were delivered, recalled or moved by retention, as
    /// counted in this node's statistics.
    pub fn timers_ended(&self) -> Count {
        Count {
            messages: self.shared.read().timers_ended,
            ..Count::default()
        }
    }

    /// Returns the number of overdue timer messages (at most 10,000), and the delay of the earliest
    /// one in milliseconds. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read.
    pub fn overdue_timers(&self, now_ms: i64) -> Result<(usize, i64), StoreError> {
        let due = self.due_timers(TimerKind::Message, now_ms, OVERDUE_MAX)?;
        let first = due.first().map(|_| self.first_due_ms(TimerKind::Message));
        let due_ms = first.transpose()?.flatten().filter(|ms| *ms < now_ms);
        Ok((due.len(), now_ms - due_ms.unwrap_or(now_ms)))
    }

    /// Returns the store time of the oldest retained message. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read.
    pub fn earliest_store_time(&self) -> Result<Option<i64>, StoreError> {
        // The cached message remains the oldest until it is deleted. The search below reads an
        // index block for each queue.
        if let Some(message) =
            self.message_at(self.shared.oldest.load(Ordering::Relaxed), NO_HOST)?
        {
            return Ok(Some(Record::stored(&message).store_ms()));
        }
        let (sealed, mins) = {
            let state = self.shared.read();
            let mut mins = BTreeMap::new();
            for topic in state.topics.iter() {
                let queues = topic.queues.iter();
                mins.extend(queues.map(|(id, queue)| ((topic.incarnation, *id), queue.min)));
            }
            (state.sealed.clone(), mins)
        };
        let first_positions = |index: &IndexFile| {
            let retained = index.rows()?.into_iter().filter_map(|row| {
                let first = row.first.max(*mins.get(&row.queue)?);
                (first < row.end()).then_some((row, first))
            });
            let entries = index.entries_at(&Vec::from_iter(retained))?;
            Ok(BTreeSet::from_iter(
                entries.iter().map(|item| item.position),
            ))
        };
        let of_sealed = sealed
            .iter()
            .map(|sealed| self.shared.with_index(sealed, first_positions));
        let of_active = std::iter::once_with(|| {
            let state = self.shared.read();
            let queues = state.topics.iter().flat_map(|topic| topic.queues.values());
            Ok(Some(
                queues
                    .filter_map(|queue| {
                        queue.estimated_position(queue.min.max(queue.active_first()))
                    })
                    .collect(),
            ))
        });
        for positions in of_sealed.chain(of_active) {
            for position in positions?.unwrap_or_default() {
                // The message's topic may have been deleted.
                if let Some(message) = self.message_at(position, NO_HOST)? {
                    self.shared.oldest.store(position, Ordering::Relaxed);
                    return Ok(Some(Record::stored(&message).store_ms()));
                }
            }
        }
        Ok(None)
    }

    /// Returns the topics in which a group has a consumer offset.
    pub fn topics_of(&self, group: &str) -> BTreeSet<String> {
        let state = self.shared.read();
        let topics = state.metadata.offsets.get(group).into_iter().flatten();
        topics.map(|(topic, _)| topic.clone()).collect()
    }

    /// Returns the groups that have a consumer offset in a topic.
    pub fn groups_in(&self, topic: &str) -> BTreeSet<String> {
        let state = self.shared.read();
        state.offset_groups.get(topic).cloned().unwrap_or_default()
    }

    /// Calls `look` with the replicated settings. Apply is blocked during the call.
    pub fn settings<T>(&self, look: impl FnOnce(&Settings) -> T) -> T {
        look(&self.shared.read().metadata.settings)
    }

    /// Returns the ids of the nodes that an operator has put into maintenance.
    pub fn nodes_in_maintenance(&self) -> BTreeSet<u64> {
        self.settings(|settings| settings.placement.maintenance.keys().copied().collect())
    }

    /// Returns the request modes that were set explicitly, by topic and group.
    pub fn request_modes(&self) -> BTreeMap<String, BTreeMap<String, RequestMode>> {
        self.shared.read().metadata.request_modes.clone()
    }

    /// Returns the store time of the last message before a queue offset, if that message is
    /// retained. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if the log or an index cannot be read, or if the record is damaged.
    pub fn store_time_before(
        &self,
        topic: &str,
        queue: i32,
        offset: i64,
    ) -> Result<Option<i64>, StoreError> {
        let state = self.shared.read();
        let last = state
            .queue(topic, queue)
            .and_then(|queue| queue.last_before(offset));
        drop(state);
        last.map_or(Ok(None), |last| self.store_time(topic, queue, last))
    }

    /// Returns a group's progress in each queue of a topic. Only popped messages count as in
    /// flight, because pulls are not recorded in the replicated state.
    pub fn lag(&self, group: &str, topic: &str) -> Vec<QueueLag> {
        let state = self.shared.read();
        let Some(topic) = state.topics.by_name(topic) else {
            return Vec::new();
        };
        topic
            .queue_ids()
            .map(|id| state.lag(group, topic, id))
            .collect()
    }
}
