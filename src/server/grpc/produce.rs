//! The calls of producers: sends, the ends of transactions, and recalls.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use xxhash_rust::xxh3::Xxh3;

use super::call::Call;

use super::handles::{parse_transaction_id, transaction_id};
use super::message::{SendContext, to_send};
use super::session::{KeyClaim, Sent};
use super::status::{self, combined, of_replication, require, unexpected};
use crate::api::{
    self, AckStatus, Cause, ClientRequest, ClientResponse, HalfMessageRef, MessageType, Outcome,
    RecallRequest, Refusal, SendRequest,
};
use crate::broker::naming::relay_recall;
use crate::protocol::frame::FRAME_BYTES_MAX;
use crate::protocol::grpc::{
    Code, Encoding, EndTransactionRequest, EndTransactionResponse, Message, RecallMessageRequest,
    RecallMessageResponse, SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
    TransactionResolution,
};
use crate::protocol::header::language_name;
use crate::protocol::recall::RecallHandle;

/// The most messages in one call. Each message is a write of its own.
const MESSAGES_MAX: usize = 1024;
/// A call with more messages or body bytes is processed outside the runtime.
const INLINE_MESSAGES_MAX: usize = 16;
const INLINE_BYTES_MAX: usize = 1024 * 1024;

pub(super) async fn send(
    call: &Call,
    request: SendMessageRequest,
) -> Result<SendMessageResponse, Status> {
    let (messages, pacer) = (request.messages, &call.node().cluster.limits.pacer);
    let is_compressed = |it: &Message| {
        (it.system_properties.as_ref()).is_some_and(|it| it.body_encoding() == Encoding::Gzip)
    };
    let is_large = messages.len() > INLINE_MESSAGES_MAX
        || messages.iter().map(|it| it.body.len()).sum::<usize>() > INLINE_BYTES_MAX
        || messages.iter().any(is_compressed);
    let sends = if is_large {
        pacer.large_request(|| convert(call, &messages)).await?
    } else {
        convert(call, &messages)?
    };
    let ids = Vec::from_iter(
        messages
            .into_iter()
            .map(|it| it.system_properties.unwrap_or_default().message_id),
    );
    let topic = sends[0].topic.to_string();
    let sent = if sends.iter().any(is_half) {
        Sent::HalfMessages
    } else {
        Sent::Messages
    };
    let bytes = sends
        .iter()
        .map(|it| it.body.len() + it.properties.len())
        .sum();
    // Decompressed bodies can be far larger than the request.
    call.input.0.set(bytes);
    call.write_turn(bytes).await;
    let mut entries = if sends
        .iter()
        .any(|it| it.typed.as_ref().is_some_and(|it| it.group_hash.is_some()))
    {
        store_in_order(call, sends).await
    } else {
        let start = || Vec::from_iter(sends.into_iter().map(|send| store(call, send)));
        join_all(if is_large {
            pacer.large_request(start).await
        } else {
            start()
        })
        .await
    };
    for (entry, id) in entries.iter_mut().zip(ids) {
        entry.message_id = id;
    }
    let status = combined(entries.iter().filter_map(|it| it.status.as_ref()));
    if status.code() == Code::Ok
        && !call
            .session()
            .has(|it| it.topics.get(&topic) >= Some(&sent))
    {
        // The messages are stored, so the limit on registrations must not fail the call.
        let _ = call.register(|it| it.produce(&topic, sent)).await;
    }
    Ok(SendMessageResponse {
        status: Some(status),
        entries,
    })
}

