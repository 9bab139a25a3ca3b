//! Admin requests that list and resolve open transactions, and resume abandoned transactions.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use quorumlog_api::{ClientResponse, Failure, Outcome, RequestKind};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::message::{Record, parse_offset_message_id};
use quorumlog_protocol::names::{
    TRANSACTION_DLQ_TOPIC, TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_GROUP, TRANSACTION_HALF_TOPIC,
};
use quorumlog_raft::WriteKind;
use quorumlog_store::{Half, KeyQuery, KeySearch, WriteOutcome, abandoned_destination};
use serde_json::{Value, json};

use super::Admin;
use super::query_message::message_at;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::pending::abandoned;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::handlers::pending::transactions::{self, Resolution};
use crate::routing::endpoint::{Audience, Endpoint, Prepared, admin, needs};
use crate::routing::request::Request;

/// Maximum number of producer groups in a listing.
const GROUPS_MAX: usize = 1_000;
/// Maximum number of transactions in a listing.
const LISTED_MAX: usize = 100;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(LIST_TRANSACTIONS => read async list, Observer(get_cluster), FreshRead),
    admin!(RESOLVE_TRANSACTIONS => action resolve, Admin(update_cluster)),
    Endpoint::read_then_write(
        RequestKind::Admin(code::RESUME_CHECK_HALF_MESSAGE),
        WriteKind::Messages,
        Audience::Admin(needs::update_message),
        &|node, request| Box::pin(resume(node, request)),
        &resumed,
    ),
];

/// Returns the transaction ids that a request selects with the optional fields `firstId` and
/// `endId`.
fn requested_ids(request: &Request) -> Result<Range<i64>, Failure> {
    let ext = &request.frame().header.ext;
    Ok(ext.i64("firstId")?.unwrap_or(0)..ext.i64("endId")?.unwrap_or(i64::MAX))
}

/// Returns the first `limit` selected transactions of the request's producer group, and the number
/// of all selected transactions.
async fn select(
    node: &Admin,
    request: &Request,
    limit: usize,
) -> Result<(Vec<Half>, usize), Failure> {
    let ext = &request.frame().header.ext;
    let group = ext.required("producerGroup")?.to_string();
    let ids = requested_ids(request)?;
    node.query(request, move |store| {
        store.transactions_of(&group, ids, limit)
    })
    .await
}

