//! Background task that requeues popped messages: it copies them to a retry or dead-letter topic.
//!
//! Only the leader requeues. The copy and the end of the message's delivery are one operation,
//! which takes effect only if the message is still in the state in which the leader found it. A
//! message is therefore requeued once, and never after it was acknowledged or hidden again.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::{
    AckRequest, Cause, ClientResponse, DeadLetterRequest, Failure, Outcome, REPLY_WITHIN,
};
use quorumlog_protocol::message::{Record, offset_message_id, property, push_property};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_raft::WriteKind;
use quorumlog_store::format::pop::{EVICTED, Expected, Receipt, Requeue};
use quorumlog_store::state::popped::{IN_FLIGHT_MAX, InFlight};
use quorumlog_store::{
    Command, DueRetries, KeyKind, KeyQuery, KeySearch, SubscriptionGroupConfig, TopicConfig,
    WriteOutcome,
};
use tokio::time::Instant;

use super::Pops;
use super::acks::decoded_receipt;
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::context::system_properties::reserved_value;
use crate::handlers::context::{Proposing, key_search};
use crate::handlers::pending::delivery::{self, PIPELINE, POLL_INTERVAL};
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;
use crate::routing::write::{Change, Messages, Write};

pub(super) const ENDPOINTS: &[Endpoint<Pops>] =
    &[client!(DeadLetter => write async dead_letter, State, dead_lettered)];

/// Minimum time between two warnings about groups that have too many messages in flight.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The topics that can receive a requeued message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    /// `%RETRY%group+topic`, which pops of the topic read.
    PopRetry,
    /// `%RETRY%group`, which pull consumers read.
    PullRetry,
    /// `%DLQ%group`.
    DeadLetter,
}

/// Returns the topics for a requeued message, in order of preference. `failures` is the number of
/// failed deliveries, and is `None` if the message is requeued without a new failure.
fn targets(failures: Option<i32>, retries_max: i32, pops: bool) -> &'static [Target] {
    let is_exhausted = failures.is_some_and(|failures| failures > retries_max);
    match (is_exhausted, pops) {
        (true, _) => &[Target::DeadLetter, Target::PopRetry],
        (false, true) => &[Target::PopRetry],
        (false, false) => &[Target::PullRetry, Target::DeadLetter, Target::PopRetry],
    }
}

/// Requeues due messages while this node is the leader.
pub(super) const SCHEDULE: Schedule<Pops, Option<Instant>> = Schedule {
    work: "move popped messages to their retry queues",
    needs: Some(WriteKind::Reclaim),
    interval: POLL_INTERVAL,
    step: |node, warned| {
        if warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned = warn_about_full_groups(node).then(Instant::now);
        }
        Box::pin(round(node))
    },
};

/// Logs the groups that have too many messages in flight. Returns whether there are any.
fn warn_about_full_groups(node: &Pops) -> bool {
    let groups = node.store.groups_at_in_flight_limit();
    if let Some(group) = groups.first() {
        tracing::warn!(
            %group,
            groups = groups.len(),
            "a consumer group has used its share of the {IN_FLIGHT_MAX} POP messages that can be \
             in flight, so its pops return nothing: acknowledge messages, or use shorter \
             invisible times"
        );
    }
    !groups.is_empty()
}

/// Requeues some due messages of every queue, and then proposes the trim that waited for them.
/// Returns `true` if more messages may be due. A queue that cannot be read does not stop the rest.
async fn round(node: &Proposing<Pops>) -> Result<bool, Failure> {
    let has_space = node.routing.accepts(WriteKind::Messages);
    let has_headroom = node.routing.accepts(WriteKind::State);
    if has_space {
        node.rounds.clear();
    }
    let (mut batch, mut more, mut evicts, mut failed) = (Batch::default(), false, false, None);
    let now_ms = node.log_time_ms();
    for mut due in node.store.due_retries(now_ms, PIPELINE.messages_max) {
        // On a full disk, only the copies that retention waits for are written. A group that
        // holds the log also needs the copies that `pop::rounds` cannot replace.
        let DueRetries { group, topic, .. } = &due;
        let is_holder = has_headroom && node.routing.may_hold_the_log(group);
        let is_orderly = node.store.is_popped_in_order(group, topic, due.queue);
        due.messages.retain(|(_, delivery)| {
            let is_blocking = is_holder && (is_orderly || delivery.is_none());
            has_space || is_blocking || is_evicted(*delivery)
        });
        if due.messages.is_empty() {
            continue;
        }
        evicts |= due
            .messages
            .iter()
            .any(|(_, delivery)| is_evicted(*delivery));
        match read(node, &due).await {
            Ok(None) => failed = discard_purged(node, &due).await.err().or(failed),
            Ok(Some(messages)) => {
                let added = batch.add(node, &due, &messages);
                more |= added > 0 && (added < due.messages.len() || added == PIPELINE.messages_max);
            }
            Err(refusal) => failed = Some(refusal),
        }
        if batch.writes.len() >= PIPELINE.messages_max || batch.bytes >= PIPELINE.bytes_max {
            std::mem::take(&mut batch).propose(node).await?;
        }
    }
    batch.propose(node).await?;
    if !evicts && let Some(trim) = node.store.deferred_trim() {
        delivery::deliver(node, vec![trim.into()]).await?;
    }
    failed.filter(|_| !more).map_or(Ok(more), Err)
}

