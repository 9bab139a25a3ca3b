//! Stores the [`TentativeStarts`](crate::handlers::retention::starts) of a group that has committed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Caller, CommitOffsetRequest};
use tokio::time::{Instant, sleep};

use super::Pulls;
use super::offset_commits::PullOffsets;
use crate::handlers::context::Context;
use crate::handlers::naming::{Inquiry, Naming};
use crate::handlers::retention::Retention;
use crate::handlers::retention::starts::Start;

/// The pause between two looks at the offsets in this broker group.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two questions to the other broker groups.
const QUESTION_INTERVAL: Duration = Duration::from_secs(10);

/// Returns whether this node's state has the latest offsets, which a start must not replace.
pub(super) fn is_current(node: &Context) -> bool {
    !node.routing.is_detached() && node.routing.verdict().local_reads.is_ok()
}

/// Notes the start of a pull. Returns whether the table has taken it.
pub(super) fn note(node: &Pulls, commit: CommitOffsetRequest, caller: Caller) -> bool {
    let (mut starts, now) = (node.retention.tentative_starts(), Instant::now());
    let is_noted = starts.add(Start {
        commit,
        caller,
        pulled_at: now,
        due: now,
    });
    if !std::mem::replace(&mut starts.is_watched, true) {
        let watch = watch(
            node.retention.clone(),
            node.naming.clone(),
            node.offsets.clone(),
        );
        node.routing.tasks.spawn_finite("confirm starts", watch);
    }
    is_noted
}

/// Stores the starts of a group in the queues without an offset, except in the queue `committed`.
pub(super) fn confirm(
    node: &Retention,
    offsets: &Arc<PullOffsets>,
    reader @ (topic, group): (&str, &str),
    committed: Option<i32>,
) {
    // The point is read first, so that apply drops the write after a later reset.
    let point = node.routing.applied_point();
    if !is_current(node) {
        return;
    }
    let has_offset = |queue| node.store.consumer_offset(group, topic, queue).is_some();
    let now = Instant::now();
    let starts = node.tentative_starts().take_turns(reader, has_offset, now);
    for mut start in starts {
        if committed != Some(start.commit.queue) {
            start.commit.pulled_after = Some(point);
            offsets.commit_first(start.commit, start.caller);
        }
    }
}

/// Looks for commits at other nodes and broker groups, as long as there is a start.
async fn watch(node: Arc<Retention>, naming: Arc<Naming>, offsets: Arc<PullOffsets>) {
    tokio::select! {
        biased;
        () = ask_other_groups(&node, &naming, &offsets) => {}
        never = look_here(&node, &offsets) => match never {},
    }
}

async fn look_here(node: &Retention, offsets: &Arc<PullOffsets>) -> Infallible {
    loop {
        sleep(LOOK_INTERVAL).await;
        if !is_current(node) || node.routing.leadership().is_certainly_lost() {
            node.tentative_starts().renew(Instant::now());
        }
        let waiting = node.tentative_starts().groups();
        for (topic, groups) in &waiting {
            for group in groups {
                if node.store.has_offsets(group, topic) {
                    confirm(node, offsets, (topic, group), None);
                }
            }
        }
    }
}

/// Returns when no start is left.
async fn ask_other_groups(node: &Retention, naming: &Naming, offsets: &Arc<PullOffsets>) {
    loop {
        sleep(QUESTION_INTERVAL).await;
        let (asked_at, mut inquiry) = (Instant::now(), Inquiry::default());
        if !inquiry.groups(naming).await.is_empty() {
            let waiting = node.tentative_starts().groups();
            for (topic, groups) in &waiting {
                let (readers, _) = inquiry.readers(naming, topic).await;
                for group in groups.iter().filter(|group| readers.contains_key(*group)) {
                    confirm(node, offsets, (topic, group), None);
                }
            }
        }
        if !node.tentative_starts().expire(asked_at) {
            return;
        }
    }
}
