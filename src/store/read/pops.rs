//! Applies POP commands and answers POP queries. Keeps a group's consumer offset at its oldest
//! unacknowledged message. The rules for a single queue are in `state::popped`.

use std::borrow::Cow;
use std::ops::Range;

use crate::store::Store;
use crate::store::format::command::{CommandOutcome, RequestMode};
use crate::store::format::pop::{Pop, PopSelection, Receipt};
use crate::store::state::popped::{Available, Popped};
use crate::store::state::{State, Topic};

impl State {
    /// Returns the first and the next offset of a queue.
    fn bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        self.queue(topic, queue)
            .map_or((0, 0), |queue| (queue.min, queue.next()))
    }

    /// Returns a group's POP state in a queue, or `None` if the group has no offset there.
    fn popped(&self, group: &str, topic: &str, queue: i32) -> Option<Cow<'_, Popped>> {
        let kept = || self.metadata.popped.get(topic)?.get(group)?.get(&queue);
        kept().map(Cow::Borrowed).or_else(|| {
            let offset = *self.metadata.offsets.get(group)?.get(topic)?.get(&queue)?;
            let (min, end) = self.bounds(topic, queue);
            Some(Cow::Owned(Popped::beginning_at(offset.clamp(min, end))))
        })
    }

    /// Removes a group's POP state in a queue. The next pop starts at the committed offset.
    pub(crate) fn remove_popped(&mut self, group: &str, topic: &str, queue: i32) -> Option<Popped> {
        self.metadata
            .popped
            .get_mut(topic)?
            .get_mut(group)?
            .remove(&queue)
    }

    fn change_popped<T>(
        &mut self,
        group: &str,
        topic: &str,
        queue: i32,
        change: impl FnOnce(&mut Popped) -> T,
    ) -> Option<T> {
        let kept = self.remove_popped(group, topic, queue);
        let mut popped = kept.or_else(|| self.popped(group, topic, queue).map(Cow::into_owned))?;
        let outcome = change(&mut popped);
        let offsets = self.metadata.offsets.get_mut(group)?.get_mut(topic)?;
        offsets.insert(queue, popped.committed());
        if !popped.is_empty() {
            let groups = self.metadata.popped.entry(topic.to_string()).or_default();
            groups
                .entry(group.to_string())
                .or_default()
                .insert(queue, popped);
        }
        Some(outcome)
    }

    pub(crate) fn ensure_offsets(
        &mut self,
        group: String,
        topic: String,
        offsets: Vec<(i32, i64)>,
    ) -> CommandOutcome {
        let Some(Topic { queues, .. }) = self.topics.by_name(&topic) else {
            return CommandOutcome::NoSuchTopic;
        };
        let known = self
            .metadata
            .offsets
            .entry(group)
            .or_default()
            .entry(topic)
            .or_default();
        for (queue, offset) in offsets {
            let known = known.entry(queue).or_insert(offset);
            *known = queues
                .get(&queue)
                .map_or(0, |queue| queue.next())
                .min(*known);
        }
        CommandOutcome::Done
    }

    pub(crate) fn pop(&mut self, pop: &Pop, takes: &[PopSelection]) -> CommandOutcome {
        let given = takes.iter().flat_map(|take| {
            // A pop starts at the committed offset, so it completes a pending reset.
            self.end_reset(&pop.group, &pop.topic, take.queue);
            self.change_popped(&pop.group, &pop.topic, take.queue, |popped| {
                popped.take(pop, take)
            })
            .unwrap_or_else(|| vec![None; take.offsets.len()])
        });
        CommandOutcome::Popped(given.collect())
    }

    /// Calls `change` with the offset and pop time of each message in the receipts. Returns `Gone`
    /// if any call returns `false`, which marks an invalid receipt.
    pub(crate) fn change_each(
        &mut self,
        receipts: &[Receipt],
        change: impl Fn(&mut Popped, i64, i64) -> bool,
    ) -> CommandOutcome {
        let mut all_count = true;
        for receipt in receipts {
            let known =
                self.change_popped(&receipt.group, &receipt.topic, receipt.queue, |popped| {
                    for &offset in &receipt.offsets {
                        all_count &= change(popped, offset, receipt.pop_ms);
                    }
                });
            all_count &= known.is_some();
        }
        if all_count {
            CommandOutcome::Done
        } else {
            CommandOutcome::Gone
        }
    }
}

impl Store {
    /// Returns the messages available to a pop in each queue. Queues in which the group has no
    /// offset are omitted.
    pub fn available(&self, pop: &Pop, queues: Range<i32>) -> Vec<(i32, Available)> {
        let state = self.shared.read();
        let of = |queue| {
            let popped = state.popped(&pop.group, &pop.topic, queue)?;
            Some((
                queue,
                popped.available(pop, state.bounds(&pop.topic, queue).1),
            ))
        };
        queues.filter_map(of).collect()
    }

    /// Returns the first offset that no pop of the group has examined, or `None` if the group has
    /// no offset in the queue.
    pub fn pop_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        Some(self.shared.read().popped(group, topic, queue)?.next)
    }

    /// Returns the number of messages in a queue at or after offset `from`.
    pub fn messages_from(&self, topic: &str, queue: i32, from: i64) -> i64 {
        let state = self.shared.read();
        state
            .queue(topic, queue)
            .map_or(0, |queue| queue.count_from(from))
    }

    /// Returns the request mode (pull or POP) that was set for a group and topic, if any.
    pub fn request_mode(&self, group: &str, topic: &str) -> Option<RequestMode> {
        let state = self.shared.read();
        state.metadata.request_modes.get(topic)?.get(group).copied()
    }
}