/// Checks all messages of a call, and returns at least one send.
fn convert(call: &Call, messages: &[Message]) -> Result<Vec<SendRequest>, Status> {
    require(
        !messages.is_empty(),
        Code::MessageCorrupted,
        "messages is empty",
    )?;
    require(
        messages.len() <= MESSAGES_MAX,
        Code::BadRequest,
        "messages has more than 1024 entries: split the call",
    )?;
    let node = call.node();
    let context = SendContext {
        now_ms: node.wall_time_ms(),
        delay_max_ms: node.config.grpc.delay_max_ms,
        body_bytes_max: node.config.message_bytes_max,
        peer: call.caller.address.ip().to_string(),
    };
    let (mut sends, mut bytes) = (Vec::<SendRequest>::new(), 0);
    for (index, message) in messages.iter().enumerate() {
        let mut send = to_send(message, &context)?;
        require(
            sends.first().is_none_or(|first| first.topic == send.topic),
            Code::MessageCorrupted,
            "messages must all have the same topic",
        )?;
        bytes += send.body.len();
        require(
            bytes <= FRAME_BYTES_MAX,
            Code::MessageBodyTooLarge,
            "the bodies of messages together have more than 16 MiB: split the call",
        )?;
        let id = message
            .system_properties
            .as_ref()
            .map_or("", |it| &it.message_id);
        let key = idempotency_key(call, index, id, &send);
        send.typed
            .iter_mut()
            .for_each(|typed| typed.idempotency_key = key);
        sends.push(send);
    }
    Ok(sends)
}

/// Returns the idempotency key of a message, or `None` if its client may reuse message ids.
///
/// The listed libraries create an id for each call of `send`, and keep it over the attempts.
fn idempotency_key(
    call: &Call,
    index: usize,
    message_id: &str,
    send: &SendRequest,
) -> Option<[u8; 16]> {
    if !matches!(
        language_name(call.caller.sdk.language.0),
        "JAVA" | "PYTHON" | "NODE_JS" | "GO"
    ) {
        return None;
    }
    let (mut hasher, user) = (
        Xxh3::new(),
        call.caller
            .login
            .id()
            .map(|it| format!("{it:?}"))
            .unwrap_or_default(),
    );
    for part in [
        user.as_bytes(),
        call.client_id.as_bytes(),
        send.topic.as_bytes(),
        message_id.as_bytes(),
        &index.to_le_bytes(),
        &send.body,
    ] {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    Some(hasher.digest128().to_le_bytes())
}

/// Stores messages one after another. None is stored after a failure, so a retry keeps their order.
async fn store_in_order(call: &Call, sends: Vec<SendRequest>) -> Vec<SendResultEntry> {
    let mut entries = Vec::<SendResultEntry>::new();
    for send in sends {
        let failure = entries
            .last()
            .and_then(|it| it.status.clone())
            .filter(|it| it.code() != Code::Ok);
        entries.push(match failure {
            Some(status) => failed(status),
            None => store(call, send).await,
        });
    }
    entries
}

fn is_half(send: &SendRequest) -> bool {
    (send.typed.as_ref()).is_some_and(|it| it.message_type == MessageType::Transaction)
}

fn failed(status: Status) -> SendResultEntry {
    SendResultEntry {
        status: Some(status),
        ..SendResultEntry::default()
    }
}

/// Starts a send immediately, and returns the future of its result.
fn store(call: &Call, mut send: SendRequest) -> BoxFuture<'_, SendResultEntry> {
    let claim = claim_key(call, &mut send);
    let key = send.typed.as_ref().and_then(|it| it.idempotency_key);
    let producer_group = is_half(&send).then(|| send.producer_group.to_string());
    let entry = move |outcome| {
        let outcome = after_earlier_attempts(call, key, outcome);
        call.node().cluster.stats.send_results.count(&outcome);
        if let Some(claim) = claim {
            claim.end(matches!(&outcome, Ok(ClientResponse::Send(it)) if it.status == AckStatus::Replicated));
        }
        let sent = match outcome {
            Ok(ClientResponse::Send(sent)) => sent,
            other => return failed(other.map_or_else(Status::from, |_| unexpected())),
        };
        let position = sent.positions.first().map_or(0, |it| *it as i64);
        let half = |producer_group| HalfMessageRef {
            producer_group,
            offset: sent.queue_offset,
            position,
        };
        SendResultEntry {
            status: Some(of_replication(sent.status)),
            message_id: String::new(),
            transaction_id: producer_group
                .map(|group| transaction_id(&half(group)))
                .unwrap_or_default(),
            offset: sent.queue_offset,
            recall_handle: sent.recall_handle.map(|it| it.encode()).unwrap_or_default(),
        }
    };
    call.request(ClientRequest::Send(send)).map(entry).boxed()
}

