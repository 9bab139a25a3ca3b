//! Delivers a pending message (delayed, timer or transactional) by copying it from its system topic
//! to its destination topic. `delay`, `timers` and `transactions` decide when.
//!
//! A delivery entry takes effect only if the message is still pending when the entry is applied. A
//! delivery that is proposed twice, by one node or by successive leaders, therefore happens once.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::{Failure, REPLY_WITHIN};
use quorumlog_protocol::message::{Properties, Record, property, push_property};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{
    Command, CommandOutcome, KeySearch, PendingMessage, ReadLimits, StoreError, TopicConfig,
    WriteOutcome,
};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::state::Pending;
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::{Context, Feature, Proposing, key_search};
use crate::routing::proposer::{IN_FLIGHT_BYTES, Written};
use crate::routing::write::{Change, Messages, Write};

/// Interval at which the leader checks for due messages. RocketMQ delivers 50 to 300 ms late.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Limits of one batch of deliveries, which are proposed without waiting for each other.
///
/// A batch is large enough that a backlog drains at the throughput of a local group rather than at
/// its latency, and small enough not to starve other writes.
pub const PIPELINE: ReadLimits = ReadLimits {
    messages_max: 512,
    bytes_max: 1024 * 1024,
};

/// The time after which a [`Drain`] ends, so that other due messages get their turn.
const DRAIN_TIME: Duration = Duration::from_secs(1);
/// The typical size in bytes of a delivery without its body and its properties.
const DELIVERY_BYTES: usize = 128;

/// The destination of a pending message, and the fields that differ in its delivered copy.
#[derive(Debug, PartialEq, Eq)]
pub struct Delivery<'a> {
    topic: &'a str,
    queue: i32,
    pub properties: Vec<u8>,
    pub sys_flag: i32,
    pub prepared_transaction_offset: i64,
}

