//! Everything that entries have said so far: topics with their queues, groups, offsets, locks, the window.
//!
//! Plain data behind one lock. Changing it is the work of `apply`; keeping it, of `checkpoint`.

pub(super) mod apply;
pub(super) mod apply_command;
pub(super) mod changes;
pub mod counts;
pub(super) mod dedup;
pub(super) mod keys;
pub mod popped;
pub(super) mod queue;
pub(super) mod resets;
pub(super) mod sessions;
pub(super) mod settings;
pub(super) mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;
use quorumlog_raft::{AppliedMark, Position};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::changes::Changes;
use self::counts::{Kind, Stored};
use self::dedup::Window;
use self::keys::Keys;
use self::popped::Popped;
use self::queue::Queue;
use self::sessions::Sessions;
use self::settings::Settings;
use self::waiting::{OpenTransactions, WaitingTimers};
use super::format::command::{
    NodeInfo, QueueId, RequestMode, SubscriptionGroupConfig, TopicConfig,
};
use super::format::pending::PendingMessage;
use super::index::index_file::SealedContent;
use super::index::queue_item::{QueueKey, TimerItem};
use super::index::sealed::Sealed;
use crate::protocol::names::{self, SCHEDULE_TOPIC};

pub(crate) struct Topic {
    pub name: Arc<str>,
    pub config: TopicConfig,
    /// Number of the creation: tells this topic from one of the same name that was deleted before.
    pub incarnation: u64,
    /// Not in retry, dead-letter and delay topics: a message that is given back comes there under the key that
    /// it had, again and again.
    pub deduplicates: bool,
    /// Queues that hold a message or did.
    pub queues: BTreeMap<i32, Queue>,
    pub stored: Stored,
    /// The parts of `stored` that had waited.
    pub delivered: BTreeMap<Kind, Stored>,
}

impl Topic {
    pub(crate) fn new(config: TopicConfig, incarnation: u64) -> Topic {
        let name = config.name.as_str();
        Topic {
            name: Arc::from(name),
            deduplicates: !(names::is_retry_topic(name)
                || names::is_dlq_topic(name)
                || names::is_waiting_topic(name)),
            config,
            incarnation,
            queues: BTreeMap::new(),
            stored: Stored::default(),
            delivered: BTreeMap::new(),
        }
    }

    /// May a message go to this queue? Readable and writable queues both count: RocketMQ's rule.
    pub(crate) fn has_queue(&self, queue: i32) -> bool {
        u32::try_from(queue)
            .is_ok_and(|queue| queue < self.config.read_queues.max(self.config.write_queues))
    }
}

/// Topics by name, each in a slot whose number stays while the topic lives.
#[derive(Default)]
pub(crate) struct Topics {
    slots: Vec<Option<Topic>>,
    free: Vec<usize>,
    by_name: HashMap<Arc<str>, usize, FixedState>,
    /// The slot found last: messages for one topic come in rows.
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
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot] = Some(topic);
                slot
            }
            None => {
                self.slots.push(Some(topic));
                self.slots.len() - 1
            }
        };
        let before = self.by_name.insert(name, slot);
        assert!(before.is_none(), "a topic was added that was there");
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Topic> {
        let slot = self.by_name.remove(name)?;
        self.free.push(slot);
        self.slots[slot].take()
    }

    /// Sorted by name.
    pub(crate) fn sorted(&self) -> Vec<&Topic> {
        let mut topics: Vec<&Topic> = self.slots.iter().flatten().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    /// In no useful order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Topic> {
        self.slots.iter().flatten()
    }

    /// In no useful order.
    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Topic> {
        self.slots.iter_mut().flatten()
    }
}

/// Who holds a queue's lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lock {
    /// One command may take a hundred thousand locks: they share the name.
    #[serde(serialize_with = "write_name", deserialize_with = "read_name")]
    pub client: Arc<str>,
    /// By the state's clock, at the last grant or renewal.
    pub renewed_ms: i64,
}

fn write_name<S: Serializer>(name: &Arc<str>, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_str(name)
}

fn read_name<'de, D: Deserializer<'de>>(from: D) -> Result<Arc<str>, D::Error> {
    String::deserialize(from).map(Arc::from)
}

/// The part of the state that is a plain value: goes into checkpoints as it is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Metadata {
    pub groups: BTreeMap<String, SubscriptionGroupConfig>,
    pub nodes: BTreeMap<u64, NodeInfo>,
    /// Group, topic, queue: next offset to consume.
    pub offsets: BTreeMap<String, BTreeMap<String, BTreeMap<i32, i64>>>,
    /// Group, then queue: offsets that were reset and that no consumer has followed yet; whether one was told.
    pub resets: BTreeMap<String, BTreeMap<QueueId, bool>>,
    /// Group, then queue.
    pub locks: BTreeMap<String, BTreeMap<QueueId, Lock>>,
    /// Delay level: next queue offset to deliver.
    pub delay_progress: BTreeMap<u32, i64>,
    pub timers: WaitingTimers,
    pub halves: OpenTransactions,
    /// Total record length of all pending messages. The state does not keep the length of each
    /// message, so the entry that ends a pending message carries that length.
    pub pending_bytes: u64,
    /// Topic, group, queue: only while something is not acknowledged.
    pub popped: BTreeMap<String, BTreeMap<String, BTreeMap<i32, Popped>>>,
    /// Topic, then group.
    pub request_modes: BTreeMap<String, BTreeMap<String, RequestMode>>,
    /// The state's clock, ms since the epoch: the latest time that an entry told. Never runs backwards.
    pub now_ms: i64,
    /// How long the group has been running: that clock without its jumps. Retention goes by it.
    pub running_ms: i64,
    /// The messages before this position are forgotten.
    pub trimmed: Position,
    /// When the expired locks of all groups went last.
    pub locks_swept_ms: i64,
    pub sessions: Sessions,
    pub settings: Settings,
    /// Changes of settings that decide what may be lost, oldest first, at most [`SETTING_CHANGES_MAX`].
    pub setting_changes: VecDeque<String>,
    pub next_incarnation: u64,
    /// See [`quorumlog_raft::epoch_of`].
    pub epoch: u64,
    /// No queue gives a message an offset below.
    pub first_offset: i64,
    /// Oldest first, at most [`TOMBSTONES_MAX`].
    pub ended_topics: VecDeque<TopicTombstone>,
}

