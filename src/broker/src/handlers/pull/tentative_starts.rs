//! Stores the [`TentativeStarts`](crate::handlers::retention::starts) of a group that has committed.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{Caller, CommitOffsetRequest};
use tokio::time::{Instant, sleep};

use super::Pulls;
use super::offset_commits::PullOffsets;
use crate::handlers::naming::{Inquiry, Naming};
use crate::handlers::retention::Retention;
use crate::handlers::retention::starts::Start;

/// The pause between two questions to the other broker groups.
const INTERVAL: Duration = Duration::from_secs(10);

/// Notes the start of a pull.
pub(super) fn note(node: &Pulls, commit: CommitOffsetRequest, caller: Caller) {
    let mut starts = node.retention.tentative_starts();
    starts.add(Start {
        commit,
        caller,
        pulled_at: Instant::now(),
    });
    if !std::mem::replace(&mut starts.is_watched, true) {
        let watch = watch(
            node.retention.clone(),
            node.naming.clone(),
            node.offsets.clone(),
        );
        node.routing.tasks.spawn_finite("confirm starts", watch);
    }
}

/// Stores the starts of a group in the queues without an offset, except in the queue `committed`.
pub(super) fn confirm(
    node: &Retention,
    offsets: &Arc<PullOffsets>,
    (topic, group): (&str, &str),
    committed: Option<i32>,
) {
    let mut starts = node.tentative_starts().take(topic, group);
    // The first commit gives the other queues an offset, which may be later than their starts.
    starts.retain(|start| {
        let queue = start.commit.queue;
        committed != Some(queue) && node.store.consumer_offset(group, topic, queue).is_none()
    });
    for start in starts {
        offsets.commit_first(start.commit, start.caller);
    }
}

/// Looks for commits at other nodes and broker groups, as long as there is a start.
async fn watch(node: Arc<Retention>, naming: Arc<Naming>, offsets: Arc<PullOffsets>) {
    loop {
        sleep(INTERVAL).await;
        let (asked_at, mut inquiry) = (Instant::now(), Inquiry::default());
        let is_alone = inquiry.groups(&naming).await.is_empty();
        let waiting = node.tentative_starts().groups();
        for (topic, groups) in waiting {
            let (readers, _) = match is_alone {
                true => Default::default(),
                false => inquiry.readers(&naming, &topic).await,
            };
            for group in groups {
                if readers.contains(&group) || node.store.has_offsets(&group, &topic) {
                    confirm(&node, &offsets, (&topic, &group), None);
                }
            }
        }
        if !node.tentative_starts().expire(asked_at) {
            return;
        }
    }
}
