//! The open transactions, indexed by the time of their next check.
//!
//! The wait before a check depends on settings that can change at run time, so the state cannot
//! store due times. It sorts the transactions by [`Stage`], and within a stage by the start of the
//! wait. A search for due transactions then reads only the first entries of each stage, however
//! many transactions are open.

pub(crate) mod checks;
pub(crate) mod endings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use quorumlog_protocol::message::{Record, property};
use quorumlog_raft::Position;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use self::checks::CheckQueue;

/// Upper limit for a message's `CHECK_IMMUNITY_TIME_IN_SECONDS`: 72 hours.
const IMMUNITY_MAX_S: u32 = 72 * 3_600;

/// An open transaction: a half message that is neither committed nor rolled back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Half {
    /// The queue offset at which the half message was first stored. It identifies the transaction,
    /// and is never reused.
    pub id: i64,
    /// The log position at which the half message was first stored. The producer names the
    /// transaction by `id` and this position.
    pub position: Position,
    /// The current queue offset of the half message. It differs from `id` after retention has moved
    /// the message.
    pub offset: i64,
    /// The producer group that is asked for the outcome of the transaction.
    pub group: Arc<str>,
    /// The name of the user who sent the half message, or `None` if the send needed no login.
    pub owner: Option<Arc<str>>,
    /// The destination topic.
    pub topic: Arc<str>,
    /// The progress of the transaction's checks.
    pub stage: Stage,
    /// Log time, in ms, at which the wait for the next check starts: the time of the send, of the
    /// end of the message's immunity, or of the last check.
    pub since_ms: i64,
    /// The node to which the transaction's last check was assigned.
    pub checked_by: u64,
    /// Whether the topic, or a group with the name of the producer group, was deleted while the
    /// transaction was open.
    pub orphaned: bool,
}

/// The progress of a transaction's checks. All transactions in one stage wait equally long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Stage {
    /// Number of times that the transaction has been checked with a producer.
    pub checks: u32,
    /// Whether the message's own immunity time replaces the wait for the first check.
    pub immune: bool,
}

/// The producers that are asked about a transaction: those of one user in one producer group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Producers {
    /// See [`Half::group`].
    pub group: Arc<str>,
    /// See [`Half::owner`].
    pub owner: Option<Arc<str>>,
}

/// A set of open transactions.
#[derive(Clone, Copy, Debug)]
pub enum TransactionScope<'a> {
    /// All open transactions.
    All,
    /// The transactions of one producer group.
    Group(&'a str),
    /// The transactions of one user in one producer group.
    Producers(&'a Producers),
    /// The transactions whose topic or group was deleted.
    Orphaned,
}

/// The stage, `since_ms` and id of some transactions.
type Schedule = BTreeSet<(Stage, i64, i64)>;

/// The open transactions of some [`Producers`], and their unanswered checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Backlog {
    schedule: Schedule,
    checks: CheckQueue,
}

/// All open transactions. Everything but the check queues is derived from `by_offset`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenTransactions {
    by_offset: BTreeMap<i64, Half>,
    /// The current offsets of the moved half messages, by id.
    moved: BTreeMap<i64, i64>,
    all: Schedule,
    orphaned: Schedule,
    by_group: BTreeMap<Arc<str>, Schedule>,
    by_producers: BTreeMap<Producers, Backlog>,
    count_by_topic: BTreeMap<Arc<str>, usize>,
}

impl Half {
    /// Describes the transaction of a half message that is stored at log time `now_ms`.
    pub(crate) fn new(record: &Record<'_>, offset: i64, position: Position, now_ms: i64) -> Half {
        let properties = record.properties();
        let immunity_s: Option<u32> = properties.number(property::CHECK_IMMUNITY_TIME_IN_SECONDS);
        let immunity_ms = i64::from(immunity_s.unwrap_or(0).min(IMMUNITY_MAX_S)) * 1000;
        Half {
            id: offset,
            position,
            offset,
            group: properties
                .value(property::PGROUP)
                .unwrap_or_default()
                .into(),
            owner: properties.value(property::TRANSACTION_OWNER).map(Arc::from),
            topic: record.real_topic().into(),
            stage: Stage {
                checks: 0,
                immune: immunity_s.is_some(),
            },
            since_ms: now_ms.saturating_add(immunity_ms),
            checked_by: 0,
            orphaned: false,
        }
    }

