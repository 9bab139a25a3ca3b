//! Delivers delayed messages when their time has come: on the leader, level by level.
//!
//! How far a level is delivered stands in the store, and a delivery is applied only if it is the next one:
//! what is proposed twice, by this node or by two leaders one after the other, is delivered once.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::Weight;
use quorumlog_raft::sabotage::{self, Sabotage};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::node::Node;
use super::send_rules::PERM_READ_WRITE;
use crate::cluster::refusal::Refusal;
use crate::cluster::request::REPLY_WITHIN;
use crate::cluster::wait_for_change;
use crate::protocol::filter::Filter;
use crate::protocol::message::{NewRecord, Record, property, push_property, records};
use crate::protocol::names::{self, SCHEDULE_TOPIC};
use crate::store::{
    Command, EntryBuilder, ReadLimits, ReadOutcome, TopicConfig, Wait, WriteOutcome,
};

/// How often the leader looks whether something is due. RocketMQ's own lateness is 50 to 300 ms.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Deliveries of one level proposed before the first one's outcome is known: enough that what is due after an
/// outage is bound by the log and not by its round trips, few enough that other levels get their turn.
const PIPELINE: usize = 512;
const READ_BYTES_MAX: usize = 1024 * 1024;
/// After an error, before the next try.
const PAUSE: Duration = Duration::from_millis(500);

/// The first undelivered message of a level, so that an idle level costs a look-up and no read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Next {
    offset: i64,
    due_ms: i64,
}

/// Whether the message at `progress` has to be read now.
fn is_to_be_read(next: Option<Next>, progress: i64, end: i64, now_ms: i64) -> bool {
    let known = next.filter(|next| next.offset == progress);
    progress < end && known.is_none_or(|next| next.due_ms <= now_ms)
}

/// Runs until the process ends.
pub(super) async fn run(node: Arc<Node>) {
    let mut view = node.cluster.group.view();
    loop {
        if !node.cluster.takes(Weight::Messages) {
            wait_for_change(&mut view, PAUSE).await;
            continue;
        }
        let mut levels = Vec::new();
        while node.cluster.takes(Weight::Messages) {
            levels.resize(node.delay_queues() as usize, None);
            let mut more = false;
            for (index, level) in levels.iter_mut().enumerate() {
                match deliver_level(&node, index, level).await {
                    Ok(left) => more |= left,
                    Err(why) => {
                        tracing::warn!(
                            level = index + 1,
                            why,
                            "cannot deliver delayed messages, retrying"
                        );
                        *level = None;
                        sleep(PAUSE).await;
                    }
                }
            }
            if !more {
                sleep(LOOK_EVERY).await;
            }
        }
    }
}

/// How long messages wait in a level; beyond the configured ones, as long as in the last of them.
fn delay_of(levels: &[Duration], index: usize) -> Duration {
    let level = levels.get(index).or(levels.last());
    level.copied().unwrap_or_default()
}

/// Delivers what is due of one level, up to one pipeline full. `true`: more may be due.
async fn deliver_level(node: &Node, index: usize, next: &mut Option<Next>) -> Result<bool, String> {
    let queue = index as i32;
    let number = index as u32 + 1;
    let Some((_, end)) = node.store.queue_bounds(SCHEDULE_TOPIC, queue) else {
        return Ok(false);
    };
    let progress = node.store.delay_progress(number);
    if !is_to_be_read(*next, progress, end, node.now_ms()) {
        return Ok(false);
    }
    let Some(found) = read(node, queue, progress).await? else {
        return Ok(false);
    };
    let delay_ms = delay_of(&node.config.delay_levels, index).as_millis() as i64;
    let now_ms = node.now_ms();
    let mut outcomes = Vec::new();
    for record in records(&found) {
        let record = record.map_err(|error| error.to_string())?;
        let due_ms = record.store_ms().saturating_add(delay_ms);
        if due_ms > now_ms {
            let offset = record.queue_offset();
            *next = Some(Next { offset, due_ms });
            break;
        }
        outcomes.push(propose(node, number, &record));
    }
    for outcome in outcomes {
        match outcome.await {
            // What was not delivered is still the next one: its topic has changed meanwhile.
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(error.to_string()),
            Err(_) => return Err("this node is stopping".to_string()),
        }
    }
    let now = node.store.delay_progress(number);
    Ok(now > progress && is_to_be_read(*next, now, end, now_ms))
}

