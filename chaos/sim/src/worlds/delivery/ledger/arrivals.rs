//! Checks of a message between its send and its arrival in the topic.

use quorumlog_drills::wire::Record;

use super::{DROPPED, EARLY, LOG_TOLERANCE_MS, Ledger, MessageId, UNWANTED, id_of};
use crate::worlds::delivery::clocks::WALL_TOLERANCE_MS;
use crate::worlds::delivery::message::{Expectation, Kind, Message};
use crate::worlds::delivery::obligation::{Obligation, Place};
use crate::worlds::delivery::plan::{Action, Group, LEVELS_MS, TOPIC};

impl Ledger {
    /// Records that a producer is about to send a new message.
    pub fn send(&mut self, kind: Kind) -> MessageId {
        let id = self.messages.len();
        self.note(format_args!("m{id} is sent: {kind:?}"));
        self.messages.push(Message {
            kind,
            sent_ms: self.now_ms,
            expectation: match kind {
                Kind::Half => Expectation::Forbidden,
                _ => Expectation::Possible,
            },
            has_arrived: false,
            is_waived: false,
        });
        self.apply_action();
        id
    }

    /// Changes the expectation for a message.
    pub fn expect(&mut self, id: MessageId, expectation: Expectation) {
        self.note(format_args!("m{id} is {expectation:?}"));
        self.messages[id].expectation = expectation;
        if expectation == Expectation::Forbidden && self.messages[id].has_arrived {
            let evidence = format!("m{id} was delivered, and then refused or recalled");
            self.violate(UNWANTED, evidence);
        }
    }

    /// Returns whether a message must still arrive.
    pub fn is_awaited(&self, id: MessageId) -> bool {
        let message = &self.messages[id];
        message.expectation == Expectation::Required && !message.has_arrived && !message.is_waived
    }

    /// Records that the broker reported that a timer or half message is no longer pending, although
    /// no earlier request can have ended it.
    pub fn reported_ended(&mut self, id: MessageId, remark: &str) {
        let message = &self.messages[id];
        if !message.has_arrived && !message.is_waived {
            let evidence = format!("m{id} has not arrived, but is not pending: {remark}");
            self.violate(DROPPED, evidence);
        }
    }

    /// Records a message that was stored in the topic, or in the system topic for the pending
    /// messages of deleted topics.
    pub fn arrive(&mut self, record: &Record, place: Place) {
        let id = id_of(record);
        self.note(format_args!("m{id} arrives at {place:?}"));
        self.check_arrival(id, record);
        self.check_store_time(id, record.store_ms);
        self.messages[id].has_arrived = true;
        self.counts.add(match self.messages[id].kind {
            Kind::Plain => "delivered_plain",
            Kind::Delayed(_) => "delivered_delayed",
            Kind::TimerAfter(_) | Kind::TimerAt(_) => "delivered_timers",
            Kind::Half => "commits",
        });
        if place.topic == TOPIC {
            for group in Group::ALL {
                let obligation = Obligation::new(place.clone(), self.now_ms);
                self.obligations.insert((group, id), obligation);
            }
        } else if !self.actions.contains(&Action::Recreate) {
            self.violate(DROPPED, format!("m{id} went to {}", place.topic));
        }
    }

    fn check_arrival(&mut self, id: MessageId, record: &Record) {
        let message = &self.messages[id];
        let due_ms = match message.kind {
            Kind::TimerAt(due_ms) => Some(due_ms),
            _ => record
                .property("TIMER_OUT_MS")
                .and_then(|due_ms| due_ms.parse().ok()),
        };
        let invariant = if message.has_arrived || message.expectation == Expectation::Forbidden {
            UNWANTED
        } else if !self.may_be_due(message) || due_ms > Some(record.store_ms) {
            EARLY
        } else {
            return;
        };
        let store_ms = record.store_ms;
        let evidence = format!("m{id} is stored at {store_ms}, due at {due_ms:?}: {message:?}");
        self.violate(invariant, evidence);
    }

    /// Compares a store time with the system clocks, so that a wrong group wall time cannot make an
    /// early timer look punctual.
    fn check_store_time(&mut self, id: MessageId, store_ms: i64) {
        if self.clocks.has_stepped && self.clocks.is_settled(self.now_ms) {
            self.counts.add("settled_clock_checks");
        }
        let (earliest, latest) = self.clocks.limits_ms(self.now_ms);
        if !(earliest..=latest).contains(&store_ms) {
            let evidence = format!("m{id} is stored at {store_ms}, not in {earliest}..={latest}");
            self.violate("I-29 group wall time follows the median clock", evidence);
        }
    }

    /// Returns whether the system clocks and simulated time allow a message to be due.
    fn may_be_due(&self, message: &Message) -> bool {
        let age_ms = self.now_ms - message.sent_ms;
        match message.kind {
            Kind::Plain | Kind::Half => true,
            Kind::Delayed(level) => age_ms + LOG_TOLERANCE_MS >= LEVELS_MS[level - 1],
            Kind::TimerAfter(delay_ms) => {
                self.clocks.has_stepped || age_ms + WALL_TOLERANCE_MS as u64 >= delay_ms
            }
            Kind::TimerAt(due_ms) => due_ms <= self.clocks.limits_ms(self.now_ms).1,
        }
    }

    /// Waives the messages that can arrive and be deleted with the topic in one step, and the open
    /// transactions, which end with their topic.
    pub(super) fn waive_due_messages(&mut self) {
        for id in 0..self.messages.len() {
            let may_be_due = self.may_be_due(&self.messages[id]);
            self.messages[id].is_waived |= may_be_due;
        }
    }
}
