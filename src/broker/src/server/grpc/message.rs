//! Conversion between gRPC messages and stored records. No function performs I/O.
//!
//! The checks and the property names are those of `SendMessageActivity` and `GrpcConverter` in
//! RocketMQ's proxy, so remoting clients see the same messages as with that proxy.

use bytes::Bytes;
use md5::{Digest as _, Md5};
use quorumlog_api::{MessageType, SendRequest, TypedSend};
use quorumlog_config::GrpcConfig;
use quorumlog_limits::Pacer;
use quorumlog_protocol::grpc::{
    self, Code, Encoding, Message, Resource, Status, SystemProperties, Timestamp,
};
use quorumlog_protocol::message::{
    Properties, Record, SYS_FLAG_COMPRESSED, SYS_FLAG_PREPARED, offset_message_id, property,
    push_property, tags_code,
};
use quorumlog_protocol::names::is_dlq_topic;

use super::status::{self, require};

const USER_PROPERTIES_MAX: usize = 128;
/// The limit for the user properties, the tag and the keys together, in bytes.
const PROPERTY_BYTES_MAX: usize = 16 * 1024;
const MESSAGE_GROUP_BYTES_MAX: usize = 63;
const RECOVERY_MAX_MS: i64 = 3_600_000;
const MESSAGE_GROUP: &str = "__SHARDINGKEY";
const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
const BORN_HOST: &str = "__BORNHOST";

/// Returns whether a property is reserved: producers may not set it, and consumers do not see it.
#[rustfmt::skip]
fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        "UNIQ_KEY" | "TAGS" | "KEYS" | "TRAN_MSG" | "PGROUP" | "RECONSUME_TIME" | "__BORNHOST"
            | "BORN_TIMESTAMP" | "DLQ_ORIGIN_TOPIC" | "DLQ_ORIGIN_MESSAGE_ID" | "TRACE_ON"
            | "MSG_REGION" | "WAIT" | "DELAY" | "DELAY_START_MS" | "RETRY_TOPIC" | "REAL_TOPIC"
            | "REAL_QID" | "MIN_OFFSET" | "MAX_OFFSET" | "BUYER_ID" | "ORIGIN_MESSAGE_ID"
            | "TRANSFER_FLAG" | "CORRECTION_FLAG" | "MQ2_FLAG" | "MAX_RECONSUME_TIMES"
            | "CONSUME_START_TIME" | "POP_CK" | "POP_CK_OFFSET" | "1ST_POP_TIME"
            | "TRAN_PREPARED_QUEUE_OFFSET" | "DUP_INFO" | "EXTEND_UNIQ_INFO" | "INSTANCE_ID"
            | "CORRELATION_ID" | "REPLY_TO_CLIENT" | "TTL" | "ARRIVE_TIME" | "PUSH_REPLY_TIME"
            | "CLUSTER" | "MSG_TYPE" | "INNER_MULTI_QUEUE_OFFSET" | "__CRC32#"
            | "TIMER_DELIVER_MS" | "TIMER_DELAY_MS" | "TIMER_DELAY_SEC" | "TIMER_ENQUEUE_MS"
            | "TIMER_DEQUEUE_MS" | "TIMER_ROLL_TIMES" | "TIMER_OUT_MS" | "TIMER_DEL_UNIQKEY"
            | "TIMER_DELAY_LEVEL" | "_SYS_MSG_PRIORITY_"
    )
}

/// The values that the conversion of a send depends on.
pub(super) struct SendContext<'a> {
    /// Group wall time, in ms since the Unix epoch.
    pub now_ms: i64,
    /// The settings of the gRPC port.
    pub config: &'a GrpcConfig,
    /// `maxMessageSize`.
    pub body_bytes_max: usize,
    /// The born host of a message that has none.
    pub peer: String,
}

