//! Applies the deletions of format level 2.
//!
//! `Expire` deletes the messages of single queues, and `Free` deletes segments without a retained
//! message. The leader plans both from an earlier state, so apply checks each plan again, and
//! ignores what is outdated. The next plan starts from the state, so nothing has to be repeated.
//!
//! A group that an expiry passes continues at the new minimum, and so remains a reader. Only an
//! abandoned group keeps its offsets.
//!
//! An expiry deletes no POP message in flight. It evicts the message, and leaves the queue to a
//! later plan. The group already skips the covered messages, so it cannot postpone that plan again.

use std::sync::Arc;

use quorumlog_protocol::attributes::TopicLimits;
use quorumlog_protocol::names::dlq_owner;
use quorumlog_raft::Position;
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::queue::Queue;
use super::queue::losses::{Loss, RecordedLoss};
use super::{State, Topic};
use crate::format::command::{CommandOutcome, merge_topic_attributes};
use crate::format::expiry::{ExpiryCause, QueueStart, TopicExpiry};

/// A group with offsets in the topic of an expiry.
struct Subscriber {
    name: String,
    /// Whether the group exists. A deleted group can keep its offsets.
    exists: bool,
    /// Whether the group exists, and is not abandoned in the topic.
    is_reader: bool,
}

impl State {
    pub(super) fn expire(&mut self, topics: &[TopicExpiry]) -> CommandOutcome {
        topics.iter().for_each(|expiry| self.expire_topic(expiry));
        CommandOutcome::Done
    }

    fn expire_topic(&mut self, expiry: &TopicExpiry) {
        let is_planned = |topic: &&Topic| {
            let has_attributes = topic.config.attributes == expiry.attributes
                || sabotage::on(Sabotage::OutdatedLimitApplies);
            topic.incarnation == expiry.incarnation
                && (has_attributes || expiry.cause == ExpiryCause::Purge)
        };
        let Some(topic) = self.topics.by_name(&expiry.topic).filter(is_planned) else {
            return;
        };
        let deletes = expiry.queues.iter().any(|(id, start)| {
            let queue = topic.queues.get(id);
            queue.is_some_and(|queue| queue.min < start.offset)
        });
        let subscribers = match deletes {
            true => self.subscribers(topic),
            false => Vec::new(),
        };
        for &(id, start) in &expiry.queues {
            self.expire_queue(expiry, &subscribers, id, start);
        }
        for reader in subscribers.iter().filter(|group| group.is_reader) {
            self.raise_deleted_offsets(&reader.name, &expiry.topic);
        }
    }

    fn subscribers(&self, topic: &Topic) -> Vec<Subscriber> {
        let names = self.offset_groups.get(&topic.name).into_iter().flatten();
        let describe = |name: &String| {
            let exists = self.metadata.groups.contains_key(name);
            Subscriber {
                name: name.clone(),
                exists,
                is_reader: exists && !self.is_abandoned(name, topic),
            }
        };
        names.map(describe).collect()
    }

    /// This rule is part of the format, so it does not follow the policy in `read::unread`.
    fn is_abandoned(&self, group: &str, topic: &Topic) -> bool {
        let mut is_below_min = false;
        for (id, &offset) in self.offsets_in(group, &topic.name).into_iter().flatten() {
            match topic.queues.get(id) {
                Some(queue) if offset > queue.min => return false,
                Some(queue) => is_below_min |= topic.is_readable(*id) && queue.has_deleted(offset),
                None => {}
            }
        }
        is_below_min
    }

    /// Returns the first offset that a group has neither committed nor popped, if it has an offset.
    fn unread_in(&self, group: &str, topic: &str, id: i32) -> Option<i64> {
        let committed = *self.offsets_in(group, topic)?.get(&id)?;
        let popped = self.metadata.popped.get(group, topic, id);
        Some(popped.map_or(committed, |popped| popped.next(committed)))
    }

