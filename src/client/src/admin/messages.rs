//! Dead letters, transactions and timers. Only quorumlog lists dead letters and transactions.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorumlog_protocol::body::dead_letters::{Page, Settled};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::names::TRANSACTION_GIVEN_UP_TOPIC;
use serde::de::DeserializeOwned;

use super::decoding::{last_known, table, unless};
use crate::{Call, ClientError, LastKnown, RawRequest};

const GET_TIMER_CHECK_POINT: i32 = 60;

/// Requests the number of waiting dead letters by consumer group.
pub fn dead_letter_counts() -> Call<LastKnown<BTreeMap<String, i64>>> {
    Call::new(RawRequest::new(code::LIST_DEAD_LETTERS), |reply| {
        last_known(reply, table)
    })
}

/// Requests the waiting dead letters of a group from the offset `first`. With `out_of_order`, the
/// order of a letter's message group is no obstacle to its resend.
pub fn dead_letters(group: &str, first: i64, out_of_order: bool) -> Call<LastKnown<Page>> {
    let request = RawRequest::new(code::LIST_DEAD_LETTERS)
        .with("group", group)
        .with("firstOffset", first)
        .with("outOfOrder", out_of_order);
    Call::new(request, |reply| last_known(reply, table))
}

fn settle(code: i32, group: &str, offsets: &[i64], out_of_order: bool) -> Call<Settled> {
    let list: Vec<_> = offsets.iter().map(i64::to_string).collect();
    let request = RawRequest::new(code)
        .with("group", group)
        .with("offsets", list.join(","))
        .with("outOfOrder", out_of_order);
    Call::json(request)
}

/// Delivers the dead letters at `offsets` to their group again.
pub fn resend_dead_letters(group: &str, offsets: &[i64], out_of_order: bool) -> Call<Settled> {
    settle(code::RESEND_DEAD_LETTERS, group, offsets, out_of_order)
}

/// Discards the dead letters at `offsets`.
pub fn purge_dead_letters(group: &str, offsets: &[i64]) -> Call<Settled> {
    settle(code::PURGE_DEAD_LETTERS, group, offsets, false)
}

/// Requests the producer groups with open transactions, as `T`.
pub fn transaction_groups<T: DeserializeOwned>() -> Call<T> {
    Call::json(RawRequest::new(code::LIST_TRANSACTIONS))
}

fn of_transactions(code: i32, group: &str, ids: Range<i64>) -> RawRequest {
    let request = RawRequest::new(code).with("producerGroup", group);
    request.with("firstId", ids.start).with("endId", ids.end)
}

/// Requests the open transactions of a producer group among `ids`, as `T`.
pub fn transactions<T: DeserializeOwned>(group: &str, ids: Range<i64>) -> Call<T> {
    Call::json(of_transactions(code::LIST_TRANSACTIONS, group, ids))
}

/// Ends a batch of the open transactions among `ids`, with `commit`, `rollback` or `abandon`.
pub fn resolve_transactions<T: DeserializeOwned>(
    group: &str,
    ids: Range<i64>,
    outcome: &str,
) -> Call<T> {
    Call::json(of_transactions(code::RESOLVE_TRANSACTIONS, group, ids).with("outcome", outcome))
}

/// Requests the record of the latest abandoned transaction whose message has `key`. `topic` has such
/// transactions, or their dead letters.
pub fn abandoned_transaction(topic: &str, key: &str) -> Call<Option<Bytes>> {
    let request = RawRequest::new(code::QUERY_MESSAGE)
        .with("topic", topic)
        .with("key", key)
        .with("maxNum", 1)
        .with("beginTimestamp", 0)
        .with("endTimestamp", i64::MAX);
    Call::new(request, |reply| {
        unless(response::QUERY_NOT_FOUND, reply, |reply| {
            Ok(reply.success()?.body)
        })
    })
}

/// Checks the abandoned transaction with an offset message id again.
pub fn resume_transaction(id: &str) -> Call<()> {
    let request = RawRequest::new(code::RESUME_CHECK_HALF_MESSAGE);
    Call::plain(
        request
            .with("topic", TRANSACTION_GIVEN_UP_TOPIC)
            .with("msgId", id),
    )
}

/// Requests the Unix time in ms of the next slot that the timer wheel reads. Only RocketMQ serves
/// it.
pub fn timer_position() -> Call<i64> {
    Call::new(RawRequest::new(GET_TIMER_CHECK_POINT), |reply| {
        let checkpoint = reply.success()?.body;
        let read_ms = checkpoint.first_chunk().copied().map(i64::from_be_bytes);
        read_ms.ok_or_else(|| ClientError::malformed("no timer checkpoint"))
    })
}