/// Checks a decompressed message, and converts it to a send without an idempotency key.
pub(super) fn to_send(message: &Message, context: &SendContext<'_>) -> Result<SendRequest, Status> {
    let topic = status::topic(context.config, message.topic.as_ref())?;
    let none = SystemProperties::default();
    let system = message.system_properties.as_ref().unwrap_or(&none);
    let body = message.body.clone();
    check_body(&body, context.body_bytes_max)?;
    check_user_fields(message, system)?;
    check_system_fields(system, context)?;
    let born_ms = system
        .born_timestamp
        .as_ref()
        .map_or(context.now_ms, Timestamp::ms);
    let properties = properties(message, system, &topic, born_ms, context);
    let stored = Properties(properties.as_bytes());
    let message_type = type_of(stored);
    require(
        system.priority.is_none() || message_type == MessageType::Normal,
        Code::MessagePropertyConflictWithType,
        "a message with a priority cannot have message_group, delivery_timestamp or a transaction",
    )?;
    Ok(SendRequest {
        producer_group: topic.as_str().into(),
        topic: topic.into(),
        queue_id: -1,
        sys_flag: if message_type == MessageType::Transaction {
            SYS_FLAG_PREPARED
        } else {
            0
        },
        born_ms,
        typed: Some(Box::new(TypedSend {
            message_type,
            group_hash: stored
                .value(MESSAGE_GROUP)
                .map(|group| tags_code(Some(group)) as i32),
            idempotency_key: None,
        })),
        properties,
        body,
        ..SendRequest::default()
    })
}

fn check_body(body: &[u8], bytes_max: usize) -> Result<(), Status> {
    require(!body.is_empty(), Code::MessageBodyEmpty, "body is empty")?;
    if body.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    Ok(())
}

pub(super) fn too_large(bytes_max: usize) -> Status {
    Code::MessageBodyTooLarge.because(format!(
        "body has more than {bytes_max} bytes (maxMessageSize)"
    ))
}

fn is_printable(text: &str) -> bool {
    !text.contains(char::is_control)
}

fn is_name(text: &str) -> bool {
    !text.trim().is_empty() && is_printable(text)
}

fn check_user_fields(message: &Message, system: &SystemProperties) -> Result<(), Status> {
    let (user, too_large) = (&message.user_properties, Code::MessagePropertiesTooLarge);
    require(
        user.len() <= USER_PROPERTIES_MAX,
        too_large,
        "user_properties has more than 128 entries",
    )?;
    for (name, value) in user {
        let why = if is_reserved(name) {
            "is the name of a system property"
        } else if !is_printable(name) || !is_printable(value) {
            "has a control character in its name or value"
        } else {
            continue;
        };
        return Err(
            Code::IllegalMessagePropertyKey.because(format!("user_properties: {name:?} {why}"))
        );
    }
    let tag = system.tag();
    require(
        tag.is_empty() || (is_name(tag) && !tag.contains('|')),
        Code::IllegalMessageTag,
        "tag is blank, or has `|` or a control character",
    )?;
    require(
        system.keys.iter().all(|key| is_name(key)),
        Code::IllegalMessageKey,
        "keys has an entry that is blank or has a control character",
    )?;
    let texts = user.keys().chain(user.values()).chain(&system.keys);
    let bytes = texts.map(String::len).sum::<usize>() + tag.len();
    require(
        bytes <= PROPERTY_BYTES_MAX,
        too_large,
        "user_properties, tag and keys together have more than 16 KiB",
    )
}

