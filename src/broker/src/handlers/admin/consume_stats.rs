//! Admin requests for queue statistics: offset ranges, consumer progress and index entries.
//!
//! If no majority is available, the replies contain the last known values and a warning remark.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_api::{Failure, Listener};
use quorumlog_protocol::body::stats::{
    self, ConsumeStats, DeletedUnread, Progress, QueueEnds, TimeSpan,
};
use quorumlog_protocol::body::{MessageQueue, connections};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::filter::Filter;
use quorumlog_protocol::frame::{FRAME_BYTES_MAX, Reply};
use quorumlog_protocol::message::{Record, split_records, tags_code};
use quorumlog_protocol::names::pop_retry_topic;
use quorumlog_store::{QueueLag, ReadLimits, ReadOutcome, Store, StoreError};
use serde_json::json;
use tokio::sync::MutexGuard;

use super::Admin;
use super::rates::{own_rate, served_by_others};
use crate::handlers::context::errors::{truncate_for_remark, unreadable};
use crate::handlers::context::traffic::RateKey;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

/// The time limit of a request for consumption statistics. The limit is long because one message
/// per queue is read for its timestamp. `mqadmin` times out after 20 s.
const TIME_LIMIT: Duration = Duration::from_secs(15);
/// Maximum number of queues in the statistics of one group. This many fit into one frame even with
/// the longest names.
const QUEUES_MAX: usize = 25_000;
/// Maximum size of the statistics of all groups. RocketMQ's tools accept no larger frame. The rest
/// of the frame is for its header and the totals.
const ALL_GROUPS_BYTES_MAX: usize = FRAME_BYTES_MAX - 64 * 1024;
/// Number of topics whose rates are requested from the other nodes concurrently. The limit leaves
/// capacity on the peer connections for other requests.
const CONCURRENT_RATE_REQUESTS: usize = 16;
/// Limits on the messages that one `QUERY_CONSUME_QUEUE` request reads.
const INDEX_LIMITS: ReadLimits = ReadLimits {
    messages_max: 1024,
    bytes_max: 16 * 1024 * 1024,
};

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    slow(admin!(GET_TOPIC_STATS_INFO => read async topic_stats,
        Observer(get_topic), FreshOrLastKnown)),
    slow(admin!(GET_CONSUME_STATS => read async one_group, Observer(get_lag), FreshOrLastKnown)),
    slow(admin!(GET_BROKER_CONSUME_STATS => read async all_groups,
        Observer(get_cluster), FreshOrLastKnown)),
    slow(admin!(QUERY_CONSUME_TIME_SPAN => read async time_spans,
        Observer(get_progress), FreshOrLastKnown)),
    slow(admin!(QUERY_CONSUME_QUEUE => read async queue_index,
        Observer(get_queue_index), FreshOrLastKnown)),
];

const fn slow(endpoint: Endpoint<Admin>) -> Endpoint<Admin> {
    endpoint.within(TIME_LIMIT).expensive()
}

fn named(node: &Admin, queue: &QueueLag) -> MessageQueue {
    MessageQueue {
        broker_name: node.config.broker_name.clone(),
        queue_id: queue.queue,
        topic: queue.topic.to_string(),
    }
}

/// For each queue and offset, returns the store time of the last message before that offset, or 0
/// if there is no such message.
async fn times_before(
    node: &Admin,
    request: &Request,
    places: Vec<(MessageQueue, i64)>,
) -> Result<Vec<i64>, Failure> {
    let store = node.store.clone();
    let time = move |(queue, offset): (MessageQueue, i64)| {
        Ok(store
            .store_time_before(&queue.topic, queue.queue_id, offset)?
            .unwrap_or(0))
    };
    node.disk_reads.query_each(request, places, time).await
}

/// Returns the topic named in a request, if it exists.
fn requested_topic<'a>(node: &Admin, request: &'a Request) -> Result<&'a str, Failure> {
    let topic = truncate_for_remark(request.frame().header.ext.required("topic")?);
    if node.store.topic(topic).is_none() {
        let remark = format!("topic[{topic}] not exist");
        return Err((response::TOPIC_NOT_EXIST, remark).into());
    }
    Ok(topic)
}

