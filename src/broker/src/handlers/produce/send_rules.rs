//! Validation of sends and construction of the stored properties. Pure functions without state or
//! I/O.

use std::sync::LazyLock;
use std::time::Duration;

use memchr::memmem::Finder;
use quorumlog_api::{Cause, Failure, SendRequest, TypedSend};
use quorumlog_config::{Config, TimerConfig};
use quorumlog_protocol::message::{
    BatchItem, NewRecord, PROPERTIES_BYTES_MAX, Properties, SYS_FLAG_PREPARED, SYS_FLAG_ROLLBACK,
    SYS_FLAG_TRANSACTION_MASK, property, push_property,
};
use quorumlog_protocol::names;
use quorumlog_protocol::names::REGION;
use quorumlog_protocol::permission::{PERM_INHERIT, PERM_READ_WRITE, PERM_WRITE};
use quorumlog_store::format::entry::RECORD_PREFIX_BYTES;
use quorumlog_store::{SubscriptionGroupConfig, TopicConfig};

use crate::handlers::context::attributes::message_types;
use crate::handlers::context::system_properties::{
    check_reserve, check_supported, missing_feature,
};
use crate::routing::proposer::WRITE_BYTES_MAX;

/// The most messages in a batch. A batch is applied in one piece, which must not delay the lease.
const BATCH_MESSAGES_MAX: usize = 32_768;

/// V3_4_9, the first client version whose `maxReconsumeTimes` is honoured.
const VERSION_WITH_MAX_RECONSUME: i32 = 121;
/// The maximum number of queues in an automatically created topic.
const QUEUES_MAX: u32 = 1024;

/// Checks that the topic name is valid and that clients may send to the topic.
pub(crate) fn check_topic(topic: &str) -> Result<(), Failure> {
    if let Err(problem) = names::check_topic(topic) {
        return Err(Cause::InvalidParameter.refusal(problem.to_string()));
    }
    if names::is_not_sendable(topic) {
        return Err(Cause::Forbidden.refusal(names::forbidden_remark(topic)));
    }
    Ok(())
}

/// Returns the settings of the topic that a send creates automatically.
///
/// `template` is the request's default topic, if it exists. `group` is the consumer group if the
/// send targets a retry topic, which needs no template.
///
/// # Errors
///
/// Returns [`Cause::TopicNotFound`] if `auto_create` is off or no template has the inherit
/// permission.
pub(crate) fn topic_to_create(
    send: &SendRequest,
    template: Option<&TopicConfig>,
    group: Option<&SubscriptionGroupConfig>,
    auto_create: bool,
) -> Result<TopicConfig, Failure> {
    // No admin request could delete such a topic.
    if names::has_system_prefix(&send.topic) {
        return Err(Cause::InvalidParameter.refusal(names::system_topic_remark(&send.topic)));
    }
    let (queues, perm) = if names::is_retry_topic(&send.topic) {
        (group.map_or(1, |group| group.retry_queues), PERM_READ_WRITE)
    } else {
        let template = template
            .filter(|template| auto_create && template.perm & PERM_INHERIT != 0)
            .ok_or_else(|| {
                let remark = names::missing_topic_remark(&send.topic);
                Cause::TopicNotFound.refusal(remark)
            })?;
        let requested = u32::try_from(send.default_topic_queue_nums).unwrap_or(0);
        (
            requested.min(template.write_queues),
            template.perm & !PERM_INHERIT,
        )
    };
    Ok(TopicConfig::plain(
        &send.topic,
        queues.clamp(1, QUEUES_MAX),
        perm,
    ))
}

/// The result of resolving the queue id of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueChoice {
    Queue(i32),
    /// The broker chooses the queue.
    Any,
    Illegal,
    /// The topic has no write queues, for example because an operator is draining it.
    Closed,
}

/// Resolves the queue id of a send.
pub(crate) fn choose_queue(requested: i32, topic: &TopicConfig) -> QueueChoice {
    if topic.write_queues == 0 {
        return QueueChoice::Closed;
    }
    if requested < 0 {
        return QueueChoice::Any;
    }
    if requested as u32 >= topic.read_queues.max(topic.write_queues) {
        return QueueChoice::Illegal;
    }
    QueueChoice::Queue(requested)
}