fn check_system_fields(system: &SystemProperties, context: &SendContext<'_>) -> Result<(), Status> {
    let group = system.message_group();
    require(
        group.is_empty() || (is_name(group) && group.len() <= MESSAGE_GROUP_BYTES_MAX),
        Code::IllegalMessageGroup,
        "message_group is blank, has a control character, or has more than 63 bytes",
    )?;
    require(
        is_name(&system.message_id),
        Code::IllegalMessageId,
        "message_id is blank or has a control character",
    )?;
    if system
        .delivery_timestamp
        .as_ref()
        .is_some_and(|at| at.ms() > context.now_ms + context.config.delay_max_ms)
    {
        return Err(Code::IllegalDeliveryTime.because(format!(
            "delivery_timestamp is more than {} ms ahead (maxDelayTimeMills)",
            context.config.delay_max_ms
        )));
    }
    let recovery = system.orphaned_transaction_recovery_duration.as_ref();
    require(
        recovery.is_none_or(|time| (0..=RECOVERY_MAX_MS).contains(&time.ms())),
        Code::BadRequest,
        "orphaned_transaction_recovery_duration must be from 0 to 1 hour",
    )?;
    require(
        system.lite_topic().is_empty(),
        Code::NotImplemented,
        "lite topics are not supported: remove lite_topic",
    )
}

fn properties(
    message: &Message,
    system: &SystemProperties,
    topic: &str,
    born_ms: i64,
    context: &SendContext<'_>,
) -> String {
    let mut out = Vec::with_capacity(256);
    let mut push = |name: &str, value: &str| {
        if !value.is_empty() {
            push_property(&mut out, name, value);
        }
    };
    for (name, value) in &message.user_properties {
        push(name, value);
    }
    push(property::TAGS, system.tag());
    push(property::KEYS, &system.keys.join(" "));
    push(property::UNIQ_KEY, &system.message_id);
    push(property::PGROUP, topic);
    push(MESSAGE_GROUP, system.message_group());
    push(TRACE_CONTEXT, system.trace_context());
    push(
        BORN_HOST,
        if system.born_host.trim().is_empty() {
            &context.peer
        } else {
            &system.born_host
        },
    );
    push("BORN_TIMESTAMP", &born_ms.to_string());
    if let Some(priority) = system.priority {
        push(property::PRIORITY, &priority.to_string());
    }
    if let Some(at) = &system.delivery_timestamp {
        push(property::TIMER_DELIVER_MS, &at.ms().to_string());
    }
    if system.message_type() == grpc::MessageType::Transaction {
        push(property::TRAN_MSG, "true");
        if let Some(recovery) = &system.orphaned_transaction_recovery_duration {
            push(
                property::CHECK_IMMUNITY_TIME_IN_SECONDS,
                &recovery.seconds.to_string(),
            );
        }
    }
    String::from_utf8_lossy(&out).into_owned()
}

fn type_of(properties: Properties<'_>) -> MessageType {
    let has = |name| properties.value(name).is_some();
    let delays = [
        property::TIMER_DELIVER_MS,
        property::DELAY,
        property::TIMER_DELAY_SEC,
        property::TIMER_DELAY_MS,
    ];
    if properties.value(property::TRAN_MSG) == Some("true") {
        MessageType::Transaction
    } else if delays.into_iter().any(has) {
        MessageType::Delay
    } else if has(MESSAGE_GROUP) {
        MessageType::Fifo
    } else {
        MessageType::Normal
    }
}

/// Converts a message type to its value in the gRPC protocol.
pub(super) fn wire_type(message_type: MessageType) -> grpc::MessageType {
    match message_type {
        MessageType::Normal => grpc::MessageType::Normal,
        MessageType::Fifo => grpc::MessageType::Fifo,
        MessageType::Delay => grpc::MessageType::Delay,
        MessageType::Transaction => grpc::MessageType::Transaction,
    }
}

/// The size in bytes above which the digest of a record is computed outside the runtime.
const INLINE_BYTES_MAX: usize = 256 * 1024;