async fn time_spans(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let group = request.frame().header.ext.required("group")?;
    let topic = requested_topic(node, request)?;
    let queues = match request.caller.listener {
        // Tools query every broker name of a route and concatenate the results.
        Listener::WriteFront => Vec::new(),
        _ => node.store.lag(group, topic),
    };
    let queues = Vec::from_iter(queues.into_iter().map(|lag| (named(node, &lag), lag)));
    let (store, now_ms) = (node.store.clone(), node.wall_time_ms());
    let span = move |(queue, lag)| time_span(&store, queue, &lag, now_ms);
    let spans = node.disk_reads.query_each(request, queues, span).await?;
    let body = json!({"consumeTimeSpanSet": spans});
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

/// Reads the store times that bound a queue and a group's progress in it. Blocks on the disk.
fn time_span(
    store: &Store,
    message_queue: MessageQueue,
    lag: &QueueLag,
    now_ms: i64,
) -> Result<TimeSpan, StoreError> {
    let at = |offset| store.store_time(&lag.topic, lag.queue, offset);
    let before = |offset| store.store_time_before(&lag.topic, lag.queue, offset);
    let first = at(lag.min)?;
    Ok(TimeSpan {
        message_queue,
        min_time_stamp: first.unwrap_or(-1),
        max_time_stamp: before(lag.end)?.unwrap_or(-1),
        consume_time_stamp: before(lag.next)?.or(first).unwrap_or(-1),
        delay_time: at(lag.next)?.map_or(0, |stored_ms| (now_ms - stored_ms).max(0)),
    })
}

async fn topic_stats(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let topic = requested_topic(node, request)?;
    // The empty group name has no offsets, so its lag covers every message of each queue.
    let queues = node.store.lag("", topic);
    let ends = queues.iter().map(|queue| (named(node, queue), queue.end));
    let times = times_before(node, request, ends.collect()).await?;
    let rows = queues.iter().zip(times).map(|(queue, time)| {
        let ends = QueueEnds {
            last_update_timestamp: time,
            max_offset: queue.end,
            min_offset: queue.min,
            messages: (queue.lag != queue.end - queue.min).then_some(queue.lag),
        };
        (named(node, queue), ends)
    });
    let rate = match request.caller.listener {
        Listener::WriteFront => 0.0,
        _ => own_rate(node, RateKey::Topic(topic)),
    };
    Ok(Reply::new(response::SUCCESS).with_body(stats::of_topic(&Vec::from_iter(rows), rate)))
}

/// Returns a group's progress without timestamps.
///
/// Tools compute the lag as broker offset minus consumer offset. The reported broker offset
/// therefore excludes the offset gaps that a change of master leaves. For a POP group, which
/// acknowledges out of order, the reported consumer offset is the broker offset minus the lag.
fn consume_stats(node: &Admin, group: &str, queues: &[QueueLag]) -> ConsumeStats {
    let progress = |queue: &QueueLag| {
        let consumer_offset = queue.next + queue.consumed_ahead;
        Progress {
            broker_offset: consumer_offset + queue.lag,
            consumer_offset,
            last_timestamp: 0,
            pull_offset: consumer_offset + queue.in_flight,
            unacked_offset: (queue.in_flight > 0).then_some(queue.next),
        }
    };
    let topics = queues.chunk_by(|a, b| a.topic == b.topic);
    ConsumeStats {
        per_second: topics.fold(0.0, |sum, queues| {
            sum + own_rate(node, RateKey::Group(group, &queues[0].topic))
        }),
        queues: queues
            .iter()
            .map(|queue| (named(node, queue), progress(queue)))
            .collect(),
    }
}

async fn add_times(
    node: &Admin,
    request: &Request,
    stats: &mut ConsumeStats,
) -> Result<(), Failure> {
    let places = stats
        .queues
        .iter()
        .map(|(queue, progress)| (queue.clone(), progress.consumer_offset));
    let times = times_before(node, request, places.collect()).await?;
    for ((_, progress), time) in stats.queues.iter_mut().zip(times) {
        progress.last_timestamp = time;
    }
    Ok(())
}

fn check_count(queues: usize) -> Result<(), Failure> {
    if queues <= QUEUES_MAX {
        return Ok(());
    }
    let remark = format!(
        "the reply would contain more than {QUEUES_MAX} queues: query a single group and topic"
    );
    Err((response::SYSTEM_ERROR, remark).into())
}

/// Collects the queues for one reply. Fails as soon as there are more than [`QUEUES_MAX`], without
/// consuming the rest of the iterator.
fn for_one_reply<T>(queues: impl IntoIterator<Item = T>) -> Result<Vec<T>, Failure> {
    let queues: Vec<_> = queues.into_iter().take(QUEUES_MAX + 1).collect();
    check_count(queues.len())?;
    Ok(queues)
}

async fn sum_of_rates<'a, F: Future<Output = f64>>(
    topics: &[&'a str],
    rate: impl Fn(&'a str) -> F,
) -> f64 {
    let mut sum = 0.0;
    for some in topics.chunks(CONCURRENT_RATE_REQUESTS) {
        let rates = join_all(some.iter().map(|topic| rate(topic)));
        sum += rates.await.iter().sum::<f64>();
    }
    sum
}

/// Returns the group named in a `GET_CONSUME_STATS` request, and its progress in the requested
/// topics, or in all its topics if the request names none.
fn requested_stats<'a>(
    node: &Admin,
    request: &'a Request,
) -> Result<(&'a str, ConsumeStats), Failure> {
    let ext = &request.frame().header.ext;
    let group = truncate_for_remark(ext.required("consumerGroup")?);
    let given = |name| ext.text(name).filter(|text| !text.trim().is_empty());
    let queues = match given("topicList").or_else(|| given("topic")) {
        Some(list) => {
            // The POP retries of a topic are part of its lag.
            let with_retries = |topic: &str| [topic.to_string(), pop_retry_topic(group, topic)];
            let topics = BTreeSet::from_iter(list.splitn(QUEUES_MAX, ';').flat_map(with_retries));
            for_one_reply(
                topics
                    .iter()
                    .flat_map(|topic| node.clients.lag_in(group, topic)),
            )?
        }
        None => for_one_reply(node.clients.lag_of(group))?,
    };
    Ok((group, consume_stats(node, group, &queues)))
}

/// Replies with a group's losses in the requested topic and its POP retries, or in all topics.
fn deleted_unread(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let group = ext.required("consumerGroup")?;
    let mut losses = node.store.deleted_unread(Some(group), node.log_time_ms());
    if let Some(topic) = ext.text("topic").filter(|topic| !topic.is_empty()) {
        let retries = pop_retry_topic(group, topic);
        losses.retain(|loss| loss.topic == topic || loss.topic == retries);
    }
    check_count(losses.len())?;
    Ok(Reply::new(response::SUCCESS).with_body(json!(losses).to_string()))
}

async fn one_group(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    if request.frame().header.ext.bool(DeletedUnread::FIELD)? == Some(true) {
        return deleted_unread(node, request);
    }
    let (group, mut stats) = requested_stats(node, request)?;
    add_times(node, request, &mut stats).await?;
    if request.caller.listener == Listener::WriteFront {
        stats.per_second = 0.0;
    } else if node.config.slave_read {
        let topics = BTreeSet::from_iter(stats.queues.iter().map(|(queue, _)| &*queue.topic));
        let rate = |topic| served_by_others(node, group, topic);
        stats.per_second += sum_of_rates(&Vec::from_iter(topics), rate).await;
    }
    Ok(Reply::new(response::SUCCESS).with_body(stats.encode()))
}

/// Returns the most bytes that a group takes in the reply for all groups, once it has timestamps.
fn row_bytes(group: &str, stats: &ConsumeStats) -> usize {
    const PUNCTUATION_BYTES: usize = 8;
    const TIMESTAMP_DIGITS: usize = 19;
    PUNCTUATION_BYTES + group.len() + stats.encode().len() + TIMESTAMP_DIGITS * stats.queues.len()
}

/// Collects the groups for one reply. Fails as soon as they exceed `bytes_max`.
fn groups_within(
    groups: impl Iterator<Item = (String, ConsumeStats)>,
    bytes_max: usize,
) -> Result<Vec<(String, ConsumeStats)>, Failure> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for (group, stats) in groups {
        bytes += row_bytes(&group, &stats);
        if bytes > bytes_max {
            let remark = format!(
                "the statistics of all groups exceed the {bytes_max} bytes of a reply: query each \
                 group, with `quorumlog group lag` or `consumerProgress`"
            );
            return Err((response::SYSTEM_ERROR, remark).into());
        }
        rows.push((group, stats));
    }
    Ok(rows)
}

