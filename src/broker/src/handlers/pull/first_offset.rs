//! Makes the group of a clustering consumer a reader of the queue that it pulls.
//!
//! Retention holds a queue from the group's offset on, but a client commits only after it has
//! consumed something, or after many seconds. Until then, the broker stores the start for it.

use quorumlog_api::{ClientRequest, CommitOffsetRequest, PullRequest};
use quorumlog_protocol::names::{is_retry_topic, is_system_group};
use quorumlog_store::Command;

use super::{Pulls, offsets, tentative_starts};
use crate::handlers::clients::registry::Clustering;
use crate::routing::request::Request;

/// The ordinals of `CONSUME_FROM_FIRST_OFFSET` and `CONSUME_FROM_TIMESTAMP`.
const FROM_FIRST: i32 = 4;
const FROM_TIMESTAMP: i32 = 5;

/// Returns the offset to store for a group that has none in a queue. `queried` is the response to
/// an offset query, and `pulled` the offset of the pull.
///
/// The pull may not be the first one, and its consumer may not have finished the earlier messages.
/// The result therefore does not exceed the offset at which a restarted consumer would begin.
fn start(members: Clustering, queried: Option<i64>, pulled: i64, min: i64) -> Option<i64> {
    match (queried, members.consume_from_where, members.is_push) {
        (Some(offset), ..) => Some(offset.min(pulled)),
        // Go before 2.1.1 always announces this start, so only the pull can confirm it.
        (None, FROM_FIRST, true) => (pulled <= min).then_some(min),
        (None, FROM_FIRST, false) => Some(min),
        // This consumer may have pulled for a long time without a commit.
        (None, FROM_TIMESTAMP, false) => None,
        (None, ..) => Some(pulled),
    }
}

/// Stores an offset for a valid pull without a new commit, if its group has none in the queue, or
/// one below the minimum. The pull does not wait for the write, and the next pull repeats a failed one.
pub(super) fn store(node: &Pulls, request: &Request, pull: &PullRequest) {
    let (store, group, topic, queue) = (&node.store, &pull.group, &pull.topic, pull.queue);
    let commit = pull.commit_offset.filter(|offset| *offset >= 0);
    // The point is read first, so that apply drops the write after a later reset.
    let pulled_after = node.routing.applied_point();
    let stored = store.consumer_offset(group, topic, queue);
    // A commit is raised to the minimum, unless it repeats the stored offset and is thus dropped.
    if (commit.is_some() && commit != stored) || is_system_group(group) {
        return;
    }
    let (min, end) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
    // Retries are held without an offset.
    if stored >= Some(min) || is_retry_topic(topic) {
        return;
    }
    let Some(members) = node.clients.registry().clustering_members(group) else {
        return;
    };
    let offset = match stored {
        Some(_) => Some(min),
        None if !(0..=end).contains(&pull.offset) => None,
        None => {
            let queried = offsets::queried(node, group, topic, queue);
            start(members, queried, pull.offset, min)
        }
    };
    if offset.is_some() && !node.routing.serves_site() && tentative_starts::is_current(node) {
        let commit = CommitOffsetRequest {
            group: group.to_string(),
            topic: topic.to_string(),
            queue,
            offset,
            pulled_after: Some(pulled_after),
        };
        // An earlier pull may have left a lower start.
        let is_noted = !members.is_push
            && stored.is_none()
            && tentative_starts::note(node, commit.clone(), request.caller);
        let is_reader = members.is_push || store.has_offsets(group, topic);
        if is_reader && is_noted {
            tentative_starts::confirm(&node.retention, &node.offsets, (topic, group), None);
        } else if is_reader {
            node.offsets.commit_first(commit, request.caller);
        }
    }
}