impl<'a> Delivery<'a> {
    /// Creates a delivery to the topic and queue that the producer sent the message to.
    ///
    /// As in RocketMQ, a delayed or timer message keeps `DELAY`, `REAL_TOPIC` and `REAL_QID`, and a
    /// half message loses them.
    pub fn of(record: &Record<'a>) -> Delivery<'a> {
        let mut delivery = Delivery {
            topic: "",
            queue: 0,
            properties: Vec::with_capacity(256),
            sys_flag: record.sys_flag(),
            prepared_transaction_offset: 0,
        };
        let is_half = record.topic() == names::TRANSACTION_HALF_TOPIC;
        for (name, value) in record.properties().iter() {
            match name {
                property::REAL_TOPIC => delivery.topic = value,
                property::REAL_QID => delivery.queue = value.parse().unwrap_or(0),
                property::DELAY_START_MS | property::TRANSACTION_OWNER => continue,
                _ => {}
            }
            if !(is_half && matches!(name, property::REAL_TOPIC | property::REAL_QID)) {
                push_property(&mut delivery.properties, name, value);
            }
        }
        delivery
    }

    /// Redirects the delivery to a system topic for undeliverable messages. The original
    /// destination is kept in the properties.
    pub fn redirect_to(&mut self, topic: &'static str) {
        let properties = &mut self.properties;
        if Properties(properties).value(property::REAL_TOPIC).is_none() {
            push_property(properties, property::REAL_TOPIC, self.topic);
            push_property(properties, property::REAL_QID, &self.queue.to_string());
        }
        (self.topic, self.queue) = (topic, 0);
    }

    /// Adapts the destination to `topic`, its current configuration, so that no message is lost
    /// when a topic is deleted or loses queues while the message is pending.
    fn fit(&mut self, topic: Option<&TopicConfig>) {
        let queues = topic.map_or(0, |topic| topic.read_queues.max(topic.write_queues));
        let is_auto_created =
            names::is_retry_topic(self.topic) || self.topic == names::TRANSACTION_GIVEN_UP_TOPIC;
        if queues > 0 {
            self.queue = self.queue.rem_euclid(queues as i32);
        } else if is_auto_created && topic.is_none() {
            self.queue = 0;
        } else {
            self.redirect_to(names::DELETED_BEFORE_DELIVERY);
        }
    }

    /// Builds the log write that delivers `message` and ends `pending`, creating the destination
    /// topic if necessary.
    pub fn write(mut self, node: &Context, pending: PendingMessage, message: &Bytes) -> Write {
        let mut first = Vec::new();
        // Fault injection: skipping this step can lose an acknowledged message when it is due.
        if !sabotage::on(Sabotage::DueDropped) {
            let destination = node.store.topic(self.topic);
            self.fit(destination.as_ref());
            // A second lookup of the same topic could follow its deletion, and recreate the topic.
            let was_found = destination.is_some_and(|topic| topic.name == self.topic);
            if !was_found && !node.store.has_topic(self.topic) {
                let topic = TopicConfig::plain(self.topic, 1, PERM_READ_WRITE);
                first.push(Command::EnsureTopic(topic));
            }
        }
        let mut copy = Messages::copy_of(
            message,
            self.topic,
            self.queue,
            self.properties,
            node.wall_time_ms(),
        );
        copy.common.sys_flag = self.sys_flag;
        copy.common.prepared_transaction_offset = self.prepared_transaction_offset;
        Write {
            first,
            ..Change::Delivery {
                pending,
                bytes: message.len() as u32,
                copy,
            }
            .into()
        }
    }
}

/// Builds the log write that delivers a delayed or timer message.
///
/// # Panics
///
/// Panics if `message` is not in a topic of pending messages.
pub fn when_due(node: &Context, message: &Bytes) -> Write {
    let record = Record::stored(message);
    let pending = PendingMessage::of(&record).expect("only pending messages are delivered");
    Delivery::of(&record).write(node, pending, message)
}

/// Proposes the deliveries in order and waits for their outcomes. Returns the number that took
/// effect, or the first error. A message whose destination topic changed in the meantime stays
/// pending.
pub async fn deliver(
    node: &Proposing<impl Feature>,
    deliveries: Vec<Write>,
) -> Result<usize, Failure> {
    deliver_by(node, deliveries, Instant::now() + REPLY_WITHIN).await
}

/// Like [`deliver`], but proposes nothing after `deadline`.
pub async fn deliver_by(
    node: &Proposing<impl Feature>,
    deliveries: Vec<Write>,
    deadline: Instant,
) -> Result<usize, Failure> {
    count_applied(propose(node, deliveries, deadline)).await
}

/// The future outcomes of proposed deliveries.
type Outcomes = Vec<oneshot::Receiver<Result<Written, Failure>>>;

fn propose(node: &Proposing<impl Feature>, deliveries: Vec<Write>, deadline: Instant) -> Outcomes {
    let mut outcomes = Vec::new();
    for delivery in deliveries {
        let (sender, outcome) = oneshot::channel();
        let stats = node.routing.stats.clone();
        node.proposer.submit(
            delivery,
            None,
            Instant::now()..deadline,
            move |write, written| {
                if let Ok(written) = &written {
                    stats.count_write(write, &written.outcome);
                }
                // The receiver is gone if an earlier delivery has failed.
                let _ = sender.send(written);
            },
        );
        outcomes.push(outcome);
    }
    outcomes
}

async fn count_applied(outcomes: Outcomes) -> Result<usize, Failure> {
    let mut applied = 0;
    for outcome in outcomes {
        let written = outcome
            .await
            .map_err(|_| Failure::Unknown("this node is stopping".to_string()))??;
        applied += usize::from(matches!(
            written.outcome,
            WriteOutcome::Stored { .. } | WriteOutcome::Command(CommandOutcome::Done)
        ));
    }
    Ok(applied)
}

/// The batches of a backlog of due messages that are in flight.
///
/// Producers keep many writes in flight, so a single batch would fall behind them. All drains
/// together keep as many bytes in flight as the other writes, and enough to fill the way to distant
/// voters.
pub(super) struct Drain<'a> {
    node: &'a Proposing<Pending>,
    /// The batches in flight, oldest first.
    batches: VecDeque<Batch<'a>>,
    until: Instant,
}

