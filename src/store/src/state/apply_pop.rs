//! Applies POP operations, and keeps consumer offsets, retry queues and retention consistent with
//! the messages in flight. The rules for a single queue are in `popped`.
//!
//! A `Trim` never deletes a message in flight. If it would, apply defers the trim and evicts those
//! messages. The leader then requeues them and proposes the trim again. Pops skip the messages that
//! a deferred trim covers, so a busy consumer cannot postpone it a second time.

use std::collections::BTreeMap;

use quorumlog_protocol::names::{pop_retry_origin, pop_retry_topic};
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::State;
use super::popped::{Available, Popped};
use crate::format::command::CommandOutcome;
use crate::format::pop::{Expected, Pop, PopQueue, PopSelection, Receipt, Requeue};
use crate::index::queue_item::QueueKey;

/// The messages that a group would have to copy if retention deleted one queue's messages.
pub(crate) struct Evictable {
    pub topic: String,
    pub queue: i32,
    /// Ascending.
    pub offsets: Vec<i64>,
    /// Whether the deletion of the first message evicts all of them, to keep their order.
    pub is_whole: bool,
}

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

    /// Iterates over the offsets of a queue's messages from `first` on.
    pub(crate) fn offsets_from(
        &self,
        topic: &str,
        queue: i32,
        first: Option<i64>,
    ) -> impl Iterator<Item = i64> {
        self.queue(topic, queue).into_iter().flat_map(move |queue| {
            let first = first.map(|first| queue.skip_gap(first));
            let offsets = std::iter::successors(first, |offset| Some(queue.skip_gap(offset + 1)));
            offsets.take_while(|offset| *offset < queue.next())
        })
    }

    /// Returns whether a retry queue holds a message that the group has not consumed.
    fn has_retries(&self, group: &str, retry_topic: &str) -> bool {
        self.metadata.popped.get(group, retry_topic, 0).is_some()
            || self.next_retry(group, retry_topic).is_some()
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
        // A message in the retry queue precedes the remaining messages of its original queue.
        if pop.orderly.is_some()
            && self
                .metadata
                .pop_groups
                .has_orderly_retries(&pop.group, &topic, id)
            && self.has_retries(&pop.group, &pop.locate(PopQueue::Retry).0)
        {
            return Some(Available::NotBefore(i64::MAX));
        }
        let none = Popped::default();
        let popped = table.get(&pop.group, &topic, id).unwrap_or(&none);
        let (_, end) = self.pop_bounds(&topic, id);
        Some(popped.available(pop, next, end, table.has_room(&pop.group)))
    }

    /// Calls `change` with a group's messages in a queue and with the first offset that no pop has
    /// examined. Then stores the group's offset. Returns `None` if the group has no offset.
    pub(super) fn change_popped<T>(
        &mut self,
        group: &str,
        topic: &str,
        queue: i32,
        change: impl FnOnce(&mut Popped, &mut i64) -> T,
    ) -> Option<T> {
        let mut next = self.pop_offset(group, topic, queue)?;
        self.count_skipped(group, topic, queue, next);
        let had_room = self.metadata.popped.has_room(group);
        let offsets = self.metadata.offsets.get_mut(group)?.get_mut(topic)?;
        self.metadata.popped.update(group, topic, queue, |popped| {
            let was_orderly = popped.is_orderly();
            let outcome = change(popped, &mut next);
            // An orderly pop also waits for the last message of earlier unordered pops.
            if was_orderly || popped.is_empty() || !had_room {
                self.unblocked.push((topic.to_string(), queue));
            }
            offsets.insert(queue, popped.committed(next));
            Some(outcome)
        })
    }

    /// Adds the queues with an orderly delivery to `group` to [`State::unblocked`].
    pub(super) fn note_orderly_queues(&mut self, group: &str) {
        for (name, topic, queue, popped) in self.metadata.popped.iter() {
            if name == group && popped.is_orderly() {
                self.unblocked.push((topic.to_string(), queue));
            }
        }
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
        self.metadata.pop_groups.pop(&group, &topic);
        let table = &mut self.metadata.offsets;
        let known = self.offset_groups.entry(table, group, topic);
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
        self.metadata.pop_groups.pop(&pop.group, &pop.topic);
        self.change_popped(&pop.group, &topic, id, |popped, next| {
            *next = selection
                .scanned
                .as_ref()
                .map_or(*next, |scanned| scanned.end);
            popped.take(pop, selection)
        })
    }

    /// Acknowledges messages. A repetition succeeds, but the outcome is `Gone` if a message may
    /// have been requeued instead, because its copy is still delivered.
    pub(super) fn acknowledge(&mut self, receipts: &[Receipt]) -> CommandOutcome {
        let is_late = receipts.iter().any(|receipt| {
            let popped = self
                .metadata
                .popped
                .get(&receipt.group, &receipt.topic, receipt.queue);
            receipt.offsets.iter().any(|&offset| {
                popped.and_then(|popped| popped.get(offset)).is_none()
                    && self.metadata.requeued.may_contain(receipt, offset)
            })
        });
        let outcome = self.change_each(receipts, Popped::acknowledge);
        if is_late {
            CommandOutcome::Gone
        } else {
            outcome
        }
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

    /// Returns whether the message of a requeue operation is still in the expected state. `to` is
    /// the topic of its copy.
    pub(super) fn may_requeue(&self, from: &Requeue, to: &str) -> bool {
        let table = &self.metadata.popped;
        match from.expected {
            Expected::InFlight { pop_ms, until_ms } => table
                .get(&from.group, &from.topic, from.queue)
                .and_then(|popped| popped.get(from.offset))
                .is_some_and(|delivery| (delivery.pop_ms, delivery.until_ms) == (pop_ms, until_ms)),
            Expected::Waiting => self.next_retry(&from.group, &from.topic) == Some(from.offset),
            // The group or the original topic may have been deleted since the leader chose `to`.
            Expected::DeadLetter => {
                let (metadata, group) = (&self.metadata, &from.group);
                let has_popped = |origin| metadata.pop_groups.consumption(group, origin).is_some();
                metadata.dead_letters.contains(group, from.offset)
                    && metadata.groups.contains_key(group)
                    && pop_retry_origin(to).is_none_or(has_popped)
            }
        }
    }

    /// Removes a requeued message from its queue's state. `copy` is the topic and the offset of its
    /// copy, or `None` for a dead letter. The group gets an offset in that topic, so that the copy
    /// counts in its lag.
    pub(super) fn end_requeue(&mut self, from: &Requeue, copy: Option<(&str, i64)>) {
        let group = &from.group;
        let is_orderly = if from.expected == Expected::DeadLetter {
            // Fault injection: skipping this step lets a repeated request resend the letter again.
            if !sabotage::on(Sabotage::ResentLetterKept) {
                self.metadata.dead_letters.remove(group, from.offset);
            }
            None
        } else {
            self.change_popped(group, &from.topic, from.queue, |popped, next| {
                popped.remove(from.offset);
                if copy.is_none() {
                    popped.restart_orderly_attempts();
                }
                *next = from.offset.saturating_add(1).max(*next);
                popped.is_orderly()
            })
        };
        let Some((topic, offset)) = copy else {
            return;
        };
        let (min, _) = self.pop_bounds(topic, 0);
        let offsets = self.offsets_mut(group.clone(), topic.to_string());
        offsets.entry(0).or_insert(min);
        if let Some(origin) = pop_retry_origin(topic).filter(|_| topic != from.topic) {
            let is_only = self.metadata.popped.get(group, topic, 0).is_none()
                && self.next_retry(group, topic) == Some(offset);
            let queue = (is_orderly == Some(true)).then_some(from.queue);
            self.metadata
                .pop_groups
                .add_retry(group, origin, queue, is_only);
        }
    }

    /// Records that a group pulls a topic that it has popped, or its ordinary retry topic.
    pub(crate) fn switch_to_pull(&mut self, group: &str, topic: &str) -> CommandOutcome {
        if self.metadata.pop_groups.is_changed_by_pull(group, topic) {
            self.metadata.pop_groups.pull(group, topic);
            let retry = pop_retry_topic(group, topic);
            self.metadata.popped.update_where(
                |holder, stored| holder == group && (stored == topic || stored == retry),
                Popped::cancel_orderly,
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

    /// Returns the messages that wait in a retry queue behind an orderly batch, as far as the bound
    /// on messages in flight permits. They are evicted with the batch, or they would overtake it.
    fn orderly_tail(&self, group: &str, topic: &str, popped: &Popped) -> Vec<i64> {
        if !popped.is_orderly() || pop_retry_origin(topic).is_none() {
            return Vec::new();
        }
        let offsets = self.offsets_from(topic, 0, self.next_retry(group, topic));
        offsets.take(self.metadata.popped.free()).collect()
    }

    /// Returns the messages that trims can evict, for each group and queue.
    pub(crate) fn evictable(&self) -> Vec<Evictable> {
        let of_queue = |(group, topic, queue, popped): (&str, &str, i32, &Popped)| Evictable {
            topic: topic.to_string(),
            queue,
            offsets: [popped.offsets(), self.orderly_tail(group, topic, popped)].concat(),
            is_whole: popped.is_orderly(),
        };
        self.metadata.popped.iter().map(of_queue).collect()
    }

    /// Makes a group's messages in flight below `min` due, so that the leader requeues them.
    pub(super) fn evict(&mut self, group: &str, topic: &str, queue: i32, min: i64) {
        let now_ms = self.metadata.clock.log_time_ms;
        let popped = self.metadata.popped.get(group, topic, queue);
        let tail = popped.map(|popped| self.orderly_tail(group, topic, popped));
        self.metadata.popped.update(group, topic, queue, |popped| {
            popped.evict_below(min, now_ms);
            popped.evict_waiting(&tail.unwrap_or_default());
        });
    }

    /// Returns whether a trim must wait because it would delete messages in flight. Those messages
    /// are evicted, unless another trim is already waiting.
    pub(crate) fn defers_trim(&mut self, position: Position, mins: &[(QueueKey, i64)]) -> bool {
        if sabotage::on(Sabotage::InFlightTrimmed) {
            // Fault injection: the messages in flight are deleted, so they cannot be retried.
            return false;
        }
        let in_flight = self.metadata.popped.iter();
        let needed = in_flight.filter_map(|(group, topic, queue, popped)| {
            let min = min_of(mins, (self.topics.by_name(topic)?.incarnation, queue))?;
            (popped.first()? < min).then(|| (group.to_string(), topic.to_string(), queue, min))
        });
        let needed: Vec<_> = needed.collect();
        if needed.is_empty() {
            self.metadata
                .deferred_trim
                .take_if(|(at, _)| *at <= position);
            return false;
        }
        if self.metadata.deferred_trim.is_none() {
            for (group, topic, queue, min) in needed {
                self.evict(&group, &topic, queue, min);
            }
            self.metadata.deferred_trim = Some((position, mins.to_vec()));
        }
        true
    }
}

/// Returns a queue's new first offset from the sorted list of a trim.
pub(crate) fn min_of(mins: &[(QueueKey, i64)], queue: QueueKey) -> Option<i64> {
    let at = mins.binary_search_by_key(&queue, |(key, _)| *key).ok()?;
    Some(mins[at].1)
}
