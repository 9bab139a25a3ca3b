//! Abandoned transactions, which wait as the dead letters of [`TRANSACTION_GROUP`].
//!
//! Apply takes a delivery to any other topic for a commit, so an abandonment has two steps:
//!
//! 1. The half message moves to [`TRANSACTION_GIVEN_UP_TOPIC`], as in RocketMQ.
//! 2. The leader *files* it: a requeue operation stores the letter and advances the group's offset
//!    in that topic, and only if the message is at that offset. A trim stops before that offset.
//!
//! Each abandoned transaction therefore waits exactly once, also after a leader change. A resend
//! replaces the letter with a new half message, so only a commit delivers it.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_api::Failure;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::message::{Record, property, push_property, split_records};
use quorumlog_protocol::names::{
    TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_GROUP, TRANSACTION_HALF_TOPIC,
};
use quorumlog_raft::{Position, WriteKind};
use quorumlog_store::format::pop::{Expected, Requeue};
use quorumlog_store::{Command, ReadOutcome, SubscriptionGroupConfig};

use super::delivery::{self, PIPELINE};
use super::{Pending, capacity};
use crate::handlers::context::errors::unreadable;
use crate::handlers::context::schedule::Schedule;
use crate::handlers::context::{Feature, Proposing};
use crate::routing::request::Request;
use crate::routing::write::{Change, Messages, Write};

/// Files the transactions that a leader change, a leader of 1.3.0 or an import has left.
pub(super) const SCHEDULE: Schedule<Pending> = Schedule {
    work: "keep abandoned transactions as dead letters",
    needs: Some(WriteKind::Reclaim),
    interval: Duration::from_secs(1),
    step: |node, ()| Box::pin(file(node)),
};

/// Files one batch of abandoned transactions. Returns `true` if there were any.
pub(super) async fn file(node: &Proposing<impl Feature>) -> Result<bool, Failure> {
    let Some(from) = node.store.first_unfiled_transaction() else {
        return Ok(false);
    };
    let host = node.address();
    let read = node.blocking(move |store| {
        store.read(
            TRANSACTION_GIVEN_UP_TOPIC,
            0,
            from,
            PIPELINE,
            &Filter::All,
            host,
        )
    });
    let ReadOutcome::Found { records, .. } = read.await?.map_err(unreadable)? else {
        return Ok(false);
    };
    // The disk reserve holds only the copies that free the oldest segment.
    let end = match node.routing.accepts(WriteKind::Messages) {
        true => Position::MAX,
        false => node.store.segment_ends().0.first().copied().unwrap_or(0),
    };
    let fits = |message: &Bytes| (Record::stored(message).physical_offset() as Position) < end;
    let mut writes: Vec<_> = split_records(records)
        .take_while(fits)
        .map(letter)
        .collect();
    if let Some(first) = writes.first_mut() {
        let group = SubscriptionGroupConfig::new(TRANSACTION_GROUP);
        first.first.push(Command::EnsureGroup(group));
        let stored = node
            .store
            .consumer_offset(TRANSACTION_GROUP, TRANSACTION_GIVEN_UP_TOPIC, 0);
        first
            .first
            .extend(stored.is_none().then(|| Command::CommitOffset {
                group: TRANSACTION_GROUP.into(),
                topic: TRANSACTION_GIVEN_UP_TOPIC.into(),
                queue: 0,
                offset: from,
            }));
    }
    Ok(delivery::deliver(node, writes).await? > 0)
}

fn letter(message: Bytes) -> Write {
    let record = Record::stored(&message);
    let properties = without(&record, property::RETRY_TOPIC);
    let copy = Messages::copy_of(
        &message,
        TRANSACTION_DLQ_TOPIC,
        0,
        properties,
        record.store_ms(),
    );
    Write {
        kind: WriteKind::Reclaim,
        ..requeue(&record, Expected::Waiting, copy).into()
    }
}

fn requeue(from: &Record<'_>, expected: Expected, copy: Messages) -> Change {
    let from = Requeue {
        group: TRANSACTION_GROUP.into(),
        topic: from.topic().into(),
        queue: 0,
        offset: from.queue_offset(),
        expected,
    };
    Change::Requeue(Box::new(from), copy)
}

fn without(record: &Record<'_>, removed: &str) -> Vec<u8> {
    let mut properties = Vec::new();
    for (name, value) in record
        .properties()
        .iter()
        .filter(|(name, _)| *name != removed)
    {
        push_property(&mut properties, name, value);
    }
    properties
}

/// Builds the write that opens an abandoned transaction again, with a check count of 0. If `message`
/// is a waiting letter, the write also ends that wait.
///
/// # Errors
///
/// Fails at the limit of open transactions.
pub(crate) fn reopen(
    node: &Pending,
    request: &Request,
    message: &Bytes,
    is_waiting: bool,
) -> Result<Write, Failure> {
    let record = Record::stored(message);
    let properties = without(&record, property::TRANSACTION_CHECK_TIMES);
    let half = Messages {
        waits: true,
        ..Messages::copy_of(
            message,
            TRANSACTION_HALF_TOPIC,
            0,
            properties,
            node.wall_time_ms(),
        )
    };
    let guards = capacity::admit(node, request, &half)?;
    let change = match is_waiting {
        true => requeue(&record, Expected::DeadLetter, half),
        false => Change::Messages(half),
    };
    Ok(Write {
        guards,
        ..change.into()
    })
}
