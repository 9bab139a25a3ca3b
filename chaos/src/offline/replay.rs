//! A model of the state machine that replays a log and assigns queue offsets. It covers topics,
//! deduplication and the delivery of pending messages. Groups, consumer offsets and locks are
//! omitted, because no queue offset depends on them.
//!
//! The leader requeues only messages that it found in flight, so the model tracks only what can
//! overtake a requeue operation in the scenarios: an acknowledgement, a change of the invisible
//! time, or the same operation.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

use quorumlog_drills::history::Got;
use quorumlog_drills::wire::Record;
use quorumlog_drills::workload::got_of;

use super::index_file::Key;
use super::payload::{
    Command, DELAY_TOPIC, Expected, HALF_TOPIC, Placed, Receipt, Requeue, TIMER_TOPIC, Topic, Unit,
    Units, WriteId,
};
use super::segment::Entry;

/// The bounds of the deduplication window. The oldest key is evicted if the window has more keys
/// than one bound, and the key is older than that bound's time in milliseconds.
const WINDOW_BOUNDS: [(usize, i64); 3] = [(0, 60_000), (131_072, 10_000), (1_000_000, -1)];
/// Number of deleted topics whose end offsets are retained.
const ENDED_TOPICS: usize = 10_000;
const STEP_MS: i64 = 15_000;
/// Maximum number of indexed keys per message.
const KEYS_MAX: usize = 16;
const WAITING: [&str; 3] = [DELAY_TOPIC, TIMER_TOPIC, HALF_TOPIC];

/// A message with its assigned queue offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Topic name.
    pub topic: Arc<str>,
    /// Incarnation of the topic, which changes when the topic is deleted and created again.
    pub incarnation: u64,
    /// Queue id.
    pub queue: i32,
    /// Index of the log entry that contains the message.
    pub index: u64,
    /// Record length in bytes.
    pub len: u32,
    /// Java hash code of the tag, or 0 without a tag.
    pub tag_hash: i32,
    /// The entries that the key index must have for the message.
    pub keys: Vec<Key>,
    /// The message as the history records it when the queue is read.
    pub got: Got,
}

/// The result of replaying a log.
#[derive(Clone, Debug, Default)]
pub struct Replayed {
    /// The stored messages, in log order.
    pub stored: Vec<Stored>,
    /// The topic deletions, as (entry index, topic, incarnation).
    pub deleted: Vec<(u64, Arc<str>, u64)>,
    /// The entry index and key of every message in the log, whether or not it was stored in a
    /// queue.
    pub keys: Vec<(u64, String)>,
}

#[derive(Debug)]
struct Live {
    name: Arc<str>,
    incarnation: u64,
    queues: u64,
    next: BTreeMap<i32, i64>,
}

/// Deduplication key of a send.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum SendKey {
    /// The topic, its incarnation and the messages.
    Content(Arc<str>, u64, Vec<MessageKey>),
    Given([u64; 2], Option<u64>),
}

/// A message's unique id, two CRCs of its body and, for the Go client, the sender's IP address.
type MessageKey = (String, (u32, u32), Option<IpAddr>);

/// The deduplication window: the keys of recent sends.
#[derive(Debug, Default)]
struct Window {
    clock_ms: i64,
    /// The highest entry timestamp so far, in milliseconds of log time.
    seen_ms: i64,
    order: VecDeque<(i64, SendKey)>,
    known: HashMap<SendKey, ()>,
}

impl Window {
    fn advance(&mut self, time_ms: i64) {
        let now_ms = self.seen_ms.max(time_ms);
        self.clock_ms += (now_ms - self.seen_ms).min(STEP_MS);
        self.seen_ms = now_ms;
        self.evict();
    }

    fn insert(&mut self, key: SendKey) {
        self.order.push_back((self.clock_ms, key.clone()));
        self.known.insert(key, ());
        self.evict();
    }

    fn evict(&mut self) {
        while let Some((at, key)) = self.order.front()
            && WINDOW_BOUNDS
                .iter()
                .any(|(keys, ms)| self.order.len() > *keys && self.clock_ms - at > *ms)
        {
            self.known.remove(key);
            self.order.pop_front();
        }
    }
}

/// A node's open session: the sequence numbers already applied, and the lowest number that is still
/// accepted.
#[derive(Debug, Default)]
struct Session {
    id: u64,
    lowest: u64,
    /// The highest number of an ordered write in `ended`, now or earlier.
    last: u64,
    ended: BTreeSet<u64>,
}

/// A delivery of a popped message: its group, topic, queue and offset, and its pop time.
type Delivery = ((String, String, i64, i64), Option<i64>);

