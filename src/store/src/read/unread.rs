//! The messages that consumer groups have not read, and the trims that spare them.
//!
//! Apply does not know the [`policy`]: the leader limits each trim with [`Store::plan_trim`]. POP
//! messages in flight do not count as unread, because a trim copies them to a retry topic.

mod policy;
mod standings;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use quorumlog_protocol::names::{dlq_owner, retry_owner};
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use self::policy::Standing;
use crate::format::pop::Receipt;
use crate::index::index_file::{IndexFile, partition_point};
use crate::index::queue_item::QueueKey;
use crate::state::apply_pop::min_of;
use crate::state::{State, Topic};
use crate::{Command, Store, StoreError, SubscriptionGroupConfig};

/// Number of groups whose settings are examined at a time while the state is locked.
const GROUPS_PER_STEP: usize = 256;

/// The first offset that a trim must spare in each queue.
#[derive(Debug, Default)]
pub struct Floors(BTreeMap<QueueKey, i64>);

impl Floors {
    pub(super) fn lower(&mut self, queue: QueueKey, offset: i64) {
        let floor = self.0.entry(queue).or_insert(offset);
        *floor = offset.min(*floor);
    }

    /// Returns the floor of a queue, or `i64::MAX` if it has none.
    pub(super) fn get(&self, queue: QueueKey) -> i64 {
        self.0.get(&queue).copied().unwrap_or(i64::MAX)
    }
}

/// The messages that the consumer groups hold.
#[derive(Default)]
pub(super) struct Holds {
    pub all: Floors,
    pub protected: Floors,
    /// By topic, the sorted groups that have offsets, hold nothing, and are not abandoned.
    pub released: BTreeMap<String, Vec<String>>,
    consumed_letters: BTreeSet<String>,
}

/// The sealed segments that retention would delete if no group held them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Due {
    /// The end of the expired segments.
    pub expired: Position,
    /// The end of the segments that a size limit or a forced deletion takes. Only protected groups
    /// hold them.
    pub forced: Position,
}

impl Due {
    /// Returns the end of all due segments.
    pub fn end(self) -> Position {
        self.expired.max(self.forced)
    }
}

/// The facts outside the replicated state on which a plan depends.
#[derive(Clone, Debug)]
pub struct ExpiryRule {
    /// The segments that are due by the settings of the whole log.
    pub due: Due,
    /// The groups that hold no messages.
    pub disposable: GroupPatterns,
    /// Log time in ms.
    pub now_ms: i64,
}

/// The extent of a trim that spares the unread messages.
#[derive(Clone, Debug, Default)]
pub struct TrimPlan {
    /// The highest position that the trim may reach.
    pub position: Position,
    /// The groups whose dead letters another group holds. A copy would be a new message to it.
    pub consumed_letters: BTreeSet<String>,
}

/// A consumer group with unread messages in due segments.
#[derive(Debug)]
pub struct Holder {
    /// The group's name.
    pub group: String,
    /// The topics whose release would free those segments.
    pub topics: BTreeSet<String>,
    /// The first of those messages in each queue.
    pub floors: Floors,
}

/// The consumer groups that matter to retention. All lists are sorted by name.
#[derive(Debug, Default)]
pub struct Survey {
    /// The groups that hold due segments.
    pub holders: Vec<Holder>,
    /// The groups with unread messages in the oldest sealed segment, even if it is not due.
    pub in_oldest: BTreeSet<String>,
    /// The groups that are abandoned in a topic.
    pub abandoned: Vec<String>,
}

/// The queues in which a trim has passed the offsets of a reader.
#[derive(Debug)]
pub struct Overtaken {
    /// The consumer group.
    pub group: String,
    /// The topic.
    pub topic: String,
    /// The queue ids.
    pub queues: Vec<i32>,
}

