//! Consumer offsets.

use quorumlog_protocol::body::MessageQueue;
use quorumlog_protocol::body::stats::{DeletedUnread, Progress};
use quorumlog_protocol::codes::{request as code, response};

use super::decoding::{offset, rows, table, unless};
use crate::rocketmq::tables::{DelayOffsetTable, OffsetTable};
use crate::{Call, LastKnown, RawRequest};

const GET_ALL_CONSUMER_OFFSET: i32 = 43;
const GET_ALL_DELAY_OFFSET: i32 = 45;

fn statistics(group: &str, topic: Option<&str>) -> RawRequest {
    let request = RawRequest::new(code::GET_CONSUME_STATS).with("consumerGroup", group);
    request.with("topic", topic.unwrap_or_default())
}

/// Requests a group's offsets in `topic`, or in all topics that the group consumes.
pub fn progress(
    group: &str,
    topic: Option<&str>,
) -> Call<LastKnown<Vec<(MessageQueue, Progress)>>> {
    Call::new(statistics(group, topic), rows)
}

/// Requests the unread messages that retention has deleted, if the broker counts them.
pub fn losses(group: &str, topic: Option<&str>) -> Call<Option<Vec<DeletedUnread>>> {
    let request = statistics(group, topic).with(DeletedUnread::FIELD, true);
    // RocketMQ ignores the field, and returns the statistics.
    Call::new(request, |reply| Ok(reply.success()?.json().ok()))
}

fn of_queue(code: i32, group: &str, topic: &str, queue: i32) -> RawRequest {
    let request = RawRequest::new(code).with("consumerGroup", group);
    request.with("topic", topic).with("queueId", queue)
}

/// Requests the offset at which a pull consumer continues. It is 0 in a young queue without a
/// commit.
pub fn consumer_offset(group: &str, topic: &str, queue: i32) -> Call<Option<i64>> {
    let request = of_queue(code::QUERY_CONSUMER_OFFSET, group, topic, queue);
    Call::new(request, |reply| {
        unless(response::QUERY_NOT_FOUND, reply, offset)
    })
}

/// Requests the offset that a group has committed. RocketMQ 4 treats it as [`consumer_offset`].
pub fn committed_offset(group: &str, topic: &str, queue: i32) -> Call<Option<i64>> {
    let request = of_queue(code::QUERY_CONSUMER_OFFSET, group, topic, queue);
    let request = request.with("setZeroIfNotFound", false);
    Call::new(request, |reply| {
        unless(response::QUERY_NOT_FOUND, reply, offset)
    })
}

/// Commits the offset of the next message that a group will consume.
pub fn commit_offset(group: &str, topic: &str, queue: i32, offset: i64) -> Call<()> {
    let request = of_queue(code::UPDATE_CONSUMER_OFFSET, group, topic, queue);
    Call::plain(request.with("commitOffset", offset))
}

fn reset(group: &str, topic: &str, ms: i64) -> RawRequest {
    RawRequest::new(code::INVOKE_BROKER_TO_RESET_OFFSET)
        .with("group", group)
        .with("topic", topic)
        .with("timestamp", ms)
        .with("isForce", true)
}

/// Moves a group's offsets in all queues of a topic to a Unix time in ms.
pub fn reset_to_time(group: &str, topic: &str, ms: i64) -> Call<()> {
    Call::plain(reset(group, topic, ms))
}

/// Moves a group's offset in one queue.
pub fn reset_to_offset(group: &str, topic: &str, queue: usize, offset: i64) -> Call<()> {
    Call::plain(
        reset(group, topic, 0)
            .with("queueId", queue)
            .with("offset", offset),
    )
}

/// Requests the offsets of all groups. Only RocketMQ serves it.
pub fn all_offsets() -> Call<OffsetTable> {
    Call::new(RawRequest::new(GET_ALL_CONSUMER_OFFSET), table)
}

/// Requests the progress of the delay levels. Only RocketMQ serves it.
pub fn delay_offsets() -> Call<DelayOffsetTable> {
    Call::new(RawRequest::new(GET_ALL_DELAY_OFFSET), table)
}