fn is_evicted(delivery: Option<InFlight>) -> bool {
    delivery.is_some_and(|delivery| delivery.until_ms == EVICTED)
}

/// Reads a prefix of the due messages of a queue. Returns `None` if their segment no longer exists.
pub(super) async fn read(node: &Pops, due: &DueRetries) -> Result<Option<Vec<Bytes>>, Failure> {
    let (topic, queue, host) = (due.topic.clone(), due.queue, node.address());
    let offsets: Vec<_> = due.messages.iter().map(|(offset, _)| *offset).collect();
    let read = node.blocking(move |store| {
        store.messages_at_offsets(&topic, queue, &offsets, PIPELINE.bytes_max, host)
    });
    let read = read.await?;
    let is_purged = node.routing.group.reader().first_position() > node.store.trimmed();
    if is_purged && !read.as_ref().is_ok_and(|messages| !messages.is_empty()) {
        return Ok(None);
    }
    read.map(Some).map_err(unreadable)
}

/// Ends the delivery of the first due message, whose segment no longer exists. This happens only if
/// a master purged the segment and then lost the end of its log, including the copy and the trim.
async fn discard_purged(node: &Proposing<Pops>, due: &DueRetries) -> Result<(), Failure> {
    let Some(&(offset, Some(delivery))) = due.messages.first() else {
        return Ok(());
    };
    let (group, topic, queue) = (due.group.clone(), due.topic.clone(), due.queue);
    tracing::warn!(%group, %topic, queue, offset,
        "a popped message cannot be retried, because its copy was lost with the end of the log");
    let command = Command::Acknowledge(vec![Receipt {
        group,
        topic,
        queue,
        offsets: vec![offset],
        pop_ms: delivery.pop_ms,
    }]);
    let deadline = Instant::now() + REPLY_WITHIN;
    let written = node.proposer.command(deadline, &command);
    written.await.map(drop)
}

/// Requeues a message whose consumer has used up all attempts in its own memory.
async fn dead_letter(
    node: &Pops,
    _: &Request,
    DeadLetterRequest(popped): &DeadLetterRequest,
) -> Result<Prepared, Failure> {
    let receipt = decoded_receipt(popped)?;
    let dlq = names::dlq_topic(&popped.group);
    let existing = node.store.topic(&dlq);
    if existing.is_some_and(|topic| topic.read_queues == 0) {
        let remark = format!("{dlq} has no queues: give it a queue, or delete it");
        return Err(Cause::Forbidden.refusal(remark));
    }
    let delivery = node
        .store
        .in_flight(&popped.group, &popped.topic, popped.queue, popped.offset);
    let Some(delivery) = delivery.filter(|delivery| delivery.pop_ms == receipt.pop_ms) else {
        return late_dead_letter(node, popped).await;
    };
    let due = DueRetries {
        group: popped.group.clone(),
        topic: popped.topic.clone(),
        queue: popped.queue,
        messages: vec![(popped.offset, Some(delivery))],
    };
    let group = SubscriptionGroupConfig {
        retry_max_times: -1,
        ..SubscriptionGroupConfig::new(&popped.group)
    };
    let mut failed = delivery;
    failed.suspended = false;
    let message = read(node, &due)
        .await?
        .and_then(|mut messages| messages.pop());
    let write = message.and_then(|message| requeue(node, &group, &message, Some(failed)));
    let write = write.ok_or_else(not_requeued)?;
    with_space(node, &popped.group, write).map(Prepared::Write)
}

/// Claims the disk space for the copy that `write` stores, unless a trim has planned that space.
fn with_space(node: &Pops, group: &str, mut write: Write) -> Result<Write, Failure> {
    if let Change::Requeue(_, copy) | Change::Messages(copy) = &write.change
        && write.kind == WriteKind::Messages
    {
        write.kind = node.claim_space(group, copy)?;
    }
    Ok(write)
}

