//! The handler for single and batch sends.
//!
//! It applies the checks of `send_rules` in RocketMQ's order, so an invalid send gets the same
//! error as from RocketMQ.

use std::borrow::Cow;

use bytes::Bytes;
use quorumlog_api::{
    AckStatus, Cause, ClientRequest, ClientResponse, Failure, Outcome, REPLY_WITHIN, SendRequest,
    SendResponse,
};
use quorumlog_protocol::message::{
    BatchItem, NewRecord, Properties, SYS_FLAG_TRANSACTION_MASK, property, push_property,
    split_batch, unique_key_of,
};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ_WRITE;
use quorumlog_protocol::recall::RecallHandle;
use quorumlog_store::format::entry::RECORD_PREFIX_BYTES;
use quorumlog_store::{Command, Deduplication, SubscriptionGroupConfig, TopicConfig, WriteOutcome};
use smallvec::SmallVec;

use super::send_rules::{self as rules, Destination, Hold, QueueChoice, Scanned};
use super::{Produce, priority};
use crate::handlers::context::queue_limit;
use crate::handlers::context::system_properties::{check_reserve, check_supported};
use crate::handlers::context::topic_settings::template;
use crate::handlers::naming::system_topics::delay_topic;
use crate::handlers::pending::capacity;
use crate::routing::endpoint::{Endpoint, Prepared, client, unexpected};
use crate::routing::request::Request;
use crate::routing::write::{Change, Message, Messages, Write};

pub(super) const ENDPOINTS: &[Endpoint<Produce>] =
    &[client!(Send => write prepare, Messages, finish)];

/// The topic and queue that a send resolves to.
struct Target<'a> {
    topic: Cow<'a, str>,
    /// The settings of the topic that the send names.
    config: TopicConfig,
    queue: i32,
    /// Whether the message has exhausted its retries and goes to the dead-letter topic without
    /// delay.
    dead_letter: bool,
    /// Commands that create missing topics and groups before the messages are stored.
    ensure: Vec<Command>,
}

/// Adds a command that creates the system topic for delayed, timer or half messages if `messages`
/// needs that topic and it is missing.
fn ensure_pending_topic(node: &Produce, messages: &Messages, ensure: &mut Vec<Command>) {
    if names::is_pending_topic(&messages.topic) && node.store.topic(&messages.topic).is_none() {
        ensure.push(Command::EnsureTopic(match messages.topic.as_str() {
            names::SCHEDULE_TOPIC => delay_topic(&node.config),
            topic => TopicConfig::plain(topic, 1, PERM_READ_WRITE),
        }));
    }
}

/// Checks `messages` and the topics and groups that `ensure` creates against the limits, and
/// returns their write.
pub(crate) fn admit(
    node: &Produce,
    request: &Request,
    mut ensure: Vec<Command>,
    messages: Messages,
) -> Result<Write, Failure> {
    ensure_pending_topic(node, &messages, &mut ensure);
    let mut guards = Vec::new();
    // An earlier copy of a retry may be committed, and has then been counted.
    if !request.is_retry {
        let rate = &node.routing.limits.send_rate;
        let (owner, bytes) = (request.caller.owner(), || messages.body_bytes());
        match request.body {
            ClientRequest::Send(_) => rate.admit(owner, bytes)?,
            _ => rate.admit_copy(owner, bytes)?,
        }
        guards = capacity::admit(&node.pending, request, &messages)?;
        if !ensure.is_empty() {
            guards.push(Box::new(node.charge_creations(request, &ensure)?));
        }
    }
    // A retry is checked too, because its earlier copy may not have reached a leader.
    if !ensure.is_empty() {
        let queues = queue_limit::charge(&node.routing, request.caller.owner(), &ensure)?;
        guards.push(Box::new(queues));
    }
    Ok(Write {
        first: ensure,
        guards,
        ..Change::Messages(messages).into()
    })
}

