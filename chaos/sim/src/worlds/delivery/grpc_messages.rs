//! The ledger's records of the messages of the gRPC clients.

use std::collections::BTreeMap;

use quorumlog_protocol::names::pop_retry_topic;

use super::message::Expectation;

pub(super) const TOPIC: &str = "grpc";
pub(super) const GROUP: &str = "push";

#[derive(Debug)]
pub(super) struct Message {
    pub expectation: Expectation,
    pub has_arrived: bool,
    is_consumed: bool,
}

/// A delivery that the current consumer is processing.
#[derive(Debug)]
pub(super) struct Held {
    pub topic: String,
    pub queue: i32,
    pub offset: i64,
    pub pop_ms: i64,
    pub is_renewed: bool,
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
pub(super) struct GrpcMessages {
    pub messages: Vec<Message>,
    pub held: BTreeMap<usize, Held>,
    /// The latest delivery of each message that a consumer has discarded after its deadline.
    pub discarded: BTreeMap<usize, Held>,
}

impl GrpcMessages {
    /// Records that the producer is about to send a new message.
    pub fn send(&mut self) -> usize {
        self.messages.push(Message {
            expectation: Expectation::Possible,
            has_arrived: false,
            is_consumed: false,
        });
        self.messages.len() - 1
    }

    /// Records that the consumer has processed a message.
    pub fn consume(&mut self, id: usize) {
        self.held.remove(&id);
        self.messages[id].is_consumed = true;
    }

    /// Returns the size that the topics, the group and the keys of the sends can add to a
    /// checkpoint.
    pub fn state_bytes(&self) -> usize {
        match self.messages.len() {
            0 => 0,
            sends => 1024 + 48 * sends,
        }
    }

    /// Describes a message that must still be consumed, if there is one.
    pub fn undelivered(&self) -> Option<String> {
        let is_owed = |message: &Message| {
            !message.is_consumed
                && (message.has_arrived || message.expectation == Expectation::Required)
        };
        let id = self.messages.iter().position(is_owed)?;
        Some(format!("g{id} is not consumed: {:?}", self.messages[id]))
    }
}
