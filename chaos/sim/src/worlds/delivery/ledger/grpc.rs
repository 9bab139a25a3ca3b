//! Checks of the messages of the gRPC clients (I-32 and I-50).

use quorumlog_store::Store;

use super::{Ledger, MessageId, UNWANTED};
use crate::worlds::delivery::grpc_messages::GROUP;
use crate::worlds::delivery::message::Expectation;

/// A message that stays invisible for more than this many milliseconds has been renewed.
const RENEWED_MS: i64 = 3_600_000;
/// The longest invisible time in milliseconds of a message that no consumer has.
const DISCARDED_MS: i64 = 60_000;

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
            let is_renewed = delivery.is_some_and(|current| {
                current.pop_ms == held.pop_ms && current.until_ms > renewed_ms
            });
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
        self.check_discarded(store);
    }

    /// Checks that the messages of each discarded response become visible soon.
    fn check_discarded(&mut self, store: &Store) {
        let limit_ms = store.clock().log_time_ms + DISCARDED_MS;
        let stuck = self.grpc.discarded.iter().find_map(|(id, lost)| {
            let delivery = store.in_flight(GROUP, &lost.topic, lost.queue, lost.offset)?;
            (delivery.pop_ms == lost.pop_ms && delivery.until_ms > limit_ms)
                .then(|| format!("g{id} is {delivery:?}"))
        });
        if let Some(evidence) = stuck {
            self.violate("I-50 a lost delivery is repeated within a minute", evidence);
        }
    }
}