    /// Returns the producers that are asked about this transaction.
    pub fn producers(&self) -> Producers {
        Producers {
            group: self.group.clone(),
            owner: self.owner.clone(),
        }
    }

    fn schedule_key(&self) -> (Stage, i64, i64) {
        (self.stage, self.since_ms, self.id)
    }
}

impl OpenTransactions {
    /// Panics unless the indexes match the first `rows` transactions.
    pub(crate) fn check_invariants(&self, rows: usize) {
        assert_eq!(self.all.len(), self.by_offset.len(), "wrong schedule size");
        for half in self.by_offset.values().take(rows) {
            let (key, producers) = (half.schedule_key(), half.producers());
            let is_in = |scope| self.schedule(scope).is_some_and(|keys| keys.contains(&key));
            let is_indexed = is_in(TransactionScope::All)
                && is_in(TransactionScope::Group(&half.group))
                && is_in(TransactionScope::Producers(&producers))
                && is_in(TransactionScope::Orphaned) == half.orphaned
                && self.count_by_topic.contains_key(&half.topic)
                && self.offset_of(half.id) == half.offset;
            assert!(is_indexed, "the indexes do not match {half:?}");
        }
    }

    /// Returns the transactions by the current queue offsets of their half messages.
    pub(crate) fn by_offset(&self) -> &BTreeMap<i64, Half> {
        &self.by_offset
    }

    /// Returns the current queue offset of the half message of transaction `id`.
    pub(crate) fn offset_of(&self, id: i64) -> i64 {
        self.moved.get(&id).copied().unwrap_or(id)
    }

    pub(crate) fn get(&self, id: i64) -> Option<&Half> {
        self.by_offset.get(&self.offset_of(id))
    }

    pub(crate) fn count(&self, scope: TransactionScope<'_>) -> usize {
        self.schedule(scope).map_or(0, Schedule::len)
    }

    /// Returns the number of transactions with at least `checks` checks, up to `limit`.
    pub(crate) fn count_checked(&self, checks: u32, limit: usize) -> usize {
        let immune = false;
        let first = (Stage { checks, immune }, i64::MIN, i64::MIN);
        self.all.range(first..).take(limit).count()
    }

