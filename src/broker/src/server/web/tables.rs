//! The topic and consumer group tables of the web page, and consumer lag for the metrics.
//!
//! All values come from this node's applied state. The functions may block on disk reads.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorumlog_protocol::names;
use quorumlog_store::{QueueLag, SearchHint};
use serde_json::{Value, json};

use super::query::{Query, QueryError};
use super::trend::LagTrend;
use crate::handlers::Node;

/// The lag of one consumer group on one topic.
pub(super) struct Lag {
    pub group: String,
    pub topic: Arc<str>,
    pub messages: i64,
    pub in_flight: i64,
    /// The queues that have unconsumed messages.
    queues: Vec<QueueLag>,
}

impl Lag {
    /// Returns the age of the oldest message among those at `offset` in each queue. Returns 0 if
    /// there is no such message, and `None` if the messages cannot be read.
    pub fn age_ms(
        &self,
        node: &Node,
        offset: fn(&QueueLag) -> i64,
        hint: &mut SearchHint,
    ) -> Option<i64> {
        let waiting = self.queues.iter().filter(|queue| offset(queue) < queue.end);
        let offsets: BTreeMap<_, _> = waiting.map(|queue| (queue.queue, offset(queue))).collect();
        if offsets.is_empty() {
            return Some(0);
        }
        let stored_ms = node.store.oldest_store_time(&self.topic, &offsets, hint);
        age_ms(node, stored_ms.ok()?)
    }
}

fn lags_of(node: &Node, group: &str) -> Vec<Lag> {
    // The offsets from before a change to broadcasting stand still for ever.
    if node.clients.registry().only_broadcasts(group) && !node.store.is_protected(group) {
        return Vec::new();
    }
    let lag = |queues: &[QueueLag]| Lag {
        group: group.to_string(),
        topic: queues[0].topic.clone(),
        messages: queues.iter().map(|queue| queue.lag).sum(),
        in_flight: queues.iter().map(|queue| queue.in_flight).sum(),
        queues: queues
            .iter()
            .filter(|queue| queue.lag > 0)
            .cloned()
            .collect(),
    };
    let mut lags: Vec<Lag> = node
        .clients
        .lag_of(group)
        .chunk_by(|a, b| a.topic == b.topic)
        .map(lag)
        .collect();
    lags.sort_by_key(|lag| Reverse(lag.messages));
    lags
}

/// Returns the lag of every consumer group on each of its topics, largest first.
pub(super) fn lags(node: &Node) -> Vec<Lag> {
    let groups = node.store.groups();
    let mut lags: Vec<Lag> = groups
        .iter()
        .flat_map(|group| lags_of(node, &group.name))
        .collect();
    lags.sort_by_key(|lag| Reverse(lag.messages));
    lags
}

/// Returns the number of messages that a topic retains.
pub(super) fn stored(node: &Node, topic: &str) -> i64 {
    let queues = node.store.lag("", topic);
    queues.iter().map(|queue| queue.lag).sum()
}

/// Returns the age of a message with the given store time.
pub(super) fn age_ms(node: &Node, stored_ms: Option<i64>) -> Option<i64> {
    stored_ms.map(|ms| (node.wall_time_ms() - ms).max(0))
}

pub(super) fn matches(name: &str, filter: &str) -> bool {
    name.to_ascii_lowercase()
        .contains(&filter.to_ascii_lowercase())
}

/// Returns a page of the consumer groups whose name contains `q`, by lag, by dead letters, by
/// deleted unread messages or by name.
pub(super) fn groups(node: &Node, query: &Query, trend: &LagTrend) -> Result<Value, QueryError> {
    let filter = query.text("q");
    let total = |lags: &[Lag]| lags.iter().map(|lag| lag.messages).sum::<i64>();
    let groups = node
        .store
        .groups()
        .into_iter()
        .filter(|group| matches(&group.name, filter));
    let mut groups: Vec<_> = groups
        .map(|group| (lags_of(node, &group.name), group.name))
        .collect();
    groups.retain(|(lags, name)| !lags.is_empty() || !names::is_system_group(name));
    let losses = |name: &str| node.store.deleted_unread(Some(name), node.log_time_ms());
    match query.text("sort") {
        "name" => {}
        "deleted" => groups.sort_by_cached_key(|(_, name)| {
            Reverse(losses(name).iter().map(|loss| loss.messages).max())
        }),
        "dead" => {
            groups.sort_by_cached_key(|(_, name)| Reverse(node.store.dead_letter_count(name)))
        }
        _ => groups.sort_by_cached_key(|(lags, _)| Reverse(total(lags))),
    }
    let row = |(lags, name): &(Vec<Lag>, String)| {
        let is_shown = |lag: &&Lag| lag.messages > 0 || !names::is_retry_topic(&lag.topic);
        let worst = lags.iter().find(is_shown);
        let age = |lag: &Lag| lag.age_ms(node, |queue| queue.next, &mut SearchHint::default());
        json!({
            "name": name,
            "lag": total(lags),
            "trend": trend.of(name),
            "topic": worst.map(|lag| &*lag.topic),
            "topics": lags.iter().filter(is_shown).count(),
            "age_ms": worst.and_then(age),
            "consumers": node.clients.registry().members(name).len(),
            "dead_letters": node.store.dead_letter_count(name),
            "has_deleted_unread": !losses(name).is_empty(),
        })
    };
    query.page(&groups, row)
}

/// Returns a page of the topics whose name contains `q`, by size or by name.
pub(super) fn topics(node: &Node, query: &Query) -> Result<Value, QueryError> {
    let filter = query.text("q");
    let is_own = |name: &str| {
        names::is_system_topic(name)
            || names::group_of(name).is_some()
            || name == names::reply_topic(&node.config.cluster)
            || name == node.config.cluster
            || name == node.config.broker_name
    };
    let mut topics = node.store.topic_sizes();
    // Empty system topics are hidden unless there is a filter.
    topics.retain(|(name, messages)| {
        matches(name, filter) && (*messages > 0 || !filter.is_empty() || !is_own(name))
    });
    match query.text("sort") {
        "name" => topics.sort_unstable(),
        _ => topics.sort_unstable_by(|a, b| (b.1, &a.0).cmp(&(a.1, &b.0))),
    }
    let row = |(name, messages): &(Arc<str>, i64)| {
        let queues = node.store.lag("", name);
        let age_ms = age_ms(node, node.store.newest_store_time(name));
        json!({"name": **name, "queues": queues.len(), "messages": messages, "age_ms": age_ms})
    };
    query.page(&topics, row)
}
