//! Queries about POP consumption: available messages, and messages that must be requeued.

use std::collections::BTreeSet;
use std::ops::Range;

use quorumlog_protocol::names::{pop_retry_topic, retry_topic};

use crate::Store;
use crate::format::command::{Command, RequestMode};
use crate::format::pop::{Pop, PopQueue};
use crate::state::popped::groups::Consumption;
use crate::state::popped::{Available, InFlight};

/// The messages of one queue that the leader must requeue for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueRetries {
    /// Consumer group.
    pub group: String,
    /// The topic that stores the messages.
    pub topic: String,
    /// Queue id.
    pub queue: i32,
    /// The ascending offsets, each with the delivery that has ended. There is no delivery if the
    /// message waits in a retry queue of the way in which the group no longer consumes.
    pub messages: Vec<(i64, Option<InFlight>)>,
}

impl Store {
    /// Returns the messages available to a pop in each of its queues. Queues in which the group has
    /// no offset are omitted. A pop that repeats an attempt gets only the messages of that attempt.
    pub fn available(&self, pop: &Pop) -> Vec<(PopQueue, Available)> {
        self.shared.read().available(pop)
    }

    /// Returns the first offset that no pop of the group has examined, or `None` if the group has
    /// no offset in the queue.
    pub fn pop_offset(&self, group: &str, topic: &str, queue: i32) -> Option<i64> {
        self.shared.read().pop_offset(group, topic, queue)
    }

    /// Returns the way in which a group last consumed a topic, or `None` if it never popped it.
    pub fn consumption(&self, group: &str, topic: &str) -> Option<Consumption> {
        let pop_groups = &self.shared.read().metadata.pop_groups;
        pop_groups.consumption(group, topic)
    }

    /// Returns whether a group has popped a topic, and has not switched to pull since.
    pub fn is_popping(&self, group: &str, topic: &str) -> bool {
        self.consumption(group, topic) == Some(Consumption::Pop)
    }

    /// Returns whether a group's retries of a popped topic go to its ordinary retry topic.
    pub fn pulls_retries(&self, group: &str, topic: &str) -> bool {
        self.consumption(group, topic) == Some(Consumption::PullWithRetries)
    }

    /// Returns whether a pull must be recorded with [`Command::SwitchToPull`].
    pub fn is_switch_to_pull(&self, group: &str, topic: &str) -> bool {
        let pop_groups = &self.shared.read().metadata.pop_groups;
        pop_groups.is_changed_by_pull(group, topic)
    }

    /// Returns whether any group has a popped message in flight.
    pub fn has_in_flight(&self) -> bool {
        self.shared.read().metadata.popped.iter().next().is_some()
    }

    /// Returns the number of requeued deliveries that the state remembers, at most 4,096.
    pub fn remembered_requeues(&self) -> usize {
        self.shared.read().metadata.requeued.len()
    }

    /// Returns the delivery of a message, if the message is in flight.
    pub fn in_flight(&self, group: &str, topic: &str, queue: i32, offset: i64) -> Option<InFlight> {
        let popped = &self.shared.read().metadata.popped;
        popped.get(group, topic, queue)?.get(offset)
    }

    /// Returns whether the group's messages in flight in a queue belong to an orderly pop.
    pub fn is_popped_in_order(&self, group: &str, topic: &str, queue: i32) -> bool {
        let popped = &self.shared.read().metadata.popped;
        let own = popped.get(group, topic, queue);
        own.is_some_and(|own| own.is_orderly())
    }

    /// Returns the ascending offsets from `from` on of up to 32 messages that share an unordered
    /// delivery, and that delivery. Its invisible time has ended, and its receipt is still valid.
    pub fn expired_in_flight(
        &self,
        pop: &Pop,
        queue: PopQueue,
        from: i64,
    ) -> Option<(Vec<i64>, InFlight)> {
        let (topic, queue) = pop.locate(queue);
        let popped = &self.shared.read().metadata.popped;
        let own = popped.get(&pop.group, &topic, queue)?;
        own.expired_from(from, pop.now_ms)
    }

    /// Returns the group and the [`Pop::holder`] of all clients that hold messages. The cost is
    /// proportional to the number of batches in flight.
    pub fn holders(&self) -> BTreeSet<(String, u64)> {
        let state = self.shared.read();
        let mut all = BTreeSet::new();
        for (group, _, _, popped) in state.metadata.popped.iter() {
            all.extend(popped.holders().map(|holder| (group, holder)));
        }
        all.into_iter()
            .map(|(group, holder)| (group.to_string(), holder))
            .collect()
    }