    /// Iterates over the producer groups with their numbers of open transactions.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (Arc<str>, usize)> {
        let groups = self.by_group.iter();
        groups.map(|(group, schedule)| (group.clone(), schedule.len()))
    }

    /// Iterates over the ids of the transactions in `scope`, in unspecified order.
    pub(crate) fn ids(&self, scope: TransactionScope<'_>) -> impl Iterator<Item = i64> {
        self.schedule(scope).into_iter().flatten().map(|key| key.2)
    }

    /// Returns up to `limit` transactions in `scope` whose `since_ms` is below the cutoff of their
    /// stage. A stage without a cutoff is skipped. The most overdue come first, so that no stage
    /// starves behind a full window of checks.
    pub(crate) fn due(
        &self,
        scope: TransactionScope<'_>,
        limit: usize,
        cutoff_ms: impl Fn(Stage) -> Option<i64>,
        mut is_wanted: impl FnMut(&Half) -> bool,
    ) -> Vec<Half> {
        let mut due = Vec::new();
        let Some(schedule) = self.schedule(scope) else {
            return Vec::new();
        };
        let mut from = Unbounded;
        while let Some(&first @ (stage, ..)) = schedule.range((from, Unbounded)).next() {
            let (last, cutoff_ms) = ((stage, i64::MAX, i64::MAX), cutoff_ms(stage));
            let keys = schedule.range((Included(first), Included(last)));
            let keys = keys.take_while(|key| Some(key.1) < cutoff_ms);
            let found = keys.filter_map(|key| self.get(key.2).filter(|half| is_wanted(half)));
            let lead_ms = |half: &Half| cutoff_ms.map(|ms| half.since_ms.saturating_sub(ms));
            due.extend(found.take(limit).map(|half| (lead_ms(half), half)));
            from = Excluded(last);
        }
        due.sort_by_key(|(lead_ms, _)| *lead_ms);
        due.into_iter()
            .take(limit)
            .map(|(_, half)| half.clone())
            .collect()
    }

    pub(crate) fn producers_in(&self, group: &str) -> Vec<Producers> {
        let first = Producers {
            group: group.into(),
            owner: None,
        };
        let keys = self.by_producers.range(first..).map(|(key, _)| key);
        keys.take_while(|key| &*key.group == group)
            .cloned()
            .collect()
    }

    /// Returns the unanswered checks of some producers, if they have open transactions.
    pub(crate) fn checks(&self, producers: &Producers) -> Option<&CheckQueue> {
        Some(&self.by_producers.get(producers)?.checks)
    }

    fn checks_mut(&mut self, id: i64) -> Option<&mut CheckQueue> {
        let producers = self.get(id)?.producers();
        Some(&mut self.by_producers.get_mut(&producers)?.checks)
    }

    /// Records that a producer has answered the check of transaction `id`.
    pub(crate) fn answer(&mut self, id: i64, now_ms: i64) {
        if let Some(checks) = self.checks_mut(id) {
            checks.answer(id, now_ms);
        }
    }

    fn schedule(&self, scope: TransactionScope<'_>) -> Option<&Schedule> {
        match scope {
            TransactionScope::All => Some(&self.all),
            TransactionScope::Group(group) => self.by_group.get(group),
            TransactionScope::Producers(key) => Some(&self.by_producers.get(key)?.schedule),
            TransactionScope::Orphaned => Some(&self.orphaned),
        }
    }

    pub(crate) fn insert(&mut self, mut half: Half) {
        let key = half.schedule_key();
        // Use the names in the keys, so that all transactions share one copy of each name.
        let group = self.by_group.entry(half.group);
        half.group = group.key().clone();
        group.or_default().insert(key);
        let backlog = self.by_producers.entry(half.producers());
        half.owner.clone_from(&backlog.key().owner);
        backlog.or_default().schedule.insert(key);
        let topic = self.count_by_topic.entry(half.topic);
        half.topic = topic.key().clone();
        *topic.or_default() += 1;
        self.all.insert(key);
        if half.orphaned {
            self.orphaned.insert(key);
        }
        if half.offset != half.id {
            self.moved.insert(half.id, half.offset);
        }
        self.by_offset.insert(half.offset, half);
    }

    /// Removes the transaction whose half message is currently at `offset`.
    pub(crate) fn remove(&mut self, offset: i64) -> Option<Half> {
        let half = self.take(offset)?;
        let producers = half.producers();
        if let Some(backlog) = self.by_producers.get_mut(&producers) {
            backlog.checks.remove(half.id);
            if backlog.schedule.is_empty() {
                self.by_producers.remove(&producers);
            }
        }
        Some(half)
    }

    /// Removes a transaction from the indexes, but keeps its check queue.
    fn take(&mut self, offset: i64) -> Option<Half> {
        let half = self.by_offset.remove(&offset)?;
        let key = half.schedule_key();
        self.moved.remove(&half.id);
        self.all.remove(&key);
        self.orphaned.remove(&key);
        if let Some(backlog) = self.by_producers.get_mut(&half.producers()) {
            backlog.schedule.remove(&key);
        }
        if let Some(schedule) = self.by_group.get_mut(&half.group) {
            schedule.remove(&key);
            if schedule.is_empty() {
                self.by_group.remove(&half.group);
            }
        }
        if let Some(count) = self.count_by_topic.get_mut(&half.topic) {
            *count -= 1;
            if *count == 0 {
                self.count_by_topic.remove(&half.topic);
            }
        }
        Some(half)
    }

    /// Continues the transaction at offset `from` with the copy of its half message at offset `to`.
    pub(crate) fn relocate(&mut self, from: i64, to: i64) {
        self.remove(to);
        if let Some(half) = self.take(from) {
            self.insert(Half { offset: to, ..half });
        }
    }

    /// Assigns the next check to `node`, provided that the transaction has had exactly `checks`
    /// checks. Of several nodes that propose the same check, only the first gets it.
    pub(crate) fn check(&mut self, id: i64, checks: u32, node: u64, now_ms: i64) {
        if self.get(id).is_some_and(|half| half.stage.checks == checks)
            && let Some(half) = self.take(self.offset_of(id))
        {
            self.insert(Half {
                stage: Stage {
                    checks: checks.saturating_add(1),
                    immune: false,
                },
                since_ms: now_ms,
                checked_by: node,
                ..half
            });
            if let Some(checks) = self.checks_mut(id) {
                checks.push(id, now_ms);
            }
        }
    }

    /// Marks the transactions of a deleted topic as orphaned.
    pub(crate) fn orphan_topic(&mut self, topic: &str) {
        if self.count_by_topic.contains_key(topic) {
            self.orphan(|half| &*half.topic == topic);
        }
    }

    /// Marks the transactions of a deleted group as orphaned.
    pub(crate) fn orphan_group(&mut self, group: &str) {
        if self.by_group.contains_key(group) {
            self.orphan(|half| &*half.group == group);
        }
    }

    fn orphan(&mut self, is_affected: impl Fn(&Half) -> bool) {
        for half in self.by_offset.values_mut() {
            if !half.orphaned && is_affected(half) {
                half.orphaned = true;
                self.orphaned.insert(half.schedule_key());
            }
        }
    }
}

