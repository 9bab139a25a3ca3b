//! The calls of producers: sends, the ends of transactions, and recalls.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use quorumlog_api::{
    self as api, AckStatus, Cause, ClientRequest, ClientResponse, Failure, HalfMessageRef,
    MessageType, Outcome, RecallRequest, SendRequest,
};
use quorumlog_protocol::access::LoginId;
use quorumlog_protocol::frame::FRAME_BYTES_MAX;
use quorumlog_protocol::grpc::{
    Code, EndTransactionRequest, EndTransactionResponse, Message, RecallMessageRequest,
    RecallMessageResponse, SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
    TransactionResolution,
};
use quorumlog_protocol::recall::RecallHandle;
use xxhash_rust::xxh3::Xxh3;

use super::call::Call;

use super::handles::{parse_transaction_id, transaction_id};
use super::message::{SendContext, is_compressed, to_send};
use super::session::{Registration, Sent};
use super::status::{self, combined, of_replication, require, unexpected};
use crate::handlers::naming::relay_recall;

/// The most messages in one call. Each message is a write of its own.
const MESSAGES_MAX: usize = 1024;
/// A call with more messages or body bytes is processed outside the runtime.
const INLINE_MESSAGES_MAX: usize = 16;
const INLINE_BYTES_MAX: usize = 1024 * 1024;

pub(super) async fn send(
    call: &Call,
    request: SendMessageRequest,
) -> Result<SendMessageResponse, Status> {
    let (mut messages, pacer) = (request.messages, &call.node().routing.limits.pacer);
    admit(call, &messages)?;
    let plain_bodies = match messages.iter().any(is_compressed) {
        true => Some(Box::pin(call.decompress_sent(&mut messages)).await?),
        false => None,
    };
    let body_bytes: usize = messages.iter().map(|message| message.body.len()).sum();
    let is_large = messages.len() > INLINE_MESSAGES_MAX || body_bytes > INLINE_BYTES_MAX;
    let sends = if is_large {
        pacer.large_request(|| convert(call, &messages)).await?
    } else {
        convert(call, &messages)?
    };
    let id_of = |message: Message| message.system_properties.unwrap_or_default().message_id;
    let ids: Vec<_> = messages.into_iter().map(id_of).collect();
    let topic = sends[0].topic.to_string();
    let sent = if sends.iter().any(is_half) {
        Sent::HalfMessages
    } else {
        Sent::Messages
    };
    let bytes_of = |send: &SendRequest| send.body.len() + send.properties.len();
    let bytes = sends.iter().map(bytes_of).sum();
    call.wait_for_send(bytes).await;
    // The input now counts the decompressed bodies, which can be far larger than the request.
    drop(plain_bodies);
    call.input.charge.set(bytes);
    let mut typed = sends.iter().flat_map(|send| &send.typed);
    let mut entries = if typed.any(|typed| typed.group_hash.is_some()) {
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
    let status = combined(entries.iter().filter_map(|entry| entry.status.as_ref()));
    let is_known = |client: &Registration| client.topics.get(&topic) >= Some(&sent);
    if status.code() == Code::Ok && !call.session().has(is_known) {
        // The messages are stored, so the limit on registrations must not fail the call.
        let _ = call.register(|client| client.produce(&topic, sent)).await;
    }
    Ok(SendMessageResponse {
        status: Some(status),
        entries,
    })
}

/// Checks the number of messages, and the right to send them, before any work on their content.
fn admit(call: &Call, messages: &[Message]) -> Result<(), Status> {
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
    let send = SendRequest {
        topic: status::topic(call.config(), messages[0].topic.as_ref())?.into(),
        ..SendRequest::default()
    };
    let results = &call.node().routing.stats.send_results;
    let authorized = call.authorize(ClientRequest::Send(send));
    authorized
        .inspect_err(|refusal| results.count(&Err(refusal.clone())))
        .map_err(status::of_refusal)
}

/// Checks all messages of a call, and returns their sends.
fn convert(call: &Call, messages: &[Message]) -> Result<Vec<SendRequest>, Status> {
    let node = call.node();
    let context = SendContext {
        now_ms: node.wall_time_ms(),
        config: call.config(),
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
        let login = call.caller.login.id();
        let key = Some(idempotency_key(login, &call.client_id, index, message));
        send.typed
            .iter_mut()
            .for_each(|typed| typed.idempotency_key = key);
        sends.push(send);
    }
    Ok(sends)
}

/// Returns a key that is equal for all attempts to send the message at `index` of a call.
///
/// The key covers the sender and the whole message, except for two fields that libraries set anew
/// for each attempt.
fn idempotency_key(
    login: Option<LoginId>,
    client_id: &str,
    index: usize,
    message: &Message,
) -> [u8; 16] {
    let mut fields = message.clone();
    let body = std::mem::take(&mut fields.body);
    if let Some(system) = &mut fields.system_properties {
        (system.born_timestamp, system.queue_id) = (None, 0);
    }
    let user = login.map(LoginId::stable_text);
    let mut hasher = Xxh3::new();
    for part in [
        user.unwrap_or_default().as_bytes(),
        client_id.as_bytes(),
        &(index as u64).to_le_bytes(),
        // The properties are encoded in the order of their names.
        &prost::Message::encode_to_vec(&fields),
        &body,
    ] {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.digest128().to_le_bytes()
}

/// Stores messages one after another. None is stored after a failure, so a retry keeps their order.
async fn store_in_order(call: &Call, sends: Vec<SendRequest>) -> Vec<SendResultEntry> {
    let mut entries = Vec::<SendResultEntry>::new();
    for send in sends {
        let failure = entries
            .last()
            .and_then(|entry| entry.status.clone())
            .filter(|status| status.code() != Code::Ok);
        entries.push(match failure {
            Some(status) => failed(status),
            None => store(call, send).await,
        });
    }
    entries
}

fn is_half(send: &SendRequest) -> bool {
    send.typed
        .as_ref()
        .is_some_and(|typed| typed.message_type == MessageType::Transaction)
}

fn failed(status: Status) -> SendResultEntry {
    SendResultEntry {
        status: Some(status),
        ..SendResultEntry::default()
    }
}

/// Starts a send immediately, and returns the future of its result.
fn store(call: &Call, mut send: SendRequest) -> BoxFuture<'_, SendResultEntry> {
    let key = send.typed.as_ref().and_then(|typed| typed.idempotency_key);
    // A key that two sends may share still serves the `SendAttempt`: "unknown" is never false.
    if let Some(typed) = &mut send.typed {
        typed.idempotency_key = key.filter(|_| call.library().is_deduplicated);
    }
    let producer_group = is_half(&send).then(|| send.producer_group.to_string());
    let attempt = SendAttempt { call, key };
    let entry = move |outcome| {
        let outcome = attempt.end(outcome);
        call.node().routing.stats.send_results.count(&outcome);
        let sent = match outcome {
            Ok(ClientResponse::Send(sent)) => sent,
            other => return failed(other.map_or_else(status::of_refusal, |_| unexpected())),
        };
        let position = sent.positions.first().map_or(0, |first| *first as i64);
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
            recall_handle: sent
                .recall_handle
                .map(|handle| handle.encode())
                .unwrap_or_default(),
        }
    };
    call.request(ClientRequest::Send(send)).map(entry).boxed()
}