async fn read(node: &Node, queue: i32, from: i64) -> Result<Option<Bytes>, String> {
    let host = node.address();
    let read = node.blocking(move |store| {
        let limits = ReadLimits {
            messages_max: PIPELINE,
            bytes_max: READ_BYTES_MAX,
        };
        store.read(
            SCHEDULE_TOPIC,
            queue,
            from,
            limits,
            &Filter::All,
            host,
            Wait::Yes,
        )
    });
    match read.await.map_err(|error| error.to_string())? {
        Ok(ReadOutcome::Found { records, .. }) => Ok(Some(records)),
        Ok(_) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}

type PendingOutcome = oneshot::Receiver<Result<WriteOutcome, Refusal>>;

fn propose(node: &Node, level: u32, record: &Record<'_>) -> PendingOutcome {
    let delivery = Delivery::of(record);
    let topic = node.store.topic(delivery.topic);
    let place = Place::of(&delivery, topic.as_ref());
    let deadline = Instant::now() + REPLY_WITHIN;
    let proposer = &node.cluster.proposer;
    if let Some(topic) = &place.ensure
        && node.store.topic(&topic.name).is_none()
    {
        let command = Command::EnsureTopic(topic.clone());
        // The delivery behind it has the same fate.
        drop(proposer.command(deadline, &command));
    }
    let again = NewRecord {
        topic: &place.topic,
        queue_id: place.queue,
        flag: record.flag(),
        sys_flag: record.sys_flag(),
        born_ms: record.born_ms(),
        born_host: record.born_host(),
        store_ms: node.now_ms(),
        store_host: node.address(),
        reconsume_times: record.reconsume_times(),
        prepared_transaction_offset: record.prepared_transaction_offset(),
        body: record.body(),
        properties: &place.properties,
    };
    let (tell, outcomes) = oneshot::channel();
    let encode = |(): &(), entry: &mut EntryBuilder| {
        entry.push_delivery(level, record.queue_offset(), &again);
    };
    let done = move |(), outcome| {
        let _ = tell.send(outcome);
    };
    proposer.put(Weight::Messages, deadline, (), encode, done);
    outcomes
}

/// Where a delayed message is meant to go, and the properties it has there.
#[derive(Debug, PartialEq, Eq)]
struct Delivery<'a> {
    topic: &'a str,
    queue: i32,
    properties: Vec<u8>,
}

impl<'a> Delivery<'a> {
    fn of(record: &Record<'a>) -> Delivery<'a> {
        let mut delivery = Delivery {
            topic: "",
            queue: 0,
            properties: Vec::with_capacity(256),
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
}

/// Where a delayed message goes. Topics are deleted and made smaller while messages wait; none of them is lost by that.
#[derive(Debug, PartialEq, Eq)]
struct Place<'a> {
    topic: Cow<'a, str>,
    queue: i32,
    properties: Cow<'a, [u8]>,
    /// Must exist first.
    ensure: Option<TopicConfig>,
}

impl<'a> Place<'a> {
    /// `topic`: the one that the message is meant for, as it is now.
    fn of(delivery: &'a Delivery<'a>, topic: Option<&TopicConfig>) -> Place<'a> {
        let mut place = Place {
            topic: Cow::Borrowed(delivery.topic),
            queue: delivery.queue,
            properties: Cow::Borrowed(&delivery.properties),
            ensure: None,
        };
        let queues = topic.map_or(0, |topic| topic.read_queues.max(topic.write_queues));
        if sabotage::on(Sabotage::DueDropped) {
            return place; // I-1: it is acknowledged, too.
        }
        if queues > 0 {
            place.queue = delivery.queue.rem_euclid(queues as i32);
        } else if names::is_retry_topic(delivery.topic) {
            // Its group gave it back, and may consume on.
            place.queue = 0;
            place.ensure = Some(TopicConfig::plain(delivery.topic, 1, PERM_READ_WRITE));
        } else {
            place.keep();
        }
        place
    }

    /// Nothing is left of the topic: an operator finds the message under a name that says why.
    fn keep(&mut self) {
        let properties = self.properties.to_mut();
        push_property(properties, property::REAL_TOPIC, &self.topic);
        push_property(properties, property::REAL_QID, &self.queue.to_string());
        let kept = names::DELETED_BEFORE_DELIVERY;
        self.topic = Cow::Borrowed(kept);
        self.queue = 0;
        self.ensure = Some(TopicConfig::plain(kept, 1, PERM_READ_WRITE));
    }
}

#[cfg(test)]
#[path = "delay_tests.rs"]
mod tests;