/// The state while a log is replayed.
#[derive(Debug, Default)]
pub struct Replay {
    topics: BTreeMap<String, Live>,
    next_incarnation: u64,
    /// The first offset of the current offset epoch.
    first_offset: i64,
    /// Group wall time minus log time, in milliseconds.
    wall_offset_ms: i64,
    /// The number of times that log time has resumed.
    generation: u32,
    /// By topic and queue, the offsets of messages that were neither delivered nor discarded.
    waiting: BTreeMap<(&'static str, i32), BTreeSet<i64>>,
    /// The current offsets of moved half messages, by their first offsets.
    moved_halves: BTreeMap<i64, i64>,
    window: Window,
    /// Deleted topics and the end offsets of their queues.
    ended: VecDeque<(Arc<str>, BTreeMap<i32, i64>)>,
    /// The open session of each node.
    sessions: BTreeMap<u64, Session>,
    /// The changed end of each delivery's invisible time, or `None` if the delivery has ended.
    deliveries: HashMap<Delivery, Option<i64>>,
    done: Replayed,
}

impl Replay {
    pub fn finish(self) -> Replayed {
        self.done
    }

    /// Applies one entry's units.
    pub fn apply(&mut self, entry: &Entry, units: Units) {
        self.window.advance(units.time_ms);
        for write in units.units {
            if write.id.is_some_and(|id| !self.takes_effect(&id)) {
                continue;
            }
            for command in write.first {
                self.command(entry, command);
            }
            match write.unit {
                Unit::Empty => {}
                Unit::Command(command) => self.command(entry, command),
                Unit::Requeue(from, record) => self.requeue(entry, from, record),
                Unit::Send {
                    deduplicate,
                    key,
                    records,
                } => _ = self.send(entry, (deduplicate, key), records),
                Unit::Delivery {
                    from,
                    offset,
                    record,
                } => self.deliver(entry, from, offset, record),
            }
        }
    }

    fn requeue(&mut self, entry: &Entry, from: Requeue, copy: Placed) {
        let (pop_ms, until_ms) = match from.expected {
            Expected::InFlight(pop_ms, until_ms) => (Some(pop_ms), until_ms),
            Expected::Waiting | Expected::DeadLetter => (None, 0),
        };
        let delivery = (from.message, pop_ms);
        let is_current = |changed: i64| until_ms == changed || until_ms == i64::MIN;
        let known = self.deliveries.get(&delivery);
        if known.is_some_and(|changed| !changed.is_some_and(is_current)) {
            return;
        }
        self.command(
            entry,
            Command::EnsureTopic(Topic::plain(&copy.record.topic)),
        );
        if self.send(entry, (false, None), vec![copy]) {
            self.deliveries.insert(delivery, None);
        }
    }

    /// Changes the invisible time of the deliveries in a receipt, or ends them.
    fn change_deliveries(&mut self, receipt: Receipt, until_ms: Option<i64>) {
        let (group, topic, queue, offsets, pop_ms) = receipt;
        for offset in offsets {
            let delivery = ((group.clone(), topic.clone(), queue, offset), Some(pop_ms));
            let known = self.deliveries.entry(delivery).or_insert(until_ms);
            *known = known.and(until_ms);
        }
    }

    /// Deletes the POP retry topics, `%RETRY%group+topic`, whose group and topic `selects` accepts.
    fn delete_pop_retries(&mut self, entry: &Entry, selects: impl Fn((&str, &str)) -> bool) {
        let names = self.topics.keys().filter(|name| {
            let names = name.strip_prefix("%RETRY%");
            names
                .and_then(|rest| rest.split_once('+'))
                .is_some_and(&selects)
        });
        for name in Vec::from_iter(names.cloned()) {
            self.command(entry, Command::DeleteTopic(name));
        }
    }

