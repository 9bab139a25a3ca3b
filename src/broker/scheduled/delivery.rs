//! The delivery of a message that has waited: its copy in the topic that it is for. When it is due is decided by `delay`,
//! `timers` and `transactions`.
//!
//! A delivery is applied only if the message still waits: what is proposed twice, by this node or by two leaders one after the
//! other, is delivered once.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::sabotage::{self, Sabotage};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::broker::context::errors::unreadable;
use crate::broker::context::node::Node;
use crate::cluster::refusal::Refusal;
use crate::cluster::request::REPLY_WITHIN;
use crate::cluster::write::{Change, Messages, Write};
use crate::protocol::message::{Record, property, push_property};
use crate::protocol::names;
use crate::protocol::permission::PERM_READ_WRITE;
use crate::store::{Command, PendingMessage, ReadLimits, StoreError, TopicConfig};

/// How often the leader looks whether something is due. RocketMQ's own lateness is 50 to 300 ms.
pub const LOOK_EVERY: Duration = Duration::from_millis(50);
/// After an error, before the next try.
pub const PAUSE: Duration = Duration::from_millis(500);
/// Deliveries proposed before the first one's outcome is known: enough that what is due after an outage is bound by the log
/// and not by its round trips, few enough that other writes get their turn.
pub const PIPELINE: ReadLimits = ReadLimits {
    messages_max: 512,
    bytes_max: 1024 * 1024,
};

/// Where a waiting message goes, and as what.
#[derive(Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    topic: &'a str,
    queue: i32,
    pub properties: Vec<u8>,
    pub sys_flag: i32,
    pub prepared_transaction_offset: i64,
}

impl<'a> Delivery<'a> {
    /// To the queue that it was sent to.
    pub fn of(record: &Record<'a>) -> Delivery<'a> {
        let mut delivery = Delivery {
            topic: "",
            queue: 0,
            properties: Vec::with_capacity(256),
            sys_flag: record.sys_flag(),
            prepared_transaction_offset: 0,
        };
        for (name, value) in record.properties().iter() {
            match name {
                property::REAL_TOPIC => delivery.topic = value,
                property::REAL_QID => delivery.queue = value.parse().unwrap_or(0),
                property::DELAY => {}
                _ => push_property(&mut delivery.properties, name, value),
            }
        }
        delivery
    }

    /// To a system topic instead, where an operator finds it under a name that says why.
    pub fn keep_in(&mut self, topic: &'static str) {
        push_property(&mut self.properties, property::REAL_TOPIC, self.topic);
        push_property(
            &mut self.properties,
            property::REAL_QID,
            &self.queue.to_string(),
        );
        (self.topic, self.queue) = (topic, 0);
    }

    /// Topics are deleted and made smaller while messages wait; none of them is lost by that. `topic`: the one that it is to go
    /// to, as it is now.
    fn fit(&mut self, topic: Option<&TopicConfig>) {
        let queues = topic.map_or(0, |topic| topic.read_queues.max(topic.write_queues));
        let is_made =
            names::is_retry_topic(self.topic) || self.topic == names::TRANSACTION_GIVEN_UP_TOPIC;
        if queues > 0 {
            self.queue = self.queue.rem_euclid(queues as i32);
        } else if is_made && topic.is_none() {
            self.queue = 0;
        } else {
            self.keep_in(names::DELETED_BEFORE_DELIVERY);
        }
    }

    /// `message`: the one that it is of.
    pub fn write(mut self, node: &Node, message: &Bytes) -> Write {
        let mut first = Vec::new();
        // I-1: what is due was acknowledged, too.
        if !sabotage::on(Sabotage::DueDropped) {
            self.fit(node.store.topic(self.topic).as_ref());
            if node.store.topic(self.topic).is_none() {
                let topic = TopicConfig::plain(self.topic, 1, PERM_READ_WRITE);
                first.push(Command::EnsureTopic(topic));
            }
        }
        let mut copy = Messages::copy_of(
            message,
            self.topic,
            self.queue,
            self.properties,
            node.now_ms(),
        );
        copy.common.sys_flag = self.sys_flag;
        copy.common.prepared_transaction_offset = self.prepared_transaction_offset;
        let waiting =
            PendingMessage::of(&Record::stored(message)).expect("only what waits is delivered");
        Write {
            first,
            ..Change::Delivery(waiting, copy).into()
        }
    }
}

/// The delivery of a delayed message or a timer message.
pub fn when_due(node: &Node, message: &Bytes) -> Write {
    Delivery::of(&Record::stored(message)).write(node, message)
}

/// The queue offset that the sender of a waiting message knows. One that was moved has it, plus 1, in a field that is else 0.
pub fn first_offset(record: &Record<'_>) -> i64 {
    match record.prepared_transaction_offset() {
        0 => record.queue_offset(),
        moved => moved - 1,
    }
}

/// Lets a message wait on at the end of its queue, as it is.
pub fn to_end_of_queue(message: &Bytes) -> Write {
    let record = Record::stored(message);
    let properties = record.properties().0.to_vec();
    let mut copy = Messages::copy_of(
        message,
        record.topic(),
        record.queue_id(),
        properties,
        record.store_ms(),
    );
    copy.common.prepared_transaction_offset = first_offset(&record) + 1;
    Change::Delivery(
        PendingMessage::of(&record).expect("only what waits is moved"),
        copy,
    )
    .into()
}

/// Proposes deliveries in their order, and waits for them. A message whose topic has changed meanwhile goes on waiting.
pub async fn deliver(node: &Node, deliveries: Vec<Write>) -> Result<(), Refusal> {
    let deadline = Instant::now() + REPLY_WITHIN;
    let mut outcomes = Vec::new();
    for delivery in deliveries {
        let (tell, outcome) = oneshot::channel();
        node.cluster
            .proposer
            .submit(delivery, None, deadline, |_, written| {
                // Nobody waits behind one that has failed.
                let _ = tell.send(written);
            });
        outcomes.push(outcome);
    }
    for outcome in outcomes {
        outcome
            .await
            .map_err(|_| Refusal::Unknown("this node is stopping".to_string()))??;
    }
    Ok(())
}

/// The timer messages or half messages at these queue offsets, as many as fill one pipeline.
pub async fn read(
    node: &Node,
    topic: &'static str,
    offsets: Vec<i64>,
) -> Result<Vec<Bytes>, Refusal> {
    let host = node.address();
    let read = node.blocking(move |store| -> Result<_, StoreError> {
        store.messages_at_offsets(topic, 0, &offsets, PIPELINE.bytes_max, host)
    });
    read.await?.map_err(unreadable)
}

#[cfg(test)]
mod tests;