fn prepare(node: &Produce, request: &Request, send: &SendRequest) -> Result<Prepared, Failure> {
    let found = rules::scan(send.properties.as_bytes());
    let target = target(node, send, &found, request)?;
    check_supported(found.unsupported, send.sys_flag)?;
    let messages = if send.batch {
        batch(node, send, &found, request, &target)?
    } else {
        single(node, send, &found, request, &target)?
    };
    // The leader abandons transactions without regard to the producers at another site.
    let is_from_remote = request.forwarded_by.is_some_and(quorumlog_raft::is_remote);
    if is_from_remote && messages.topic == names::TRANSACTION_HALF_TOPIC {
        let remark = "a remote replica accepts no transactions: send them to the main site";
        return Err(Cause::Forbidden.refusal(remark));
    }
    admit(node, request, target.ensure, messages).map(Prepared::Write)
}

/// Resolves the topic and the queue of a send, in RocketMQ's order of checks.
fn target<'a>(
    node: &Produce,
    send: &'a SendRequest,
    found: &Scanned<'_>,
    request: &Request,
) -> Result<Target<'a>, Failure> {
    rules::check_topic(&send.topic)?;
    let mut ensure = Vec::new();
    let group = group_of_retry(node, send, &mut ensure)?;
    let topic = match node.store.topic(&send.topic) {
        Some(topic) => topic,
        None => {
            let auto = node.live().auto_create_topic;
            let template = node
                .store
                .topic(&send.default_topic)
                // The send may arrive before a new leader has created the template topic.
                .or_else(|| template(&send.default_topic, &node.live()));
            let created = rules::topic_to_create(send, template.as_ref(), group.as_ref(), auto)?;
            ensure.push(Command::EnsureTopic(created.clone()));
            created
        }
    };
    let requested = match &send.typed {
        Some(typed) => rules::typed_queue(typed, found.priority.is_some(), &topic, &node.live())?,
        None => send.queue_id,
    };
    let level = priority::level(found.priority, &topic)?;
    let queue = match rules::choose_queue(level.unwrap_or(requested), &topic) {
        QueueChoice::Queue(queue) => queue,
        QueueChoice::Any => node.next_queue(topic.write_queues),
        QueueChoice::Closed => {
            let remark = format!(
                "topic[{}] has no write queues: sending to it is forbidden",
                topic.name
            );
            return Err(Cause::Forbidden.refusal(remark));
        }
        QueueChoice::Illegal => return Err(illegal_queue(send.queue_id, &topic, request)),
    };
    if let Some(group) = group
        // An orderly consumer sends to its retry topic only after its last local retry.
        && (node.store.holds_locks(&group.name, node.log_time_ms())
            || rules::is_exhausted(send, request.caller.sdk.version, &group))
    {
        return Ok(Target {
            topic: Cow::Owned(ensure_dlq(node, &group, &mut ensure)),
            config: topic,
            queue: 0,
            dead_letter: true,
            ensure,
        });
    }
    Ok(Target {
        topic: Cow::Borrowed(&send.topic),
        config: topic,
        queue,
        dead_letter: false,
        ensure,
    })
}

/// Returns the consumer group if the send targets its retry topic. Adds a command to `ensure` if
/// the group is missing.
fn group_of_retry(
    node: &Produce,
    send: &SendRequest,
    ensure: &mut Vec<Command>,
) -> Result<Option<SubscriptionGroupConfig>, Failure> {
    if !names::is_retry_topic(&send.topic) {
        return Ok(None);
    }
    let name = names::group_of(&send.topic).unwrap_or_default();
    let group = node.group_or_new(name)?;
    if node.store.group(name).is_none() {
        ensure.push(Command::EnsureGroup(group.clone()));
    }
    Ok(Some(group))
}

/// Returns the name of a group's dead-letter topic. Adds a command to `ensure` if the topic is
/// missing.
pub(crate) fn ensure_dlq(
    node: &Produce,
    group: &SubscriptionGroupConfig,
    ensure: &mut Vec<Command>,
) -> String {
    let dlq = names::dlq_topic(&group.name);
    if node.store.topic(&dlq).is_none() {
        let topic = TopicConfig::plain(&dlq, 1, PERM_READ_WRITE);
        ensure.push(Command::EnsureTopic(topic));
    }
    dlq
}

