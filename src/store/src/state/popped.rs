//! The messages that one consumer group has in flight in one queue, and the rules for the next pop.
//! This module does no I/O.
//!
//! An unordered pop advances the group's offset. Its messages stay in flight until they are
//! acknowledged, or until the leader requeues them after their invisible time.
//!
//! An orderly pop blocks its queue, and the group's offset stays at the first unacknowledged
//! message. When all invisible times have ended, the next pop reads again from that offset, as
//! RocketMQ's `ConsumerOrderInfoManager` arranges. An orderly message is requeued only if it is the
//! first one and its attempts are used up, or if it cannot be delivered from its queue again.

mod encoding;
pub mod groups;
pub(crate) mod requeued;
pub(crate) mod table;

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_runtime::sabotage::{self, Sabotage};
use serde::{Deserialize, Serialize};

use crate::format::pop::{EVICTED, Pop, PopSelection};

/// Maximum number of messages per pop.
pub const POP_MESSAGES_MAX: usize = 32;
/// Upper bound on the messages in flight of all groups. Each queue in which a group has messages in
/// flight counts as 16 more messages. One group alone can use two thirds of the bound.
pub const IN_FLIGHT_MAX: usize = 180_000;
/// Interval in ms at which a pop checks whether its group may have more messages in flight.
const ROOM_POLL_MS: i64 = 200;
/// Number of consecutive offsets that one [`Batch`] can cover.
const BATCH_SPAN: i64 = u32::BITS as i64;

/// The messages of one queue that are available to a pop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Available {
    /// The pop repeats an attempt that received the messages at these ascending offsets.
    Again(Vec<i64>),
    /// The pop may read the queue.
    From {
        /// The offset to read from.
        offset: i64,
        /// Maximum number of messages that the pop may take.
        count: usize,
    },
    /// Nothing is available before the given log time, unless a message arrives, is acknowledged or
    /// is requeued.
    NotBefore(i64),
}

impl Available {
    /// Returns whether a pop may take `selection` from a queue that ends at `end`.
    pub(crate) fn permits(&self, selection: &PopSelection, end: i64) -> bool {
        let offsets = &selection.offsets;
        match (self, &selection.scanned) {
            (Available::Again(again), None) => offsets.iter().all(|at| again.contains(at)),
            (Available::From { offset, count }, Some(scanned)) => {
                scanned.start == *offset
                    && (*offset..=end).contains(&scanned.end)
                    && offsets.len() <= POP_MESSAGES_MAX.min(*count)
                    && offsets.iter().all(|at| scanned.contains(at))
            }
            _ => false,
        }
    }
}

/// The current delivery of a message in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InFlight {
    /// The [`Pop::pop_ms`] of the delivery.
    pub pop_ms: i64,
    /// The end of the invisible time in log time, or [`EVICTED`].
    pub until_ms: i64,
    /// Number of failed deliveries from this queue. Only orderly pops raise it.
    pub retries: i32,
    /// If set, the delivery does not count as a failed attempt.
    pub suspended: bool,
    attempt: Option<u64>,
    /// See [`Pop::holder`]. It is removed when the client changes the invisible time.
    holder: Option<u64>,
}

impl InFlight {
    /// Returns the number of failed deliveries from this queue once this delivery has ended.
    pub fn next_retries(&self) -> i32 {
        self.retries.saturating_add((!self.suspended).into())
    }
}

/// Nearby messages that share a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Batch {
    /// Bit n denotes the message at the batch's first offset plus n. Bit 0 is always set.
    members: u32,
    delivery: InFlight,
}

impl Batch {
    fn offsets(self, first: i64) -> impl Iterator<Item = i64> {
        let bits = (0..BATCH_SPAN).filter(move |bit| self.members >> bit & 1 == 1);
        bits.map(move |bit| first + bit)
    }
}

