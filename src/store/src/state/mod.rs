//! The replicated state: topics and queues, groups, offsets, locks, sessions and the deduplication
//! window.
//!
//! The state is plain data behind one lock. Only applying an entry changes it.

pub(super) mod apply;
pub(super) mod apply_command;
mod apply_expiry;
pub(crate) mod apply_pop;
pub(super) mod changes;
pub mod counts;
pub(super) mod dedup;
mod deleted_groups;
pub(super) mod epoch;
pub(super) mod keys;
pub(super) mod offset_groups;
pub(super) mod pending;
pub mod popped;
pub(super) mod queue;
pub(super) mod resets;
pub(super) mod sessions;
pub(super) mod settings;
pub(super) mod timeline;
mod validate;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorumlog_protocol::access::Users;
use quorumlog_protocol::names::{self, SCHEDULE_TOPIC};
use quorumlog_raft::{AppliedMark, Level, Position};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::changes::Changes;
use self::counts::{Kind, Stored};
use self::dedup::Window;
use self::deleted_groups::DeletedGroups;
use self::keys::Keys;
use self::offset_groups::OffsetGroups;
use self::pending::transactions::OpenTransactions;
use self::pending::transactions::endings::{Ending, Endings};
use self::pending::{PendingBytes, PendingTimers};
use self::popped::groups::PopGroups;
use self::popped::requeued::Requeued;
use self::popped::table::PopTable;
use self::queue::Queue;
use self::queue::dead_letters::DeadLetters;
use self::queue::losses::{Losses, RecordedLosses};
use self::sessions::Sessions;
use self::sessions::replacements::{RecentReplacements, Replacements};
use self::settings::Settings;
use self::timeline::Timeline;
use super::clock::ClockState;
use super::format::audit::{AuditEvent, AuditRecord};
use super::format::command::{
    NodeInfo, QueueId, RequestMode, SubscriptionGroupConfig, TopicConfig,
};
use super::format::pending::{PendingMessage, TimerKind};
use super::index::index_file::{SealedContent, SealedQueue};
use super::index::queue_item::{QueueKey, TimerItem};
use super::index::sealed::Sealed;

pub(crate) struct Topic {
    pub name: Arc<str>,
    pub config: TopicConfig,
    /// Unique number of this creation of the topic. It distinguishes the topic from a deleted topic
    /// of the same name.
    pub incarnation: u64,
    /// Whether sends may be deduplicated. False for retry, dead-letter and pending-message topics,
    /// where the same message legitimately arrives several times with one `UNIQ_KEY`.
    pub deduplicates: bool,
    /// The queues that hold or once held a message.
    pub queues: BTreeMap<i32, Queue>,
    pub stored: Stored,
    /// The part of the topic's statistics that came from delayed, timer and half messages, by kind.
    pub delivered: BTreeMap<Kind, Stored>,
}

impl Topic {
    pub(crate) fn new(config: TopicConfig, incarnation: u64) -> Topic {
        let name = config.name.as_str();
        Topic {
            name: Arc::from(name),
            deduplicates: !(names::is_retry_topic(name)
                || names::is_dlq_topic(name)
                || names::is_pending_topic(name)),
            config,
            incarnation,
            queues: BTreeMap::new(),
            stored: Stored::default(),
            delivered: BTreeMap::new(),
        }
    }

    /// Returns whether a message may be stored in a queue. As in RocketMQ, the id must be below the
    /// larger of the read and write queue counts.
    pub(crate) fn has_queue(&self, queue: i32) -> bool {
        u32::try_from(queue)
            .is_ok_and(|queue| queue < self.config.read_queues.max(self.config.write_queues))
    }

    /// Returns whether routes offer a queue to consumers.
    pub(crate) fn is_readable(&self, queue: i32) -> bool {
        queue < self.config.read_queues as i32
    }
}

/// The topics by name. Each topic keeps its slot until it is deleted.
#[derive(Default)]
pub(crate) struct Topics {
    slots: Vec<Option<Topic>>,
    free: Vec<usize>,
    by_name: HashMap<Arc<str>, usize, FixedState>,
    /// The slot of the topic that was looked up last. Consecutive messages often go to the same
    /// topic.
    last: usize,
}