/// One attempt to send a message. The node remembers the attempt if the message may be stored
/// although the client has seen a failure, which includes a call that the client has cancelled.
struct SendAttempt<'a> {
    call: &'a Call,
    /// The key to remember on drop.
    key: Option<[u8; 16]>,
}

impl SendAttempt<'_> {
    /// Returns the outcome for the client. A refusal after a remembered attempt becomes unknown.
    fn end(mut self, outcome: Outcome) -> Outcome {
        match &outcome {
            Ok(ClientResponse::Send(sent)) if sent.status == AckStatus::Replicated => {
                self.key = None
            }
            Err(refusal) if refusal.is_definite() => {
                let unknown = self.call.connection.service.unknown_sends.lock();
                if self
                    .key
                    .take()
                    .is_some_and(|key| unknown.keys.contains(&key))
                {
                    return Err(Failure::Unknown(format!(
                        "an earlier attempt may be stored, and this attempt was refused: {refusal}"
                    )));
                }
            }
            _ => {}
        }
        outcome
    }
}

impl Drop for SendAttempt<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            let service = &self.call.connection.service;
            service.unknown_sends.lock().insert(key);
        }
    }
}

pub(super) async fn end_transaction(
    call: &Call,
    request: EndTransactionRequest,
) -> Result<EndTransactionResponse, Status> {
    status::topic(call.config(), request.topic.as_ref())?;
    let invalid = || {
        Code::InvalidTransactionId
            .because("transaction_id is not the id of a transaction of this broker")
    };
    let half = parse_transaction_id(&request.transaction_id).ok_or_else(invalid)?;
    let end = match request.resolution() {
        TransactionResolution::Commit => api::EndTransactionRequest::Commit(half),
        TransactionResolution::Rollback => api::EndTransactionRequest::Rollback(half),
        TransactionResolution::Unspecified => api::EndTransactionRequest::Unknown(half),
    };
    match call.request(ClientRequest::EndTransaction(end)).await {
        Err(refusal) if refusal.cause() == Some(Cause::MessageNotFound) => Err(invalid()),
        Err(refusal) => Err(status::of_refusal(refusal)),
        Ok(_) => Ok(EndTransactionResponse::default()),
    }
}

pub(super) async fn recall(
    call: &Call,
    request: RecallMessageRequest,
) -> Result<RecallMessageResponse, Status> {
    let recall = RecallRequest {
        topic: status::topic(call.config(), request.topic.as_ref())?,
        handle: request.recall_handle,
    };
    // A gRPC client sends every recall to its access point. The relay is no write of this group, so
    // it runs here, once.
    let (node, handle) = (call.node(), RecallHandle::decode(&recall.handle));
    if let Some(handle) = handle.filter(|handle| handle.broker_name != node.config.broker_name) {
        call.authorize(ClientRequest::Recall(recall.clone()))
            .map_err(status::of_refusal)?;
        relay_recall(&node.naming, &handle.broker_name, &recall)
            .await
            .map_err(status::of_refusal)?;
        return Ok(RecallMessageResponse {
            status: Some(of_replication(AckStatus::Replicated)),
            message_id: handle.unique_key,
        });
    }
    match call
        .request(ClientRequest::Recall(recall))
        .await
        .map_err(status::of_refusal)?
    {
        ClientResponse::Recall(recalled) => Ok(RecallMessageResponse {
            status: Some(of_replication(recalled.status)),
            message_id: recalled.unique_key,
        }),
        _ => Err(unexpected()),
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    use super::*;

    /// A retry can reach a node of another version.
    #[test]
    fn the_idempotency_key_is_frozen() {
        let mut message = Message {
            body: b"body".to_vec().into(),
            ..Message::default()
        };
        message.system_properties.get_or_insert_default().message_id = "id".into();
        let login = serde_json::from_str("7").unwrap();
        let mut samples = Samples::default();
        samples.add("key", &idempotency_key(login, "client", 2, &message));
        samples.assert_recorded("level-1/idempotency-key.txt");
    }
}
