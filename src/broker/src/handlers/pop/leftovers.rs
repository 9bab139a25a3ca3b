//! Background task that passes the retries of a group's former pull consumers to its POP consumers.
//!
//! A pull consumer sends a failed message back to `%RETRY%group`, which no pop reads. If the group
//! now pops the message's topic, the leader moves the message to the POP retry topic. The copy and
//! the advance of the group's offset are one operation, which takes effect only if the offset still
//! points at the message. A wrong move loses nothing: the next pulls move the message back. If the
//! broker group lacks the message's topic, the message becomes a dead letter.
//!
//! At format level 1, that operation reads only queue 0. The retries of the other queues are first
//! copied there. Their offset follows in a later entry, so a leader change can repeat a copy.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::Failure;
use quorumlog_protocol::message::{Record, property};
use quorumlog_protocol::names;
use quorumlog_raft::WriteKind;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::format::command::QueueId;
use quorumlog_store::format::pop::{Expected, Requeue};
use quorumlog_store::{Command, DueRetries};

use super::Pops;
use super::retries::read;
use crate::handlers::context::Proposing;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::context::system_properties::reserved_value;
use crate::handlers::pending::delivery;
use crate::routing::write::{Change, Messages, Write};

/// The time in ms that a retry waits for a pull, because its consumer may be restarting.
const UNREAD_MS: i64 = 30_000;
/// The most messages of one queue in a round. A round also reads the retries that must stay.
const MESSAGES_MAX: usize = 32;

pub(super) const SCHEDULE: Schedule<Pops> = Schedule {
    work: "move the retries of pull consumers",
    needs: Some(WriteKind::Messages),
    interval: Duration::from_secs(10),
    step: |node, ()| Box::pin(round(node)),
};

/// A retry that may move, with its destination topic.
type Move<'a> = (&'a Bytes, String);

/// Returns whether any message has moved. A queue that cannot be read does not stop the rest.
async fn round(node: &Proposing<Pops>) -> Result<bool, Failure> {
    let (mut has_moved, mut failed) = (false, None);
    let since = node.routing.applied_point().position;
    for left in node.store.unread_pull_retries(MESSAGES_MAX) {
        if is_pulled(node, &left) {
            continue;
        }
        match move_retries(node, &left, since).await {
            Ok(moved) => has_moved |= moved,
            Err(refusal) => failed = Some(refusal),
        }
    }
    failed.filter(|_| !has_moved).map_or(Ok(has_moved), Err)
}

/// Java's POP consumers pull the retry topic too. Each of their commits would rewind the offset,
/// and the same retries would move again.
fn is_pulled(node: &Pops, left: &DueRetries) -> bool {
    let registered = node.clients.registry().registered(&left.group, &left.topic);
    registered.subscription.is_some() && !sabotage::on(Sabotage::PulledRetryMoved)
}

/// Moves the leading messages that may move, and returns whether the group's offset has advanced.
/// `since` is a log position that was applied before `left` was found.
async fn move_retries(
    node: &Proposing<Pops>,
    left: &DueRetries,
    since: u64,
) -> Result<bool, Failure> {
    let messages = read(node, left).await?.unwrap_or_default();
    let moves: Vec<Move<'_>> = messages
        .iter()
        .map_while(|message| Some((message, destination(node, &left.group, message)?)))
        .collect();
    if moves.is_empty() || !take_over(node, left, since).await? {
        return Ok(false);
    }
    match left.queue {
        0 => requeue(node, left, &moves).await?,
        _ => copy_to_first_queue(node, left, &moves, since).await?,
    }
    let (first, _) = left.messages[0];
    Ok(committed(node, left) > Some(first))
}

fn committed(node: &Pops, left: &DueRetries) -> Option<i64> {
    node.store
        .consumer_offset(&left.group, &left.topic, left.queue)
}

fn queue_of(left: &DueRetries) -> QueueId {
    QueueId {
        topic: left.topic.clone(),
        queue: left.queue,
    }
}

/// The command has no effect after a reset of the offset, or in a recreated topic.
fn commit(left: &DueRetries, offset: i64, since: u64) -> Write {
    Write::from(Command::CommitPulled {
        group: left.group.clone(),
        queue: queue_of(left),
        offset,
        since,
    })
}

/// Stores a first offset, or follows a pending reset as a pull would, and returns whether that has
/// succeeded. A pending reset ignores commits, so each round would copy the same retries.
async fn take_over(node: &Proposing<Pops>, left: &DueRetries, since: u64) -> Result<bool, Failure> {
    let reset = node
        .store
        .pending_reset(&left.group, &left.topic, left.queue)
        .filter(|_| !sabotage::on(Sabotage::RetryResetKept));
    let mut writes = Vec::new();
    if let Some((offset, _)) = reset {
        let follow = |arrived| Command::FollowReset {
            group: left.group.clone(),
            queue: queue_of(left),
            offset,
            arrived,
        };
        writes.extend([false, true].map(follow).map(Write::from));
    } else if committed(node, left).is_none() {
        writes.push(commit(left, left.messages[0].0, since));
    }
    let count = writes.len();
    Ok(delivery::deliver(node, writes).await? == count)
}

/// Returns the topic that a retry moves to, or `None` if the retry must wait for a pull. No group
/// can pop a deleted topic, so its retries become dead letters instead of holding up the others.
fn destination(node: &Pops, group: &str, message: &Bytes) -> Option<String> {
    let record = Record::stored(message);
    let origin = reserved_value(record.properties(), property::RETRY_TOPIC);
    let is_popped =
        |origin| node.store.is_popping(group, origin) || sabotage::on(Sabotage::UnpoppedRetryMoved);
    let topic = match origin.filter(|origin| node.store.has_topic(origin)) {
        Some(origin) if is_popped(origin) => names::pop_retry_topic(group, origin),
        Some(_) => return None,
        None => names::dlq_topic(group),
    };
    let has_waited = node.wall_time_ms() - record.store_ms() >= UNREAD_MS;
    let has_queue = node
        .store
        .topic(&topic)
        .is_none_or(|topic| topic.read_queues > 0);
    (has_waited && has_queue).then_some(topic)
}

fn copy(node: &Pops, message: &Bytes, topic: &str) -> Messages {
    let properties = Record::stored(message).properties().0.to_vec();
    Messages::copy_of(message, topic, 0, properties, node.wall_time_ms())
}

async fn requeue(
    node: &Proposing<Pops>,
    left: &DueRetries,
    moves: &[Move<'_>],
) -> Result<(), Failure> {
    let write_of = |(message, topic): &Move<'_>| {
        let from = Requeue {
            group: left.group.clone(),
            topic: left.topic.clone(),
            queue: 0,
            offset: Record::stored(message).queue_offset(),
            expected: Expected::Waiting,
        };
        Write::from(Change::Requeue(Box::new(from), copy(node, message, topic)))
    };
    let writes = moves.iter().map(write_of).collect();
    delivery::deliver(node, writes).await.map(drop)
}

async fn copy_to_first_queue(
    node: &Proposing<Pops>,
    left: &DueRetries,
    moves: &[Move<'_>],
    since: u64,
) -> Result<(), Failure> {
    let write_of = |(message, _): &Move<'_>| Change::Messages(copy(node, message, &left.topic));
    let copies = moves.iter().map(write_of).map(Write::from).collect();
    if delivery::deliver(node, copies).await? < moves.len() {
        return Ok(());
    }
    let (last, _) = &moves[moves.len() - 1];
    let commit = commit(left, Record::stored(last).queue_offset() + 1, since);
    delivery::deliver(node, vec![commit]).await.map(drop)
}
