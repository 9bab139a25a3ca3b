//! POP in the state: finds a group's popped messages for commands and for readers, and keeps its offsets in step with them.
//! What happens within one queue is `popped`'s.

use std::borrow::Cow;
use std::ops::Range;

use crate::store::Store;
use crate::store::format::command::{CommandOutcome, RequestMode};
use crate::store::format::pop::{Pop, PopSelection, Receipt};
use crate::store::state::popped::{Available, Popped};
use crate::store::state::{State, Topic};

impl State {
    /// First and next offset of a queue.
    fn bounds(&self, topic: &str, queue: i32) -> (i64, i64) {
        self.queue(topic, queue)
            .map_or((0, 0), |queue| (queue.min, queue.next()))
    }

    /// `None`: the group has no offset there.
    fn popped(&self, group: &str, topic: &str, queue: i32) -> Option<Cow<'_, Popped>> {
        let kept = || self.metadata.popped.get(topic)?.get(group)?.get(&queue);
        kept().map(Cow::Borrowed).or_else(|| {
            let offset = *self.metadata.offsets.get(group)?.get(topic)?.get(&queue)?;
            let (min, end) = self.bounds(topic, queue);
            Some(Cow::Owned(Popped::beginning_at(offset.clamp(min, end))))
        })
    }

    /// Takes out what a group has popped of a queue: it goes on at its offset.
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
            // A pop begins at the group's offset by itself.
            self.end_reset(&pop.group, &pop.topic, take.queue);
            self.change_popped(&pop.group, &pop.topic, take.queue, |popped| {
                popped.take(pop, take)
            })
            .unwrap_or_else(|| vec![None; take.offsets.len()])
        });
        CommandOutcome::Popped(given.collect())
    }

    /// Does `change` to each message of the receipts; it tells whether the receipt counted.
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
    /// What a pop may get of each of these queues. Those in which its group has no offset are left out.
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

    /// The first offset of a queue that no pop of the group has looked at; `None` where it has no offset.
    pub fn pop_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        Some(self.shared.read().popped(group, topic, queue)?.next)
    }

    /// How many messages a queue has from an offset on.
    pub fn messages_from(&self, topic: &str, queue: i32, from: i64) -> i64 {
        let state = self.shared.read();
        state
            .queue(topic, queue)
            .map_or(0, |queue| queue.count_from(from))
    }

    pub fn request_mode(&self, group: &str, topic: &str) -> Option<RequestMode> {
        let state = self.shared.read();
        state.metadata.request_modes.get(topic)?.get(group).copied()
    }
}
