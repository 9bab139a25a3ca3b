//! Topics and their queues.

use std::collections::BTreeSet;

use quorumlog_protocol::body::stats::QueueEnds;
use quorumlog_protocol::body::{MessageQueue, TopicSettings};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::names::AUTO_CREATE_TOPIC;

use super::decoding::{field, offset, rows, table, unless};
use crate::rocketmq::tables::TopicTable;
use crate::{Call, LastKnown, RawRequest};

/// Requests the current settings of a topic, if it exists.
pub fn topic(name: &str) -> Call<Option<TopicSettings>> {
    let request = RawRequest::new(code::GET_TOPIC_CONFIG).with("topic", name);
    Call::new(request, |reply| {
        unless(response::TOPIC_NOT_EXIST, reply, table)
    })
}

/// Requests all topics. A follower's table may be stale.
pub fn topics() -> Call<TopicTable> {
    Call::new(RawRequest::new(code::GET_ALL_TOPIC_CONFIG), table)
}

/// Requests the names of the topics that the broker has created for itself.
pub fn system_topics() -> Call<BTreeSet<String>> {
    let request = RawRequest::new(code::GET_SYSTEM_TOPIC_LIST_FROM_BROKER);
    Call::new(request, |reply| field(reply, "topicList"))
}

/// Creates a topic, or replaces its settings. `attributes` lists changes, such as
/// `+key=value,-key`. The broker keeps the other attributes.
pub fn put_topic(topic: &TopicSettings, attributes: &str) -> Call<()> {
    let request = RawRequest::new(code::UPDATE_AND_CREATE_TOPIC)
        .with("topic", &topic.topic_name)
        .with("defaultTopic", AUTO_CREATE_TOPIC)
        .with("readQueueNums", topic.read_queue_nums)
        .with("writeQueueNums", topic.write_queue_nums)
        .with("perm", topic.perm)
        .with("topicFilterType", &topic.topic_filter_type)
        .with("topicSysFlag", topic.topic_sys_flag)
        .with("order", topic.order)
        .with("attributes", attributes);
    Call::plain(request)
}

/// Deletes a topic with its messages.
pub fn delete_topic(name: &str) -> Call<()> {
    Call::plain(RawRequest::new(code::DELETE_TOPIC_IN_BROKER).with("topic", name))
}

/// Deletes the messages of a topic, and keeps the topic.
pub fn purge_topic(name: &str) -> Call<()> {
    Call::plain(RawRequest::new(code::PURGE_TOPIC).with("topic", name))
}

/// Requests the consumer groups that have an offset in a topic, or a connected subscriber.
pub fn readers(topic: &str) -> Call<Vec<String>> {
    let request = RawRequest::new(code::QUERY_TOPIC_CONSUME_BY_WHO).with("topic", topic);
    Call::new(request, |reply| field(reply, "groupList"))
}

/// Requests the offsets at both ends of each queue of a topic.
pub fn queues(topic: &str) -> Call<LastKnown<Vec<(MessageQueue, QueueEnds)>>> {
    Call::new(
        RawRequest::new(code::GET_TOPIC_STATS_INFO).with("topic", topic),
        rows,
    )
}

fn of_queue(code: i32, topic: &str, queue: i32) -> RawRequest {
    RawRequest::new(code)
        .with("topic", topic)
        .with("queueId", queue)
}

/// Requests the offset of the first retained message of a queue.
pub fn min_offset(topic: &str, queue: i32) -> Call<i64> {
    Call::new(of_queue(code::GET_MIN_OFFSET, topic, queue), offset)
}

/// Requests the offset of the next message of a queue.
pub fn max_offset(topic: &str, queue: i32) -> Call<i64> {
    Call::new(of_queue(code::GET_MAX_OFFSET, topic, queue), offset)
}

/// Requests the offset of the first message that was stored at or after a Unix time in ms.
pub fn offset_at(topic: &str, queue: i32, ms: i64) -> Call<i64> {
    let request = of_queue(code::SEARCH_OFFSET_BY_TIMESTAMP, topic, queue);
    Call::new(request.with("timestamp", ms), offset)
}