impl Topics {
    pub(crate) fn by_name(&self, name: &str) -> Option<&Topic> {
        self.slots[*self.by_name.get(name)?].as_ref()
    }

    pub(crate) fn by_name_mut(&mut self, name: &str) -> Option<&mut Topic> {
        let last = self.slots.get(self.last).and_then(Option::as_ref);
        if last.is_none_or(|topic| &*topic.name != name) {
            self.last = *self.by_name.get(name)?;
        }
        self.slots[self.last].as_mut()
    }

    pub(crate) fn insert(&mut self, topic: Topic) {
        let name = topic.name.clone();
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(topic);
        let before = self.by_name.insert(name, slot);
        assert!(before.is_none(), "the inserted topic already exists");
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Topic> {
        let slot = self.by_name.remove(name)?;
        self.free.push(slot);
        self.slots[slot].take()
    }

    /// Returns the topics sorted by name.
    pub(crate) fn sorted(&self) -> Vec<&Topic> {
        let mut topics: Vec<&Topic> = self.slots.iter().flatten().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// Iterates over the topics in unspecified order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.slots.iter().flatten()
    }

    /// Iterates mutably over the topics in unspecified order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Topic> {
        self.slots.iter_mut().flatten()
    }
}

/// A queue lock of an orderly consumer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    /// Client id of the holder. It is shared because one command may take 100,000 locks.
    #[serde(serialize_with = "write_name", deserialize_with = "read_name")]
    pub client: Arc<str>,
    /// Log time, in milliseconds, at which the lock was last granted or renewed.
    pub renewed_ms: i64,
}

fn write_name<S: Serializer>(name: &Arc<str>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(name)
}

fn read_name<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    String::deserialize(from).map(Arc::from)
}

/// The replicated tables other than the topics. `persist::sections` defines their encoding.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Metadata {
    pub groups: BTreeMap<String, SubscriptionGroupConfig>,
    pub nodes: BTreeMap<u64, NodeInfo>,
    /// The next offset to consume, by group, topic and queue.
    pub offsets: BTreeMap<String, BTreeMap<String, BTreeMap<i32, i64>>>,
    /// Offset resets that no consumer has reached yet, by group and queue. The value is whether a
    /// consumer has been notified.
    pub resets: BTreeMap<String, BTreeMap<QueueId, bool>>,
    /// Queue locks by group and queue.
    pub locks: BTreeMap<String, BTreeMap<QueueId, Lock>>,
    /// The next queue offset to deliver, by delay level.
    pub delay_progress: BTreeMap<u32, i64>,
    pub timers: PendingTimers,
    pub halves: OpenTransactions,
    pub endings: Endings,
    /// Total record length in bytes of all pending messages. The state does not keep the length of
    /// each message, so the entry that ends a pending message carries that length.
    pub pending_bytes: PendingBytes,
    /// The popped messages that are neither acknowledged nor requeued.
    pub popped: PopTable,
    pub pop_groups: PopGroups,
    pub requeued: Requeued,
    /// The position and the new first offsets of a trim that waits for popped messages.
    pub deferred_trim: Option<(Position, Vec<(QueueKey, i64)>)>,
    /// Request modes by topic and group.
    pub request_modes: BTreeMap<String, BTreeMap<String, RequestMode>>,
    pub clock: ClockState,
    /// The log position before which all messages have been deleted.
    pub trimmed: Position,
    /// Log time, in milliseconds, of the last sweep of expired locks.
    pub locks_swept_ms: i64,
    pub sessions: Sessions,
    pub replacements: Replacements,
    pub settings: Settings,
    pub users: Users,
    /// Audit records, oldest first, at most [`SETTING_CHANGES_MAX`].
    pub setting_changes: VecDeque<AuditRecord>,
    pub next_incarnation: u64,
    /// First queue offset of the current epoch. No new message gets a lower offset.
    pub first_offset: i64,
    /// Tombstones of deleted topics, oldest first, at most [`TOMBSTONES_MAX`].
    pub tombstones: VecDeque<TopicTombstone>,
    pub dead_letters: DeadLetters,
    /// Empty at level 1.
    pub timeline: Timeline,
    /// The unread messages that an expiry has moved a group past. Empty at level 1.
    pub losses: RecordedLosses,
    /// The labels of topics, at the test level.
    #[cfg(feature = "testing")]
    pub labels: BTreeMap<String, String>,
    /// The number of payloads that were applied at the test level.
    #[cfg(feature = "testing")]
    pub entries: u64,
}