/// Returns the progress of all groups without timestamps, if it fits into one reply.
fn stats_of_all(node: &Admin, only_ordered: bool) -> Result<Vec<(String, ConsumeStats)>, Failure> {
    let is_ordered = |name: &str| node.store.topic(name).is_some_and(|topic| topic.order);
    let groups = node.store.groups().into_iter().map(|group| {
        let mut queues = node.clients.lag_of(&group.name);
        queues.retain(|queue| !only_ordered || is_ordered(&queue.topic));
        // No queue takes fewer than 100 bytes, so a shortened group is still refused.
        queues.truncate(ALL_GROUPS_BYTES_MAX / 100);
        let stats = consume_stats(node, &group.name, &queues);
        (group.name, stats)
    });
    groups_within(groups, ALL_GROUPS_BYTES_MAX)
}

/// Waits until no other request lists all groups, and the client reads its responses.
async fn take_turn<'a>(node: &'a Admin, request: &Request) -> MutexGuard<'a, ()> {
    loop {
        request.wait_drained().await;
        let turn = node.listing_all_groups.lock().await;
        if !request.is_backlogged() {
            return turn;
        }
    }
}

async fn all_groups(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let only_ordered = request.frame().header.ext.bool("isOrder")?.unwrap_or(false);
    let _turn = take_turn(node, request).await;
    // The reads of a connection wait for its client, and all other listings would wait with them.
    // The router still cancels this handler when the connection closes.
    let detached = Request {
        channel: None,
        ..request.clone()
    };
    let mut groups = stats_of_all(node, only_ordered)?;
    for (_, stats) in &mut groups {
        add_times(node, &detached, stats).await?;
    }
    Ok(Reply::new(response::SUCCESS).with_body(stats::of_groups(&node.config.address(), &groups)))
}

