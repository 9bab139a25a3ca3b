//! Tracks delayed messages (`ScheduleMessageService`) and timer messages (`TimerMessageStore`).
//!
//! A delivered copy ends one message with the same identity. A distant timer is appended again from
//! time to time with a higher `TIMER_ROLL_TIMES`, and the newest copy replaces the older copy.

use std::collections::{BTreeMap, BTreeSet};

use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names::TIMER_TOPIC;

use super::identity::{digest, identity};
use crate::import::source::consume_queue::Place;

/// The coarsest precision of RocketMQ's timer wheel, in milliseconds.
const PRECISION_MAX_MS: i64 = 1000;
/// The longest plausible delay of a level, in milliseconds.
const DELAY_MAX_MS: i64 = 1000 * 86_400_000;

/// A delayed or timer message without a delivered copy.
#[derive(Clone, Copy, Debug)]
pub(in crate::import) struct Undelivered {
    rolls: u32,
    /// The delay that the message's level had in RocketMQ, in milliseconds, if it is known.
    pub delay_ms: Option<i64>,
}

#[derive(Default)]
pub(in crate::import) struct Scheduled {
    /// The messages by identity and position.
    undelivered: BTreeMap<(u128, u64), Undelivered>,
    /// The digests of the wheel slot and the key that each recall names.
    recalls: BTreeSet<u128>,
}

/// Returns the time of a timer's slot in RocketMQ's wheel. It precedes the due time.
pub(super) fn slot_ms(record: &Record<'_>) -> Option<i64> {
    record.properties().number(property::TIMER_OUT_MS)
}

/// Returns the requested due time of a timer, or the earliest time that cannot be before it.
pub(in crate::import) fn due_ms(record: &Record<'_>) -> i64 {
    let slot_ms = slot_ms(record).unwrap_or(0);
    let latest_ms = slot_ms.saturating_add(PRECISION_MAX_MS);
    let requested = record.properties().number(property::TIMER_DELIVER_MS);
    let requested = requested.filter(|ms| (slot_ms..=latest_ms).contains(ms));
    requested.unwrap_or(latest_ms)
}

impl Scheduled {
    /// Processes a record of the schedule topic or the timer topic.
    pub(super) fn observe_pending(&mut self, record: &Record<'_>, place: Place) {
        let properties = record.properties();
        let slot_ms = slot_ms(record).filter(|_| record.topic() == TIMER_TOPIC);
        if let Some((slot_ms, key)) = slot_ms.zip(properties.value(property::TIMER_DEL_UNIQKEY)) {
            self.recalls.insert(digest((slot_ms, key)));
            return;
        }
        let queue: i32 = properties.number(property::REAL_QID).unwrap_or(0);
        let id = identity(record, (record.real_topic(), queue, slot_ms));
        let rolls = slot_ms.and(properties.number("TIMER_ROLL_TIMES"));
        let rolls = rolls.unwrap_or(0);
        self.remove_one(id, |older| older.rolls < rolls);
        let delay_ms = place.tag.map(|due| due.saturating_sub(record.store_ms()));
        let message = Undelivered {
            rolls,
            delay_ms: delay_ms.filter(|ms| (0..=DELAY_MAX_MS).contains(ms)),
        };
        let position = record.physical_offset() as u64;
        self.undelivered.insert((id, position), message);
    }

    /// Processes a record of an ordinary topic, which may be a delivered copy.
    pub(super) fn observe_delivery(&mut self, record: &Record<'_>) {
        if self.undelivered.is_empty() {
            return;
        }
        let (topic, queue, properties) = (record.topic(), record.queue_id(), record.properties());
        if properties.value("TIMER_DEQUEUE_MS").is_some() {
            self.remove_one(identity(record, (topic, queue, slot_ms(record))), |_| true);
        }
        if properties.value(property::REAL_TOPIC) == Some(topic) {
            self.remove_one(identity(record, (topic, queue, None::<i64>)), |_| true);
        }
    }

    fn remove_one(&mut self, id: u128, selects: impl Fn(&Undelivered) -> bool) {
        let mut same = self.undelivered.range((id, 0)..=(id, u64::MAX));
        if let Some((&key, _)) = same.find(|(_, message)| selects(message)) {
            self.undelivered.remove(&key);
        }
    }

    /// Removes and returns the pending messages, by ascending position. They include the timers
    /// for which [`Scheduled::is_recalled`] holds.
    pub fn take(&mut self) -> Vec<(u64, Undelivered)> {
        let all = std::mem::take(&mut self.undelivered).into_iter();
        let mut pending = Vec::from_iter(all.map(|((_, position), message)| (position, message)));
        pending.sort_unstable_by_key(|(position, _)| *position);
        pending
    }

    /// Returns whether a recall names this record. RocketMQ 5.3 puts the topic before the key.
    pub fn is_recalled(&self, record: &Record<'_>) -> bool {
        let slot_ms = slot_ms(record).filter(|_| record.topic() == TIMER_TOPIC);
        let Some((slot_ms, key)) = slot_ms.zip(record.properties().hot().unique_key) else {
            return false;
        };
        let keys = [key, &format!("{}+{key}", record.real_topic())];
        keys.iter()
            .any(|key| self.recalls.contains(&digest((slot_ms, *key))))
    }
}