/// The end offsets of a deleted topic's queues. A new topic of the same name continues from them,
/// because running consumers cannot distinguish the two topics and would otherwise skip messages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicTombstone {
    pub name: String,
    /// The queue id and the next queue offset of each queue of the deleted topic.
    pub ends: Vec<(i32, i64)>,
}

/// Maximum number of audit records.
pub(crate) const SETTING_CHANGES_MAX: usize = 32;
/// Maximum number of topic tombstones.
pub(crate) const TOMBSTONES_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct State {
    pub topics: Topics,
    pub metadata: Metadata,
    pub offset_groups: OffsetGroups,
    pub window: Window,
    pub keys: Keys,
    /// The timers in the active segment, sorted by kind and due time.
    pub timers: BTreeSet<TimerItem>,
    /// The retained sealed segments, oldest first. Readers share the list, which may have thousands
    /// of elements.
    pub sealed: Arc<Vec<Arc<Sealed>>>,
    /// The last applied entry, or `None` before the first entry.
    pub mark: Option<AppliedMark>,
    /// The group's format level at the last applied entry. It selects the rules of apply and the
    /// sections of a checkpoint, whichever release this node runs.
    pub level: Level,
    /// The highest level that the running node reads, or `None` in a replay.
    #[cfg(feature = "testing")]
    pub level_max: Option<Level>,
    /// Start position of the active segment.
    pub segment: Position,
    /// Rows that have not been written to the route cache yet.
    pub changes: Changes,
    /// The number of changes to topics since this process started.
    pub topics_version: u64,
    /// Whether the current entry has changed the users.
    pub users_changed: bool,
    /// The topic and the id of each queue in which the current entry has reset an offset, or has
    /// changed a delivery that pops may wait for. The list only serves to wake long polls.
    pub unblocked: Vec<(String, i32)>,
    /// Whether the current entry counts in this node's statistics.
    pub counts: bool,
    pub timers_ended: u64,
    pub losses: Losses,
    pub deleted_groups: DeletedGroups,
    /// `None` until this state applies its first reset or deletion.
    pub recent_replacements: Option<RecentReplacements>,
    pub stored: Stored,
}

impl State {
    /// Adopts the format level of an applied membership. The level never decreases.
    pub(crate) fn enter_level(&mut self, now: Level) {
        if now > self.level {
            let was = std::mem::replace(&mut self.level, now);
            self.audit_change(AuditEvent::Level { was, now });
            if was < Level::SECOND {
                self.remove_ineffective_limits();
            }
        }
    }

    /// Returns a group's offsets in a topic, for the addition of one.
    pub(crate) fn offsets_mut(&mut self, group: String, topic: String) -> &mut BTreeMap<i32, i64> {
        let table = &mut self.metadata.offsets;
        self.offset_groups.entry(table, group, topic)
    }

    /// Returns the position after the last applied entry.
    pub(crate) fn applied_end(&self) -> Position {
        self.mark.as_ref().map_or(0, |mark| mark.end)
    }

    /// Returns the queue offset of the next message to deliver in a delay level.
    pub(crate) fn next_delivery(&self, level: u32) -> i64 {
        let delivered = self.metadata.delay_progress.get(&level).copied();
        let queue = self.queue(SCHEDULE_TOPIC, level as i32 - 1);
        let first = queue.map_or(0, |queue| queue.min);
        let next = delivered.unwrap_or(0).max(first);
        queue.map_or(next, |queue| queue.skip_gap(next))
    }

