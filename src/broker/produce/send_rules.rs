//! What a message must be to be stored, and what it is stored as. Decisions only: no state, no I/O.

use std::time::Duration;

use bytes::Bytes;
use quorumlog_raft::NodeId;

use crate::api::{Cause, Refusal, SendRequest};
use crate::cluster::proposer::WRITE_BYTES_MAX;
use crate::config::{Config, TimerConfig};
use crate::protocol::message::{
    BatchItem, NewRecord, PROPERTIES_BYTES_MAX, Properties, SYS_FLAG_PREPARED, SYS_FLAG_ROLLBACK,
    SYS_FLAG_TRANSACTION_MASK, property, push_property,
};
use crate::protocol::names;
use crate::protocol::names::REGION;
use crate::protocol::permission::{PERM_INHERIT, PERM_READ_WRITE};
use crate::store::format::entry::RECORD_PREFIX_BYTES;
use crate::store::{SubscriptionGroupConfig, TopicConfig};

/// Bytes of properties that a half message leaves free for the number of its checks.
const CHECKS_BYTES: usize = 64;
/// Transactions without an outcome: of one producer group, and of all.
const OPEN_OF_GROUP_MAX: usize = 50_000;
const OPEN_MAX: usize = 200_000;
/// The first client version whose `maxReconsumeTimes` counts (RocketMQ 3.4.9).
const VERSION_WITH_MAX_RECONSUME: i32 = 121;
/// Topics made by a send have no more queues than this, whatever the request says.
const QUEUES_MAX: u32 = 1024;

/// Checks the topic's name and kind.
pub fn check_topic(topic: &str) -> Result<(), Refusal> {
    if let Err(problem) = names::check_topic(topic) {
        return Err(Cause::InvalidParameter.refusal(problem.to_string()));
    }
    if names::is_not_sendable(topic) {
        return Err(Cause::Forbidden.refusal(names::forbidden_remark(topic)));
    }
    Ok(())
}

/// The topic that a first send makes (remoting-protocol 6.1), or why it does not. `template` is the request's
/// default topic, as it is here; `group` the consumer group that a retry topic belongs to.
pub fn topic_to_make(
    send: &SendRequest,
    template: Option<&TopicConfig>,
    group: Option<&SubscriptionGroupConfig>,
    auto_create: bool,
) -> Result<TopicConfig, Refusal> {
    let (queues, perm) = if names::is_retry_topic(&send.topic) {
        (group.map_or(1, |group| group.retry_queues), PERM_READ_WRITE)
    } else {
        let template = template
            .filter(|template| auto_create && template.perm & PERM_INHERIT != 0)
            .ok_or_else(|| {
                let remark = format!("topic[{}] not exist, apply first please!", send.topic);
                Cause::TopicNotFound.refusal(remark)
            })?;
        let asked = u32::try_from(send.default_topic_queue_nums).unwrap_or(0);
        (
            asked.min(template.write_queues),
            template.perm & !PERM_INHERIT,
        )
    };
    Ok(TopicConfig::plain(
        &send.topic,
        queues.clamp(1, QUEUES_MAX),
        perm,
    ))
}

/// Which queue a send means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueueChoice {
    Queue(i32),
    /// The client leaves it to the broker.
    Any,
    Illegal,
    /// The topic has no write queues: it is to run dry.
    Closed,
}

/// Resolves the queue id of a request. A write front shows one queue, 0, which stands for a queue of the
/// topic that depends on the node the front belongs to, so that the fronts of a group spread over the queues.
pub fn choose_queue(asked: i32, front: Option<NodeId>, topic: &TopicConfig) -> QueueChoice {
    if topic.write_queues == 0 {
        return QueueChoice::Closed;
    }
    if asked < 0 {
        return QueueChoice::Any;
    }
    if let (0, Some(node)) = (asked, front) {
        let queues = u64::from(topic.write_queues);
        return QueueChoice::Queue((node.saturating_sub(1) % queues) as i32);
    }
    if asked as u32 >= topic.read_queues.max(topic.write_queues) {
        return QueueChoice::Illegal;
    }
    QueueChoice::Queue(asked)
}