fn illegal_queue(requested: i32, topic: &TopicConfig, request: &Request) -> Failure {
    let remark = format!(
        "request queueId[{requested}] is illegal, TopicConfig [topicName={}, readQueueNums={}, \
         writeQueueNums={}, perm={}] Producer: {}",
        topic.name,
        topic.read_queues,
        topic.write_queues,
        topic.perm,
        request.caller.born_host()
    );
    Cause::IllegalQueue.refusal(remark)
}

fn single(
    node: &Produce,
    send: &SendRequest,
    found: &Scanned<'_>,
    request: &Request,
    target: &Target<'_>,
) -> Result<Messages, Failure> {
    let body = &send.body;
    let mut common = common(node, send, request);
    let generated = || Cow::Owned(generated_key(send, request));
    let unique_key = found.unique_key.map_or_else(generated, Cow::Borrowed);
    let (now_ms, log_time_ms) = (common.store_ms, node.log_time_ms());
    let waited_ms =
        log_time_ms - (request.write_id().deadline.ms - REPLY_WITHIN.as_millis() as i64);
    let arrived_ms = now_ms - waited_ms.max(0);
    let hold = if target.dead_letter {
        None
    } else {
        rules::hold(send, found, &node.config, arrived_ms, now_ms)?
    };
    rules::check_cancellation(found, hold)?;
    rules::check_body(body, node.config.message_bytes_max)?;
    rules::check_properties(send.properties.as_bytes())?;
    let destination = Destination {
        topic: &target.topic,
        queue: target.queue,
        hold,
    };
    let mut properties = rules::stored_properties(
        &send.properties,
        &unique_key,
        &node.config.cluster,
        &destination,
        target.dead_letter,
    );
    rules::push_delay_start(&mut properties, &destination, log_time_ms);
    if let Some(Hold::Half { .. }) = hold {
        common.sys_flag &= !SYS_FLAG_TRANSACTION_MASK;
        if let Some(user) = node.user_name(&request.caller)? {
            push_property(&mut properties, property::TRANSACTION_OWNER, &user);
        }
    }
    check_reserve(&properties)?;
    let (topic, queue_id) = destination.stored_at();
    Ok(Messages {
        topic: topic.into(),
        common: NewRecord { queue_id, ..common },
        each: SmallVec::from_iter([Message {
            flag: send.flag,
            properties: Bytes::from(properties),
            body: body.clone(),
        }]),
        deduplicate: deduplication(
            send,
            rules::deduplicates(&destination, found.pulled, &node.config),
        ),
        waits: found.waits,
    })
}

fn batch(
    node: &Produce,
    send: &SendRequest,
    found: &Scanned<'_>,
    request: &Request,
    target: &Target<'_>,
) -> Result<Messages, Failure> {
    let body = &send.body;
    let max = node.config.message_bytes_max;
    rules::check_not_held(found, send.sys_flag)?;
    rules::check_not_delayed(found, &node.config.delay_levels)?;
    rules::check_body(body, max)?;
    let items = split_batch(body).map_err(|error| {
        let remark = format!("the batch is illegal: {error}");
        Cause::IllegalMessage.refusal(remark)
    })?;
    let any = rules::check_batch(&send.topic, &items, max, &node.config.delay_levels)?;
    let level = match any.has_priority {
        true => priority::level_of_batch(&items, &target.config)?,
        false => None,
    };
    let destination = Destination {
        topic: &target.topic,
        queue: level.unwrap_or(target.queue),
        hold: None,
    };
    let each = items.iter().map(|item| batched(body, item));
    let messages = Messages {
        topic: target.topic.as_ref().into(),
        common: NewRecord {
            queue_id: destination.queue,
            ..common(node, send, request)
        },
        each: each.collect(),
        deduplicate: deduplication(
            send,
            rules::deduplicates(&destination, any.pulled, &node.config),
        ),
        waits: found.waits,
    };
    rules::check_stored_bytes(messages.records())?;
    Ok(messages)
}

