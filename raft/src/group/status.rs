//! The progress of this node, and that of the replicas as the leader sees it.

use std::time::Duration;

use openraft::metrics::RaftMetrics;
use openraft::type_config::alias::InstantOf;
use tokio::sync::watch;

use crate::log::{Ends, Log};
use crate::peer::Links;
use crate::storage::AppliedAt;
use crate::storage::entry::TypeConfig;
use crate::types::{NodeId, ReplicaStatus, is_remote};

/// Returns the time elapsed since an openraft instant, which uses the same monotonic clock as this
/// crate.
pub(crate) fn age(instant: InstantOf<TypeConfig>) -> Duration {
    openraft::Instant::elapsed(&instant)
}

/// Returns the last applied entry, and ends of the log that are not before it.
pub(crate) fn applied_and_ends(
    applied: &watch::Receiver<AppliedAt>,
    log: &Log,
) -> (AppliedAt, Ends) {
    // In the other order, an entry could be appended and applied between the two reads.
    let applied = *applied.borrow();
    (applied, log.ends())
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
            let since_sent = grant.map(|grant| grant.sent.elapsed());
            // On a full link, a request waits behind all batches in transit. Its age would make a
            // replica that responds steadily seem silent.
            let remote_link = link.as_ref().filter(|_| is_remote(*node));
            let since_received = remote_link.and_then(|link| link.since_received());
            ReplicaStatus {
                node: *node,
                address: link.map_or_else(|| peer.address.clone(), |link| link.address()),
                matched: matched(*node),
                last_answer: since_received.or(since_sent),
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::faulty::FaultyFiles;

    use super::*;
    use crate::log::tests::support::{entry, open, queue};

    #[tokio::test]
    async fn an_entry_that_is_applied_during_a_read_is_within_the_log() {
        let log = open(&FaultyFiles::new(1), 1 << 20).unwrap();
        let (publisher, applied) = watch::channel(AppliedAt::default());
        std::thread::scope(|scope| {
            // The reader blocks at the applied entry until this closure returns.
            publisher.send_modify(|at| {
                scope.spawn(|| {
                    let (applied, ends) = applied_and_ends(&applied, &log);
                    assert!(applied.id.is_some() && applied.id <= ends.appended);
                });
                std::thread::sleep(Duration::from_millis(50));
                drop(queue(&log, vec![entry(1, 0, "first")]));
                at.id = log.appended();
            });
        });
    }
}