    /// Returns whether a delayed, timer or half message is still pending, that is, neither
    /// delivered to its destination topic nor discarded.
    pub(crate) fn is_pending(&self, pending: PendingMessage) -> bool {
        match pending {
            PendingMessage::Delayed { level, offset } => offset >= self.next_delivery(level),
            PendingMessage::Timer(offset) => self.metadata.timers.contains(offset),
            PendingMessage::Half(offset) => self.metadata.halves.by_offset().contains_key(&offset),
        }
    }

    /// Returns the current location of a pending message. An outcome names a half message by the id
    /// of its transaction, so that it also applies after retention has moved the message.
    pub(crate) fn current(&self, pending: PendingMessage) -> PendingMessage {
        match pending {
            PendingMessage::Half(id) => PendingMessage::Half(self.metadata.halves.offset_of(id)),
            other => other,
        }
    }

    /// Records the outcome of a transaction, if `pending` is its current half message.
    pub(crate) fn record_ending(&mut self, pending: PendingMessage, ending: Ending) {
        let metadata = &mut self.metadata;
        if let PendingMessage::Half(offset) = pending
            && let Some(id) = metadata.halves.by_offset().get(&offset).map(|half| half.id)
        {
            metadata.endings.insert(id, ending);
            if ending != Ending::Abandoned {
                metadata.halves.answer(id, metadata.clock.log_time_ms);
            }
        }
    }

    /// Marks a pending message, whose record is `bytes` long, as delivered or discarded.
    pub(crate) fn remove_pending(&mut self, pending: PendingMessage, bytes: u32) {
        let without = |total: u64| total.saturating_sub(bytes.into());
        self.metadata.pending_bytes.update(pending.topic(), without);
        match pending {
            PendingMessage::Delayed { level, offset } => {
                self.metadata.delay_progress.insert(level, offset + 1);
            }
            PendingMessage::Timer(offset) => {
                self.metadata.timers.remove(offset);
                self.timers_ended += u64::from(self.counts);
                self.drop_ended_timers();
            }
            PendingMessage::Half(offset) => _ = self.metadata.halves.remove(offset),
        }
    }

    /// Removes the leading timers of each kind that are no longer pending, so that a search for due
    /// timers need not skip them.
    fn drop_ended_timers(&mut self) {
        for kind in TimerKind::ALL {
            let start = TimerItem::first_at(kind.keys().start);
            while let Some(&first) = self.timers.range(start..).next()
                && !self.metadata.timers.contains(first.offset)
            {
                self.timers.remove(&first);
            }
        }
    }

    pub(crate) fn queue(&self, topic: &str, queue: i32) -> Option<&Queue> {
        self.topics.by_name(topic)?.queues.get(&queue)
    }

    pub(crate) fn keyed_queue(&self, topic: &str, queue: i32) -> Option<(QueueKey, &Queue)> {
        let topic = self.topics.by_name(topic)?;
        Some(((topic.incarnation, queue), topic.queues.get(&queue)?))
    }

    /// Seals the active segment. All entries before `end` must have been applied.
    pub(crate) fn seal(&mut self, end: Position) -> Sealed {
        let mut queues = Vec::new();
        for topic in self.topics.iter_mut() {
            for (&id, queue) in &mut topic.queues {
                let (first, items) = (queue.active_first(), std::mem::take(&mut queue.active));
                if queue.min < queue.next() || !items.is_empty() {
                    queues.push(SealedQueue {
                        key: (topic.incarnation, id),
                        first,
                        end_bytes: queue.bytes.end,
                        items,
                    });
                }
            }
        }
        let timers = std::mem::take(&mut self.timers).into_iter();
        let content = SealedContent {
            sealed_ms: self.metadata.clock.log_time_ms,
            has_totals: self.level >= Level::SECOND,
            queues,
            keys: self.keys.seal(),
            timers: timers
                .filter(|timer| self.metadata.timers.contains(timer.offset))
                .collect(),
        };
        Sealed::new(
            std::mem::replace(&mut self.segment, end),
            end,
            Some(content),
        )
    }
}