impl Overtaken {
    /// Returns the command that raises the offsets to the minimum of their queues.
    ///
    /// An acknowledgement without a message has exactly that effect, for any kind of consumer. A
    /// commit could follow a consumer's own progress in the log, and move its offset back.
    pub fn raise(&self) -> Command {
        let receipt = |&queue: &i32| Receipt {
            group: self.group.clone(),
            topic: self.topic.clone(),
            queue,
            offsets: Vec::new(),
            pop_ms: 0,
        };
        Command::Acknowledge(self.queues.iter().map(receipt).collect())
    }
}

impl State {
    /// Returns a topic with the standing of a group, if the group exists and has a relation to it.
    fn standing_in(
        &self,
        group: &str,
        topic: &str,
        disposable: &GroupPatterns,
    ) -> Option<(&Topic, Standing)> {
        let mut all = self.standings(self.metadata.groups.get(group)?, disposable);
        all.retain(|(found, _)| *found.name == *topic);
        all.pop()
    }

    fn floors_of(&self, group: &str, topic: &str) -> Vec<(QueueKey, i64)> {
        let found = self.standing_in(group, topic, &GroupPatterns::default());
        found.map_or(Vec::new(), |(topic, standing)| {
            self.floors_in(group, topic, standing).collect()
        })
    }
}

fn is_trimmed(topic: &Topic) -> bool {
    topic.queues.values().any(|queue| queue.min != queue.begin)
}

/// Returns whether a trim to the sorted `ends` deletes the message at a floor.
fn passes(ends: &[(QueueKey, i64)], (queue, floor): (QueueKey, i64)) -> bool {
    min_of(ends, queue).is_some_and(|end| end > floor)
}

impl Store {
    /// Returns the names of the protected groups, sorted.
    pub fn protected_groups(&self) -> Vec<String> {
        let (mut names, mut from) = (Vec::new(), Some(String::new()));
        while let Some(first) = from {
            let state = self.shared.read();
            let mut groups = state.metadata.groups.range(first..).map(|(_, group)| group);
            let step = groups.by_ref().take(GROUPS_PER_STEP);
            let selected = step.filter(|group| group.is_protected());
            names.extend(selected.map(|group| group.name.clone()));
            from = groups.next().map(|group| group.name.clone());
        }
        names
    }

    /// Returns whether a group is protected in any topic.
    pub fn is_protected(&self, group: &str) -> bool {
        let state = self.shared.read();
        let config = state.metadata.groups.get(group);
        config.is_some_and(SubscriptionGroupConfig::is_protected)
    }

    /// Returns whether a group is protected in `topic`, which can be a retry topic.
    pub fn keeps_unread(&self, group: &str, topic: &str) -> bool {
        let state = self.shared.read();
        let config = state.metadata.groups.get(group);
        let mut kept = config.iter().flat_map(|config| config.kept_topics());
        match retry_owner(topic).filter(|(owner, _)| *owner == group) {
            Some((_, None)) => kept.next().is_some(),
            Some((_, Some(origin))) => kept.any(|name| name == origin),
            None => kept.any(|name| name == topic),
        }
    }

    /// Returns the offset from which a group must read a queue of a topic that it keeps: its
    /// committed offset, or the first message if that offset is missing or beyond the end.
    pub fn kept_start(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.keeps_unread(group, topic).then(|| {
            let (min, end) = self.queue_bounds(topic, queue).unwrap_or((0, 0));
            let committed = self.consumer_offset(group, topic, queue);
            let is_valid =
                |offset: &i64| *offset <= end || sabotage::on(Sabotage::OffsetBeyondEndKept);
            committed.filter(is_valid).unwrap_or(min)
        })
    }

    /// Returns whether a reset or a deletion may have replaced a group's offsets in a topic after
    /// the position `since`.
    pub fn may_have_replaced_offsets(&self, since: Position, group: &str, topic: &str) -> bool {
        let state = self.shared.read();
        state.metadata.replacements.may_follow(since, group, topic)
    }