/// Whether a message sent to a retry topic has been tried too often and goes to the dead-letter topic.
/// Strictly more than the limit: RocketMQ compares so here, and with `>=` when a consumer sends back.
pub fn is_exhausted(
    send: &SendRequest,
    client_version: i32,
    group: &SubscriptionGroupConfig,
) -> bool {
    send.reconsume_times > tries_max(send.max_reconsume_times, client_version, group)
}

/// How often a message of the group is tried again: as its client says, or the group.
pub fn tries_max(asked: Option<i32>, client_version: i32, group: &SubscriptionGroupConfig) -> i32 {
    asked
        .filter(|_| client_version >= VERSION_WITH_MAX_RECONSUME)
        .unwrap_or(group.retry_max_times)
}

/// What a scan of the client's properties finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scanned<'a> {
    pub unique_key: Option<&'a str>,
    pub delay: Option<&'a str>,
    /// It has a property that asks for a time.
    pub timer: bool,
    pub transaction: bool,
    /// A consumer got it from a broker.
    pub pulled: bool,
    /// The sender waits for replicas; it does unless it says otherwise.
    pub waits: bool,
}

pub fn scan(properties: &[u8]) -> Scanned<'_> {
    let mut found = Scanned {
        unique_key: None,
        delay: None,
        timer: false,
        transaction: false,
        pulled: false,
        waits: true,
    };
    for (name, value) in Properties(properties).iter() {
        match name {
            property::UNIQ_KEY => found.unique_key = Some(value),
            property::DELAY => found.delay = Some(value),
            property::MAX_OFFSET => found.pulled = true,
            property::WAIT => found.waits = value.eq_ignore_ascii_case("true"),
            property::TRAN_MSG => found.transaction = value.eq_ignore_ascii_case("true"),
            property::TIMER_DELIVER_MS | property::TIMER_DELAY_SEC | property::TIMER_DELAY_MS => {
                found.timer = true
            }
            _ => {}
        }
    }
    found
}

/// The delay level that a DELAY property asks for: `None` for none, else 1 to the highest there is.
pub fn delay_level(delay: Option<&str>, levels: &[Duration]) -> Result<Option<u32>, Refusal> {
    let Some(text) = delay else { return Ok(None) };
    let level: i64 = text.trim().parse().map_err(|_| {
        let remark = format!("the property DELAY must be a number, but is {text:?}");
        Cause::IllegalMessage.refusal(remark)
    })?;
    let highest = levels.len() as i64;
    Ok((level > 0 && highest > 0).then(|| level.min(highest) as u32))
}

/// What a message waits for before consumers get it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold<'a> {
    Level(u32),
    Timer {
        due_ms: i64,
    },
    /// The outcome of its transaction, which this producer group knows.
    Half {
        group: &'a str,
    },
}

/// What a single message is to wait for. `came_ms`: a time before which it cannot have come, the same for each copy of the send.
pub fn hold<'a>(
    send: &'a SendRequest,
    found: &Scanned<'_>,
    config: &Config,
    came_ms: i64,
    now_ms: i64,
) -> Result<Option<Hold<'a>>, Refusal> {
    let illegal = |remark: &str| Err(Cause::IllegalMessage.refusal(remark));
    let properties = Properties(send.properties.as_bytes());
    if send.sys_flag & SYS_FLAG_TRANSACTION_MASK == SYS_FLAG_ROLLBACK {
        return illegal("sysFlag says that the message is rolled back: no consumer would get it");
    }
    let delay = match delay_level(found.delay, &config.delay_levels)? {
        Some(level) => Some(Hold::Level(level)),
        None if found.timer => timer(properties, &config.timers, came_ms, now_ms)?,
        None => None,
    };
    // A committed message keeps its property when a consumer sends it again.
    let is_given_back =
        names::is_retry_topic(&send.topic) || (send.reconsume_times > 0 && delay.is_some());
    if is_given_back || !is_half(found, send.sys_flag) {
        return Ok(delay);
    }
    if config.transactions.reject {
        let remark = "sending transaction message is forbidden (rejectTransactionMessage)";
        return Err(Cause::Forbidden.refusal(remark));
    }
    if delay.is_some() {
        return illegal(
            "a transactional message (TRAN_MSG) cannot be delayed: leave DELAY and TIMER_* out",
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
            "a transactional message needs its producer group (PGROUP), of 255 printable bytes at most",
        );
    }
    Ok(Some(Hold::Half { group }))
}