async fn queue_index(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let topic = truncate_for_remark(ext.required("topic")?);
    let queue = ext.required_i32("queueId")?;
    let from = ext.required_i64("index")?;
    let count = ext.required_i32("count")?.max(0) as usize;
    let Some((min, max)) = node.store.queue_bounds(topic, queue) else {
        let remark = format!("{queue}@{topic} is not exist!");
        return Err((response::SYSTEM_ERROR, remark).into());
    };
    let limits = ReadLimits {
        messages_max: count.min(INDEX_LIMITS.messages_max),
        ..INDEX_LIMITS
    };
    let (host, name) = (node.address(), topic.to_string());
    let read = node.query(request, move |store| {
        store.read(&name, queue, from, limits, &Filter::All, host)
    });
    let found = match read.await?.map_err(unreadable)? {
        ReadOutcome::Found { records, .. } => records,
        _ => bytes::Bytes::new(),
    };
    let items = split_records(found).take(count).map(|message| {
        let record = Record::stored(&message);
        let tags = tags_code(record.properties().hot().tags);
        let (position, size) = (record.physical_offset(), record.len());
        json!({"eval": false, "physicOffset": position, "physicSize": size, "tagsCode": tags})
    });
    let mut body =
        json!({"maxQueueIndex": max, "minQueueIndex": min, "queueData": Vec::from_iter(items)});
    if let Some(group) = ext.text("consumerGroup").map(truncate_for_remark) {
        match node.clients.registry().subscription(group, topic) {
            Some(data) => body["subscriptionData"] = connections::subscription(&data),
            None => body["filterData"] = format!("{group}@{topic} is not online!").into(),
        }
    }
    Ok(Reply::new(response::SUCCESS).with_body(body.to_string()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn too_many_queues_are_rejected_without_iterating_over_the_rest() {
        assert_eq!(for_one_reply(0..QUEUES_MAX).unwrap().len(), QUEUES_MAX);
        let mut queues = 0..2 * QUEUES_MAX;
        assert!(for_one_reply(&mut queues).is_err());
        assert_eq!(queues.next(), Some(QUEUES_MAX + 1));
    }

    #[test]
    fn the_reply_for_all_groups_is_limited_by_its_size_with_timestamps() {
        let group = |last_timestamp| {
            let queue = MessageQueue {
                broker_name: "b".into(),
                queue_id: 0,
                topic: "t".into(),
            };
            let progress = Progress {
                broker_offset: 0,
                consumer_offset: 0,
                last_timestamp,
                pull_offset: 0,
                unacked_offset: None,
            };
            let stats = ConsumeStats {
                per_second: 0.0,
                queues: vec![(queue, progress); 10],
            };
            ("g".to_string(), stats)
        };
        let empty = stats::of_groups("a", &[]).len();
        let bytes = stats::of_groups("a", &[group(i64::MAX), group(i64::MAX)]).len() - empty;
        assert!(bytes > 20 * 100);
        let fits = |bytes_max| groups_within([group(0), group(0)].into_iter(), bytes_max).is_ok();
        assert!(!fits(bytes - 1));
        assert!(fits(bytes + 50));
    }

    #[tokio::test]
    async fn concurrent_rate_requests_to_other_nodes_are_limited() {
        let (open, most) = (Cell::new(0), Cell::new(0));
        let rate = |_| async {
            open.set(open.get() + 1);
            most.set(most.get().max(open.get()));
            tokio::task::yield_now().await;
            open.set(open.get() - 1);
            1.0
        };
        let sum = sum_of_rates(&["t"; 100], rate).await;
        assert_eq!((sum, most.get()), (100.0, CONCURRENT_RATE_REQUESTS));
    }
}
