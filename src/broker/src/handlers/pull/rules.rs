//! Validation, limits and response status of a pull. Pure functions; the remarks match RocketMQ's.

use std::net::SocketAddr;

use bytes::Bytes;
use quorumlog_api::{Cause, Failure, PullRequest, PullResponse, PullStatus};
use quorumlog_protocol::names;
use quorumlog_protocol::permission::PERM_READ;
use quorumlog_store::{ReadLimits, ReadOutcome, SubscriptionGroupConfig, TopicConfig};

use crate::handlers::context::errors::truncate_for_remark;

/// The maximum number of messages in one pull response, whatever the configuration allows.
const MESSAGES_MAX: u32 = 1024;
/// The minimum and the default of a pull's response size limit (`maxMsgBytes`), in bytes. A single
/// message may exceed the limit.
const REPLY_BYTES_MIN: i64 = 256 * 1024;
/// The maximum of a pull's response size limit (`maxMsgBytes`), in bytes.
const REPLY_BYTES_MAX: i64 = 4 * 1024 * 1024;

/// Converts the result of a read that started at offset `from` into a response.
pub(crate) fn response(outcome: ReadOutcome, from: i64) -> PullResponse {
    let mut found = Bytes::new();
    let (status, next, min, max) = match outcome {
        ReadOutcome::Found {
            records,
            next,
            min,
            max,
            ..
        } => {
            found = records;
            (PullStatus::Found, next, min, max)
        }
        ReadOutcome::NoneMatched { next, min, max } => (PullStatus::NoMatch, next, min, max),
        ReadOutcome::AtEnd { max: 0, .. } => (PullStatus::EmptyQueue, 0, 0, 0),
        ReadOutcome::AtEnd { min, max } => (PullStatus::AtEnd, max, min, max),
        ReadOutcome::Empty if from == 0 => (PullStatus::EmptyQueue, 0, 0, 0),
        ReadOutcome::Empty => (PullStatus::OffsetInEmptyQueue, 0, 0, 0),
        ReadOutcome::OutOfRange { min, max } if from < min => {
            (PullStatus::OffsetTooSmall, min, min, max)
        }
        ReadOutcome::OutOfRange { min, max } => (PullStatus::OffsetTooLarge, max, min, max),
    };
    PullResponse {
        status,
        next,
        min,
        max,
        topic_sys_flag: 0,
        suggested_broker: 0,
        records: found,
    }
}

/// Validates the group, the topic and the queue of a pull, in RocketMQ's order.
pub(crate) fn check(
    pull: &PullRequest,
    group: Option<SubscriptionGroupConfig>,
    topic: Option<TopicConfig>,
    peer: SocketAddr,
) -> Result<(SubscriptionGroupConfig, TopicConfig), Failure> {
    let (group, topic) = check_access(&pull.group, &pull.topic, group, topic)?;
    check_queue(pull.queue, &topic, peer)?;
    Ok((group, topic))
}

/// Checks that the group and the topic exist and that both permit consumption.
pub(crate) fn check_access(
    group_name: &str,
    topic_name: &str,
    group: Option<SubscriptionGroupConfig>,
    topic: Option<TopicConfig>,
) -> Result<(SubscriptionGroupConfig, TopicConfig), Failure> {
    let group_name = truncate_for_remark(group_name);
    let topic_name = truncate_for_remark(topic_name);
    let Some(group) = group else {
        let remark = format!("subscription group [{group_name}] does not exist");
        return Err(Cause::GroupNotFound.refusal(remark));
    };
    if !group.consume_enable {
        return Err(Cause::GroupForbidden
            .refusal(format!("subscription group no permission, {group_name}")));
    }
    let Some(topic) = topic else {
        let remark = names::missing_topic_remark(topic_name);
        return Err(Cause::TopicNotFound.refusal(remark));
    };
    if topic.perm & PERM_READ == 0 {
        return Err(Cause::TopicForbidden.refusal(format!(
            "the topic[{topic_name}] pulling message is forbidden"
        )));
    }
    Ok((group, topic))
}

pub(crate) fn check_queue(
    queue: i32,
    topic: &TopicConfig,
    peer: SocketAddr,
) -> Result<(), Failure> {
    if u32::try_from(queue).is_ok_and(|queue| queue < topic.read_queues) {
        return Ok(());
    }
    let remark = format!(
        "queueId[{queue}] is illegal, topic:[{}] topicConfig.readQueueNums:[{}] consumer:[/{peer}]",
        topic.name, topic.read_queues
    );
    Err(Cause::IllegalQueue.refusal(remark))
}

/// Returns the read limits of a pull. `messages_max` is `maxTransferCountOnMessageInMemory`.
///
/// A message count below 1 counts as 1, because the Go pull consumer sends such values. A forwarded
/// pull gets the minimum byte limit, because the responses to thousands of forwarded pulls share
/// one peer connection.
pub(crate) fn limits(pull: &PullRequest, forwarded: bool, messages_max: u32) -> ReadLimits {
    let requested = pull.max_bytes.filter(|_| !forwarded);
    let bytes = requested.unwrap_or(REPLY_BYTES_MIN);
    let messages = pull.max_messages.max(1).unsigned_abs();
    ReadLimits {
        messages_max: messages.min(messages_max).min(MESSAGES_MAX) as usize,
        bytes_max: bytes.clamp(REPLY_BYTES_MIN, REPLY_BYTES_MAX) as usize,
    }
}

#[cfg(test)]
mod tests;