fn is_half(found: &Scanned<'_>, sys_flag: i32) -> bool {
    found.transaction || sys_flag & SYS_FLAG_TRANSACTION_MASK == SYS_FLAG_PREPARED
}

/// `None`: its time is past, or it has waited for it before (RocketMQ).
fn timer(
    properties: Properties<'_>,
    keys: &TimerConfig,
    came_ms: i64,
    now_ms: i64,
) -> Result<Option<Hold<'static>>, Refusal> {
    let names = [
        property::TIMER_DELAY_SEC,
        property::TIMER_DELAY_MS,
        property::TIMER_DELIVER_MS,
    ];
    let asked = names
        .into_iter()
        .find(|name| properties.value(name).is_some());
    let Some(name) = asked.filter(|_| properties.value(property::TIMER_OUT_MS).is_none()) else {
        return Ok(None);
    };
    if !keys.enabled {
        let remark = "timer messages are turned off (timerWheelEnable=false)";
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
        _ => (number <= came_ms, number),
    };
    if due_ms > now_ms + keys.delay_max_ms {
        return Err(illegal(&format!(
            "asks for more than the max delay {}ms (timerMaxDelaySec)",
            keys.delay_max_ms
        )));
    }
    Ok((!is_past).then_some(Hold::Timer { due_ms }))
}

/// Checks that there is room for one more half message with these stored properties. Open transactions are kept in memory.
pub fn check_half(properties: &[u8], (of_group, of_all): (usize, usize)) -> Result<(), Refusal> {
    let limit = PROPERTIES_BYTES_MAX - CHECKS_BYTES;
    if properties.len() > limit {
        let remark = format!(
            "the message is illegal: the properties of a half message have {}B, limit {limit}B",
            properties.len()
        );
        return Err(Cause::IllegalMessage.refusal(remark));
    }
    if of_group >= OPEN_OF_GROUP_MAX || of_all >= OPEN_MAX {
        return Err(Refusal::Busy(format!(
            "{of_group} transactions of this group (limit {OPEN_OF_GROUP_MAX}) and {of_all} of all (limit {OPEN_MAX}) are open: commit them or roll them back"
        )));
    }
    Ok(())
}