    fn count_in(&self, topic: &str, id: i32, from: i64, until: i64) -> i64 {
        let queue = self.queue(topic, id);
        queue.map_or(0, |queue| queue.count_in(from..until))
    }

    fn expire_queue(
        &mut self,
        expiry: &TopicExpiry,
        subscribers: &[Subscriber],
        id: i32,
        start: QueueStart,
    ) {
        let (topic, min) = (&*expiry.topic, start.offset);
        let is_current = |queue: &&Queue| (queue.min..=queue.next()).contains(&min);
        let Some(before) = self
            .queue(topic, id)
            .filter(is_current)
            .map(|queue| queue.min)
        else {
            return;
        };
        if before < min {
            if self.is_needed(expiry, subscribers, id, min)
                || self.evicts(expiry, subscribers, id, min)
            {
                return;
            }
            for group in subscribers.iter().filter(|group| group.exists) {
                self.pass(expiry, group, id, min);
            }
            self.expire_dead_letters(topic, id, min);
        }
        let queue = self.topics.by_name_mut(topic);
        if let Some(queue) = queue.and_then(|topic| topic.queues.get_mut(&id)) {
            queue.expire(start);
        }
    }

    /// Returns whether a message below `min` is pending, or is unread by a spared reader.
    fn is_needed(
        &self,
        expiry: &TopicExpiry,
        subscribers: &[Subscriber],
        id: i32,
        min: i64,
    ) -> bool {
        let topic = &*expiry.topic;
        let pending = self.pending_offsets(topic, id, 0, 1);
        let known = self.topics.by_name(topic);
        let spares = expiry.cause == ExpiryCause::Age
            && known.is_some_and(|topic| topic.is_readable(id))
            && !sabotage::on(Sabotage::LateReaderPassed);
        let lags = |group: &Subscriber| {
            let unread = self.unread_in(&group.name, topic, id);
            group.is_reader
                && unread.is_some_and(|unread| self.count_in(topic, id, unread, min) > 0)
                && expiry.released.binary_search(&group.name).is_err()
        };
        pending.first().is_some_and(|first| *first < min)
            || (spares && subscribers.iter().any(lags))
    }

    /// Evicts the messages in flight below `min`, and returns whether there are any. A purge ends
    /// their deliveries instead.
    fn evicts(
        &mut self,
        expiry: &TopicExpiry,
        subscribers: &[Subscriber],
        id: i32,
        min: i64,
    ) -> bool {
        let (topic, mut evicts) = (&*expiry.topic, false);
        for Subscriber { name, .. } in subscribers {
            let popped = self.metadata.popped.get(name, topic, id);
            let Some(popped) = popped.filter(|popped| popped.first() < Some(min)) else {
                continue;
            };
            if expiry.cause == ExpiryCause::Purge {
                let mut ended = popped.offsets();
                ended.retain(|offset| *offset < min);
                self.record_loss(expiry, name, ended.len() as i64);
                self.change_popped(name, topic, id, |popped, _| {
                    ended.iter().for_each(|offset| popped.remove(*offset));
                });
            } else {
                self.evict(name, topic, id, min);
                self.skip_to(expiry, name, id, min);
                evicts = true;
            }
        }
        evicts
    }

    /// Counts a group's unread messages below `min`, and moves a reader past them.
    fn pass(&mut self, expiry: &TopicExpiry, group: &Subscriber, id: i32, min: i64) {
        let (name, topic) = (&*group.name, &*expiry.topic);
        match self.unread_in(name, topic, id) {
            Some(_) if group.is_reader => self.skip_to(expiry, name, id, min),
            // The offsets still show these losses, so `recover_losses` finds them after a restart.
            unread => {
                let messages = self.count_in(topic, id, unread.unwrap_or(0), min);
                let loss = Loss::at(self.metadata.clock.log_time_ms, messages);
                self.losses.add(name, &topic.into(), loss);
            }
        }
    }