/// A transaction in a checkpoint. Its names are indexes into the preceding list of names.
#[derive(Serialize, Deserialize)]
struct Row {
    id: i64,
    position: Position,
    moved_to: Option<i64>,
    group: usize,
    owner: Option<usize>,
    topic: usize,
    stage: Stage,
    since_ms: i64,
    checked_by: u64,
    orphaned: bool,
}

impl Serialize for OpenTransactions {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let names = self.by_group.keys().chain(self.count_by_topic.keys());
        let owners = self.by_producers.keys().flat_map(|key| &key.owner);
        let mut names: Vec<_> = names.chain(owners).map(|name| &**name).collect();
        names.sort_unstable();
        names.dedup();
        let index_of = |name: &str| names.partition_point(|other| *other < name);
        let rows = self.by_offset.values().map(|half| Row {
            id: half.id,
            position: half.position,
            moved_to: (half.offset != half.id).then_some(half.offset),
            group: index_of(&half.group),
            owner: half.owner.as_deref().map(index_of),
            topic: index_of(&half.topic),
            stage: half.stage,
            since_ms: half.since_ms,
            checked_by: half.checked_by,
            orphaned: half.orphaned,
        });
        let checks = self.by_producers.values().map(|backlog| &backlog.checks);
        (&names, Vec::from_iter(rows), Vec::from_iter(checks)).serialize(to)
    }
}

impl<'de> Deserialize<'de> for OpenTransactions {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (names, rows, checks) = <(Vec<String>, Vec<Row>, Vec<CheckQueue>)>::deserialize(from)?;
        let name = |index: usize| match names.get(index) {
            Some(name) => Ok(Arc::from(name.as_str())),
            None => Err(D::Error::custom("a transaction refers to a missing name")),
        };
        let mut open = OpenTransactions::default();
        for row in rows {
            open.insert(Half {
                id: row.id,
                position: row.position,
                offset: row.moved_to.unwrap_or(row.id),
                group: name(row.group)?,
                owner: row.owner.map(name).transpose()?,
                topic: name(row.topic)?,
                stage: row.stage,
                since_ms: row.since_ms,
                checked_by: row.checked_by,
                orphaned: row.orphaned,
            });
        }
        for (backlog, checks) in open.by_producers.values_mut().zip(checks) {
            backlog.checks = checks;
        }
        Ok(open)
    }
}

#[cfg(test)]
mod tests;
