//! POP state of one consumer group in one queue: the unacknowledged messages, and the rules for the
//! next pop. This module does no I/O.
//!
//! A message whose invisible time has ended is redelivered from its original queue. It is not
//! copied to a retry topic.

use crate::store::format::pop::{Pop, PopSelection};
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A queue delivers no new messages to a group that has this many unacknowledged messages in it.
pub const UNACKNOWLEDGED_MAX: usize = 10_000;
/// Maximum number of messages per pop.
pub const POP_MESSAGES_MAX: usize = 32;

/// The messages of one queue that are available to a pop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Available {
    /// Previously popped messages are due for redelivery. The offsets are ascending.
    Again(Vec<i64>),
    /// Messages that were never popped are available.
    New {
        /// Offset of the first new message.
        from: i64,
        /// Maximum number of new messages that the pop may take.
        count: usize,
    },
    /// Nothing is available before the given log time (Unix milliseconds), unless a message arrives
    /// or is acknowledged.
    NotBefore(i64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Unacknowledged {
    /// Log time of the message's latest delivery, in Unix milliseconds. A receipt with an older
    /// time belongs to an earlier delivery.
    pop_ms: i64,
    invisible_until_ms: i64,
    /// Number of earlier deliveries that count as retries.
    retries: i32,
    /// If set, the current delivery does not count as a retry.
    suspended: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Popped {
    /// The first offset that no pop has examined.
    pub next: i64,
    messages: BTreeMap<i64, Unacknowledged>,
    /// The end of the invisible time and the offset of each entry in `messages`.
    by_time: BTreeSet<(i64, i64)>,
    /// Whether the last pop was orderly.
    orderly: bool,
    /// The client's `attemptId` of the last pop.
    attempt: Option<String>,
    /// Whether the last pop was a redelivery. New messages and redeliveries alternate, so that a
    /// message that always fails does not block the queue.
    last_was_redelivery: bool,
}

impl Popped {
    pub(crate) fn beginning_at(next: i64) -> Popped {
        Popped {
            next,
            ..Popped::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the group's committed offset. All messages before it are acknowledged.
    pub(crate) fn committed(&self) -> i64 {
        self.messages.keys().next().copied().unwrap_or(self.next)
    }

    /// Returns the messages available to `pop`. `end` is the queue's next offset.
    pub(crate) fn available(&self, pop: &Pop, end: i64) -> Available {
        if let Some(&(last_ms, _)) = self.by_time.last().filter(|_| pop.orderly) {
            return if last_ms < pop.pop_ms || self.is_repeated(pop) {
                Available::Again(
                    self.messages
                        .keys()
                        .take(POP_MESSAGES_MAX)
                        .copied()
                        .collect(),
                )
            } else {
                Available::NotBefore(last_ms + 1)
            };
        }
        let room = UNACKNOWLEDGED_MAX.saturating_sub(self.messages.len());
        let count = room.min(usize::try_from(end - self.next).unwrap_or(0));
        let visible = self
            .by_time
            .range(..(pop.pop_ms, i64::MIN))
            .take(POP_MESSAGES_MAX);
        let mut again: Vec<i64> = visible.map(|(_, offset)| *offset).collect();
        again.sort_unstable();
        if count > 0 && (again.is_empty() || self.last_was_redelivery) {
            return Available::New {
                from: self.next,
                count,
            };
        }
        if again.is_empty() {
            Available::NotBefore(self.by_time.first().map_or(i64::MAX, |(ms, _)| ms + 1))
        } else {
            Available::Again(again)
        }
    }

    fn is_repeated(&self, pop: &Pop) -> bool {
        pop.orderly && pop.attempt.is_some() && pop.attempt == self.attempt
    }

    /// Makes the selected messages invisible. Returns the retry count of each message, or `None`
    /// for a message that is no longer available.
    pub(crate) fn take(&mut self, pop: &Pop, take: &PopSelection) -> Vec<Option<i32>> {
        let is_repeated = self.is_repeated(pop);
        let is_stale = match take.new {
            Some((from, _)) => from != self.next || (pop.orderly && !self.is_empty()),
            None => pop.orderly && !matches!(self.available(pop, self.next), Available::Again(_)),
        };
        if is_stale {
            return vec![None; take.offsets.len()];
        }
        self.next = take.new.map_or(self.next, |(_, next)| next);
        self.last_was_redelivery = take.new.is_none();
        self.orderly = pop.orderly;
        self.attempt.clone_from(&pop.attempt);
        let give = |&offset: &i64| {
            let (pop_ms, retries) = match self.messages.get(&offset) {
                None if take.new.is_some() => (pop.pop_ms, 0),
                Some(before) if before.invisible_until_ms < pop.pop_ms => (
                    pop.pop_ms,
                    before.retries.saturating_add((!before.suspended).into()),
                ),
                Some(before) if is_repeated => (before.pop_ms, before.retries),
                _ => return None,
            };
            let invisible_until_ms = pop.pop_ms + pop.invisible_ms;
            self.put(
                offset,
                Unacknowledged {
                    pop_ms,
                    invisible_until_ms,
                    retries,
                    suspended: false,
                },
            );
            Some(retries)
        };
        take.offsets.iter().map(give).collect()
    }

    /// Acknowledges a message, even after its invisible time has ended.
    ///
    /// Returns `false` if the message was never popped. In an orderly queue, a receipt of an
    /// earlier delivery also returns `false`, because the next message would overtake the current
    /// delivery.
    pub(crate) fn acknowledge(&mut self, offset: i64, pop_ms: i64) -> bool {
        let message = self.messages.get(&offset);
        if offset >= self.next
            || (self.orderly && message.is_some_and(|message| pop_ms < message.pop_ms))
        {
            return false;
        }
        self.remove(offset);
        true
    }

    /// Changes the end of a message's invisible time. Returns `false` if the message was
    /// acknowledged or popped again.
    pub(crate) fn hide_until(
        &mut self,
        offset: i64,
        pop_ms: i64,
        until_ms: i64,
        suspended: bool,
    ) -> bool {
        let Some(&message) = self
            .messages
            .get(&offset)
            .filter(|message| message.pop_ms <= pop_ms)
        else {
            return false;
        };
        self.put(
            offset,
            Unacknowledged {
                invisible_until_ms: until_ms,
                suspended,
                ..message
            },
        );
        true
    }

    /// Drops the messages below `min`, which retention has deleted.
    pub(crate) fn trim(&mut self, min: i64) {
        self.next = self.next.max(min);
        while self.committed() < min {
            self.remove(self.committed());
        }
    }

    fn put(&mut self, offset: i64, message: Unacknowledged) {
        self.remove(offset);
        self.by_time.insert((message.invisible_until_ms, offset));
        self.messages.insert(offset, message);
    }

    fn remove(&mut self, offset: i64) {
        if let Some(message) = self.messages.remove(&offset) {
            self.by_time.remove(&(message.invisible_until_ms, offset));
        }
    }
}

#[cfg(test)]
mod tests;