/// Checks a typed send against its topic, and returns its queue id, or -1 for any queue.
/// `priority::level` checks the topic of a send that `has_priority`.
pub(crate) fn typed_queue(
    typed: &TypedSend,
    has_priority: bool,
    topic: &TopicConfig,
    config: &Config,
) -> Result<i32, Failure> {
    if topic.perm & config.permission & PERM_WRITE == 0 {
        let remark = format!(
            "topic {} has no writable queue: check perm and brokerPermission",
            topic.name
        );
        return Err(Cause::Forbidden.refusal(remark));
    }
    if config.grpc.checks_message_type
        && !has_priority
        && !message_types(&topic.attributes).contains(&typed.message_type)
    {
        return Err(Cause::WrongMessageType.refusal(format!(
            "message_type {} does not match the attribute message.type of topic {}",
            typed.message_type.name(),
            topic.name
        )));
    }
    let queue = |hash: i32| consistent_hash(hash.into(), topic.write_queues);
    Ok(typed.group_hash.map_or(-1, queue))
}

/// Maps `hash` to one of `buckets` buckets with the jump consistent hash of Lamping and Veach. The
/// rounding equals that of Guava's `Hashing.consistentHash`, which RocketMQ's proxy uses.
fn consistent_hash(hash: i64, buckets: u32) -> i32 {
    let (mut state, mut bucket) = (hash as u64, 0);
    loop {
        state = state
            .wrapping_mul(2_862_933_555_777_941_757)
            .wrapping_add(1);
        let random = f64::from(((state >> 33) as i32).wrapping_add(1)) / 2f64.powi(31);
        match (f64::from(bucket + 1) / random) as i32 {
            next if u32::try_from(next).is_ok_and(|next| next < buckets) => bucket = next,
            _ => return bucket,
        }
    }
}

/// Returns whether a message for a retry topic has exhausted its retries and must go to the
/// dead-letter topic. RocketMQ compares with `>` for a send and with `>=` for a send-back.
pub(crate) fn is_exhausted(
    send: &SendRequest,
    client_version: i32,
    group: &SubscriptionGroupConfig,
) -> bool {
    send.reconsume_times > retry_limit(send.max_reconsume_times, client_version, group)
}

/// Returns the retry limit: the client's `maxReconsumeTimes` if it applies, otherwise the group's.
pub(crate) fn retry_limit(
    requested: Option<i32>,
    client_version: i32,
    group: &SubscriptionGroupConfig,
) -> i32 {
    requested
        .filter(|_| client_version >= VERSION_WITH_MAX_RECONSUME)
        .unwrap_or(group.retry_max_times)
}

/// The client-supplied properties that affect how a message is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scanned<'a> {
    pub unique_key: Option<&'a str>,
    pub delay: Option<&'a str>,
    pub priority: Option<&'a str>,
    /// Whether a `TIMER_*` property requests a delivery time.
    pub timer: bool,
    /// The value of `TIMER_DEL_UNIQKEY`, which names a timer message to cancel.
    pub cancels: Option<&'a str>,
    pub transaction: bool,
    /// Whether the message was pulled from a broker before, as its `MAX_OFFSET` property shows.
    pub pulled: bool,
    /// Whether the send waits for the acknowledgement policy (`WAIT`). The default is `true`.
    pub waits: bool,
    /// The name of a property that requests a missing feature.
    pub unsupported: Option<&'a str>,
}

pub(crate) fn scan(properties: &[u8]) -> Scanned<'_> {
    let mut found = Scanned {
        unique_key: None,
        delay: None,
        priority: None,
        timer: false,
        cancels: None,
        transaction: false,
        pulled: false,
        waits: true,
        unsupported: None,
    };
    for (name, value) in Properties(properties).iter() {
        match name {
            property::UNIQ_KEY => found.unique_key = Some(value),
            property::DELAY => found.delay = Some(value),
            property::PRIORITY => found.priority = Some(value),
            property::TIMER_DEL_UNIQKEY => found.cancels = Some(value),
            property::MAX_OFFSET => found.pulled = true,
            property::WAIT => found.waits = value.eq_ignore_ascii_case("true"),
            property::TRAN_MSG => found.transaction = value.eq_ignore_ascii_case("true"),
            property::TIMER_DELIVER_MS | property::TIMER_DELAY_SEC | property::TIMER_DELAY_MS => {
                found.timer = true
            }
            _ if missing_feature(name).is_some() => found.unsupported = Some(name),
            _ => {}
        }
    }
    found
}

/// Parses the `DELAY` property. Returns a level from 1 to the highest configured level, or `None`
/// if the message is not delayed.
pub(crate) fn delay_level(
    delay: Option<&str>,
    levels: &[Duration],
) -> Result<Option<u32>, Failure> {
    let Some(text) = delay else { return Ok(None) };
    let level: i64 = text.trim().parse().map_err(|_| {
        let remark = format!("the property DELAY must be a number, but is {text:?}");
        Cause::IllegalMessage.refusal(remark)
    })?;
    let highest = levels.len() as i64;
    Ok((level > 0 && highest > 0).then(|| level.min(highest) as u32))
}