/// A batch is stored at once: to take what is meant to wait would show it too early.
pub fn check_not_held(found: &Scanned<'_>, sys_flag: i32) -> Result<(), Refusal> {
    if !is_half(found, sys_flag) && !found.timer {
        return Ok(());
    }
    let remark = "a batch cannot have transactional messages (TRAN_MSG) or timer messages (TIMER_*): send them one by one";
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks a body against `max` bytes (`maxMessageSize`).
pub fn check_body(body: &[u8], max: usize) -> Result<(), Refusal> {
    let remark = match body.len() {
        0 => "the message is illegal: its body is empty".to_string(),
        len if len > max => {
            format!("the message is illegal: msg body length limit {max}B, but it has {len}B")
        }
        _ => return Ok(()),
    };
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks a properties text, of a client or as it would be stored.
pub fn check_properties(properties: &[u8]) -> Result<(), Refusal> {
    if properties.len() <= PROPERTIES_BYTES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the message is illegal: msg properties length limit {PROPERTIES_BYTES_MAX}B, but they have {}B",
        properties.len()
    );
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks the messages of a batch, which is split already. Each is stored where the batch was sent, at once: one
/// that asks for anything else is refused. Tells whether a consumer got one of them from a broker.
pub fn check_batch(
    topic: &str,
    items: &[BatchItem<'_>],
    max: usize,
    levels: &[Duration],
) -> Result<bool, Refusal> {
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
    let mut pulled = false;
    for item in items {
        check_body(item.body, max)?;
        check_properties(item.properties)?;
        let found = scan(item.properties);
        pulled |= found.pulled;
        check_not_held(&found, 0)?;
        check_not_delayed(&found, levels)?;
    }
    Ok(pulled)
}

/// For a batch, and for each of its messages.
pub fn check_not_delayed(found: &Scanned<'_>, levels: &[Duration]) -> Result<(), Refusal> {
    if delay_level(found.delay, levels)?.is_none() {
        return Ok(());
    }
    let remark = "the messages of a batch cannot be delayed (DELAY): send them one by one";
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Checks what the messages of a batch take in the log: many small ones take far more than their bodies.
pub fn check_stored_bytes<'a>(
    records: impl ExactSizeIterator<Item = NewRecord<'a>>,
) -> Result<(), Refusal> {
    let count = records.len();
    let of = |record: NewRecord<'_>| record.encoded_len() + RECORD_PREFIX_BYTES;
    let bytes: usize = records.map(of).sum();
    if bytes <= WRITE_BYTES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the batch is illegal: its {count} messages take {bytes}B in the log, limit {WRITE_BYTES_MAX}B"
    );
    Err(Cause::IllegalMessage.refusal(remark))
}

/// Where a message is stored, if that is not where it was sent.
pub struct Destination<'a> {
    pub topic: &'a str,
    pub queue: i32,
    pub hold: Option<Hold<'a>>,
}

/// The properties that are stored: the client's, what the broker adds, and the real destination of a delayed
/// message. `clear_delay`: it is not delayed, whatever its property says.
pub fn stored_properties(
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

/// A client that pops a message with an old `POP_CK` would acknowledge another one with it.
pub fn without_receipt(properties: Bytes) -> Bytes {
    if Properties(&properties).value(property::POP_CK).is_none() {
        return properties;
    }
    let mut out = Vec::new();
    for (name, value) in Properties(&properties)
        .iter()
        .filter(|(name, _)| *name != property::POP_CK)
    {
        push_property(&mut out, name, value);
    }
    out.into()
}

/// Appends what a message that waits needs to find its way.
pub fn push_hold(out: &mut Vec<u8>, destination: &Destination<'_>) {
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

impl<'a> Destination<'a> {
    /// Topic and queue of the record: the real ones, or those where it waits.
    pub fn stored_at(&self) -> (&'a str, i32) {
        match self.hold {
            Some(Hold::Level(level)) => (names::SCHEDULE_TOPIC, level as i32 - 1),
            Some(Hold::Timer { .. }) => (names::TIMER_TOPIC, 0),
            Some(Hold::Half { .. }) => (names::TRANSACTION_HALF_TOPIC, 0),
            None => (self.topic, self.queue),
        }
    }
}

/// Whether a retry of the same send is to be recognised. Retry, dead-letter and delayed messages keep the
/// key of the message they came from, so for them an equal key does not mean an equal send. `pulled`: nor for what a
/// consumer got and sends to its topic again, to have it later.
pub fn deduplicates(destination: &Destination<'_>, pulled: bool, config: &Config) -> bool {
    config.deduplicate
        && !pulled
        && destination.hold.is_none()
        && !names::is_retry_topic(destination.topic)
        && !names::is_dlq_topic(destination.topic)
}

#[cfg(test)]
mod tests;
