//! Replica status as seen by the leader.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::InstantOf;

use crate::peer::Links;
use crate::storage::entry::TypeConfig;
use crate::types::{NodeId, ReplicaStatus};

/// Returns the time elapsed since an openraft instant, which uses the same monotonic clock as this
/// crate.
pub(crate) fn age(instant: InstantOf<TypeConfig>) -> Duration {
    openraft::Instant::elapsed(&instant)
}

/// Returns the status of the other members if this node is the leader, and an empty list otherwise.
pub(crate) fn replicas(metrics: &RaftMetrics<TypeConfig>, links: &Links) -> Vec<ReplicaStatus> {
    if metrics.replication.is_none() {
        return Vec::new();
    }
    let matched = |node: NodeId| {
        let replication = metrics.replication.as_ref()?;
        replication.get(&node)?.as_ref().map(|id| id.index())
    };
    metrics
        .membership_config
        .membership()
        .nodes()
        .filter(|(node, _)| **node != metrics.id)
        .map(|(node, peer)| {
            let link = links.get(*node);
            let grant = link
                .as_ref()
                .and_then(|link| link.lease_grant(metrics.current_term));
            ReplicaStatus {
                node: *node,
                address: link.map_or_else(|| peer.address.clone(), |link| link.address()),
                matched: matched(*node),
                last_answer: grant.map(|grant| grant.sent.elapsed()),
            }
        })
        .collect()
}
