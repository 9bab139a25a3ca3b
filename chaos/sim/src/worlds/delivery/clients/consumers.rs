//! The consumers. They fail some messages, postpone others, and acknowledge some too late. Once the
//! faults have ended, they consume everything.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_drills::wire::{Frame, Popped, Pull, Record, code, decode_records};
use quorumlog_protocol::codes::response;

use super::client::{Client, RETRY_DELAY_MS, sleep_ms};
use crate::worlds::delivery::ledger::id_of;
use crate::worlds::delivery::plan::{Group, LEVELS_MS, QUEUES, RETRIES_MAX, TOPIC};

/// Long-polling times in milliseconds. The time of a pop is short, because the same task sends the
/// delayed acknowledgements.
const PULL_POLL_MS: u64 = 6000;
const POP_POLL_MS: u64 = 2500;
/// Pause in milliseconds after a pull has failed, usually because its queue does not exist.
const PULL_RETRY_DELAY_MS: u64 = 2000;
/// Longest invisible time in milliseconds that a consumer sets for a message that it postpones.
const POSTPONE_MAX_MS: u64 = 12_000;

/// Pads the long polls with an odd `number`. A follower parks a poll that is too large to wait at
/// the leader, and otherwise only the polls beyond the first 512.
fn padded(poll: Frame, number: u64) -> Frame {
    static PADDING: [u8; 16 * 1024] = [0; 16 * 1024];
    if number % 2 == 1 {
        poll.with_body(PADDING.as_slice())
    } else {
        poll
    }
}

/// Returns whether the application fails to process a message. It always fails some messages, so
/// that they use up their retries.
fn fails(client: &mut Client, record: &Record) -> bool {
    !client.is_draining() && (id_of(record) % 16 == 1 || client.rng.percent(12))
}

/// Pulls all queues of the topic and the group's retry queue for ever.
pub(super) async fn pull(mut client: Client, group: Group) {
    let queues = (0..QUEUES).map(|queue| (TOPIC.to_string(), queue));
    let queues = queues.chain([(format!("%RETRY%{}", group.name()), 0)]);
    join_all(queues.map(|(topic, queue)| pull_queue(client.fork(), group, topic, queue))).await;
}

async fn pull_queue(mut client: Client, group: Group, topic: String, queue: i32) {
    let mut offset = committed_offset(&mut client, group, &topic, queue).await;
    loop {
        let pull = Pull {
            suspend: Some(Duration::from_millis(PULL_POLL_MS)),
            commit: Some(offset),
            ..Pull::new(group.name(), &topic, queue, offset)
        };
        let asked_ms = client.now_ms();
        let request = padded(pull.request(), offset.unsigned_abs());
        let reply = client.poll(request, PULL_POLL_MS).await;
        let Some((next, reply)) =
            reply.and_then(|frame| Some((frame.number("nextBeginOffset")?, frame)))
        else {
            sleep_ms(PULL_RETRY_DELAY_MS).await;
            continue;
        };
        let records = decode_records(reply.body).expect("a pull returns valid records");
        for record in &records {
            client.ledger().receive(group, record, asked_ms);
        }
        for record in &records {
            if fails(&mut client, record) {
                send_back(&mut client, group, record).await;
            } else {
                client.ledger().consume(group, record);
            }
        }
        offset = next;
    }
}

async fn committed_offset(client: &mut Client, group: Group, topic: &str, queue: i32) -> i64 {
    let request = Frame::request(code::QUERY_OFFSET)
        .with("consumerGroup", group.name())
        .with("topic", topic)
        .with("queueId", queue);
    loop {
        match client.request(request.clone()).await {
            Some(reply) if reply.code == code::QUERY_NOT_FOUND => return 0,
            // A remark marks an offset that may be stale.
            Some(reply) if reply.code == code::SUCCESS && reply.remark_text().is_empty() => {
                return reply.number("offset").expect("the response has an offset");
            }
            _ => sleep_ms(RETRY_DELAY_MS).await,
        }
    }
}

async fn send_back(client: &mut Client, group: Group, record: &Record) {
    let level = client.rng.below(LEVELS_MS.len());
    let mut request = Frame::request(code::SEND_BACK)
        .with("group", group.name())
        .with("offset", record.position)
        .with("delayLevel", level + 1)
        .with("maxReconsumeTimes", RETRIES_MAX);
    client.ledger().send_back(group, record, LEVELS_MS[level]);
    request.is_from_go = id_of(record) % 2 == 1;
    let success = if request.is_from_go {
        // The Go client v2.1.2 ignores the response code.
        client.request(request).await
    } else {
        client.call(request).await
    };
    if success.is_none() {
        client.ledger().send_back_failed(group, record);
    }
}

