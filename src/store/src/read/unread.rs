//! The messages that protected consumer groups have not read, and the trims that spare them.
//!
//! The attribute [`KEEP_UNREAD`] of a group names topics. The group then keeps its unread messages
//! in those topics and in its retry topics. Apply does not know the attribute: the leader limits
//! each trim with [`Store::trim_limit`]. POP messages in flight do not count as unread, because a
//! trim copies them to a retry topic.

use std::collections::BTreeMap;
use std::ops::Range;

use quorumlog_protocol::attributes::{KEEP_UNREAD, topic_list};
use quorumlog_protocol::names::{pop_retry_topic, retry_owner, retry_topic};
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::index::index_file::{IndexFile, partition_point};
use crate::index::queue_item::QueueKey;
use crate::state::apply_pop::min_of;
use crate::state::{State, Topic};
use crate::{Store, StoreError, SubscriptionGroupConfig};

/// Number of groups that are examined at a time while the state is locked.
const GROUPS_PER_STEP: usize = 256;

/// The first offset that a trim must spare in each queue.
#[derive(Debug, Default)]
pub struct Floors(BTreeMap<QueueKey, i64>);

impl Floors {
    pub(super) fn lower(&mut self, queue: QueueKey, offset: i64) {
        let floor = self.0.entry(queue).or_insert(offset);
        *floor = offset.min(*floor);
    }
}

impl SubscriptionGroupConfig {
    /// Iterates over the topics whose unread messages the group keeps.
    pub fn kept_topics(&self) -> impl Iterator<Item = &str> {
        let list = self.attributes.get(KEEP_UNREAD);
        list.into_iter().flat_map(|list| topic_list(list))
    }

    /// Returns the kept topics, and the retry topics that are kept with them.
    pub fn kept_topics_and_retries(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.is_protected().then(|| retry_topic(&self.name)));
        for topic in self.kept_topics() {
            names.push(topic.to_string());
            if !sabotage::on(Sabotage::RetriesUnprotected) {
                names.push(pop_retry_topic(&self.name, topic));
            }
        }
        names
    }

    /// Returns whether the group keeps the unread messages of any topic.
    pub fn is_protected(&self) -> bool {
        self.kept_topics().next().is_some()
    }
}

impl State {
    /// Returns the first unread offset in each queue in which a group keeps an unread message.
    fn unread_floors(&self, group: &str) -> Vec<(QueueKey, i64)> {
        let config = self.metadata.groups.get(group);
        let names = config.map_or(Vec::new(), SubscriptionGroupConfig::kept_topics_and_retries);
        let topics = names.iter().filter_map(|name| self.topics.by_name(name));
        let floors = topics.flat_map(|topic| self.floors_in(group, topic));
        floors.collect()
    }

    /// Returns whether a trim to the sorted `mins` deletes a message that a group keeps.
    fn loses_unread(&self, group: &str, mins: &[(QueueKey, i64)]) -> bool {
        let mut floors = self.unread_floors(group).into_iter();
        floors.any(|(queue, floor)| min_of(mins, queue).is_some_and(|min| min > floor))
    }

    fn floors_in(&self, group: &str, topic: &Topic) -> impl Iterator<Item = (QueueKey, i64)> {
        let offsets = self.metadata.offsets.get(group);
        let offsets = offsets.and_then(|topics| topics.get(&*topic.name));
        topic.queues.iter().filter_map(move |(&id, queue)| {
            let popped = self.metadata.popped.get(group, &topic.name, id);
            let committed = offsets.and_then(|offsets| offsets.get(&id));
            let unread = committed.map(|&offset| popped.map_or(offset, |held| held.next(offset)));
            // An offset beyond the end does not show what the group has read.
            let unread = unread.filter(|offset| *offset <= queue.next());
            let floor = queue.skip_gap(unread.unwrap_or(queue.min).max(queue.min));
            (floor < queue.next()).then_some(((topic.incarnation, id), floor))
        })
    }
}

impl Store {
    /// Returns the names of the protected groups that `selects` accepts, sorted.
    pub fn protected_groups(
        &self,
        selects: impl Fn(&SubscriptionGroupConfig) -> bool,
    ) -> Vec<String> {
        let (mut names, mut from) = (Vec::new(), Some(String::new()));
        while let Some(first) = from {
            let state = self.shared.read();
            let mut groups = state.metadata.groups.range(first..).map(|(_, group)| group);
            let step = groups.by_ref().take(GROUPS_PER_STEP);
            let selected = step.filter(|group| group.is_protected() && selects(group));
            names.extend(selected.map(|group| group.name.clone()));
            from = groups.next().map(|group| group.name.clone());
        }
        names
    }

    /// Returns whether a group keeps the unread messages of any topic.
    pub fn is_protected(&self, group: &str) -> bool {
        let state = self.shared.read();
        let config = state.metadata.groups.get(group);
        config.is_some_and(SubscriptionGroupConfig::is_protected)
    }

    /// Returns whether a group keeps its unread messages in `topic`, which can be a retry topic.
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
        let sealed = self.shared.read().sealed.clone();
        let Some(last) = sealed.iter().rfind(|sealed| sealed.end <= end) else {
            return Ok(Vec::new());
        };
        let rows = self.shared.with_index(last, IndexFile::rows)?;
        let rows = rows.unwrap_or_default();
        let state = self.shared.read();
        let topic = state.topics.by_name(topic).into_iter();
        let floors = topic.flat_map(|topic| state.floors_in(group, topic));
        let unread = floors.filter_map(|(queue, floor)| {
            let row = rows.binary_search_by_key(&queue, |row| row.queue).ok()?;
            Some((queue.1, floor..rows[row].end())).filter(|(_, offsets)| !offsets.is_empty())
        });
        Ok(unread.collect())
    }

    /// Returns the floors of all protected groups. They hold for the segments that were sealed
    /// before the call. The state is locked for one group at a time, so that apply continues.
    pub fn unread_floors(&self) -> Floors {
        let mut floors = Floors::default();
        for group in self.protected_groups(|_| !sabotage::on(Sabotage::ProtectionIgnored)) {
            let of_group = self.shared.read().unread_floors(&group);
            for (queue, offset) in of_group {
                floors.lower(queue, offset);
            }
        }
        floors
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

    /// Returns the protected groups that have unread messages in the oldest sealed segment, sorted.
    /// May block on disk I/O.
    ///
    /// # Errors
    ///
    /// Fails if an index can be neither read nor rebuilt.
    pub fn groups_holding_the_log(&self) -> Result<Vec<String>, StoreError> {
        let mut groups = self.protected_groups(|_| true);
        let sealed = self.shared.read().sealed.clone();
        let Some(oldest) = sealed.first().filter(|_| !groups.is_empty()) else {
            return Ok(Vec::new());
        };
        let rows = self.shared.with_index(oldest, IndexFile::rows)?;
        let ends = rows.iter().flatten().map(|row| (row.queue, row.end()));
        let ends: Vec<_> = ends.collect();
        groups.retain(|group| self.shared.read().loses_unread(group, &ends));
        Ok(groups)
    }

    /// Returns whether a trim that waits for POP messages will delete messages that `group` keeps.
    pub fn deferred_trim_deletes_unread(&self, group: &str) -> bool {
        let state = self.shared.read();
        let deferred = state.metadata.deferred_trim.as_ref();
        deferred.is_some_and(|(_, mins)| state.loses_unread(group, mins))
    }
}
