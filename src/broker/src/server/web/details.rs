//! The web page's views of one topic and of one consumer group.
//!
//! All values except the members come from this node's applied state. Offsets are strings, because
//! they can exceed the integers of JavaScript.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorumlog_api::reasons;
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::attributes::{Scope, TopicLimits, has_effect};
use quorumlog_protocol::body::connections::{self, Connection};
use quorumlog_protocol::header::language_name;
use quorumlog_protocol::names;
use quorumlog_raft::Level;
use quorumlog_store::QueueLag;
use serde_json::{Value, json};

use super::login::Rights;
use super::query::{PAGE_ROWS, Query, QueryError};
use super::tables::{self, age_ms};
use super::trend::LagTrend;
use crate::handlers::Node;
use crate::handlers::context::attributes::{is_priority, read as stored_attributes};

/// Maximum number of members that the view of a consumer group lists.
const MEMBERS_MAX: usize = 200;

/// Returns the settings of a topic, a page of its queues, and its consumer groups with the largest
/// lag. Blocks on disk reads.
pub(super) fn topic(node: &Node, query: &Query, rights: &Rights<'_>) -> Result<Value, QueryError> {
    let name = query.text("topic");
    let config = node.store.topic(name);
    let config = config.ok_or_else(|| QueryError::NotFound(reasons::topic(name)))?;
    let queue = |queue: &QueueLag| {
        let newest = node.store.store_time_before(name, queue.queue, queue.end);
        json!({
            "queue": queue.queue,
            "min": queue.min.to_string(),
            "end": queue.end.to_string(),
            "messages": queue.lag,
            "age_ms": age_ms(node, newest.ok().flatten()),
        })
    };
    let mut groups = node.store.groups_in(name);
    groups.extend(node.clients.registry().subscribers(name));
    groups.retain(|group| rights.on_group(group, Actions::GET));
    let mut groups = Vec::from_iter(groups.iter().map(|group| (group, lag(node, group, name))));
    groups.sort_by_key(|(_, lag)| Reverse(*lag));
    Ok(json!({
        "read_queues": config.read_queues,
        "write_queues": config.write_queues,
        "perm": config.perm,
        "is_priority": is_priority(&config.attributes),
        "attributes": attributes(node, Scope::Topic, stored_attributes(&config.attributes)),
        "messages": tables::stored(node, name),
        "queues": query.page(&node.store.lag("", name), queue)?,
        "group_count": groups.len(),
        "groups": groups[..groups.len().min(PAGE_ROWS)],
    }))
}

/// Lists attributes as pairs of `key=value` and whether it has an effect.
fn attributes<T: AsRef<str>>(
    node: &Node,
    scope: Scope,
    stored: impl IntoIterator<Item = (T, T)>,
) -> Value {
    let describe = |(key, value): (T, T)| {
        let (key, value) = (key.as_ref(), value.as_ref());
        let lacks_level =
            TopicLimits::is_set_by(key, value) && node.store.format_level() < Level::SECOND;
        json!([
            format!("{key}={value}"),
            has_effect(scope, key, value) && !lacks_level
        ])
    };
    stored.into_iter().map(describe).collect()
}

/// Returns the lag of a group in a topic, or `None` if its consumers store their own offsets.
fn lag(node: &Node, group: &str, topic: &str) -> Option<i64> {
    let queues = node.store.lag(group, topic);
    let is_known = !node
        .clients
        .registry()
        .registered(group, topic)
        .broadcasting;
    is_known.then(|| queues.iter().map(|queue| queue.lag).sum())
}

/// Returns a consumer group with its retries, its dead letters and a page of its queues, largest
/// lag first. `members` is the result of [`members`]. Blocks on disk reads.
pub(super) fn group(
    node: &Node,
    query: &Query,
    rights: &Rights<'_>,
    members: Value,
    trend: &LagTrend,
) -> Result<Value, QueryError> {
    let name = query.text("group");
    let config = node.store.group(name);
    let config = config.ok_or_else(|| QueryError::NotFound(reasons::consumer_group(name)))?;
    let mut queues = node.clients.lag_of(name);
    queues.sort_by_key(|queue| Reverse(queue.lag));
    let queue = |queue: &QueueLag| {
        let oldest = node.store.store_time(&queue.topic, queue.queue, queue.next);
        json!({
            "topic": *queue.topic,
            "queue": queue.queue,
            "committed": queue.offset.map(|offset| offset.to_string()),
            "next": queue.next.to_string(),
            "end": queue.end.to_string(),
            "lag": queue.lag,
            "in_flight": queue.in_flight,
            "age_ms": age_ms(node, oldest.ok().flatten()),
        })
    };
    // The dead-letter topic is an ordinary topic, which the right on the group does not cover.
    let dead = names::dlq_topic(name);
    let is_visible = rights.on_topic(&dead, Actions::GET);
    let dead_letters = is_visible.then(|| node.store.dead_letter_count(name));
    Ok(json!({
        "members": members,
        "attributes": attributes(node, Scope::Group, &config.attributes),
        "consume_enable": config.consume_enable,
        "retries_max": config.retry_max_times,
        "lag": queues.iter().map(|queue| queue.lag).sum::<i64>(),
        "queues": query.page(&queues, queue)?,
        "trend": trend.of(name),
        "deleted_unread": node.store.deleted_unread(Some(name), node.log_time_ms()),
        "retries": retries(node, name),
        "dead_letters": {"topic": dead, "messages": dead_letters},
    }))
}

/// Returns the retry topics of a group that hold messages.
fn retries(node: &Node, group: &str) -> Value {
    let mut topics = node.store.topic_sizes();
    topics.retain(|(topic, messages)| {
        *messages > 0 && names::retry_owner(topic).is_some_and(|(owner, _)| owner == group)
    });
    topics.sort_unstable();
    Value::from_iter(topics.iter().map(|(topic, messages)| {
        json!({"topic": **topic, "messages": messages, "lag": lag(node, group, topic)})
    }))
}

/// Returns the members of a consumer group on all nodes that respond, with their subscriptions.
pub(super) async fn members(node: &Node, group: &str) -> Value {
    let others = node.routing.connection_lists(group, None).await.bodies;
    let lists: Vec<Value> = own_members(node, group).into_iter().chain(others).collect();
    let clients = lists
        .iter()
        .filter_map(|list| list["connectionSet"].as_array());
    // A client can be connected to several nodes.
    let by_id = clients
        .flatten()
        .map(|client| (client["clientId"].as_str(), client));
    let by_id = BTreeMap::from_iter(by_id);
    let topics = lists
        .iter()
        .filter_map(|list| list["subscriptionTable"].as_object());
    let topics = topics
        .flatten()
        .map(|(topic, filter)| (topic, &filter["subString"]));
    json!({
        "count": by_id.len(),
        "rows": Vec::from_iter(by_id.values().take(MEMBERS_MAX)),
        "model": lists.first().map(|list| &list["messageModel"]),
        "subscriptions": BTreeMap::from_iter(topics),
    })
}

/// Returns the members on this node, in the format of the other nodes' responses.
fn own_members(node: &Node, group: &str) -> Option<Value> {
    let members = node
        .clients
        .registry()
        .connected_consumers(group)
        .into_iter();
    let members = Vec::from_iter(members.map(|member| Connection {
        client_addr: member.caller.address.to_string(),
        client_id: member.id,
        language: language_name(member.caller.sdk.language.0).to_string(),
        version: member.caller.sdk.version,
    }));
    Some(connections::of_consumers(
        &node.clients.registry().consumer(group)?,
        &members,
    ))
}