/// Pops for ever, or until the operator has switched the group to pull.
pub(super) async fn pop(client: Client, group: Group) {
    let mut consumer = PopConsumer {
        client,
        group,
        attempt: 0,
        slow: BTreeMap::new(),
    };
    while group == Group::Orderly || !consumer.client.ledger().has_switched {
        let batch = consumer.pop().await;
        match group {
            Group::Orderly => consumer.process_in_order(batch).await,
            _ => consumer.process(batch).await,
        }
    }
    pull(consumer.client, group).await;
}

/// Splits the messages of a pop by their queues.
fn by_queue(batch: &[Popped]) -> impl Iterator<Item = &[Popped]> {
    batch.chunk_by(|a, b| (&a.record.topic, a.record.queue) == (&b.record.topic, b.record.queue))
}

struct PopConsumer {
    client: Client,
    group: Group,
    /// The `attemptId` of the last pop.
    attempt: u64,
    /// The messages in slow processing, by the time of their acknowledgement and their position.
    slow: BTreeMap<(u64, i64), Popped>,
}

impl PopConsumer {
    /// Pops once, and repeats the request until a response arrives.
    async fn pop(&mut self) -> Vec<Popped> {
        let (client, group) = (&mut self.client, self.group);
        let (asked_ms, invisible_ms) = (client.now_ms(), client.between(1500..5000));
        let (count, invisible) = (1 + client.rng.below(8), Duration::from_millis(invisible_ms));
        self.attempt += 1;
        let request = Frame::pop(group.name(), TOPIC, count, invisible)
            .with("pollTime", POP_POLL_MS)
            .with("order", group == Group::Orderly)
            .with("attemptId", self.attempt);
        let request = padded(request, self.attempt);
        let reply = loop {
            match client.poll(request.clone(), POP_POLL_MS).await {
                Some(reply) if matches!(reply.code, code::SUCCESS | response::POLLING_TIMEOUT) => {
                    break reply;
                }
                _ => sleep_ms(RETRY_DELAY_MS).await,
            }
        };
        let batch = reply
            .popped(group.name())
            .expect("a pop returns valid records");
        for queue in by_queue(&batch) {
            client.ledger().pop(group, queue, asked_ms, invisible_ms);
        }
        batch
    }

    async fn process(&mut self, batch: Vec<Popped>) {
        for mut popped in batch {
            let fails = fails(&mut self.client, &popped.record);
            let is_slow = !self.client.is_draining() && self.client.rng.percent(20);
            if (fails || is_slow) && self.client.rng.percent(60) {
                self.postpone(&mut popped).await;
            }
            if !fails {
                let takes_ms = u64::from(is_slow) * self.client.between(0..POSTPONE_MAX_MS / 2);
                let done = (self.client.now_ms() + takes_ms, popped.record.position);
                self.slow.insert(done, popped);
            }
        }
        while let Some(first) = self.slow.first_entry()
            && first.key().0 <= self.client.now_ms()
        {
            let popped = first.remove();
            self.acknowledge(&popped, true).await;
        }
    }

    /// Acknowledges the messages of each queue up to the first failure. After a failure, the
    /// consumer acknowledges some of the later messages, which the broker may deliver again.
    async fn process_in_order(&mut self, batch: Vec<Popped>) {
        for queue in by_queue(&batch) {
            let mut is_in_order = true;
            for popped in queue {
                if fails(&mut self.client, &popped.record) {
                    is_in_order = false;
                } else if is_in_order || self.client.rng.percent(30) {
                    is_in_order &= self.acknowledge(popped, is_in_order).await;
                }
            }
        }
    }

    /// Changes the invisible time of a message, and updates its receipt.
    async fn postpone(&mut self, popped: &mut Popped) {
        let for_ms = self.client.between(500..POSTPONE_MAX_MS);
        let until_ms = self.client.now_ms() + for_ms;
        let request = popped.hide_for(Duration::from_millis(for_ms));
        let reply = self.client.call(request).await;
        self.client
            .ledger()
            .hide(self.group, &popped.record, until_ms, reply.is_some());
        if let Some(pop_ms) = reply.and_then(|reply| reply.number("popTime")) {
            popped.pop_ms = pop_ms;
        }
    }

    /// Acknowledges a message once, and returns whether the broker confirmed that. `is_final` is
    /// false if the broker may deliver the message again in any case.
    async fn acknowledge(&mut self, popped: &Popped, is_final: bool) -> bool {
        self.client.ledger().consume(self.group, &popped.record);
        let is_confirmed = self.client.call(popped.acknowledge()).await.is_some();
        if is_confirmed && is_final {
            self.client.ledger().acknowledge(self.group, &popped.record);
        }
        is_confirmed
    }
}