/// The condition that a pending message waits for before it is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hold<'a> {
    Level(u32),
    Timer {
        due_ms: i64,
    },
    /// The message is held until the given producer group ends its transaction.
    Half {
        group: &'a str,
    },
}

/// Returns the condition that a single message must wait for, or `None` for immediate delivery.
///
/// `arrived_ms` is a lower bound of the arrival time. It is the same on every retry of the send, so
/// all copies agree on whether a delivery time has already passed.
pub(crate) fn hold<'a>(
    send: &'a SendRequest,
    found: &Scanned<'_>,
    config: &Config,
    arrived_ms: i64,
    now_ms: i64,
) -> Result<Option<Hold<'a>>, Failure> {
    let illegal = |remark: &str| Err(Cause::IllegalMessage.refusal(remark));
    let properties = Properties(send.properties.as_bytes());
    if send.sys_flag & SYS_FLAG_TRANSACTION_MASK == SYS_FLAG_ROLLBACK {
        return illegal("sysFlag marks the message as rolled back, so it would never be delivered");
    }
    let delay = match delay_level(found.delay, &config.delay_levels)? {
        Some(level) => Some(Hold::Level(level)),
        None if found.timer => timer(properties, &config.timers, arrived_ms, now_ms)?,
        None => None,
    };
    // A committed message still has `TRAN_MSG` when a consumer resends it for a retry.
    let is_sent_back =
        names::is_retry_topic(&send.topic) || (send.reconsume_times > 0 && delay.is_some());
    if is_sent_back || !is_half(found, send.sys_flag) {
        return Ok(delay);
    }
    if config.transactions.reject {
        let remark = "sending transaction message is forbidden (rejectTransactionMessage)";
        return Err(Cause::Forbidden.refusal(remark));
    }
    if delay.is_some() {
        return illegal(
            "a transactional message (TRAN_MSG) cannot be delayed: remove the DELAY and TIMER_* \
             properties",
        );
    }
    let group = properties
        .value(property::PGROUP)
        .unwrap_or(&send.producer_group);
    if group.is_empty()
        || group.contains(char::is_control)
        || group.len() > names::RETRY_TOPIC_CHARS_MAX
    {
        return illegal(
            "a transactional message needs a producer group (PGROUP) of at most 255 printable \
             bytes",
        );
    }
    Ok(Some(Hold::Half { group }))
}

fn is_half(found: &Scanned<'_>, sys_flag: i32) -> bool {
    found.transaction || sys_flag & SYS_FLAG_TRANSACTION_MASK == SYS_FLAG_PREPARED
}

/// Computes the due time of a timer message. As in RocketMQ, returns `None` if the time has passed
/// or the message was already delivered by a timer.
fn timer(
    properties: Properties<'_>,
    keys: &TimerConfig,
    arrived_ms: i64,
    now_ms: i64,
) -> Result<Option<Hold<'static>>, Failure> {
    let names = [
        property::TIMER_DELAY_SEC,
        property::TIMER_DELAY_MS,
        property::TIMER_DELIVER_MS,
    ];
    let requested = names
        .into_iter()
        .find(|name| properties.value(name).is_some());
    let Some(name) = requested.filter(|_| properties.value(property::TIMER_OUT_MS).is_none())
    else {
        return Ok(None);
    };
    if !keys.enabled {
        let remark = "timer messages are disabled (timerWheelEnable=false)";
        return Err(Cause::Disabled.refusal(remark));
    }
    let illegal =
        |why: &str| Cause::IllegalMessage.refusal(format!("timer message illegal, {name} {why}"));
    let number: i64 = properties
        .number(name)
        .ok_or_else(|| illegal("must be a whole number"))?;
    let (is_past, due_ms) = match name {
        property::TIMER_DELAY_SEC => (
            number <= 0,
            now_ms.saturating_add(number.saturating_mul(1000)),
        ),
        property::TIMER_DELAY_MS => (number <= 0, now_ms.saturating_add(number)),
        _ => (number <= arrived_ms, number),
    };
    if due_ms > now_ms + keys.delay_max_ms {
        return Err(illegal(&format!(
            "exceeds the max delay {}ms (timerMaxDelaySec)",
            keys.delay_max_ms
        )));
    }
    Ok((!is_past).then_some(Hold::Timer { due_ms }))
}