/// Prepares a commit that would make its group a reader: stores the starts of the group's pulls, or
/// empties a one-way commit that shows no progress.
///
/// A Java pull consumer sends the response to its offset query back every 5 s, even if the
/// application never commits. Such a group would hold the log for ever.
pub(crate) fn before_first_commit(node: &Pulls, request: &mut Request) {
    if let ClientRequest::CommitOffset(commit) = &mut request.body
        && commit.pulled_after.is_none()
        && !node.store.has_offsets(&commit.group, &commit.topic)
        && !is_retry_topic(&commit.topic)
        && let Some(offset) = commit.offset.as_mut().filter(|offset| **offset >= 0)
    {
        let bounds = node.store.queue_bounds(&commit.topic, commit.queue);
        if request.is_one_way && *offset <= bounds.map_or(0, |(min, _)| min) {
            *offset = -1;
        } else {
            let reader = (&*commit.topic, &*commit.group);
            tentative_starts::confirm(&node.retention, &node.offsets, reader, Some(commit.queue));
        }
    }
}

/// Returns the starts of the other queues, if `commit` is the first one of pull consumers that
/// subscribe to its topic. They may stop before they pull those queues again.
///
/// A queue with an unknown start gets none. Its consumer may pull at another node, and a Java pull
/// consumer announces the last offset, whatever its setting is.
pub(super) fn other_starts(node: &Pulls, commit: &CommitOffsetRequest) -> Vec<(i32, i64)> {
    let (store, group, topic) = (&node.store, &commit.group, &commit.topic);
    if store.has_offsets(group, topic) || store.consumption(group, topic).is_some() {
        return Vec::new();
    }
    let registry = node.clients.registry();
    // A consumer with assigned queues announces no subscription, and may never read the others.
    let subscribes = registry.registered(group, topic).subscription.is_some();
    let members = registry.clustering_members(group);
    let Some(members) = members.filter(|members| subscribes && !members.is_push) else {
        return Vec::new();
    };
    let count = store
        .topic(topic)
        .map_or(0, |topic| topic.read_queues as i32);
    let of_queue = |queue| {
        let (min, end) = store.queue_bounds(topic, queue).unwrap_or((0, 0));
        let queried = offsets::queried(node, group, topic, queue);
        let seen = node
            .retention
            .tentative_starts()
            .offset(topic, group, queue);
        let asked = (members.consume_from_where == FROM_FIRST).then_some(min);
        Some((queue, seen.or(queried).or(asked)?.clamp(min, end)))
    };
    let others = (0..count).filter(|queue| *queue != commit.queue);
    others.filter_map(of_queue).collect()
}

/// Returns whether the connected members of a group are known to start a new queue at its end.
pub(super) fn starts_at_end(node: &Pulls, group: &str) -> bool {
    let members = node.clients.registry().clustering_members(group);
    members.is_some_and(|members| members.is_push && members.consume_from_where < FROM_FIRST)
}

/// Returns the commands that store `starts` in the queues without an offset. A commit would replace
/// the offset of a concurrent request.
pub(super) fn ensure(commit: &CommitOffsetRequest, starts: Vec<(i32, i64)>) -> Vec<Command> {
    if starts.is_empty() {
        return Vec::new();
    }
    let (group, topic) = (commit.group.clone(), commit.topic.clone());
    let ensure = Command::EnsureOffsets {
        group: group.clone(),
        topic: topic.clone(),
        offsets: starts,
    };
    // The first command also records that the group pops.
    vec![ensure, Command::SwitchToPull { group, topic }]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_start_is_never_beyond_that_of_a_restarted_consumer() {
        // The queue begins at 10.
        for (is_push, consume_from_where, queried, pulled, expected) in [
            (true, 0, Some(10), 42, Some(10)),
            (true, 0, None, 42, Some(42)),
            (false, 0, None, 42, Some(42)),
            (true, FROM_FIRST, None, 0, Some(10)),
            (true, FROM_FIRST, None, 42, None),
            (false, FROM_FIRST, None, 42, Some(10)),
            (true, FROM_TIMESTAMP, None, 42, Some(42)),
            (false, FROM_TIMESTAMP, None, 42, None),
        ] {
            let members = Clustering {
                is_push,
                consume_from_where,
            };
            assert_eq!(start(members, queried, pulled, 10), expected, "{members:?}");
        }
    }
}
