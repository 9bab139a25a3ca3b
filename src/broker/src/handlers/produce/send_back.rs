//! Send-back: a consumer returns a message that it failed to process. The message goes to the
//! group's retry topic, or to the dead-letter topic once its retries are exhausted.

use bytes::Bytes;
use quorumlog_api::{Cause, ClientResponse, Failure, Outcome, SendBackRequest};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::message::{Properties, Record, offset_message_id, property, push_property};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_store::{Command, SubscriptionGroupConfig, TopicConfig, WriteOutcome};

use super::Produce;
use super::send::{admit, ensure_dlq};
use super::send_rules::{self as rules, Destination, Hold};
use crate::handlers::context::system_properties::reserved_value;
use crate::routing::endpoint::{Endpoint, Prepared, client};
use crate::routing::request::Request;
use crate::routing::write::{Messages, Write};

pub(super) const ENDPOINTS: &[Endpoint<Produce>] =
    &[client!(SendBack => write async prepare, State, finish)];

/// The default delay level of the first retry. Each further retry uses the next level.
const FIRST_RETRY_LEVEL: i32 = 3;

/// The destination of a message that a consumer sent back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetryDecision {
    Retry { level: u32 },
    DeadLetter,
}

/// Chooses between a retry and the dead-letter topic. A requested level of 0 selects the default,
/// and a negative level selects the dead-letter topic. The `>=` comparison matches RocketMQ.
fn decide(tried: i32, max: i32, requested_level: i32, levels: usize) -> RetryDecision {
    if tried >= max || requested_level < 0 {
        return RetryDecision::DeadLetter;
    }
    let level = match requested_level {
        0 => FIRST_RETRY_LEVEL.saturating_add(tried.max(0)),
        requested => requested,
    };
    RetryDecision::Retry {
        level: (level as u32).min(levels as u32),
    }
}

/// Returns whether the client's id can denote the message with this unique key and origin id.
///
/// A recovery or a promotion can give the position of a lost message to another message. After a
/// refusal, the client sends its own copy to the retry topic.
fn is_named([unique, origin]: [Option<&str>; 2], back: &SendBackRequest) -> bool {
    let id = back.message_id.as_str();
    let is_offset_id = id.ends_with(&format!("{:016X}", back.position));
    unique.is_none_or(|unique| unique == id) || origin == Some(id) || id.is_empty() || is_offset_id
}

async fn prepare(
    node: &Produce,
    request: &Request,
    back: &SendBackRequest,
) -> Result<Prepared, Failure> {
    let group = node.group_or_new(&back.group)?;
    if group.retry_queues == 0 {
        // The group has no retry queues, so the message counts as consumed.
        return Ok(ClientResponse::Done.into());
    }
    let message = look_up(node, request, back.position).await?;
    let record =
        Record::parse(&message).map_err(|error| Cause::Failed.refusal(error.to_string()))?;
    node.check_record(&request.caller, &record, Actions::SUB)?;
    let ids = [property::UNIQ_KEY, property::ORIGIN_MESSAGE_ID];
    if !is_named(ids.map(|name| record.properties().value(name)), back) {
        let why = format!(
            "look message by offset failed, {}: another message has that offset",
            back.position
        );
        return Err(Cause::MessageNotFound.refusal(why));
    }
    let max = rules::retry_limit(back.max_reconsume_times, request.caller.sdk.version, &group);
    let levels = node.config.delay_levels.len();
    let decision = decide(record.reconsume_times(), max, back.delay_level, levels);
    let mut ensure = Vec::new();
    let (topic, queue, level) = destination_of(node, &group, decision, &mut ensure);
    let destination = Destination {
        topic: &topic,
        queue,
        hold: level.map(Hold::Level),
    };
    let origin_id = offset_message_id(node.address(), back.position as u64);
    let mut properties = sent_back_properties(&record, &origin_id, &destination);
    rules::push_delay_start(&mut properties, &destination, node.log_time_ms());
    rules::check_properties(&properties)?;
    let on_stored = counter(node, &back.group, &properties);
    let (stored_topic, queue_id) = destination.stored_at();
    let mut messages = Messages::copy_of(
        &message,
        stored_topic,
        queue_id,
        properties,
        node.wall_time_ms(),
    );
    messages.common.reconsume_times = record.reconsume_times().saturating_add(1);
    messages.common.prepared_transaction_offset = 0;
    let kind = node.claim_space(&back.group, &messages)?;
    let write = admit(node, request, ensure, messages)?;
    Ok(Prepared::Write(Write {
        kind,
        on_stored,
        ..write
    }))
}