/// Checks that a message with `TIMER_DEL_UNIQKEY` is held like a timer. Otherwise it would cancel
/// nothing, and be delivered itself.
pub(crate) fn check_cancellation(
    found: &Scanned<'_>,
    hold: Option<Hold<'_>>,
) -> Result<(), Failure> {
    match (found.cancels, hold) {
        (None, _) => Ok(()),
        (Some(key), Some(Hold::Timer { .. })) if !key.is_empty() => Ok(()),
        _ => Err(Cause::IllegalMessage.refusal(
            "timer message illegal: a cancellation needs the UNIQ_KEY of a timer in \
             TIMER_DEL_UNIQKEY, and the timer's delivery time, which must be in the future",
        )),
    }
}

/// Rejects transactional and timer messages in a batch, which would deliver them immediately.
pub(crate) fn check_not_held(found: &Scanned<'_>, sys_flag: i32) -> Result<(), Failure> {
    if !is_half(found, sys_flag) && !found.timer && found.cancels.is_none() {
        return Ok(());
    }
    let remark = "a batch cannot have transactional messages (TRAN_MSG) or timer messages \
                  (TIMER_*): send them one by one";
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks a body against `max` bytes (`maxMessageSize`).
pub(crate) fn check_body(body: &[u8], max: usize) -> Result<(), Failure> {
    let remark = match body.len() {
        0 => "the message is illegal: its body is empty".to_string(),
        len if len > max => {
            format!("the message is illegal: msg body length limit {max}B, but it has {len}B")
        }
        _ => return Ok(()),
    };
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks the length of a properties string, either as received or as it will be stored.
pub(crate) fn check_properties(properties: &[u8]) -> Result<(), Failure> {
    if properties.len() <= PROPERTIES_BYTES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the message is illegal: msg properties length limit {PROPERTIES_BYTES_MAX}B, but they \
         have {}B",
        properties.len()
    );
    Err(Cause::IllegalMessage.refusal(remark))
}

/// The properties that any message of a batch has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScannedBatch {
    /// See [`Scanned::pulled`].
    pub pulled: bool,
    pub has_priority: bool,
}

/// Checks the messages of a batch, and rejects delayed, timer and transactional messages.
pub(crate) fn check_batch(
    topic: &str,
    items: &[BatchItem<'_>],
    max: usize,
    levels: &[Duration],
) -> Result<ScannedBatch, Failure> {
    if names::is_retry_topic(topic) {
        let remark = format!("batch request does not support retry group {topic}");
        return Err(Cause::IllegalMessage.refusal(remark));
    }
    if topic.len() > names::TOPIC_CHARS_MAX {
        let remark = format!(
            "batch request does not support a topic of {} bytes",
            topic.len()
        );
        return Err(Cause::IllegalMessage.refusal(remark));
    }
    if items.len() > BATCH_MESSAGES_MAX {
        let remark = format!("a batch may have at most {BATCH_MESSAGES_MAX} messages: split it");
        return Err(Cause::IllegalMessage.refusal(remark));
    }
    let mut any = ScannedBatch::default();
    for item in items {
        check_body(item.body, max)?;
        check_reserve(item.properties)?;
        let found = scan(item.properties);
        check_supported(found.unsupported, 0)?;
        any.pulled |= found.pulled;
        any.has_priority |= found.priority.is_some();
        check_not_held(&found, 0)?;
        check_not_delayed(&found, levels)?;
    }
    Ok(any)
}

/// Rejects a delay level on a batch or on one of its messages.
pub(crate) fn check_not_delayed(found: &Scanned<'_>, levels: &[Duration]) -> Result<(), Failure> {
    if delay_level(found.delay, levels)?.is_none() {
        return Ok(());
    }
    let remark = "the messages of a batch cannot be delayed (DELAY): send them one by one";
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks the size of a batch in the log. Record headers can make it much larger than the request.
pub(crate) fn check_stored_bytes<'a>(
    records: impl ExactSizeIterator<Item = NewRecord<'a>>,
) -> Result<(), Failure> {
    let count = records.len();
    let of = |record: NewRecord<'_>| record.encoded_len() + RECORD_PREFIX_BYTES;
    let bytes: usize = records.map(of).sum();
    if bytes <= WRITE_BYTES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the batch is illegal: its {count} messages take {bytes}B in the log, limit \
         {WRITE_BYTES_MAX}B"
    );
    Err(Cause::IllegalMessage.refusal(remark))
}

/// The real topic and queue of a message, and the condition that delays its delivery there.
pub(crate) struct Destination<'a> {
    pub topic: &'a str,
    pub queue: i32,
    pub hold: Option<Hold<'a>>,
}

