//! Replica status as seen by the leader, and the choice of a target for leadership transfer.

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

/// Chooses the target of a leadership transfer: the voter with the highest match index among those
/// that responded within `lease`.
pub(crate) fn successor(
    replicas: &[ReplicaStatus],
    voters: &[NodeId],
    lease: Duration,
) -> Option<NodeId> {
    replicas
        .iter()
        .filter(|replica| voters.contains(&replica.node))
        .filter(|replica| replica.last_answer.is_some_and(|age| age < lease))
        .max_by_key(|replica| (replica.matched, std::cmp::Reverse(replica.node)))
        .map(|replica| replica.node)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: NodeId, matched: Option<u64>, age_ms: Option<u64>) -> ReplicaStatus {
        ReplicaStatus {
            node,
            address: String::new(),
            matched,
            last_answer: age_ms.map(Duration::from_millis),
        }
    }

    #[test]
    fn the_successor_is_the_responsive_voter_with_the_longest_log() {
        let lease = Duration::from_millis(300);
        let table = [
            (vec![], None),
            (vec![replica(2, Some(9), None)], None),
            (vec![replica(2, Some(9), Some(300))], None),
            (
                vec![
                    replica(2, Some(9), Some(10)),
                    replica(3, Some(10), Some(20)),
                ],
                Some(3),
            ),
            (
                vec![
                    replica(2, Some(9), Some(10)),
                    replica(3, Some(10), Some(900)),
                ],
                Some(2),
            ),
            (
                vec![replica(2, Some(9), Some(10)), replica(3, Some(9), Some(5))],
                Some(2),
            ),
            (
                vec![replica(2, None, Some(10)), replica(4, Some(9), Some(5))],
                Some(2),
            ),
        ];
        for (replicas, expected) in table {
            assert_eq!(
                successor(&replicas, &[1, 2, 3], lease),
                expected,
                "{replicas:?}"
            );
        }
    }
}