async fn look_up(node: &Produce, request: &Request, offset: i64) -> Result<Bytes, Failure> {
    let (store, host) = (node.store.clone(), node.address());
    let read = node.disk_reads.run(request, move || {
        let position = u64::try_from(offset).ok()?;
        store.message_at(position, host).transpose()
    });
    let why = match read.await? {
        Some(Ok(message)) => return Ok(message),
        None => format!("look message by offset failed, {offset}"),
        Some(Err(error)) => format!("look message by offset failed, {offset}: {error}"),
    };
    Err(Cause::MessageNotFound.refusal(why))
}

fn destination_of(
    node: &Produce,
    group: &SubscriptionGroupConfig,
    decision: RetryDecision,
    ensure: &mut Vec<Command>,
) -> (String, i32, Option<u32>) {
    if node.store.group(&group.name).is_none() {
        ensure.push(Command::EnsureGroup(group.clone()));
    }
    match decision {
        RetryDecision::DeadLetter => (ensure_dlq(node, group, ensure), 0, None),
        RetryDecision::Retry { level } => {
            let retry = names::retry_topic(&group.name);
            let topic = node.store.topic(&retry).unwrap_or_else(|| {
                let topic = TopicConfig::plain(&retry, group.retry_queues, PERM_READ_WRITE);
                ensure.push(Command::EnsureTopic(topic.clone()));
                topic
            });
            let queue = node.next_queue(topic.write_queues);
            (retry, queue, (level > 0).then_some(level))
        }
    }
}

fn finish(_: &Produce, _: &Request, outcome: WriteOutcome) -> Outcome {
    if outcome.is_stored() {
        return Ok(ClientResponse::Done);
    }
    Err(Cause::Failed.refusal("the retry topic was deleted before the message was stored"))
}

/// Returns the function that counts a stored send-back under its original topic. A client can forge
/// that name, so only existing topics are counted.
fn counter(node: &Produce, group: &str, properties: &[u8]) -> Option<Box<dyn FnOnce() + Send>> {
    let topic = Properties(properties).value(property::RETRY_TOPIC)?;
    let topic = node.store.has_topic(topic).then(|| topic.to_string())?;
    let (traffic, group) = (node.traffic.clone(), group.to_string());
    Some(Box::new(move || traffic.count_send_back(&group, &topic)))
}

/// Returns the properties of a sent-back message: the original ones, its origin and its
/// destination.
fn sent_back_properties(
    record: &Record<'_>,
    origin_id: &str,
    destination: &Destination<'_>,
) -> Vec<u8> {
    let old: Properties<'_> = record.properties();
    let mut out = Vec::with_capacity(512);
    for (name, value) in old.iter() {
        let is_replaced = match name {
            property::DELAY
            | property::DELAY_START_MS
            | property::WAIT
            | property::RETRY_TOPIC
            | property::ORIGIN_MESSAGE_ID
            | property::DLQ_ORIGIN_TOPIC
            | property::DLQ_ORIGIN_MESSAGE_ID => true,
            property::REAL_TOPIC | property::REAL_QID => destination.hold.is_some(),
            _ => false,
        };
        if !is_replaced {
            push_property(&mut out, name, value);
        }
    }
    let origin_topic = reserved_value(old, property::RETRY_TOPIC).unwrap_or(record.topic());
    let origin_id = reserved_value(old, property::ORIGIN_MESSAGE_ID).unwrap_or(origin_id);
    push_property(&mut out, property::RETRY_TOPIC, origin_topic);
    push_property(&mut out, property::ORIGIN_MESSAGE_ID, origin_id);
    push_property(&mut out, property::WAIT, "false");
    if names::is_dlq_topic(destination.topic) {
        push_property(&mut out, property::DELAY, "0");
        push_property(&mut out, property::DLQ_ORIGIN_TOPIC, origin_topic);
        push_property(&mut out, property::DLQ_ORIGIN_MESSAGE_ID, origin_id);
    }
    rules::push_hold(&mut out, destination);
    out
}

#[cfg(test)]
mod tests;