/// Returns the properties to store: the client's, the broker's, and the real destination of a
/// pending message. `clear_delay` removes the `DELAY` property.
pub(crate) fn stored_properties(
    properties: &str,
    unique_key: &str,
    cluster: &str,
    destination: &Destination<'_>,
    clear_delay: bool,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(properties.len() + 160);
    let delayed = destination.hold.is_some();
    let is_half = matches!(destination.hold, Some(Hold::Half { .. }));
    for (name, value) in Properties(properties.as_bytes()).iter() {
        let replaced = match name {
            property::POP_CK
            | property::MSG_REGION
            | property::TRACE_ON
            | property::CLUSTER
            | property::DELAY_START_MS
            | property::TRANSACTION_OWNER
            | property::UNIQ_KEY => true,
            property::DELAY => delayed || clear_delay,
            property::REAL_TOPIC | property::REAL_QID => delayed,
            property::PGROUP | property::TRANSACTION_ID | property::TRANSACTION_CHECK_TIMES => {
                is_half
            }
            property::TIMER_DELIVER_MS | property::TIMER_DELAY_SEC | property::TIMER_DELAY_MS => {
                matches!(destination.hold, Some(Hold::Level(_)))
            }
            _ => false,
        };
        if !replaced {
            push_property(&mut out, name, value);
        }
    }
    push_property(&mut out, property::UNIQ_KEY, unique_key);
    push_property(&mut out, property::MSG_REGION, REGION);
    push_property(&mut out, property::CLUSTER, cluster);
    push_property(&mut out, property::TRACE_ON, "true");
    if is_half {
        push_property(&mut out, property::TRANSACTION_ID, unique_key);
    }
    push_hold(&mut out, destination);
    out
}

/// Returns the properties without `POP_CK`, or `None` if they do not have it. With a stale receipt,
/// a POP consumer would acknowledge the wrong message.
pub(crate) fn without_receipt(properties: &[u8]) -> Option<Vec<u8>> {
    // A search for the name is much cheaper than parsing.
    static NAME: LazyLock<Finder<'_>> = LazyLock::new(|| Finder::new(property::POP_CK));
    NAME.find(properties)?;
    Properties(properties).value(property::POP_CK)?;
    let mut out = Vec::new();
    for (name, value) in Properties(properties)
        .iter()
        .filter(|(name, _)| *name != property::POP_CK)
    {
        push_property(&mut out, name, value);
    }
    Some(out)
}

/// Appends the delivery condition and the real topic and queue of a pending message.
pub(crate) fn push_hold(out: &mut Vec<u8>, destination: &Destination<'_>) {
    match destination.hold {
        None => return,
        Some(Hold::Level(level)) => push_property(out, property::DELAY, &level.to_string()),
        Some(Hold::Timer { due_ms }) => {
            push_property(out, property::TIMER_OUT_MS, &due_ms.to_string())
        }
        Some(Hold::Half { group }) => push_property(out, property::PGROUP, group),
    }
    push_property(out, property::REAL_TOPIC, destination.topic);
    push_property(out, property::REAL_QID, &destination.queue.to_string());
}

/// Appends the start of the delay to the properties of a message with a delay level. The store time
/// cannot serve as that start, because group wall time can step.
pub(crate) fn push_delay_start(out: &mut Vec<u8>, destination: &Destination<'_>, log_time_ms: i64) {
    if let Some(Hold::Level(_)) = destination.hold {
        push_property(out, property::DELAY_START_MS, &log_time_ms.to_string());
    }
}

impl<'a> Destination<'a> {
    /// Returns the topic and queue that store the record. A pending message is in a system topic.
    pub fn stored_at(&self) -> (&'a str, i32) {
        match self.hold {
            Some(Hold::Level(level)) => (names::SCHEDULE_TOPIC, level as i32 - 1),
            Some(Hold::Timer { .. }) => (names::TIMER_TOPIC, 0),
            Some(Hold::Half { .. }) => (names::TRANSACTION_HALF_TOPIC, 0),
            None => (self.topic, self.queue),
        }
    }
}

/// Returns whether the send is deduplicated by its `UNIQ_KEY`.
///
/// Retry, dead-letter and pending messages are exempt, and so are `pulled` messages that a consumer
/// resends. They may keep the key of an earlier message, so an equal key does not imply a
/// duplicate.
pub(crate) fn deduplicates(destination: &Destination<'_>, pulled: bool, config: &Config) -> bool {
    config.deduplicate
        && !pulled
        && destination.hold.is_none()
        && !names::is_retry_topic(destination.topic)
        && !names::is_dlq_topic(destination.topic)
}

#[cfg(test)]
mod tests;