/// In each epoch queue offsets begin at a multiple of this: beyond all that the master before can have given out unseen.
pub(crate) const EPOCH_OFFSETS: i64 = 1 << 40;

/// The most that the time between two entries counts for retention, be it a jump of the clock or an outage.
pub const RUNNING_STEP_MS: i64 = 15 * 60_000;

impl Metadata {
    /// The running time when the state's clock shows `now_ms`.
    pub(crate) fn running_ms_at(&self, now_ms: i64) -> i64 {
        self.running_ms + now_ms.saturating_sub(self.now_ms).clamp(0, RUNNING_STEP_MS)
    }
}

/// Where the queues of a deleted topic ended: one that is made again under its name goes on there. Its consumers may run on,
/// and nothing that they ask tells the one topic from the other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicTombstone {
    pub name: String,
    /// Queue, next queue offset.
    pub ends: Vec<(i32, i64)>,
}

/// Changes of settings that are remembered.
pub(crate) const SETTING_CHANGES_MAX: usize = 32;
/// Deleted topics that are remembered.
pub(crate) const TOMBSTONES_MAX: usize = 10_000;

#[derive(Default)]
pub(crate) struct State {
    pub topics: Topics,
    pub metadata: Metadata,
    pub window: Window,
    pub keys: Keys,
    /// Of the active segment.
    pub timers: BTreeSet<TimerItem>,
    /// The segments with messages that are not forgotten, oldest first. Shared with readers: there may be thousands.
    pub sealed: Arc<Vec<Arc<Sealed>>>,
    /// How far the state has come.
    pub mark: Option<AppliedMark>,
    /// First position of the active segment: where the active items of all queues are.
    pub segment: Position,
    /// What the tables have not been told yet.
    pub changes: Changes,
    /// Whether the entry being applied is counted, here and in its topics.
    pub counts: bool,
    pub timers_ended: u64,
    pub stored: Stored,
}

impl State {
    /// Position after the last applied entry.
    pub(crate) fn applied_end(&self) -> Position {
        self.mark.as_ref().map_or(0, |mark| mark.end)
    }

    /// Queue offset of the next message to be delivered of a delay level.
    pub(crate) fn next_delivery(&self, level: u32) -> i64 {
        let delivered = self.metadata.delay_progress.get(&level).copied();
        let queue = self.queue(SCHEDULE_TOPIC, level as i32 - 1);
        let first = queue.map_or(0, |queue| queue.min);
        let next = delivered.unwrap_or(0).max(first);
        queue.map_or(next, |queue| queue.skip_gap(next))
    }

    /// Whether the message was neither delivered nor discarded.
    pub(crate) fn is_waiting(&self, waiting: PendingMessage) -> bool {
        match waiting {
            PendingMessage::Delayed { level, offset } => offset >= self.next_delivery(level),
            PendingMessage::Timer(offset) => self.metadata.timers.contains(offset),
            PendingMessage::Half(offset) => self.metadata.halves.all().contains_key(&offset),
        }
    }

    /// Marks a pending message, whose record is `bytes` long, as delivered or discarded.
    pub(crate) fn end_waiting(&mut self, waiting: PendingMessage, bytes: u32) {
        self.metadata.pending_bytes = self.metadata.pending_bytes.saturating_sub(bytes.into());
        match waiting {
            PendingMessage::Delayed { level, offset } => {
                self.metadata.delay_progress.insert(level, offset + 1);
            }
            PendingMessage::Timer(offset) => {
                self.metadata.timers.remove(offset);
                self.timers_ended += u64::from(self.counts);
                while self
                    .timers
                    .first()
                    .is_some_and(|first| !self.metadata.timers.contains(first.offset))
                {
                    self.timers.pop_first();
                }
            }
            PendingMessage::Half(offset) => self.metadata.halves.remove(offset),
        }
    }

    pub(crate) fn queue(&self, topic: &str, queue: i32) -> Option<&Queue> {
        self.topics.by_name(topic)?.queues.get(&queue)
    }

    pub(crate) fn keyed_queue(&self, topic: &str, queue: i32) -> Option<(QueueKey, &Queue)> {
        let topic = self.topics.by_name(topic)?;
        Some(((topic.incarnation, queue), topic.queues.get(&queue)?))
    }

    /// Closes the active segment, of which everything up to `end` has been applied.
    pub(crate) fn seal(&mut self, end: Position) -> Sealed {
        let mut queues = Vec::new();
        for topic in self.topics.iter_mut() {
            for (&id, queue) in &mut topic.queues {
                let (first, items) = (queue.active_first(), std::mem::take(&mut queue.active));
                if queue.min < queue.next() {
                    queues.push(((topic.incarnation, id), first, items));
                }
            }
        }
        let timers = std::mem::take(&mut self.timers).into_iter();
        let content = SealedContent {
            sealed_ms: self.metadata.running_ms,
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