/// Copies a message whose delivery has already ended to the dead-letter topic, unless it is there.
/// A later delivery of the message continues. A refusal would block an orderly Java consumer, which
/// repeats the request until it succeeds.
async fn late_dead_letter(node: &Pops, popped: &AckRequest) -> Result<Prepared, Failure> {
    let (group, topic, queue) = (popped.group.clone(), popped.topic.clone(), popped.queue);
    let (min, _) = node.store.queue_bounds(&topic, queue).unwrap_or_default();
    let end = node.store.pop_offset(&group, &topic, queue).unwrap_or(min);
    let gone = || Cause::InvalidReceipt.refusal("the message was deleted, or was never popped");
    if !(min..end).contains(&popped.offset) {
        return Err(gone());
    }
    let (dlq, messages) = (names::dlq_topic(&group), vec![(popped.offset, None)]);
    let due = DueRetries {
        group,
        topic,
        queue,
        messages,
    };
    let found = read(node, &due).await?;
    let message = found.unwrap_or_default().pop().ok_or_else(gone)?;
    let record = Record::stored(&message);
    if has_copy(node, &popped.group, &record).await? {
        return Ok(ClientResponse::Done.into());
    }
    let origin = names::pop_retry_origin(record.topic()).unwrap_or(record.topic());
    let properties = properties_of_copy(&record, origin, &dlq, None);
    let mut copy = Messages::copy_of(&message, &dlq, 0, properties, node.wall_time_ms());
    copy.common.prepared_transaction_offset = 0;
    let topic = TopicConfig::plain(&dlq, 1, PERM_READ_WRITE);
    let write = Write {
        first: vec![Command::EnsureTopic(topic)],
        ..Change::Messages(copy).into()
    };
    with_space(node, &popped.group, write).map(Prepared::Write)
}

/// Returns whether a query finds a dead letter of `record`. A failed query costs a duplicate.
async fn has_copy(node: &Pops, group: &str, record: &Record<'_>) -> Result<bool, Failure> {
    let key = record.properties().hot().unique_key;
    let query = KeyQuery {
        topic: Some(names::dlq_topic(group)),
        kind: KeyKind::UniqueKey,
        key: key.unwrap_or_default().to_string(),
        stored_ms: 0..=i64::MAX,
        limits: PIPELINE,
    };
    let search = key_search::complete(node, None, KeySearch::new(query, node.address())).await?;
    let found = search.and_then(|search| search.messages());
    let copies = found.iter().flatten().map(|copy| Record::stored(copy));
    // The dead letter from which `record` was resent belongs to an earlier failure.
    let mut copies = copies.filter(|copy| {
        copy.physical_offset() > record.physical_offset()
            || node.store.is_dead_letter(group, copy.queue_offset())
    });
    Ok(copies.any(|copy| (copy.born_ms(), copy.body()) == (record.born_ms(), record.body())))
}

fn dead_lettered(_: &Pops, _: &Request, outcome: WriteOutcome) -> Outcome {
    match outcome {
        WriteOutcome::Stored { .. } => Ok(ClientResponse::Done),
        _ => Err(not_requeued()),
    }
}

fn not_requeued() -> Failure {
    Failure::Busy("the message or its dead-letter topic changed concurrently: retry".to_string())
}

/// Requeue operations that are proposed together.
#[derive(Default)]
struct Batch {
    writes: Vec<Write>,
    bytes: usize,
}

impl Batch {
    /// Adds the operations for `messages`, a prefix of the `due` messages. Returns their number.
    fn add(&mut self, node: &Pops, due: &DueRetries, messages: &[Bytes]) -> usize {
        let group = node.store.group(&due.group);
        let group = group.unwrap_or_else(|| SubscriptionGroupConfig::new(&due.group));
        let before = self.writes.len();
        for (message, (_, delivery)) in messages.iter().zip(&due.messages) {
            let write = requeue(node, &group, message, *delivery);
            self.writes
                .extend(write.and_then(|write| with_space(node, &group.name, write).ok()));
            self.bytes += message.len();
        }
        self.writes.len() - before
    }

    async fn propose(self, node: &Proposing<Pops>) -> Result<(), Failure> {
        delivery::deliver(node, self.writes).await.map(drop)
    }
}