/// A batch of a [`Drain`]. Its bytes count as draining until it is dropped.
struct Batch<'a> {
    node: &'a Pending,
    bytes: usize,
    outcomes: Outcomes,
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        self.node.draining_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Drain<'_> {
    pub fn begin(node: &Proposing<Pending>) -> Drain<'_> {
        Drain {
            node,
            batches: VecDeque::new(),
            until: Instant::now() + DRAIN_TIME,
        }
    }

    /// Returns whether the caller should finish, and look for the earliest due messages again.
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.until
    }

    /// Waits until another batch may be proposed.
    ///
    /// # Errors
    ///
    /// Returns the first error of an earlier batch.
    pub async fn wait_for_room(&mut self) -> Result<(), Failure> {
        // A batch is built without a pause, so other tasks must run between two batches.
        tokio::task::yield_now().await;
        while !self.batches.is_empty() && self.is_full() {
            self.complete_oldest().await?;
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let proposer = &self.node.proposer;
        let draining = self.node.draining_bytes.load(Relaxed);
        let others = proposer.open_bytes().saturating_sub(draining);
        let least = if proposer.is_distant() {
            IN_FLIGHT_BYTES
        } else {
            0
        };
        draining + PIPELINE.bytes_max / 2 > others.max(least) || sabotage::on(Sabotage::DrainSerial)
    }

    /// Proposes one batch of deliveries in order.
    pub fn push(&mut self, deliveries: Vec<Write>) {
        let size = |write: &Write| write.change.body_bytes() + DELIVERY_BYTES;
        let bytes = deliveries.iter().map(size).sum();
        self.node.draining_bytes.fetch_add(bytes, Relaxed);
        let outcomes = propose(self.node, deliveries, Instant::now() + REPLY_WITHIN);
        self.batches.push_back(Batch {
            node: self.node,
            bytes,
            outcomes,
        });
    }

    async fn complete_oldest(&mut self) -> Result<(), Failure> {
        let mut batch = self.batches.pop_front().expect("a batch is in flight");
        let count = batch.outcomes.len();
        let applied = count_applied(std::mem::take(&mut batch.outcomes)).await;
        // After a delivery without an effect, those of the same delay level have none either.
        if applied != Ok(count) {
            self.until = Instant::now();
        }
        applied.map(drop)
    }

    /// Waits for all batches.
    ///
    /// # Errors
    ///
    /// Returns the first error of a batch.
    pub async fn finish(mut self) -> Result<(), Failure> {
        while !self.batches.is_empty() {
            self.complete_oldest().await?;
        }
        Ok(())
    }
}

/// Returns whether retention has deleted the timer or half message at this queue offset.
pub fn is_trimmed(node: &Context, topic: &str, offset: i64) -> bool {
    let bounds = node.store.queue_bounds(topic, 0);
    bounds.is_some_and(|(min, _)| (0..min).contains(&offset))
}

/// Reads the timer or half messages at these queue offsets, up to the byte limit of [`PIPELINE`].
pub async fn read(
    node: &Context,
    topic: &'static str,
    offsets: Vec<i64>,
) -> Result<Vec<Bytes>, Failure> {
    let host = node.address();
    let read = node.blocking(move |store| -> Result<_, StoreError> {
        store.messages_at_offsets(topic, 0, &offsets, PIPELINE.bytes_max, host)
    });
    read.await?.map_err(unreadable)
}

/// Runs a search for pending messages, and returns the matches.
pub async fn find(node: &Context, search: KeySearch) -> Result<Vec<Bytes>, Failure> {
    let search = key_search::complete(node, None, search).await?;
    search
        .and_then(|search| search.messages())
        .map_err(unreadable)
}

#[cfg(test)]
mod tests;