/// The state of the orderly pop that blocks a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Orderly {
    /// The first offset that the pop has not examined.
    next: i64,
    /// The number of retries after which a message is requeued instead of redelivered.
    retries_max: i32,
}

/// The messages that a group has in flight in one queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Popped {
    /// The batches by their first offset. Each message is in one batch.
    batches: BTreeMap<i64, Batch>,
    /// The end of the invisible time and the first offset of each batch.
    by_time: BTreeSet<(i64, i64)>,
    /// The attempt and the first offset of each batch that has an attempt.
    by_attempt: BTreeSet<(u64, i64)>,
    len: usize,
    orderly: Option<Orderly>,
}

impl Popped {
    /// Returns the number of messages in flight.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn is_orderly(&self) -> bool {
        self.orderly.is_some()
    }

    /// Returns the offsets in flight, ascending.
    pub(crate) fn offsets(&self) -> Vec<i64> {
        let batches = self.batches.iter();
        let mut offsets = Vec::from_iter(batches.flat_map(|(first, batch)| batch.offsets(*first)));
        offsets.sort_unstable();
        offsets
    }

    /// Returns the lowest offset in flight.
    pub(crate) fn first(&self) -> Option<i64> {
        self.batches.keys().next().copied()
    }

    /// Iterates over the offsets of the batch that starts last.
    pub(crate) fn newest_batch(&self) -> impl Iterator<Item = i64> {
        let last = self.batches.last_key_value().into_iter();
        last.flat_map(|(first, batch)| batch.offsets(*first))
    }

    /// Returns the first offset that no pop has examined, given the group's offset.
    pub(crate) fn next(&self, committed: i64) -> i64 {
        self.orderly
            .map_or(committed, |pop| pop.next.max(committed))
    }

    /// Returns the group's offset, given the first offset that no pop has examined.
    pub(crate) fn committed(&self, next: i64) -> i64 {
        self.orderly.and(self.first()).unwrap_or(next)
    }

    /// Returns the delivery of the message at `offset`, if the message is in flight.
    pub(crate) fn get(&self, offset: i64) -> Option<InFlight> {
        Some(self.batch_of(offset)?.1.delivery)
    }

    /// Returns the ascending offsets of the invisible messages that an earlier pop with the same
    /// attempt received.
    pub(crate) fn repeated(&self, pop: &Pop) -> Vec<i64> {
        let same_kind = pop.orderly.is_some() == self.orderly.is_some();
        let Some(attempt) = pop.attempt.filter(|_| same_kind) else {
            return Vec::new();
        };
        // An orderly batch is repeated as a whole, or a message could overtake its predecessor.
        let whole = self.orderly.and(self.by_time.last()).map(|(ms, _)| *ms);
        let keys = (attempt, i64::MIN)..=(attempt, i64::MAX);
        let batches = self.by_attempt.range(keys);
        let batches = batches.map(|(_, first)| (*first, self.batches[first]));
        let offsets = batches
            .filter(|(_, batch)| whole.unwrap_or(batch.delivery.until_ms) >= pop.now_ms)
            .flat_map(|(first, batch)| batch.offsets(first));
        let mut offsets: Vec<i64> = offsets.take(POP_MESSAGES_MAX).collect();
        offsets.sort_unstable();
        offsets
    }

    /// Returns the messages available to a pop that repeats no attempt. `next..end` are the offsets
    /// that no pop has examined. Without `has_room`, the number of messages in flight cannot grow.
    pub(crate) fn available(&self, pop: &Pop, next: i64, end: i64, has_room: bool) -> Available {
        let from = |offset: i64, max: usize| Available::From {
            offset,
            count: max.min(usize::try_from(end - offset).unwrap_or(0)),
        };
        match (pop.orderly.and(self.first()), self.by_time.last()) {
            (Some(first), Some(&(last_ms, _))) => {
                if self.orderly.is_none() || !self.due(pop.now_ms, true, 1).is_empty() {
                    Available::NotBefore(i64::MAX)
                } else if last_ms >= pop.now_ms {
                    Available::NotBefore(last_ms.saturating_add(1))
                } else {
                    from(first, if has_room { usize::MAX } else { self.len })
                }
            }
            _ if next >= end => Available::NotBefore(i64::MAX),
            _ if has_room => from(next, usize::MAX),
            _ => Available::NotBefore(pop.now_ms.saturating_add(ROOM_POLL_MS)),
        }
    }

    /// Makes the messages of a permitted selection invisible, and returns their retry counts.
    pub(crate) fn take(&mut self, pop: &Pop, selection: &PopSelection) -> Vec<i32> {
        let retries_of = |&offset: &i64| match (self.get(offset), &selection.scanned) {
            (Some(before), Some(_)) => before.next_retries(),
            (Some(before), None) => before.retries,
            (None, _) => 0,
        };
        let retries: Vec<i32> = selection.offsets.iter().map(retries_of).collect();
        if let Some(scanned) = &selection.scanned {
            let next = scanned.end;
            if pop.orderly.is_some() {
                *self = Popped::default();
            }
            self.orderly = pop.orderly.map(|retries_max| Orderly { next, retries_max });
        }
        for (&offset, &retries) in selection.offsets.iter().zip(&retries) {
            let delivery = InFlight {
                pop_ms: pop.pop_ms,
                until_ms: pop.now_ms.saturating_add(pop.invisible_ms),
                retries,
                suspended: false,
                attempt: pop.attempt,
                holder: pop.holder,
            };
            self.put(offset, delivery);
        }
        retries
    }

    /// Acknowledges a message, even after its invisible time has ended. Returns `false` if the
    /// message is in flight with another receipt. A repeated acknowledgement succeeds.
    pub(crate) fn acknowledge(&mut self, offset: i64, pop_ms: i64) -> bool {
        let is_valid = self.get(offset).is_none_or(|held| held.pop_ms == pop_ms);
        if is_valid {
            self.remove(offset);
        }
        is_valid
    }

    /// Changes the end of a message's invisible time. Its receipt stays valid. Returns `false` if
    /// the message is not in flight with this receipt, or is evicted.
    pub(crate) fn hide_until(
        &mut self,
        offset: i64,
        pop_ms: i64,
        until_ms: i64,
        suspended: bool,
    ) -> bool {
        let is_valid = |held: &InFlight| held.pop_ms == pop_ms && held.until_ms != EVICTED;
        let Some(mut delivery) = self.get(offset).filter(is_valid) else {
            return false;
        };
        // Fault injection: skipping this step can make the message visible early.
        if !sabotage::on(Sabotage::InvisibleTimeKept) {
            (delivery.until_ms, delivery.suspended) = (until_ms, suspended);
        }
        // The client has received the message, so a repeated attempt must not cut the time short.
        delivery.attempt = delivery.attempt.filter(|_| self.is_orderly());
        delivery.holder = None;
        self.put(offset, delivery);
        true
    }

    /// Extends the invisible time of a message that has a holder. Returns `false` if the message is
    /// not in flight with this receipt, has no holder, or is evicted.
    pub(crate) fn renew(&mut self, offset: i64, pop_ms: i64, until_ms: i64) -> bool {
        let is_held = |held: &InFlight| {
            held.pop_ms == pop_ms && held.holder.is_some() && held.until_ms != EVICTED
        };
        let Some(mut delivery) = self.get(offset).filter(is_held) else {
            return false;
        };
        delivery.until_ms = until_ms;
        self.put(offset, delivery);
        true
    }

    /// Ends the invisible time of a holder's messages at `until_ms`, unless it ends earlier.
    pub(crate) fn release(&mut self, holder: u64, until_ms: i64, suspend: bool) {
        let held = self
            .batches
            .iter()
            .filter(|(_, batch)| batch.delivery.holder == Some(holder));
        for (first, mut batch) in Vec::from_iter(held.map(|(first, batch)| (*first, *batch))) {
            self.remove_batch(first);
            batch.delivery.until_ms = batch.delivery.until_ms.min(until_ms);
            batch.delivery.suspended |= suspend;
            batch.delivery.holder = None;
            self.insert_batch(first, batch);
        }
    }

    /// Iterates over the holders of the messages, with repetitions.
    pub(crate) fn holders(&self) -> impl Iterator<Item = u64> {
        self.batches
            .values()
            .filter_map(|batch| batch.delivery.holder)
    }

    /// Returns up to `limit` messages that must be requeued at log time `now_ms`, by ascending
    /// offset. `is_readable` states whether pops still read the queue.
    pub(crate) fn due(&self, now_ms: i64, is_readable: bool, limit: usize) -> Vec<(i64, InFlight)> {
        if let Some((orderly, first)) = self.orderly.zip(self.first()) {
            let has_ended = self.by_time.last().is_some_and(|(ms, _)| *ms < now_ms);
            let head = self.batches[&first].delivery;
            // A batch that cannot be read again leaves as a whole, which keeps its order.
            if head.until_ms == EVICTED || (has_ended && !is_readable) {
                let all = self.offsets().into_iter().take(limit);
                return all
                    .filter_map(|offset| Some((offset, self.get(offset)?)))
                    .collect();
            }
            // The messages behind the first one may not have been tried.
            let is_exhausted = !head.suspended && head.retries >= orderly.retries_max;
            return Vec::from_iter(
                (is_exhausted && head.until_ms < now_ms).then_some((first, head)),
            );
        }
        let ended = self.by_time.range(..(now_ms, i64::MIN));
        let messages = ended
            .map(|(_, first)| (*first, self.batches[first]))
            .flat_map(|(first, batch)| batch.offsets(first).map(move |at| (at, batch.delivery)));
        let mut due: Vec<_> = messages.take(limit).collect();
        due.sort_unstable_by_key(|(offset, _)| *offset);
        due
    }

    /// Returns the offsets from `from` on of the first unordered batch whose invisible time has
    /// ended at log time `now_ms`, with their delivery. Evicted batches are omitted.
    pub(crate) fn expired_from(&self, from: i64, now_ms: i64) -> Option<(Vec<i64>, InFlight)> {
        let batches = self.batches.range(from.saturating_sub(BATCH_SPAN)..);
        batches
            .take_while(|_| !self.is_orderly())
            .filter(|(_, batch)| (EVICTED + 1..now_ms).contains(&batch.delivery.until_ms))
            .find_map(|(first, batch)| {
                let offsets: Vec<_> = batch.offsets(*first).filter(|at| *at >= from).collect();
                (!offsets.is_empty()).then_some((offsets, batch.delivery))
            })
    }

    /// Makes the batches with a message below `min` due, because retention needs their segments.
    /// An orderly batch is evicted as a whole, which keeps its order. A delivery that is cut short
    /// does not count as a failed attempt.
    pub(crate) fn evict_below(&mut self, min: i64, now_ms: i64) {
        let is_whole = self.orderly.is_some() && self.first().is_some_and(|first| first < min);
        let end = if is_whole { i64::MAX } else { min };
        for (first, mut batch) in Vec::from_iter(self.batches.range(..end).map(|(k, v)| (*k, *v))) {
            self.remove_batch(first);
            batch.delivery.suspended |= batch.delivery.until_ms >= now_ms;
            batch.delivery.until_ms = EVICTED;
            self.insert_batch(first, batch);
        }
    }

    /// Adds the unread messages at the ascending `offsets` to an evicted orderly batch.
    pub(crate) fn evict_waiting(&mut self, offsets: &[i64]) {
        let delivery = InFlight {
            pop_ms: 0,
            until_ms: EVICTED,
            retries: 0,
            suspended: true,
            attempt: None,
            holder: None,
        };
        offsets
            .iter()
            .for_each(|offset| self.put(*offset, delivery));
        if let Some((orderly, last)) = self.orderly.as_mut().zip(offsets.last()) {
            orderly.next = last + 1;
        }
    }

    /// Lets the pop after an orderly batch start at `offset` at the earliest.
    pub(crate) fn skip_to(&mut self, offset: i64) {
        if let Some(orderly) = &mut self.orderly {
            orderly.next = orderly.next.max(offset);
        }
    }

    /// Gives the rest of an orderly batch new attempts, after its first message was dead-lettered.
    pub(crate) fn restart_orderly_attempts(&mut self) {
        if self.is_orderly() {
            for Batch { delivery, .. } in self.batches.values_mut() {
                (delivery.retries, delivery.suspended) = (0, true);
            }
        }
    }

    /// Cancels the deliveries that the group's new `offset` supersedes: those of an orderly pop,
    /// and the deliveries that the group will read again.
    pub(crate) fn move_offset(&mut self, offset: i64) {
        self.cancel_orderly();
        let batches = self.batches.range(offset.saturating_sub(BATCH_SPAN)..);
        let messages = batches.flat_map(|(first, batch)| batch.offsets(*first));
        for again in Vec::from_iter(messages.filter(|at| *at >= offset)) {
            self.remove(again);
        }
    }

    /// Cancels an orderly pop. The group's offset still precedes its unacknowledged messages.
    pub(crate) fn cancel_orderly(&mut self) {
        if self.orderly.is_some() {
            *self = Popped::default();
        }
    }

    /// Ends the delivery of a message, if the message is in flight.
    pub(crate) fn remove(&mut self, offset: i64) {
        let Some((first, batch)) = self.batch_of(offset) else {
            return;
        };
        self.remove_batch(first);
        let rest = batch.members & !(1 << (offset - first));
        if rest != 0 {
            let skipped = rest.trailing_zeros();
            let members = rest >> skipped;
            self.insert_batch(first + i64::from(skipped), Batch { members, ..batch });
        }
    }

    /// Sets the delivery of a message. The message joins a preceding batch if it can.
    fn put(&mut self, offset: i64, delivery: InFlight) {
        self.remove(offset);
        let same = self
            .near(offset)
            .find(|(_, batch)| batch.delivery == delivery);
        let (first, before) = same.map_or((offset, 0), |(first, batch)| (first, batch.members));
        self.remove_batch(first);
        let members = before | 1 << (offset - first);
        self.insert_batch(first, Batch { members, delivery });
    }

    /// Iterates over the batches whose span covers `offset`, the nearest first.
    fn near(&self, offset: i64) -> impl Iterator<Item = (i64, Batch)> {
        let firsts = offset.saturating_sub(BATCH_SPAN - 1)..=offset;
        let batches = self.batches.range(firsts).rev();
        batches.map(|(first, batch)| (*first, *batch))
    }

    fn batch_of(&self, offset: i64) -> Option<(i64, Batch)> {
        self.near(offset)
            .find(|(first, batch)| batch.members >> (offset - first) & 1 == 1)
    }

    fn insert_batch(&mut self, first: i64, batch: Batch) {
        self.len += batch.members.count_ones() as usize;
        self.by_time.insert((batch.delivery.until_ms, first));
        if let Some(attempt) = batch.delivery.attempt {
            self.by_attempt.insert((attempt, first));
        }
        self.batches.insert(first, batch);
    }

    fn remove_batch(&mut self, first: i64) {
        let Some(batch) = self.batches.remove(&first) else {
            return;
        };
        self.len -= batch.members.count_ones() as usize;
        self.by_time.remove(&(batch.delivery.until_ms, first));
        if let Some(attempt) = batch.delivery.attempt {
            self.by_attempt.remove(&(attempt, first));
        }
    }
}

#[cfg(test)]
mod tests;