    fn skip_to(&mut self, expiry: &TopicExpiry, group: &str, id: i32, min: i64) {
        let topic = &*expiry.topic;
        let unread = self.unread_in(group, topic, id);
        let Some(unread) = unread.filter(|unread| *unread < min) else {
            return;
        };
        self.record_loss(expiry, group, self.count_in(topic, id, unread, min));
        self.change_popped(group, topic, id, |popped, next| {
            *next = min.max(*next);
            popped.skip_to(min);
        });
    }

    fn record_loss(&mut self, expiry: &TopicExpiry, group: &str, messages: i64) {
        if messages == 0 || sabotage::on(Sabotage::ExpiredUnreadUncounted) {
            return;
        }
        let now_ms = self.metadata.clock.log_time_ms;
        let topics = self.metadata.losses.entry(group.into()).or_default();
        let earlier = topics.get(&expiry.topic).map_or(0, |loss| loss.messages);
        let loss = RecordedLoss {
            messages: earlier.saturating_add(messages),
            latest_ms: now_ms,
            cause: expiry.cause,
        };
        topics.insert(expiry.topic.clone(), loss);
        self.losses.latest_ms = Some(now_ms);
    }

    fn expire_dead_letters(&mut self, topic: &str, id: i32, min: i64) {
        if let Some(group) = dlq_owner(topic) {
            let waiting = self.metadata.dead_letters.count(group);
            self.metadata.dead_letters.trim(topic, id, min);
            self.count_trimmed_dead_letters(vec![(group.into(), waiting)]);
        }
    }

    /// An offset from level 1 can be below the minimum of its queue. It would make a reader
    /// abandoned as soon as no other offset is above a minimum.
    fn raise_deleted_offsets(&mut self, group: &str, topic: &str) {
        let topics = self.metadata.offsets.get_mut(group);
        let offsets = topics.and_then(|topics| topics.get_mut(topic));
        let known = self.topics.by_name(topic);
        for (id, offset) in offsets.into_iter().flatten() {
            let queue = known.and_then(|topic| topic.queues.get(id));
            if let Some(queue) = queue.filter(|queue| queue.has_deleted(*offset)) {
                *offset = queue.min;
            }
        }
    }

    /// Returns a position that no retained message precedes, or `None` if there is no message.
    pub(crate) fn first_needed(&self) -> Option<Position> {
        let queues = self.topics.iter().flat_map(|topic| topic.queues.values());
        let retaining = queues.filter(|queue| queue.count_from(queue.min) > 0);
        retaining.map(|queue| queue.start().position).min()
    }

    pub(super) fn free(&mut self, position: Position) -> CommandOutcome {
        if self.first_needed().is_some_and(|first| first < position)
            && !sabotage::on(Sabotage::NeededSegmentFreed)
        {
            return CommandOutcome::Gone;
        }
        let trimmed = position.max(self.metadata.trimmed);
        self.metadata.trimmed = trimmed;
        // Apply would ignore that trim, and its queues would skip messages for ever.
        let deferred = &mut self.metadata.deferred_trim;
        deferred.take_if(|(at, _)| *at <= trimmed);
        Arc::make_mut(&mut self.sealed).retain(|sealed| sealed.end > trimmed);
        CommandOutcome::Done
    }

    /// Removes the limits that version 1.0.0 has stored without an effect. They would otherwise
    /// begin to delete messages with level 2.
    pub(super) fn remove_ineffective_limits(&mut self) {
        let removal = TopicLimits::KEYS.map(|key| format!("-{key}")).join(",");
        for topic in self.topics.iter_mut() {
            let attributes = &mut topic.config.attributes;
            if TopicLimits::of(attributes) != TopicLimits::default() {
                *attributes = merge_topic_attributes(attributes, &removal);
                self.changes.topics.add(topic.name.to_string());
                self.topics_version += 1;
            }
        }
    }
}