    fn deliver(&mut self, entry: &Entry, from: (&'static str, i32), named: i64, record: Placed) {
        let moves_half = record.record.topic == HALF_TOPIC;
        let offset = match from.0 {
            HALF_TOPIC if !moves_half => self.half_offset(named),
            _ => named,
        };
        let waiting = self.waiting(from);
        let is_next = from.0 != DELAY_TOPIC || waiting.first() == Some(&offset);
        if !(is_next && waiting.contains(&offset) && self.send(entry, (false, None), vec![record]))
        {
            return;
        }
        self.waiting(from).remove(&offset);
        if moves_half && let Some(&copy) = self.waiting(from).last() {
            let earlier = self.moved_halves.iter().find(|(_, at)| **at == offset);
            let first = earlier.map_or(offset, |(first, _)| *first);
            self.moved_halves.insert(first, copy);
        }
    }

    /// Returns the current offset of the half message that was first stored at offset `first`.
    fn half_offset(&self, first: i64) -> i64 {
        self.moved_halves.get(&first).copied().unwrap_or(first)
    }

    fn waiting(&mut self, queue: (&'static str, i32)) -> &mut BTreeSet<i64> {
        self.waiting.entry(queue).or_default()
    }

    /// Returns whether a numbered write must be applied: it is not a duplicate, is in order and has
    /// not expired.
    fn takes_effect(&mut self, id: &WriteId) -> bool {
        let mut sessions = self.sessions.values_mut();
        let Some(session) = sessions.find(|session| session.id == id.session) else {
            return false;
        };
        session.lowest = session.lowest.max(id.lowest);
        session.ended = session.ended.split_off(&session.lowest);
        let is_missing = |before| before > session.last && before >= session.lowest;
        if id.number < session.lowest
            || id.after.is_some_and(is_missing)
            || !session.ended.insert(id.number)
        {
            return false;
        }
        let is_in_order = id.after.is_none() || id.number > session.last;
        session.last = session.last.max(id.after.map_or(0, |_| id.number));
        is_in_order && id.generation == self.generation && self.window.seen_ms <= id.latest_ms
    }

    fn command(&mut self, entry: &Entry, command: Command) {
        match command {
            Command::PutTopic(topic) => self.put_topic(topic),
            Command::PutTopics(topics) => {
                topics.into_iter().for_each(|topic| self.put_topic(topic))
            }
            Command::EnsureTopic(topic) if !self.topics.contains_key(&topic.name) => {
                self.put_topic(topic);
            }
            Command::ResumeClock(ms) => {
                (self.wall_offset_ms, self.generation) = (ms, self.generation + 1)
            }
            Command::StepClock(ms) => self.wall_offset_ms = ms,
            Command::BeginEpoch(wall_ms, _) => self.begin_epoch(wall_ms),
            Command::BeginQueues(name, firsts) => {
                if let Some(topic) = self.topics.get_mut(&name) {
                    for (queue, first) in firsts {
                        let first = first.max(self.first_offset);
                        topic.next.entry(queue).or_insert(first);
                    }
                }
            }
            Command::Recall(offset, _) => _ = self.waiting((TIMER_TOPIC, 0)).remove(&offset),
            Command::RollBack(first, _) => {
                let offset = self.half_offset(first);
                self.waiting((HALF_TOPIC, 0)).remove(&offset);
            }
            Command::Acknowledge(receipts) => {
                for receipt in receipts {
                    self.change_deliveries(receipt, None);
                }
            }
            Command::ChangeInvisibleTime(receipt, until_ms, _) => {
                self.change_deliveries(receipt, Some(until_ms));
            }
            Command::DeleteGroup(name, true) => {
                self.delete_pop_retries(entry, |(group, _)| group == name);
            }
            Command::DeleteOffsets(group, topic) => {
                self.delete_pop_retries(entry, |names| names == (&group, &topic));
            }
            Command::DeleteTopic(name) => self.delete_topic(entry, &name),
            Command::OpenSession(node, id, replaces)
                if self.sessions.get(&node).map(|session| session.id) == replaces =>
            {
                let session = Session {
                    id,
                    ..Session::default()
                };
                self.sessions.insert(node, session);
            }
            _ => {}
        }
    }

    fn delete_topic(&mut self, entry: &Entry, name: &str) {
        self.delete_pop_retries(entry, |(_, topic)| topic == name);
        if let Some(gone) = self.topics.remove(name) {
            if gone.next.values().any(|next| *next > 0) {
                self.ended.push_back((gone.name.clone(), gone.next));
                if self.ended.len() > ENDED_TOPICS {
                    self.ended.pop_front();
                }
            }
            let deleted = (entry.index, gone.name, gone.incarnation);
            self.done.deleted.push(deleted);
        }
    }

    fn begin_epoch(&mut self, wall_ms: i64) {
        let live = self.topics.values_mut().map(|topic| &mut topic.next);
        let all = live.chain(self.ended.iter_mut().map(|(_, next)| next));
        let ends: Vec<&mut i64> = all.flat_map(BTreeMap::values_mut).collect();
        let known = ends
            .iter()
            .fold(self.first_offset, |max, end| max.max(**end));
        let age_ms = (wall_ms - self.window.seen_ms - self.wall_offset_ms).rem_euclid(1 << 28);
        let by_clock = (wall_ms - 1_767_225_600_000) * 4096;
        self.first_offset = by_clock.max(known + (1 << 32) + age_ms * 4096);
        ends.into_iter().for_each(|end| *end = self.first_offset);
    }

    fn put_topic(&mut self, topic: Topic) {
        if let Some(known) = self.topics.get_mut(&topic.name) {
            known.queues = topic.queues();
            return;
        }
        let mut names = self.ended.iter().map(|(name, _)| &**name);
        let ended = names.position(|name| name == topic.name);
        let ended = ended.and_then(|at| self.ended.remove(at));
        let live = Live {
            name: topic.name.as_str().into(),
            incarnation: self.next_incarnation,
            queues: topic.queues(),
            next: ended.map_or_else(BTreeMap::new, |(_, next)| next),
        };
        self.next_incarnation += 1;
        self.topics.insert(topic.name, live);
    }

    /// Applies a send, and returns whether its messages were stored.
    fn send(
        &mut self,
        entry: &Entry,
        (deduplicate, given): (bool, Option<[u64; 2]>),
        records: Vec<Placed>,
    ) -> bool {
        for Placed { record, .. } in &records {
            let got = got_of(record, &record.topic, record.queue);
            self.done.keys.push((entry.index, got.key));
        }
        let Some(first) = records.first().map(|placed| &placed.record) else {
            return false;
        };
        let destination = first.property("REAL_TOPIC");
        let destination = destination.filter(|_| WAITING.contains(&&*first.topic));
        let destination = self.topics.get(destination.unwrap_or(&first.topic));
        let incarnation = destination.map(|topic| topic.incarnation);
        let Some(topic) = self.topics.get_mut(&first.topic) else {
            return false;
        };
        let queue = first.queue;
        if u64::try_from(queue).is_ok_and(|queue| queue >= topic.queues) || queue < 0 {
            return false;
        }
        let waits_in = WAITING.into_iter().find(|name| **name == *topic.name);
        let is_retry = topic.name.starts_with("%RETRY%") || topic.name.starts_with("%DLQ%");
        let mut key = given.map(|key| SendKey::Given(key, incarnation));
        if deduplicate && !is_retry && waits_in.is_none() && key.is_none() {
            key = content_key(topic, &records);
        }
        let is_known = |key| self.window.known.contains_key(key);
        if key.as_ref().is_some_and(is_known) {
            return false;
        }
        let next = topic.next.entry(queue).or_insert(self.first_offset);
        for Placed { at, mut record } in records {
            record.offset = *next;
            if let Some(name) = waits_in {
                self.waiting.entry((name, queue)).or_default().insert(*next);
            }
            record.position = i64::try_from(entry.payload() + at as u64).unwrap_or(i64::MAX);
            *next += 1;
            self.done.stored.push(Stored {
                topic: topic.name.clone(),
                incarnation: topic.incarnation,
                queue,
                index: entry.index,
                len: u32::try_from(record.size).unwrap_or(u32::MAX),
                tag_hash: tag_hash(record.property("TAGS")),
                keys: keys(&record),
                got: got_of(&record, &topic.name, queue),
            });
        }
        if let Some(key) = key {
            self.window.insert(key);
        }
        true
    }
}

/// Returns the key that identifies a send by its content, if all its messages have unique keys.
fn content_key(topic: &Live, records: &[Placed]) -> Option<SendKey> {
    let known_by = |placed: &Placed| {
        let body = &placed.record.body;
        let crc = (crc32fast::hash(body) & 0x7fff_ffff, crc32c::crc32c(body));
        let key = placed.record.key()?;
        let of_go = key.len() == 32 && key.get(12..20) == Some("00000000");
        let sender = of_go.then(|| placed.record.born_host.ip());
        Some((key.to_owned(), crc, sender))
    };
    let known = records.iter().map(known_by).collect::<Option<_>>();
    known.map(|known| SendKey::Content(topic.name.clone(), topic.incarnation, known))
}

fn keys(record: &Record) -> Vec<Key> {
    let topic = match &*record.topic {
        DELAY_TOPIC | TIMER_TOPIC | HALF_TOPIC => record.property("REAL_TOPIC").unwrap_or_default(),
        topic => topic,
    };
    let hash = |text: &str| u64::from(crc32c::crc32c(text.as_bytes()));
    let topic = hash(topic);
    let words = record.property("KEYS").unwrap_or_default().split(' ');
    let words = words.filter(|word| !word.is_empty());
    let mut texts: Vec<&str> = record
        .property("UNIQ_KEY")
        .into_iter()
        .chain(words)
        .collect();
    if texts.len() > KEYS_MAX {
        texts.truncate(KEYS_MAX);
        texts.push("");
    }
    let mut hashes: Vec<u64> = texts.iter().map(|text| hash(text) << 32 | topic).collect();
    let tag = record.property("TAGS");
    hashes.extend(tag.map(|tag| hash(tag) << 32 | (topic ^ 0xFFFF_FFFF)));
    let stored_s = (record.store_ms / 1000) as u32;
    let position = record.position as u32;
    let keys = hashes.into_iter().map(|hash| (hash, position, stored_s));
    keys.collect()
}

/// Returns Java's `String.hashCode` of the tag, or 0 without a tag.
fn tag_hash(tag: Option<&str>) -> i32 {
    tag.unwrap_or("").encode_utf16().fold(0, |hash: i32, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    })
}
