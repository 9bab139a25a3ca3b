//! The offsets at which a group begins to pop.

use std::ops::Range;

use quorumlog_api::{Failure, PopSource};
use quorumlog_protocol::names::is_dlq_topic;
use quorumlog_store::{Command, Overtaken};

use super::Pops;
use crate::handlers::context::Proposing;
use crate::handlers::context::errors::no_room_for_offset;
use crate::handlers::context::memory::{is_young, recent_bytes};
use crate::handlers::pending::delivery::deliver_by;
use crate::handlers::retention::{beginnings, late_readers, new_topics, offsets};
use crate::routing::request::Request;
use crate::routing::write::Write;

/// Initializes missing consumer offsets as RocketMQ does. A new group starts at the first
/// message if `start_at_first` is set, or the queue has dead letters or only recent messages,
/// and otherwise at the last message. Also records that the group pops the topic. Returns whether
/// that has needed a commit.
pub(super) async fn ensure(
    node: &Proposing<Pops>,
    request: &Request,
    PopSource { group, topic, .. }: &PopSource,
    queues: &Range<i32>,
    start_at_first: bool,
) -> Result<bool, Failure> {
    let (store, proposer) = (&node.store, &node.proposer);
    // `EnsureOffsets` would move these offsets to the end of their queues.
    for repair in offsets::repairs(store, group, topic) {
        proposer.command(request.deadline, &repair).await?;
    }
    // An abandoned group becomes a reader again.
    let is_passed = |queue: &i32| {
        let min = || store.queue_bounds(topic, *queue).map_or(0, |(min, _)| min);
        store
            .consumer_offset(group, topic, *queue)
            .is_some_and(|offset| offset < min())
    };
    let passed: Vec<_> = queues.clone().filter(is_passed).collect();
    if !passed.is_empty() {
        let (group, topic) = (group.clone(), topic.clone());
        let raise = Overtaken {
            group,
            topic,
            queues: passed,
        }
        .raise();
        let raised = proposer.command(request.deadline, &raise).await;
        // A full disk must not stop the pop, and the next pop tries again.
        _ = raised.inspect_err(|error| tracing::debug!(%error, "cannot raise an offset"));
    }
    if !start_at_first {
        late_readers::wait(&node.retention, group, topic).await;
    }
    let recent = recent_bytes(&node.config);
    let is_old = |queue| !is_young(store, topic, queue, recent);
    if !start_at_first && !store.has_offsets(group, topic) && queues.clone().any(is_old) {
        new_topics::first_answers(&node.retention).await;
    }
    let new = queues.clone().filter(|&queue| {
        let end = || store.queue_bounds(topic, queue).map_or(0, |(_, end)| end);
        store
            .consumer_offset(group, topic, queue)
            .is_none_or(|offset| offset > end())
    });
    let first_offset = |queue| {
        let (min, end) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
        let takes_all = start_at_first
            || !is_old(queue)
            || is_dlq_topic(topic)
            || store.keeps_unread(group, topic);
        (queue, if takes_all { min } else { min.max(end - 1) })
    };
    let offsets: Vec<_> = new.map(first_offset).collect();
    let commits = !offsets.is_empty() || !store.is_popping(group, topic);
    if commits {
        let queues: Vec<_> = offsets.iter().map(|(queue, _)| *queue).collect();
        let _counted = node
            .charge_offsets(request, group, topic, &queues)
            .map_err(|exceeded| no_room_for_offset(request, exceeded))?;
        let command = Command::EnsureOffsets {
            group: group.to_string(),
            topic: topic.to_string(),
            offsets,
        };
        let write = Write {
            first: beginnings::record(node, group, topic, || (!start_at_first).then_some(0)),
            ..command.into()
        };
        deliver_by(node, vec![write], request.deadline).await?;
    }
    Ok(commits)
}
