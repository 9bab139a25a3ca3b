//! Counts and reports the messages that retention deletes before a consumer group has read them.
//!
//! The distance from a group's offset to the start of a queue is not enough. It vanishes when the
//! consumer returns, and a trim discards the gaps of the offset epochs in it. Every replica
//! therefore counts when it applies a trim, so a new leader has the same counts.
//!
//! A starting node has only that distance for the trims before its checkpoint. It recovers the
//! losses that a group has not moved past, and marks those that it cannot count.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use quorumlog_protocol::body::stats::DeletedUnread;
use quorumlog_protocol::names::dlq_topic;
use quorumlog_protocol::patterns::GroupPatterns;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::Store;
use crate::format::expiry::ExpiryCause;
use crate::index::queue_item::QueueKey;
use crate::state::apply_pop::min_of;
use crate::state::epoch::MARGIN;
use crate::state::queue::Queue;
use crate::state::queue::losses::Loss;
use crate::state::{State, Topic};

/// Returns the loss of a group whose first unread offset is `unread`, in a queue that is trimmed
/// already. `epoch` is the first offset of the current epoch.
fn past_loss(queue: &Queue, unread: Option<i64>, epoch: i64) -> Loss {
    let from = unread.unwrap_or(0).clamp(queue.begin, queue.min);
    // A gap has at least `MARGIN` offsets, and a group's offset can be a little way into it.
    let may_span_gap = from < epoch && queue.min - from >= MARGIN / 2;
    let certain_from = match unread {
        // The group may have subscribed after the deletion.
        None => queue.min,
        Some(_) if may_span_gap => epoch.min(queue.min),
        Some(_) => from,
    };
    Loss {
        messages: queue.min - certain_from,
        is_incomplete: from < certain_from,
        latest_ms: None,
    }
}

impl State {
    /// Returns the first offset that a group has neither committed nor popped, and that is not
    /// counted as lost. `offset` is its committed offset.
    fn first_unread(&self, group: &str, topic: &Topic, id: i32, offset: i64) -> i64 {
        let popped = self.metadata.popped.get(group, &topic.name, id);
        let unread = popped.map_or(offset, |popped| popped.next(offset));
        let counted = self.losses.counted_until.get(group);
        let counted = counted.and_then(|queues| queues.get(&(topic.incarnation, id)));
        counted.map_or(unread, |counted| unread.max(*counted))
    }

    /// Adds the result of `loss` for each queue in which a group may not have reached the offset
    /// `min`. The last argument of `loss` is the group's first unread offset, if the group has an
    /// offset in the queue. Returns the topics with an offset below `min`, by group.
    fn add_losses(
        &mut self,
        min: impl Fn(QueueKey, &Queue) -> i64,
        loss: impl Fn(&Queue, i64, Option<i64>) -> Loss,
    ) -> BTreeMap<String, BTreeSet<Arc<str>>> {
        let mut passed = BTreeMap::new();
        for (group, topics) in &self.metadata.offsets {
            // A deleted group can keep its offsets.
            if !self.metadata.groups.contains_key(group) {
                continue;
            }
            let mut passed_topics = BTreeSet::new();
            for (name, offsets) in topics {
                let Some(topic) = self.topics.by_name(name) else {
                    continue;
                };
                let mut total = Loss::default();
                let mut is_passed = false;
                for (&id, queue) in &topic.queues {
                    let min = min((topic.incarnation, id), queue);
                    let offset = offsets.get(&id).copied();
                    if offset >= Some(min) {
                        continue;
                    }
                    is_passed |= offset.is_some();
                    let unread = offset.map(|offset| self.first_unread(group, topic, id, offset));
                    total.add(loss(queue, min, unread));
                }
                passed_topics.extend(is_passed.then(|| topic.name.clone()));
                self.losses.add(group, &topic.name, total);
            }
            if !passed_topics.is_empty() {
                passed.insert(group.clone(), passed_topics);
            }
        }
        passed
    }

    /// Counts the losses that a state from a checkpoint still shows.
    pub(crate) fn recover_losses(&mut self) {
        let recorded = self.metadata.losses.values().flat_map(BTreeMap::values);
        self.losses.latest_ms = recorded.map(|loss| loss.latest_ms).max();
        let epoch = self.metadata.first_offset;
        self.add_losses(
            |_, queue| queue.min,
            |queue, _, unread| past_loss(queue, unread, epoch),
        );
    }

    /// Counts the unread messages below `mins`, and notes the readers whose offsets precede them.
    /// The queues must not be trimmed yet.
    pub(super) fn count_trimmed(&mut self, mins: &[(QueueKey, i64)]) {
        let now_ms = self.metadata.clock.log_time_ms;
        let mut passed = self.add_losses(
            |key, queue| min_of(mins, key).unwrap_or(0).max(queue.min),
            |queue, min, unread| Loss::at(now_ms, queue.count_in(unread.unwrap_or(0)..min)),
        );
        // Only the leader knows the patterns that the voters have in common.
        let disposable = GroupPatterns::default();
        passed.retain(|group, topics| {
            let standings = self.standings(&self.metadata.groups[group], &disposable);
            for (topic, _) in standings.iter().filter(|(_, standing)| !standing.holds()) {
                topics.remove(&topic.name);
            }
            !topics.is_empty() && !sabotage::on(Sabotage::OvertakenReaderAbandoned)
        });
        self.losses.overtaken = passed;
        if self.metadata.deferred_trim.is_none() {
            self.losses.counted_until.clear();
        }
    }