    /// Returns whether no reset or deletion has replaced a group's offsets in a topic after `since`.
    /// Until a restart, this excludes more events than [`Store::may_have_replaced_offsets`].
    pub fn has_kept_offsets(&self, since: Position, group: &str, topic: &str) -> bool {
        let state = self.shared.read();
        match &state.recent_replacements {
            Some(recent) => !recent.may_follow(since, group, topic),
            None => !state.metadata.replacements.may_follow(since, group, topic),
        }
    }

    /// Returns the position of the latest reset or deletion.
    pub fn last_replacement(&self) -> Position {
        self.shared.read().metadata.replacements.end()
    }

    /// Returns the end offset of each queue in the sealed segments up to position `end`, sorted.
    pub(super) fn queue_ends_at(&self, end: Position) -> Result<Vec<(QueueKey, i64)>, StoreError> {
        let sealed = self.shared.read().sealed.clone();
        let Some(last) = sealed.iter().rfind(|sealed| sealed.end <= end) else {
            return Ok(Vec::new());
        };
        let rows = self.shared.with_index(last, IndexFile::rows)?;
        let rows = rows.iter().flatten();
        Ok(rows.map(|row| (row.queue, row.end())).collect())
    }

    /// Returns the topics that retention has never trimmed, and whose first message is in the sealed
    /// segments within `positions`. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn topics_beginning_in(
        &self,
        positions: Range<Position>,
    ) -> Result<Vec<String>, StoreError> {
        let before = self.queue_ends_at(positions.start)?;
        let after = self.queue_ends_at(positions.end)?;
        let begins = |topic: &Topic| {
            let reaches = |ends| {
                let mut queues = topic.queues.iter();
                queues.any(|(id, queue)| passes(ends, ((topic.incarnation, *id), queue.min)))
            };
            !is_trimmed(topic) && reaches(&after) && !reaches(&before)
        };
        // The state is locked for one topic at a time, so that apply continues.
        let mut names = self.topic_names();
        names.retain(|name| self.shared.read().topics.by_name(name).is_some_and(begins));
        Ok(names)
    }

    /// Returns whether a message of `topic` has ever been deleted.
    pub fn is_trimmed(&self, topic: &str) -> bool {
        let state = self.shared.read();
        state.topics.by_name(topic).is_some_and(is_trimmed)
    }

    /// Returns whether a group has an offset in any queue of `topic`.
    pub fn has_offsets(&self, group: &str, topic: &str) -> bool {
        let state = self.shared.read();
        let offsets = state.offsets_in(group, topic);
        offsets.is_some_and(|offsets| !offsets.is_empty())
    }

    /// Returns whether a group has to read a message of `topic` in a sealed segment.
    pub fn lags_in_sealed(&self, group: &str, topic: &str) -> bool {
        let state = self.shared.read();
        let is_sealed = |((_, id), floor): (QueueKey, i64)| {
            let queue = state.queue(topic, id);
            queue.is_some_and(|queue| floor < queue.active_first())
        };
        state.floors_of(group, topic).into_iter().any(is_sealed)
    }

    /// Returns the offsets of a group's unread messages in the sealed segments up to position
    /// `end`, for each queue of `topic` that has any. May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn unread_before(
        &self,
        group: &str,
        topic: &str,
        end: Position,
    ) -> Result<Vec<(i32, Range<i64>)>, StoreError> {
        let ends = self.queue_ends_at(end)?;
        let floors = self.shared.read().floors_of(group, topic).into_iter();
        let unread = floors.filter_map(|(queue, floor)| {
            Some((queue.1, floor..min_of(&ends, queue)?)).filter(|(_, offsets)| !offsets.is_empty())
        });
        Ok(unread.collect())
    }

    /// Calls `visit` with each group, in the order of their names. The state is locked for one
    /// group at a time, so that apply continues.
    fn visit_groups(&self, mut visit: impl FnMut(&State, &SubscriptionGroupConfig)) {
        let mut last = String::new();
        loop {
            let state = self.shared.read();
            let later = (Bound::Excluded(&*last), Bound::Unbounded);
            let Some((name, group)) = state.metadata.groups.range::<str, _>(later).next() else {
                return;
            };
            visit(&state, group);
            last.clone_from(name);
        }
    }

    pub(super) fn holds(&self, disposable: &GroupPatterns) -> Holds {
        let mut holds = Holds::default();
        self.visit_groups(|state, group| {
            let offsets = state.metadata.offsets.get(&group.name);
            let consumed = offsets.into_iter().flat_map(BTreeMap::keys);
            let mut released: BTreeSet<&str> = consumed.map(String::as_str).collect();
            for (topic, standing) in state.standings(group, disposable) {
                let is_ignored = match standing {
                    Standing::Protected => sabotage::on(Sabotage::ProtectionIgnored),
                    _ => sabotage::on(Sabotage::ReadersIgnored),
                };
                if is_ignored || standing == Standing::Free {
                    continue;
                }
                released.remove(&*topic.name);
                for (queue, floor) in state.floors_in(&group.name, topic, standing) {
                    holds.all.lower(queue, floor);
                    if standing == Standing::Protected {
                        holds.protected.lower(queue, floor);
                    }
                }
                if let Some(owner) = dlq_owner(&topic.name)
                    && standing.holds()
                    && topic.config.read_queues > 0
                    && let Some(offsets) = state.offsets_in(&group.name, &topic.name)
                    && offsets.contains_key(&0)
                {
                    holds.consumed_letters.insert(owner.to_string());
                }
            }
            for topic in released {
                let groups = holds.released.entry(topic.into()).or_default();
                groups.push(group.name.clone());
            }
        });
        holds
    }

    /// Plans the deletion of the due segments, which must have been sealed before the call. May
    /// block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn plan_trim(&self, rule: &ExpiryRule) -> Result<TrimPlan, StoreError> {
        let holds = self.holds(&rule.disposable);
        let expired = self.trim_limit(rule.due.expired, &holds.all)?;
        let position = expired.max(self.trim_limit(rule.due.forced, &holds.protected)?);
        let mut kept = Floors::default();
        for floors in self.kept_longer(position, rule.now_ms)?.into_values() {
            kept.0.extend(floors.0);
        }
        Ok(TrimPlan {
            position: self.trim_limit(position, &kept)?,
            consumed_letters: holds.consumed_letters,
        })
    }

    /// Returns the highest position up to `wanted` that a trim may reach without passing `floors`.
    /// May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn trim_limit(&self, wanted: Position, floors: &Floors) -> Result<Position, StoreError> {
        if floors.0.is_empty() {
            return Ok(wanted);
        }
        let sealed = self.shared.read().sealed.clone();
        let due = sealed.partition_point(|sealed| sealed.end <= wanted);
        let count = partition_point(due, 0, |at| {
            let rows = self.shared.with_index(&sealed[at], IndexFile::rows)?;
            Ok::<_, StoreError>(rows.iter().flatten().all(|row| {
                let floor = floors.0.get(&row.queue);
                floor.is_none_or(|floor| row.end() <= *floor)
            }))
        })?;
        Ok(match count == due {
            true => wanted,
            false => sealed[..count].last().map_or(0, |last| last.end),
        })
    }

    /// Finds the groups that hold the `due` segments, and the abandoned groups. May block on disk
    /// I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn survey(&self, due: Due, disposable: &GroupPatterns) -> Result<Survey, StoreError> {
        let oldest = self.shared.read().sealed.first().map(|oldest| oldest.end);
        let oldest = self.queue_ends_at(oldest.unwrap_or(0))?;
        let expired = self.queue_ends_at(due.expired)?;
        let forced = self.queue_ends_at(due.forced)?;
        let mut survey = Survey::default();
        self.visit_groups(|state, group| {
            let mut topics = BTreeSet::new();
            let mut floors = Floors::default();
            let mut is_in_oldest = false;
            let standings = state.standings(group, disposable);
            for &(topic, standing) in &standings {
                let known = floors.0.len();
                for floor in state.floors_in(&group.name, topic, standing) {
                    is_in_oldest |= passes(&oldest, floor);
                    if passes(&expired, floor)
                        || (standing == Standing::Protected && passes(&forced, floor))
                    {
                        floors.lower(floor.0, floor.1);
                    }
                }
                if floors.0.len() > known {
                    topics.extend(released_with(group, &topic.name, standing));
                }
            }
            if is_in_oldest {
                survey.in_oldest.insert(group.name.clone());
            }
            let mut standings = standings.iter();
            if standings.any(|(_, standing)| *standing == Standing::Abandoned) {
                survey.abandoned.push(group.name.clone());
            }
            if !topics.is_empty() {
                let group = group.name.clone();
                survey.holders.push(Holder {
                    group,
                    topics,
                    floors,
                });
            }
        });
        Ok(survey)
    }

    /// Returns the offsets that must rise to the minimum of their queues. A node that restarts would
    /// otherwise take their groups for abandoned.
    pub fn overtaken_readers(&self, disposable: &GroupPatterns) -> Vec<Overtaken> {
        let groups = Vec::from_iter(self.shared.read().losses.overtaken.keys().cloned());
        let mut all = Vec::new();
        for group in groups.iter().filter(|group| !disposable.matches(group)) {
            let state = self.shared.read();
            let topics = state.losses.overtaken.get(group).into_iter().flatten();
            for topic in topics {
                let offsets = state.offsets_in(group, topic).into_iter().flatten();
                let passed = offsets.filter(|(id, offset)| {
                    let queue = state.queue(topic, **id);
                    queue.is_some_and(|queue| queue.has_deleted(**offset))
                });
                let queues: Vec<_> = passed.map(|(id, _)| *id).collect();
                if !queues.is_empty() {
                    all.push(Overtaken {
                        group: group.clone(),
                        topic: topic.to_string(),
                        queues,
                    });
                }
            }
        }
        all
    }

    /// Returns each consumer group with each of the `topics` in which it holds unread messages.
    pub fn readers_of(
        &self,
        topics: &BTreeSet<&str>,
        disposable: &GroupPatterns,
    ) -> Vec<(String, String)> {
        let mut all = Vec::new();
        // The standings of ten thousand groups are too slow for a question about each topic.
        let has_retries = topics.iter().any(|topic| retry_owner(topic).is_some());
        self.visit_groups(|state, group| {
            let offsets = state
                .metadata
                .offsets
                .get(&group.name)
                .into_iter()
                .flatten();
            let consumed = offsets.map(|(topic, _)| topic.as_str());
            let mut named = consumed.chain(group.kept_topics());
            if !has_retries && !named.any(|topic| topics.contains(topic)) {
                return;
            }
            for (topic, standing) in state.standings(group, disposable) {
                if standing.holds() && topics.contains(&*topic.name) {
                    all.push((group.name.clone(), topic.name.to_string()));
                }
            }
        });
        all
    }

    /// Returns whether a trim that waits for POP messages will delete messages that `group` keeps.
    pub fn deferred_trim_deletes_unread(&self, group: &str) -> bool {
        let state = self.shared.read();
        let Some(((_, mins), config)) = Option::zip(
            state.metadata.deferred_trim.as_ref(),
            state.metadata.groups.get(group),
        ) else {
            return false;
        };
        let standings = state.standings(config, &GroupPatterns::default());
        standings.into_iter().any(|(topic, standing)| {
            let mut floors = state.floors_in(group, topic, standing);
            standing == Standing::Protected && floors.any(|floor| passes(mins, floor))
        })
    }
}

/// Returns the topics whose release ends the `standing` of a group in `topic`.
fn released_with(group: &SubscriptionGroupConfig, topic: &str, standing: Standing) -> Vec<String> {
    match retry_owner(topic).filter(|(owner, _)| *owner == group.name) {
        Some((_, Some(origin))) => vec![origin.into()],
        // Any kept topic protects these retries.
        Some((_, None)) if standing == Standing::Protected => group
            .kept_topics()
            .chain([topic])
            .map(String::from)
            .collect(),
        _ => vec![topic.into()],
    }
}