/// Removes the key of a Python send that repeats a key without being a retry.
///
/// That client keeps the id in the application's message object. If several asynchronous sends share
/// the object, all their retries have the id of the last send.
fn claim_key(call: &Call, send: &mut SendRequest) -> Option<KeyClaim> {
    let is_python = language_name(call.caller.sdk.language.0) == "PYTHON";
    let key = &mut send.typed.as_mut().filter(|_| is_python)?.idempotency_key;
    let claim = call
        .session()
        .claim((*key)?, call.timeout().unwrap_or(Duration::MAX));
    key.take_if(|_| claim.is_none());
    claim
}

/// Reports a refusal as unknown if an earlier attempt at this node had an unknown result.
fn after_earlier_attempts(call: &Call, key: Option<[u8; 16]>, outcome: Outcome) -> Outcome {
    let (Some(key), Err(refusal)) = (key, &outcome) else {
        return outcome;
    };
    let mut unknown = call.connection.service.unknown_sends.lock();
    if !refusal.is_definite() {
        unknown.insert(key);
    } else if unknown.keys.contains(&key) {
        return Err(Refusal::Unknown(format!(
            "an earlier attempt may be stored, and this attempt was refused: {refusal}"
        )));
    }
    outcome
}

pub(super) async fn end_transaction(
    call: &Call,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, Status> {
    status::topic(request.topic.as_ref())?;
    let invalid = || {
        Code::InvalidTransactionId
            .because("transaction_id is not the id of a transaction of this broker")
    };
    let half = parse_transaction_id(&request.transaction_id).ok_or_else(invalid)?;
    let end = match request.resolution() {
        TransactionResolution::Commit => api::EndTransactionRequest::Commit(half),
        TransactionResolution::Rollback => api::EndTransactionRequest::Rollback(half),
        TransactionResolution::Unspecified => api::EndTransactionRequest::Unknown,
    };
    match call.request(ClientRequest::EndTransaction(end)).await {
        Err(refusal) if refusal.cause() == Some(Cause::MessageNotFound) => Err(invalid()),
        // As in RocketMQ, it is no error if a check has ended the transaction first.
        Err(refusal) if refusal.cause() != Some(Cause::IllegalOperation) => Err(refusal.into()),
        _ => Ok(EndTransactionResponse {
            status: Some(Status::ok()),
        }),
    }
}

pub(super) async fn recall(
    call: &Call,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, Status> {
    let recall = RecallRequest {
        topic: status::topic(request.topic.as_ref())?,
        handle: request.recall_handle,
    };
    // A gRPC client sends every recall to its access point. The relay is no write of this group, so
    // it runs here, once.
    let (node, handle) = (call.node(), RecallHandle::decode(&recall.handle));
    if let Some(handle) = handle.filter(|handle| handle.broker_name != node.config.broker_name) {
        call.authorize(ClientRequest::Recall(recall.clone()))?;
        relay_recall(node, &handle.broker_name, &recall).await?;
        return Ok(RecallMessageResponse {
            status: Some(of_replication(AckStatus::Replicated)),
            message_id: handle.unique_key,
        });
    }
    match call.request(ClientRequest::Recall(recall)).await? {
        ClientResponse::Recall(recalled) => Ok(RecallMessageResponse {
            status: Some(of_replication(recalled.status)),
            message_id: recalled.unique_key,
        }),
        _ => Err(unexpected()),
    }
}