    /// Returns whether a client holds messages of `group`.
    pub fn is_holder(&self, group: &str, holder: u64) -> bool {
        let state = self.shared.read();
        let mut own = state.metadata.popped.iter().filter(|row| row.0 == group);
        own.any(|(.., popped)| popped.holders().any(|other| other == holder))
    }

    /// Returns the messages that must be requeued at log time `now_ms`, at most `limit` of each
    /// queue. The cost is proportional to the number of queues with messages in flight.
    pub fn due_retries(&self, now_ms: i64, limit: usize) -> Vec<DueRetries> {
        let (state, mut all) = (self.shared.read(), Vec::new());
        let mut add = |group: &str, topic: &str, queue: i32, messages: Vec<_>| {
            if !messages.is_empty() {
                all.push(DueRetries {
                    group: group.to_string(),
                    topic: topic.to_string(),
                    queue,
                    messages,
                });
            }
        };
        for (group, topic, queue, popped) in state.metadata.popped.iter() {
            let known = state.topics.by_name(topic);
            let is_readable = known.is_some_and(|topic| (queue as u32) < topic.config.read_queues);
            let due = popped.due(now_ms, is_readable, limit).into_iter();
            let due = due.map(|(offset, delivery)| (offset, Some(delivery)));
            add(group, topic, queue, due.collect());
        }
        for (group, topic) in state.metadata.pop_groups.pulling_retries() {
            let retry = pop_retry_topic(group, topic);
            let first = state.next_retry(group, &retry);
            let offsets = state.offsets_from(&retry, 0, first).take(limit);
            add(
                group,
                &retry,
                0,
                offsets.map(|offset| (offset, None)).collect(),
            );
        }
        all
    }

    /// Returns the first `limit` unread messages in each queue of `%RETRY%group`, for each group
    /// that pops a topic. The cost is proportional to the number of such queues.
    pub fn unread_pull_retries(&self, limit: usize) -> Vec<DueRetries> {
        let (state, mut all) = (self.shared.read(), Vec::new());
        for group in state.metadata.pop_groups.popping() {
            let topic = retry_topic(group);
            let stored = state.topics.by_name(&topic);
            for (&id, queue) in stored.into_iter().flat_map(|topic| &topic.queues) {
                let first = state.pop_offset(group, &topic, id).unwrap_or(queue.min);
                let offsets = state.offsets_from(&topic, id, Some(first)).take(limit);
                let messages: Vec<_> = offsets.map(|offset| (offset, None)).collect();
                if !messages.is_empty() {
                    all.push(DueRetries {
                        group: group.to_string(),
                        topic: topic.clone(),
                        queue: id,
                        messages,
                    });
                }
            }
        }
        all
    }

    /// Returns the trim that apply has deferred until its messages in flight are requeued, if any.
    pub fn deferred_trim(&self) -> Option<Command> {
        let (position, mins) = self.shared.read().metadata.deferred_trim.clone()?;
        Some(Command::Trim { position, mins })
    }

    /// Returns the groups whose pops return nothing because they have too many messages in flight.
    pub fn groups_at_in_flight_limit(&self) -> Vec<String> {
        let state = self.shared.read();
        let groups = state.metadata.popped.full_groups();
        groups.map(str::to_string).collect()
    }

    /// Returns the number of messages in a queue at or after offset `from`.
    pub fn messages_from(&self, topic: &str, queue: i32, from: i64) -> i64 {
        let state = self.shared.read();
        state
            .queue(topic, queue)
            .map_or(0, |queue| queue.count_from(from))
    }

    /// Returns the number of messages in a range of offsets. The difference between two results of
    /// [`Store::messages_from`] is wrong if the queue grows in between.
    pub fn messages_in(&self, topic: &str, queue: i32, offsets: Range<i64>) -> i64 {
        let state = self.shared.read();
        state
            .queue(topic, queue)
            .map_or(0, |queue| queue.count_in(offsets))
    }

    /// Returns the request mode (pull or POP) that was set for a group and topic, if any.
    pub fn request_mode(&self, group: &str, topic: &str) -> Option<RequestMode> {
        let state = self.shared.read();
        state.metadata.request_modes.get(topic)?.get(group).copied()
    }
}
