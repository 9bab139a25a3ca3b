//! Identifies a delayed, timer or half message in its system topic.

use std::ops::Range;

use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC,
    TRANSACTION_HALF_TOPIC,
};

/// Returns the destination topic of a record, if it is an abandoned transaction or its letter.
pub fn abandoned_destination<'a>(record: &Record<'a>) -> Option<&'a str> {
    let properties = record.properties();
    let is_abandoned = match record.topic() {
        TRANSACTION_GIVEN_UP_TOPIC => true,
        // A client that consumes under the group's name leaves ordinary letters.
        TRANSACTION_DLQ_TOPIC => properties.value(property::RETRY_TOPIC).is_none(),
        _ => false,
    };
    is_abandoned.then(|| properties.value(property::REAL_TOPIC))?
}

/// Identifies a current or former pending message by its queue offset in its system topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingMessage {
    /// A message with a delay level.
    Delayed {
        /// Delay level, starting at 1.
        level: u32,
        /// Queue offset in the level's queue.
        offset: i64,
    },
    /// A timer message.
    Timer(i64),
    /// The half message of a transaction.
    Half(i64),
}

impl PendingMessage {
    /// Returns the system topic that stores the message.
    pub fn topic(self) -> &'static str {
        match self {
            PendingMessage::Delayed { .. } => SCHEDULE_TOPIC,
            PendingMessage::Timer(_) => TIMER_TOPIC,
            PendingMessage::Half(_) => TRANSACTION_HALF_TOPIC,
        }
    }

    /// Identifies the pending message in a record whose queue offset has been filled in. Returns
    /// `None` if the record is in an ordinary topic.
    pub fn of(record: &Record<'_>) -> Option<PendingMessage> {
        let offset = record.queue_offset();
        match record.topic() {
            SCHEDULE_TOPIC => Some(PendingMessage::Delayed {
                level: record.queue_id() as u32 + 1,
                offset,
            }),
            TIMER_TOPIC => Some(PendingMessage::Timer(offset)),
            TRANSACTION_HALF_TOPIC => Some(PendingMessage::Half(offset)),
            _ => None,
        }
    }
}

/// The kind of a record in the timer topic.
///
/// The timer index sorts all records by one number, their *key*. Each kind has its own range of
/// keys, so the due times of different kinds are never compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerKind {
    /// A message with a delay level that retention has moved. It is due in log time.
    Delayed,
    /// A message with `TIMER_DEL_UNIQKEY`. Its due time is that of the timer that it cancels.
    Cancellation,
    /// A timer message. It is due in group wall time.
    Message,
}

/// Number of keys of each [`TimerKind`].
const KEYS_PER_KIND: i64 = 1 << 61;

impl TimerKind {
    pub(crate) const ALL: [TimerKind; 3] = [
        TimerKind::Delayed,
        TimerKind::Cancellation,
        TimerKind::Message,
    ];

    /// Returns the kind of a record in the timer topic, and its due time in ms.
    pub fn of(record: &Record<'_>) -> (TimerKind, i64) {
        let (mut kind, mut due_ms) = (TimerKind::Message, 0);
        for (name, value) in record.properties().iter() {
            match name {
                property::DELAY_START_MS => {
                    return (TimerKind::Delayed, record.prepared_transaction_offset());
                }
                property::TIMER_DEL_UNIQKEY => kind = TimerKind::Cancellation,
                property::TIMER_OUT_MS => due_ms = value.parse().unwrap_or(0),
                _ => {}
            }
        }
        (kind, due_ms)
    }

    /// Returns the keys of this kind in the timer index.
    pub(crate) fn keys(self) -> Range<i64> {
        let first = match self {
            TimerKind::Delayed => -2 * KEYS_PER_KIND,
            TimerKind::Cancellation => -KEYS_PER_KIND,
            TimerKind::Message => 0,
        };
        first..first + KEYS_PER_KIND
    }

    /// Returns the key of a record of this kind that is due at `due_ms`.
    pub(crate) fn key(self, due_ms: i64) -> i64 {
        self.keys().start + due_ms.clamp(0, KEYS_PER_KIND - 1)
    }
}