/// Lists the oldest transactions of a producer group, or the largest groups if none is named.
async fn list(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let body = if request.frame().header.ext.text("producerGroup").is_some() {
        let end_id = node
            .store
            .queue_bounds(TRANSACTION_HALF_TOPIC, 0)
            .map_or(0, |(_, end)| end);
        let (halves, open) = select(node, request, LISTED_MAX).await?;
        let found = transactions::read(node, halves).await?;
        let row = |(half, message): &(Half, Bytes)| {
            let record = Record::stored(message);
            let may_read = node.check_record(&request.caller, &record, needs::READ);
            describe(half, &record, may_read.is_ok())
        };
        let rows = Vec::from_iter(found.iter().map(row));
        json!({"open": open, "endId": end_id, "transactions": rows})
    } else {
        let listed = node.query(request, |store| {
            let mut groups = store.transaction_groups();
            groups.sort_by_key(|(_, open)| Reverse(*open));
            let open: usize = groups.iter().map(|(_, open)| open).sum();
            let largest = groups.iter().take(GROUPS_MAX);
            let rows = largest.map(|(group, open)| json!({"group": &**group, "open": open}));
            json!({"open": open, "groups": Vec::from_iter(rows)})
        });
        listed.await?
    };
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

fn describe(half: &Half, record: &Record<'_>, shows_keys: bool) -> Value {
    let hot = record.properties().hot();
    json!({
        "id": half.id,
        "topic": &*half.topic,
        "uniqueKey": hot.unique_key.filter(|_| shows_keys),
        "keys": hot.keys.filter(|_| shows_keys),
        "storeTimestamp": record.store_ms(),
        "checks": half.stage.checks,
    })
}

/// Ends one batch of the selected transactions, and reports how many remain.
async fn resolve(node: &Proposing<Admin>, request: &Request) -> Result<Reply, Failure> {
    let resolution = match request.frame().header.ext.required("outcome")? {
        "commit" => Resolution::Commit,
        "rollback" => Resolution::Rollback,
        "abandon" => Resolution::Abandon,
        other => {
            let other = truncate_for_remark(other);
            let remark = format!("outcome must be commit, rollback or abandon, not {other:?}");
            return Err((response::INVALID_PARAMETER, remark).into());
        }
    };
    let (halves, selected) = select(node, request, PIPELINE.messages_max).await?;
    let first = halves.first().cloned();
    let resolved = transactions::resolve(node, halves, resolution, request.deadline).await?;
    if let Some(first) = first.filter(|_| resolved > 0) {
        tracing::warn!(
            group = &*first.group,
            first_id = first.id,
            count = resolved,
            outcome = ?resolution,
            caller = %request.caller.address,
            "an admin request ended open transactions"
        );
    }
    let body = json!({"resolved": resolved, "remaining": selected - resolved});
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

/// Opens an abandoned transaction again, with a check count of 0.
async fn resume(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let ext = &request.frame().header.ext;
    let failed = |why: &str| {
        let remark = format!("cannot resume the transaction: {why}");
        Failure::from((response::SYSTEM_ERROR, remark))
    };
    let (_, position) = parse_offset_message_id(ext.required("msgId")?)
        .ok_or_else(|| failed("msgId is not an offset message id"))?;
    let message = message_at(node, request, position as i64).await?;
    let record = Record::stored(&message);
    // A recovery reuses log positions, so an old id can denote any message.
    let named = ext.text("topic").unwrap_or_default();
    let is_named =
        |topic: &&str| ["", topic, record.topic(), TRANSACTION_GIVEN_UP_TOPIC].contains(&named);
    let Some(topic) = abandoned_destination(&record).filter(is_named) else {
        return Err(failed(&format!(
            "msgId does not denote an abandoned transaction of this topic. See `quorumlog \
             dead-letter list {TRANSACTION_GROUP}`"
        )));
    };
    node.check_message(&request.caller, topic, Actions::UPDATE)?;
    // Its letter would wait although the transaction is open.
    let is_waiting = node.store.awaits_operator(&record);
    if is_waiting && record.topic() == TRANSACTION_GIVEN_UP_TOPIC {
        return Err(changed());
    }
    if !copies(node, topic, &record).await?.is_empty() {
        return Ok(ClientResponse::Done.into());
    }
    let letter = match is_waiting {
        true => Some(message.clone()),
        false => copies(node, TRANSACTION_DLQ_TOPIC, &record).await?.pop(),
    };
    let source = letter.as_ref().unwrap_or(&message);
    abandoned::reopen(&node.pending, request, source, letter.is_some()).map(Prepared::Write)
}

/// Finds the open transactions for `topic`, or the waiting letters in it, that have the message of
/// an abandoned transaction.
async fn copies(node: &Admin, topic: &str, abandoned: &Record<'_>) -> Result<Vec<Bytes>, Failure> {
    let key = abandoned.properties().hot().unique_key.unwrap_or_default();
    let sent = (abandoned.born_ms(), abandoned.body_crc());
    let is_same = move |copy: &Record<'_>| (copy.born_ms(), copy.body_crc()) == sent;
    let search = if topic == TRANSACTION_DLQ_TOPIC {
        let store = node.store.clone();
        let selects = move |copy: &Record<'_>| is_same(copy) && store.awaits_operator(copy);
        KeySearch::selecting(KeyQuery::unique(topic, key), node.address(), selects)
    } else {
        let selects =
            move |copy: &Record<'_>| is_same(copy) && copy.topic() == TRANSACTION_HALF_TOPIC;
        KeySearch::pending(topic, key, selects, node.address())
    };
    delivery::find(node, search).await
}

fn changed() -> Failure {
    Failure::Busy("the transaction is being moved or resumed: retry".into())
}

fn resumed(_: &Admin, _: &Request, outcome: WriteOutcome) -> Outcome {
    if outcome.is_stored() {
        return Ok(ClientResponse::Done);
    }
    if outcome == WriteOutcome::NotNext {
        return Err(changed());
    }
    let remark = format!("the half message was not stored: {outcome:?}");
    Err((response::SYSTEM_ERROR, remark).into())
}