/// Builds the operation that requeues a message. Returns `None` if the message must keep waiting in
/// its POP retry queue, because no other topic can receive it.
fn requeue(
    node: &Pops,
    group: &SubscriptionGroupConfig,
    message: &Bytes,
    delivery: Option<InFlight>,
) -> Option<Write> {
    let record = Record::stored(message);
    let origin = names::pop_retry_origin(record.topic()).unwrap_or(record.topic());
    let retries = delivery.map_or(0, |delivery| delivery.next_retries());
    // The attempts that a dead letter has used up are not those of its reader.
    let is_dead_letter = names::is_dlq_topic(record.topic());
    let earlier = if is_dead_letter {
        0
    } else {
        record.reconsume_times()
    };
    let reconsume_times = earlier.saturating_add(retries);
    let failures = delivery
        .filter(|delivery| !delivery.suspended)
        .map(|_| reconsume_times);
    let pops = !node.store.pulls_retries(&group.name, origin);
    let name = |target: &Target| match target {
        Target::PopRetry => names::pop_retry_topic(&group.name, origin),
        Target::PullRetry => names::retry_topic(&group.name),
        Target::DeadLetter => names::dlq_topic(&group.name),
    };
    // Apply creates a missing topic, but an operator can leave a topic without queues.
    let has_queue = |name: &String| {
        node.store
            .topic(name)
            .is_none_or(|topic| topic.read_queues > 0)
    };
    let mut names = targets(failures, group.retry_max_times, pops)
        .iter()
        .map(name);
    // A group that pops its own dead letters would otherwise multiply them.
    let topic = names.find(|name| name != origin && has_queue(name))?;
    if delivery.is_none() && topic == record.topic() {
        return None;
    }
    let properties = properties_of_copy(&record, origin, &topic, delivery);
    let mut copy = Messages::copy_of(message, &topic, 0, properties, node.wall_time_ms());
    copy.common.reconsume_times = reconsume_times;
    copy.common.prepared_transaction_offset = 0;
    let from = Requeue {
        group: group.name.clone(),
        topic: record.topic().to_string(),
        queue: record.queue_id(),
        offset: record.queue_offset(),
        expected: delivery.map_or(Expected::Waiting, |delivery| Expected::InFlight {
            pop_ms: delivery.pop_ms,
            until_ms: delivery.until_ms,
        }),
    };
    Some(Change::Requeue(Box::new(from), copy).into())
}

/// Returns the properties of a message's copy in `topic`: the original ones, and its origin. A send
/// reserves the space for each added property.
fn properties_of_copy(
    record: &Record<'_>,
    origin: &str,
    topic: &str,
    delivery: Option<InFlight>,
) -> Vec<u8> {
    let old = record.properties();
    let id = offset_message_id(record.store_host(), record.physical_offset() as u64);
    let id = reserved_value(old, property::ORIGIN_MESSAGE_ID).unwrap_or(&id);
    // A message that an application has forwarded can name another topic. A dead letter must name
    // the popped topic, because a resend goes to the retries of that topic.
    let recorded = reserved_value(old, property::RETRY_TOPIC);
    let origin = recorded
        .filter(|_| !names::is_dlq_topic(topic))
        .unwrap_or(origin);
    let pop_ms = delivery.map(|delivery| delivery.pop_ms.to_string());
    let first_pop_ms = reserved_value(old, property::FIRST_POP_TIME).or(pop_ms.as_deref());
    let mut added = vec![
        (property::RETRY_TOPIC, origin),
        (property::ORIGIN_MESSAGE_ID, id),
    ];
    added.extend(first_pop_ms.map(|ms| (property::FIRST_POP_TIME, ms)));
    if names::is_dlq_topic(topic) {
        added.push((property::DLQ_ORIGIN_TOPIC, origin));
        added.push((property::DLQ_ORIGIN_MESSAGE_ID, id));
    }
    let mut properties = Vec::with_capacity(old.0.len() + 128);
    let kept = old
        .iter()
        .filter(|(name, _)| added.iter().all(|(new, _)| new != name));
    for (name, value) in kept.chain(added.iter().copied()) {
        push_property(&mut properties, name, value);
    }
    properties
}

#[cfg(test)]
mod tests {
    use super::Target::{DeadLetter, PopRetry, PullRetry};
    use super::*;

    #[test]
    fn only_a_failure_beyond_the_limit_leads_to_the_dead_letter_topic() {
        // Columns: failures, the group's limit, whether the group pops, the preferred topic.
        for (failures, retries_max, pops, expected) in [
            (Some(16), 16, true, PopRetry),
            (Some(17), 16, true, DeadLetter),
            (Some(1), 0, true, DeadLetter),
            (None, 0, true, PopRetry),
            (Some(16), 16, false, PullRetry),
            (Some(17), 16, false, DeadLetter),
            (None, 0, false, PullRetry),
        ] {
            let targets = targets(failures, retries_max, pops);
            assert_eq!(targets[0], expected, "{failures:?} {retries_max} {pops}");
            assert_eq!(targets.last(), Some(&PopRetry), "it always has a queue");
        }
    }
}