/// Converts a stored record to a message of `topic`, without a receipt handle.
///
/// A compressed body stays compressed and has no digest, until it is passed to [`set_plain_body`].
pub(super) fn from_record(stored: &Bytes, topic: &str) -> Message {
    let record = Record::stored(stored);
    let (properties, body) = (record.properties(), stored.slice_ref(record.body()));
    let compute = || Some(digest(Some(&body)));
    let (encoding, body_digest) = match record.sys_flag() & SYS_FLAG_COMPRESSED {
        0 if record.len() > INLINE_BYTES_MAX => (Encoding::Identity, Pacer::unblocking(compute)),
        0 => (Encoding::Identity, compute()),
        _ => (Encoding::Gzip, None),
    };
    let user = properties.iter().filter(|(name, _)| !is_reserved(name));
    Message {
        topic: Some(Resource::named(topic)),
        user_properties: user
            .map(|(name, value)| (name.into(), value.into()))
            .collect(),
        system_properties: Some(SystemProperties {
            body_digest,
            body_encoding: encoding.into(),
            ..system_properties(&record, topic)
        }),
        body,
    }
}

pub(super) fn is_compressed(message: &Message) -> bool {
    let system = message.system_properties.as_ref();
    system.is_some_and(|system| system.body_encoding() == Encoding::Gzip)
}

/// Replaces the compressed body of a stored message, because no format is readable by all clients.
///
/// Without a `plain` body, the stored bytes are delivered with a wrong digest. Clients then treat
/// only this message as corrupted, whereas a body that they cannot decompress would fail the whole
/// response.
pub(super) fn set_plain_body(message: &mut Message, plain: Option<Bytes>) {
    let system = message.system_properties.get_or_insert_default();
    system.set_body_encoding(Encoding::Identity);
    system.body_digest = Some(digest(plain.as_ref()));
    if let Some(plain) = plain {
        message.body = plain;
    }
}

fn digest(body: Option<&Bytes>) -> grpc::Digest {
    grpc::Digest {
        r#type: grpc::DigestType::Md5.into(),
        checksum: hex::encode_upper(body.map(Md5::digest).unwrap_or_default()),
    }
}

fn system_properties(record: &Record<'_>, topic: &str) -> SystemProperties {
    let properties = record.properties();
    let text = |name| properties.value(name).map(str::to_string);
    let by_position = || offset_message_id(record.store_host(), record.physical_offset() as u64);
    let message_id = text(property::UNIQ_KEY).unwrap_or_else(by_position);
    let keys = properties
        .value(property::KEYS)
        .unwrap_or_default()
        .split(' ');
    let due_ms = properties
        .number(property::TIMER_DELIVER_MS)
        .or_else(|| properties.number(property::TIMER_OUT_MS));
    let origin = text(property::DLQ_ORIGIN_TOPIC).or_else(|| text(property::RETRY_TOPIC));
    let priority = properties.number(property::PRIORITY);
    let message_type = match type_of(properties) {
        MessageType::Normal if priority.is_some() => grpc::MessageType::Priority,
        other => wire_type(other),
    };
    SystemProperties {
        priority,
        tag: text(property::TAGS),
        keys: keys
            .filter(|key| !key.is_empty())
            .map(str::to_string)
            .collect(),
        message_type: message_type.into(),
        born_timestamp: Some(Timestamp::from_ms(record.born_ms())),
        born_host: text(BORN_HOST).unwrap_or_else(|| record.born_host().ip().to_string()),
        store_timestamp: Some(Timestamp::from_ms(record.store_ms())),
        store_host: record.store_host().to_string(),
        delivery_timestamp: due_ms.map(Timestamp::from_ms),
        queue_id: record.queue_id(),
        queue_offset: Some(record.queue_offset()),
        delivery_attempt: Some(record.reconsume_times().saturating_add(1)),
        message_group: text(MESSAGE_GROUP),
        trace_context: text(TRACE_CONTEXT),
        dead_letter_queue: origin.filter(|_| is_dlq_topic(topic)).map(|topic| {
            grpc::DeadLetterQueue {
                topic,
                message_id: message_id.clone(),
            }
        }),
        message_id,
        ..SystemProperties::default()
    }
}
