//! Admin requests that list and resolve open transactions, and resume abandoned transactions.

use std::cmp::Reverse;
use std::ops::Range;

use bytes::Bytes;
use quorumlog_api::{ClientResponse, Failure, Outcome, RequestKind};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::message::{Record, parse_offset_message_id, property, push_property};
use quorumlog_protocol::names::{TRANSACTION_GIVEN_UP_TOPIC, TRANSACTION_HALF_TOPIC};
use quorumlog_raft::WriteKind;
use quorumlog_store::{Half, KeySearch, WriteOutcome};
use serde_json::{Value, json};

use super::Admin;
use super::query_message::message_at;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::pending::capacity;
use crate::handlers::pending::delivery::{self, PIPELINE};
use crate::handlers::pending::transactions::{self, Resolution};
use crate::routing::endpoint::{Audience, Endpoint, Prepared, admin, needs};
use crate::routing::request::Request;
use crate::routing::write::{Change, Messages, Write};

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
        let rows = Vec::from_iter(found.iter().map(|(half, message)| describe(half, message)));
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

fn describe(half: &Half, message: &Bytes) -> Value {
    let record = Record::stored(message);
    let hot = record.properties().hot();
    json!({
        "id": half.id,
        "topic": &*half.topic,
        "uniqueKey": hot.unique_key,
        "keys": hot.keys,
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
    let topic = record
        .properties()
        .value(property::REAL_TOPIC)
        .unwrap_or_default();
    let is_named = |named: &str| ["", topic, TRANSACTION_GIVEN_UP_TOPIC].contains(&named);
    if record.topic() != TRANSACTION_GIVEN_UP_TOPIC || !ext.text("topic").is_none_or(is_named) {
        return Err(failed(&format!(
            "msgId does not denote an abandoned transaction of this topic. Look up the message in \
             {TRANSACTION_GIVEN_UP_TOPIC}"
        )));
    }
    node.check_message(&request.caller, topic, Actions::UPDATE)?;
    if is_open(node, topic, &record).await? {
        return Ok(ClientResponse::Done.into());
    }
    let mut properties = Vec::new();
    for (name, value) in record.properties().iter() {
        if name != property::TRANSACTION_CHECK_TIMES {
            push_property(&mut properties, name, value);
        }
    }
    let half = Messages {
        waits: true,
        ..Messages::copy_of(
            &message,
            TRANSACTION_HALF_TOPIC,
            0,
            properties,
            node.wall_time_ms(),
        )
    };
    Ok(Prepared::Write(Write {
        guards: capacity::admit(&node.pending, request, &half)?,
        ..Change::Messages(half).into()
    }))
}

/// Returns whether an abandoned transaction has been resumed and is still open.
async fn is_open(node: &Admin, topic: &str, abandoned: &Record<'_>) -> Result<bool, Failure> {
    let key = abandoned.properties().hot().unique_key;
    let sent = (abandoned.born_ms(), abandoned.body_crc());
    let is_same = move |half: &Record<'_>| {
        half.topic() == TRANSACTION_HALF_TOPIC && (half.born_ms(), half.body_crc()) == sent
    };
    let search = KeySearch::pending(topic, key.unwrap_or_default(), is_same, node.address());
    Ok(!delivery::find(node, search).await?.is_empty())
}

fn resumed(_: &Admin, _: &Request, outcome: WriteOutcome) -> Outcome {
    if outcome.is_stored() {
        return Ok(ClientResponse::Done);
    }
    let remark = format!("the half message was not stored: {outcome:?}");
    Err((response::SYSTEM_ERROR, remark).into())
}
