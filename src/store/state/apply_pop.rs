//! Applies POP operations, and keeps consumer offsets, retry queues and retention consistent with
//! the messages in flight. The rules for a single queue are in `popped`.
//!
//! A `Trim` never deletes a message in flight. If it would, apply defers the trim and evicts those
//! messages. The leader then requeues them and proposes the trim again. Pops skip the messages that
//! a deferred trim covers, so a busy consumer cannot postpone it a second time.

use std::collections::BTreeMap;

use quorumlog_raft::Position;
use quorumlog_raft::sabotage::{self, Sabotage};

use super::State;
use super::popped::{Available, Popped};
use crate::protocol::names::pop_retry_topic;
use crate::protocol::pop::Mode;
use crate::store::format::command::CommandOutcome;
use crate::store::format::pop::{Expected, Pop, PopQueue, PopSelection, Receipt, Requeue};
use crate::store::index::queue_item::QueueKey;

impl State {
    /// Returns the first offset that a pop may read in a queue, and the end of the queue.
    fn pop_bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        let Some((key, queue)) = self.keyed_queue(topic, queue) else {
            return (0, 0);
        };
        let deferred = self.metadata.deferred_trim.as_ref();
        let min = deferred.and_then(|(_, mins)| min_of(mins, key));
        let min = min.map_or(queue.min, |min| min.clamp(queue.min, queue.next()));
        (min, queue.next())
    }

    /// Returns the first offset that no pop of the group has examined, or `None` if the group has
    /// no offset in the queue.
    pub(crate) fn pop_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        let committed = *self.metadata.offsets.get(group)?.get(topic)?.get(&queue)?;
        let popped = self.metadata.popped.get(group, topic, queue);
        let (min, end) = self.pop_bounds(topic, queue);
        let next = popped.map_or(committed, |popped| popped.next(committed));
        Some(next.clamp(min, end))
    }

    /// Returns the offset of the next message to pop from a retry queue, if there is a message.
    pub(crate) fn next_retry(&self, group: &str, retry_topic: &str) -> Option<i64> {
        let queue = self.queue(retry_topic, 0)?;
        let next = queue.skip_gap(self.pop_offset(group, retry_topic, 0)?);
        (next < queue.next()).then_some(next)
    }

    /// Returns the messages available to a pop in each queue in which its group has an offset. A
    /// pop that repeats an attempt gets only the messages of that attempt.
    pub(crate) fn available(&self, pop: &Pop) -> Vec<(PopQueue, Available)> {
        let repeated = self.repeated(pop);
        if !repeated.is_empty() {
            return repeated;
        }
        let of = |queue| Some((queue, self.available_in(pop, queue)?));
        pop.all_queues().filter_map(of).collect()
    }

    fn repeated(&self, pop: &Pop) -> Vec<(PopQueue, Available)> {
        if pop.attempt.is_none() {
            return Vec::new();
        }
        let table = &self.metadata.popped;
        let of_topic = table.queues(&pop.group, &pop.topic).into_iter().flatten();
        let of_topic = of_topic
            .filter(|(id, _)| pop.queues.contains(id))
            .map(|(id, popped)| (PopQueue::Topic(*id), popped));
        let retries = table.get(&pop.group, &pop_retry_topic(&pop.group, &pop.topic), 0);
        let all = of_topic.chain(retries.map(|popped| (PopQueue::Retry, popped)));
        all.map(|(queue, popped)| (queue, popped.repeated(pop)))
            .filter(|(_, offsets)| !offsets.is_empty())
            .map(|(queue, offsets)| (queue, Available::Again(offsets)))
            .collect()
    }

    fn available_in(&self, pop: &Pop, queue: PopQueue) -> Option<Available> {
        let (table, (topic, id)) = (&self.metadata.popped, pop.locate(queue));
        let next = self.pop_offset(&pop.group, &topic, id)?;
        if pop.orderly.is_some() && queue != PopQueue::Retry {
            // A message in the retry queue precedes the remaining messages of its original queue.
            let (retry, _) = pop.locate(PopQueue::Retry);
            let in_flight = table.get(&pop.group, &retry, 0).is_some();
            if in_flight || self.next_retry(&pop.group, &retry).is_some() {
                return Some(Available::NotBefore(i64::MAX));
            }
        }
        let none = Popped::default();
        let popped = table.get(&pop.group, &topic, id).unwrap_or(&none);
        let (_, end) = self.pop_bounds(&topic, id);
        Some(popped.available(pop, next, end, table.has_room(&pop.group)))
    }

    /// Calls `change` with a group's messages in a queue and with the first offset that no pop has
    /// examined. Then stores the group's offset. Returns `None` if the group has no offset.
    fn change_popped<T>(
        &mut self,
        group: &str,
        topic: &str,
        queue: i32,
        change: impl FnOnce(&mut Popped, &mut i64) -> T,
    ) -> Option<T> {
        let mut next = self.pop_offset(group, topic, queue)?;
        let offsets = self.metadata.offsets.get_mut(group)?.get_mut(topic)?;
        self.metadata.popped.update(group, topic, queue, |popped| {
            let outcome = change(popped, &mut next);
            offsets.insert(queue, popped.committed(next));
            Some(outcome)
        })
    }

    pub(crate) fn ensure_offsets(
        &mut self,
        group: String,
        topic: String,
        offsets: Vec<(i32, i64)>,
    ) -> CommandOutcome {
        let Some(queues) = self.topics.by_name(&topic).map(|topic| &topic.queues) else {
            return CommandOutcome::NoSuchTopic;
        };
        self.metadata.pop_groups.set(&group, &topic, Mode::Pop);
        let topics = self.metadata.offsets.entry(group).or_default();
        let known = topics.entry(topic).or_default();
        for (queue, offset) in offsets {
            let end = queues.get(&queue).map_or(0, |queue| queue.next());
            let known = known.entry(queue).or_insert(offset);
            *known = end.min(*known);
        }
        CommandOutcome::Done
    }

    pub(crate) fn pop(&mut self, pop: &Pop, selections: &[PopSelection]) -> CommandOutcome {
        let repeated = BTreeMap::from_iter(self.repeated(pop));
        let mut granted = Vec::new();
        for selection in selections {
            let available = if repeated.is_empty() {
                self.available_in(pop, selection.queue)
            } else {
                repeated.get(&selection.queue).cloned()
            };
            match available.and_then(|available| self.take(pop, selection, &available)) {
                Some(retries) => granted.extend(retries.into_iter().map(Some)),
                None => granted.extend(selection.offsets.iter().map(|_| None)),
            }
        }
        CommandOutcome::Popped(granted)
    }

    /// Grants a selection and returns its retry counts, or `None` if the selection is out of date.
    fn take(
        &mut self,
        pop: &Pop,
        selection: &PopSelection,
        available: &Available,
    ) -> Option<Vec<i32>> {
        let (topic, id) = pop.locate(selection.queue);
        if !available.permits(selection, self.pop_bounds(&topic, id).1) {
            return None;
        }
        // A pop starts at the group's offset, so it completes a pending reset.
        self.end_reset(&pop.group, &topic, id);
        (self.metadata.pop_groups).set(&pop.group, &pop.topic, Mode::Pop);
        self.change_popped(&pop.group, &topic, id, |popped, next| {
            *next = selection.scanned.as_ref().map_or(*next, |it| it.end);
            popped.take(pop, selection)
        })
    }

    /// Calls `change` with the offset and pop time of each message in the receipts. Returns `Gone`
    /// if a message was never popped, or if a call returns `false`.
    pub(crate) fn change_each(
        &mut self,
        receipts: &[Receipt],
        change: impl Fn(&mut Popped, i64, i64) -> bool,
    ) -> CommandOutcome {
        let mut all_valid = true;
        for receipt in receipts {
            let (group, topic) = (&receipt.group, &receipt.topic);
            let known = self.change_popped(group, topic, receipt.queue, |popped, next| {
                for &offset in &receipt.offsets {
                    all_valid &= offset < *next && change(popped, offset, receipt.pop_ms);
                }
            });
            all_valid &= known.is_some();
        }
        if all_valid {
            CommandOutcome::Done
        } else {
            CommandOutcome::Gone
        }
    }

    /// Returns whether the message of a requeue operation is still in the expected state.
    pub(super) fn may_requeue(&self, from: &Requeue) -> bool {
        let table = &self.metadata.popped;
        match from.expected {
            Expected::InFlight { pop_ms, until_ms } => table
                .get(&from.group, &from.topic, from.queue)
                .and_then(|popped| popped.get(from.offset))
                .is_some_and(|it| (it.pop_ms, it.until_ms) == (pop_ms, until_ms)),
            Expected::Waiting => self.next_retry(&from.group, &from.topic) == Some(from.offset),
        }
    }

    /// Removes a requeued message from its queue's state. The group gets an offset in the queue of
    /// the copy, `retry_topic`, so that the copy counts in its lag. A dead letter does not count.
    pub(super) fn end_requeue(&mut self, from: &Requeue, retry_topic: Option<&str>) {
        self.change_popped(&from.group, &from.topic, from.queue, |popped, next| {
            popped.remove(from.offset);
            *next = from.offset.saturating_add(1).max(*next);
        });
        if let Some(topic) = retry_topic {
            let (min, _) = self.pop_bounds(topic, 0);
            let topics = self.metadata.offsets.entry(from.group.clone()).or_default();
            let offsets = topics.entry(topic.to_string()).or_default();
            offsets.entry(0).or_insert(min);
        }
    }

    /// Records that a group which popped a topic now pulls it.
    pub(crate) fn switch_to_pull(&mut self, group: &str, topic: &str) -> CommandOutcome {
        if self.metadata.pop_groups.mode(group, topic) == Some(Mode::Pop) {
            self.metadata.pop_groups.set(group, topic, Mode::Pull);
            let retry = pop_retry_topic(group, topic);
            self.metadata.popped.update_where(
                |holder, stored| holder == group && (stored == topic || stored == retry),
                |_, _, popped| popped.cancel_orderly(),
            );
        }
        CommandOutcome::Done
    }

    /// Removes the POP state of the groups and topics that `selects` accepts. Returns the names of
    /// their retry topics, which the caller must delete.
    pub(super) fn remove_pops(&mut self, selects: impl Fn(&str, &str) -> bool) -> Vec<String> {
        self.metadata.popped.remove_where(&selects);
        self.metadata.pop_groups.remove_where(&selects)
    }

    /// Returns whether a trim must wait because it would delete messages in flight. Those messages
    /// are evicted, unless another trim is already waiting.
    pub(crate) fn defers_trim(&mut self, position: Position, mins: &[(QueueKey, i64)]) -> bool {
        if sabotage::on(Sabotage::InFlightTrimmed) {
            // Fault injection: the messages in flight are deleted, so they cannot be retried.
            return false;
        }
        let (topics, metadata) = (&self.topics, &mut self.metadata);
        let min = |topic: &str, queue: i32| {
            let key = topics.by_name(topic).map(|it| (it.incarnation, queue));
            key.and_then(|key| min_of(mins, key)).unwrap_or(i64::MIN)
        };
        let is_blocked = metadata.popped.iter().any(|(_, topic, queue, popped)| {
            popped.first().is_some_and(|it| it < min(topic, queue))
        });
        if !is_blocked {
            metadata.deferred_trim.take_if(|(at, _)| *at <= position);
        } else if metadata.deferred_trim.is_none() {
            let now_ms = metadata.clock.log_time_ms;
            metadata.popped.update_where(
                |_, _| true,
                |topic, queue, popped| popped.evict_below(min(topic, queue), now_ms),
            );
            metadata.deferred_trim = Some((position, mins.to_vec()));
        }
        is_blocked
    }
}

/// Returns a queue's new first offset from the sorted list of a trim.
fn min_of(mins: &[(QueueKey, i64)], queue: QueueKey) -> Option<i64> {
    let at = mins.binary_search_by_key(&queue, |(key, _)| *key).ok()?;
    Some(mins[at].1)
}