    /// Counts the messages below `next` that a POP group skips because a deferred trim covers them.
    /// The trim itself finds the group's offset beyond them.
    pub(crate) fn count_skipped(&mut self, group: &str, topic: &str, id: i32, next: i64) {
        if self.metadata.deferred_trim.is_some()
            && let Some(topics) = self.metadata.offsets.get(group)
            && let Some(&offset) = topics.get(topic).and_then(|offsets| offsets.get(&id))
            && let Some(topic) = self.topics.by_name(topic)
            && let Some(queue) = topic.queues.get(&id)
            && let skipped @ 1.. = queue.count_in(self.first_unread(group, topic, id, offset)..next)
        {
            let loss = Loss::at(self.metadata.clock.log_time_ms, skipped);
            self.losses.add(group, &topic.name, loss);
            // The offset of an orderly group stays in place until its last message is requeued.
            let counted = self.losses.counted_until.entry(group.to_string());
            counted.or_default().insert((topic.incarnation, id), next);
        }
    }

    /// Counts the waiting dead letters that a trim has deleted, given their numbers `before` it.
    pub(crate) fn count_trimmed_dead_letters(&mut self, before: Vec<(String, u64)>) {
        for (group, waiting) in before {
            let deleted = waiting - self.metadata.dead_letters.count(&group);
            let loss = Loss::at(self.metadata.clock.log_time_ms, deleted as i64);
            self.losses.add(&group, &dlq_topic(&group).into(), loss);
        }
    }
}

impl Store {
    /// Returns the known losses of one group or of all groups at log time `now_ms`, latest first.
    pub fn deleted_unread(&self, group: Option<&str>, now_ms: i64) -> Vec<DeletedUnread> {
        let state = self.shared.read();
        let names = match group {
            Some(group) => (Bound::Included(group), Bound::Included(group)),
            None => (Bound::Unbounded, Bound::Unbounded),
        };
        let mut merged = BTreeMap::<(&str, &str), (Loss, Option<ExpiryCause>)>::new();
        for (group, topics) in state.losses.by_group.range::<str, _>(names) {
            for (topic, loss) in topics {
                merged.insert((group, topic), (*loss, None));
            }
        }
        for (group, topics) in state.metadata.losses.range::<str, _>(names) {
            for (topic, recorded) in topics {
                let (loss, cause) = merged.entry((group, topic)).or_default();
                loss.add(Loss::at(recorded.latest_ms, recorded.messages));
                *cause = Some(recorded.cause);
            }
        }
        let mut all = Vec::new();
        for ((group, topic), (loss, cause)) in merged {
            all.push(DeletedUnread {
                group: group.into(),
                topic: topic.into(),
                messages: loss.messages,
                is_incomplete: loss.is_incomplete,
                age_ms: loss.latest_ms.map(|ms| (now_ms - ms).max(0)),
                cause: cause.map(|cause| cause.name().into()),
            });
        }
        drop(state);
        all.sort_by_key(|loss| loss.age_ms.unwrap_or(i64::MAX));
        all
    }

    /// Returns the log time in ms at which retention last deleted an unread message, if known.
    pub fn latest_loss_ms(&self) -> Option<i64> {
        self.shared.read().losses.latest_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_past_loss_never_includes_a_gap_and_is_marked_if_it_cannot_be_counted() {
        const EPOCH: i64 = 1 << 40;
        // Columns: the queue's begin and minimum, the group's offset, the epoch, the result.
        for (begin, min, unread, epoch, expected) in [
            (0, 100, Some(30), 0, (70, false)),
            (0, 100, Some(130), 0, (0, false)),
            (0, EPOCH, Some(0), 0, (EPOCH, false)),
            (60, 100, Some(0), 0, (40, false)),
            (60, 60, None, 0, (0, false)),
            (0, 100, None, 0, (0, true)),
            (0, 100, Some(30), EPOCH, (70, false)),
            (0, EPOCH + 5, Some(30), EPOCH, (5, true)),
            (0, EPOCH + 5, Some(30), 2 * EPOCH, (0, true)),
            (EPOCH, EPOCH + 5, Some(0), EPOCH, (5, false)),
        ] {
            let mut queue = Queue::beginning_at(min);
            queue.begin = begin;
            let loss = past_loss(&queue, unread, epoch);
            let found = (loss.messages, loss.is_incomplete);
            assert_eq!(found, expected, "{begin} {min} {unread:?} {epoch}");
        }
    }
}