/// Returns the message for an item of the batch `body`. The broker adds no properties to it.
fn batched(body: &Bytes, item: &BatchItem<'_>) -> Message {
    Message {
        flag: item.flag,
        properties: rules::without_receipt(item.properties)
            .map_or_else(|| body.slice_ref(item.properties), Bytes::from),
        body: body.slice_ref(item.body),
    }
}

/// Returns the unique key for a message without one. Every copy of the send gets the same key.
fn generated_key(send: &SendRequest, request: &Request) -> String {
    let id = request.write_id();
    unique_key_of(
        request.caller.born_host(),
        send.born_ms,
        id.session,
        id.number,
    )
}

/// Returns the way in which retries of a send are recognized. The content of a typed send never
/// identifies it, because its client may reuse a message id.
fn deduplication(send: &SendRequest, by_content: bool) -> Deduplication {
    match &send.typed {
        Some(typed) => typed
            .idempotency_key
            .map_or(Deduplication::Off, Deduplication::ByKey),
        None if by_content => Deduplication::ByContent,
        None => Deduplication::Off,
    }
}

/// Returns the record fields that all messages of a send share.
fn common(node: &Produce, send: &SendRequest, request: &Request) -> NewRecord<'static> {
    NewRecord {
        topic: "",
        queue_id: 0,
        flag: 0,
        sys_flag: send.sys_flag,
        born_ms: send.born_ms,
        born_host: request.caller.born_host(),
        store_ms: node.wall_time_ms(),
        store_host: node.address(),
        reconsume_times: send.reconsume_times,
        prepared_transaction_offset: 0,
        body: &[],
        properties: &[],
    }
}

fn finish(node: &Produce, request: &Request, outcome: WriteOutcome) -> Outcome {
    let send: &SendRequest = request.payload();
    // A deduplicated retry reports the queue of the stored copy.
    let (queue, queue_offset, position, due_ms) = match outcome {
        WriteOutcome::Stored {
            queue,
            queue_offset,
            position,
            ..
        } => (queue, queue_offset, position, None),
        WriteOutcome::Held {
            queue,
            queue_offset,
            position,
            due_ms,
            ..
        } => (queue, queue_offset, position, due_ms),
        WriteOutcome::NoSuchTopic => {
            let remark = names::missing_topic_remark(&send.topic);
            return Err(Cause::TopicNotFound.refusal(remark));
        }
        WriteOutcome::NoSuchQueue => {
            let remark = format!(
                "request queueId[{}] is illegal: topic {} no longer has this queue",
                send.queue_id, send.topic
            );
            return Err(Cause::IllegalQueue.refusal(remark));
        }
        other => return Err(unexpected(&other)),
    };
    let sent_key = Properties(send.properties.as_bytes()).value(property::UNIQ_KEY);
    let unique_key = sent_key
        .map(str::to_string)
        .or_else(|| (!send.batch).then(|| generated_key(send, request)));
    let recall_handle = due_ms.map(|due_ms| RecallHandle {
        topic: send.topic.to_string(),
        broker_name: node.config.broker_name.clone(),
        due_ms,
        unique_key: unique_key.clone().unwrap_or_default(),
        offset: queue_offset,
    });
    Ok(ClientResponse::Send(SendResponse {
        status: AckStatus::Replicated,
        store_host: node.address(),
        positions: positions(node, send, request, position),
        queue,
        queue_offset,
        recall_handle: recall_handle.map(Box::new),
        unique_key,
    }))
}

/// Returns the log position of each message. The records of one send are contiguous.
fn positions(node: &Produce, send: &SendRequest, request: &Request, first: u64) -> Vec<u64> {
    let Some(Ok(items)) = send.batch.then(|| split_batch(&send.body)) else {
        return vec![first];
    };
    let (common, mut next) = (common(node, send, request), first);
    let position = |item: &BatchItem<'_>| {
        let at = next;
        let changed = rules::without_receipt(item.properties);
        let record = NewRecord {
            topic: &send.topic,
            properties: changed.as_deref().unwrap_or(item.properties),
            body: item.body,
            ..common
        };
        next += (record.encoded_len() + RECORD_PREFIX_BYTES) as u64;
        at
    };
    items.iter().map(position).collect()
}
