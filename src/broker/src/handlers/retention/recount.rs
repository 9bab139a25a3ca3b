//! Background task that recounts the limited parts of the replicated state.

use std::time::Duration;

use futures_util::future::select_all;
use quorumlog_limits::Resource;
use quorumlog_store::{Store, TransactionScope};
use tokio::time::{Instant, timeout};

use super::Retention;
use crate::handlers::context::Proposing;

const RECOUNT_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the usage of one name, or of all names, at log time `now_ms`.
fn usage(store: &Store, resource: Resource, name: Option<&str>, now_ms: i64) -> u64 {
    match (resource, name) {
        (Resource::Topics | Resource::AutoCreatedTopics, Some(name)) => {
            store.has_topic(name).into()
        }
        (Resource::Topics | Resource::AutoCreatedTopics, None) => store.plain_topic_count(),
        (Resource::Groups | Resource::AutoCreatedGroups, Some(name)) => {
            store.has_group(name).into()
        }
        (Resource::Groups | Resource::AutoCreatedGroups, None) => {
            store.topic_and_group_count().1 as u64
        }
        (Resource::Queues, topic) => store.queue_count(topic),
        (Resource::ConsumerOffsets, group) => store.offset_count(group),
        (Resource::ConsumedTopics, group) => store.consumed_topic_count(group),
        (Resource::QueueLocks, group) => store.held_lock_weight(group, now_ms),
        (Resource::PopInFlight, group) => store.in_flight_weight(group),
        (Resource::OpenTransactions, group) => {
            let scope = group.map_or(TransactionScope::All, TransactionScope::Group);
            store.open_transactions(scope) as u64
        }
        (Resource::PendingBytes, topic) => {
            let stored = store.pending_bytes_by_topic();
            topic.map_or(stored.total(), |topic| stored.of(topic))
        }
        (other, _) => unreachable!("{other:?} is not in the replicated state"),
    }
}

/// Recounts all quotas every second, and a single quota after many writes. Never returns.
pub(crate) async fn run(node: Proposing<Retention>) {
    let limits = &node.routing.limits;
    let mut resources = Resource::STORED.to_vec();
    let mut next_round = Instant::now();
    loop {
        let (own_limits, now_ms) = (limits.clone(), node.log_time_ms());
        let recounted = node.blocking(move |store| {
            for resource in resources {
                let of = |name: Option<&str>| usage(store, resource, name, now_ms);
                let quota = own_limits.stored(resource);
                quota.recount(|| of(None), |name| of(Some(name)));
            }
        });
        // This fails only while the runtime shuts down.
        let _ = recounted.await;
        let due = Resource::STORED.map(|kind| Box::pin(limits.stored(kind).recount_due()));
        let left = next_round.saturating_duration_since(Instant::now());
        resources = match timeout(left, select_all(due)).await {
            Ok((_, at, _)) if !left.is_zero() => vec![Resource::STORED[at]],
            _ => {
                next_round = Instant::now() + RECOUNT_INTERVAL;
                Resource::STORED.to_vec()
            }
        };
    }
}
