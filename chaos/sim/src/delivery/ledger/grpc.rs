//! The messages of the gRPC clients, and the invariant I-32.

use std::collections::BTreeMap;

use quorumlog::protocol::names::pop_retry_topic;
use quorumlog::store::Store;

use super::{Ledger, MessageId, UNWANTED};
use crate::delivery::message::Expectation;

pub(in crate::delivery) const TOPIC: &str = "grpc";
pub(in crate::delivery) const GROUP: &str = "push";
/// A message that stays invisible for more than this many milliseconds has been renewed.
const RENEWED_MS: i64 = 3_600_000;

#[derive(Debug)]
struct Message {
    expectation: Expectation,
    has_arrived: bool,
    is_consumed: bool,
}

/// A delivery that the current consumer is processing.
#[derive(Debug)]
pub(in crate::delivery) struct Held {
    topic: String,
    queue: i32,
    offset: i64,
    pop_ms: i64,
    is_renewed: bool,
}

impl Held {
    /// Parses a receipt handle.
    pub fn of(handle: &str) -> Held {
        let words = Vec::from_iter(handle.split(' '));
        let number = |at: usize| words[at].parse::<i64>().expect("a handle has numbers");
        Held {
            topic: if words[0] == "true" {
                pop_retry_topic(GROUP, TOPIC)
            } else {
                TOPIC.into()
            },
            queue: number(1) as i32,
            offset: number(2),
            pop_ms: number(3),
            is_renewed: false,
        }
    }
}

#[derive(Default)]
pub(in crate::delivery) struct GrpcMessages {
    messages: Vec<Message>,
    pub held: BTreeMap<MessageId, Held>,
}

impl GrpcMessages {
    /// Records that the producer is about to send a new message.
    pub fn send(&mut self) -> MessageId {
        self.messages.push(Message {
            expectation: Expectation::Possible,
            has_arrived: false,
            is_consumed: false,
        });
        self.messages.len() - 1
    }

    /// Records that the consumer has processed a message.
    pub fn consume(&mut self, id: MessageId) {
        self.held.remove(&id);
        self.messages[id].is_consumed = true;
    }

    /// Returns the size that the topics, the group and the keys of the sends can add to a checkpoint.
    pub fn state_bytes(&self) -> usize {
        match self.messages.len() {
            0 => 0,
            sends => 1024 + 48 * sends,
        }
    }

    /// Describes a message that must still be consumed, if there is one.
    pub(super) fn undelivered(&self) -> Option<String> {
        let is_owed = |it: &Message| {
            !it.is_consumed && (it.has_arrived || it.expectation == Expectation::Required)
        };
        let id = self.messages.iter().position(is_owed)?;
        Some(format!("g{id} is not consumed: {:?}", self.messages[id]))
    }
}

impl Ledger {
    /// Records the result of all attempts of a send.
    pub fn expect_grpc(&mut self, id: MessageId, expectation: Expectation) {
        self.note(format_args!("g{id} is {expectation:?}"));
        self.grpc.messages[id].expectation = expectation;
        self.check_refused(id);
    }

    /// Records a message that was stored in the topic.
    pub fn arrive_grpc(&mut self, id: MessageId) {
        self.note(format_args!("g{id} arrives"));
        if std::mem::replace(&mut self.grpc.messages[id].has_arrived, true) {
            self.violate(
                "I-32 a retried send is stored once",
                format!("g{id} is stored again"),
            );
        }
        self.check_refused(id);
    }

    fn check_refused(&mut self, id: MessageId) {
        let message = &self.grpc.messages[id];
        if message.has_arrived && message.expectation == Expectation::Forbidden {
            self.violate(
                UNWANTED,
                format!("g{id} is stored, but every attempt was refused"),
            );
        }
    }

    /// Checks that each renewed message of the current consumer is still invisible.
    pub fn check_renewals(&mut self, store: &Store) {
        let (mut lost, renewed_ms) = (None, store.clock().log_time_ms + RENEWED_MS);
        for (id, held) in &mut self.grpc.held {
            let delivery = store.in_flight(GROUP, &held.topic, held.queue, held.offset);
            let is_renewed =
                delivery.is_some_and(|it| it.pop_ms == held.pop_ms && it.until_ms > renewed_ms);
            match (
                std::mem::replace(&mut held.is_renewed, is_renewed),
                is_renewed,
            ) {
                (false, true) => self.counts.add("grpc_renewals"),
                (true, false) => lost = Some(format!("g{id} is now {delivery:?}: {held:?}")),
                _ => {}
            }
        }
        if let Some(evidence) = lost {
            self.violate("I-32 a connected consumer keeps its messages", evidence);
        }
    }
}
