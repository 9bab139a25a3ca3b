//! The wakeup of pulls that are parked at a follower.

use quorumlog_api::PullRequest;

use super::Pulls;
use crate::routing::request::Request;
use crate::routing::router::PollClaim;

/// Waits until the queue of a pull no longer ends at `next`, or until its offset is reset. Pulls do
/// not compete for messages, so they need no claim.
pub(crate) async fn watch(node: &Pulls, request: Request, next: i64) -> PollClaim<'_> {
    let PullRequest {
        group,
        topic,
        queue,
        ..
    } = request.payload::<PullRequest>();
    let poll = node.long_polls.register(&topic.as_str().into(), *queue);
    loop {
        let grown = poll.grown();
        let bounds = node.store.queue_bounds(topic, *queue);
        let is_reset = node.store.pending_reset(group, topic, *queue).is_some();
        if is_reset || bounds.is_some_and(|(_, end)| end != next) {
            return None;
        }
        grown.await;
    }
}
