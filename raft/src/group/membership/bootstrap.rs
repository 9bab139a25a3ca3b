//! Bootstrap of a new group, and checks that the configuration matches the stored membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use tokio::sync::watch;
use tokio::time::sleep;

use super::lost_data::LostDataGuard;
use crate::group::config::{RaftConfig, StartError};
use crate::group::view::LeaderCommitIndex;
use crate::peer::{ConfigChecksum, Links};
use crate::storage::RaftNode;
use crate::types::{NodeId, NodeName, Peer};

/// Interval at which the comparison of configurations looks for a voter's first status.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Bootstraps the group, unless this node already has a log or a leader contacts it first.
///
/// All nodes may bootstrap concurrently: they write the same first entry and then hold an election.
/// A node bootstraps only after the nodes have established that none has data.
pub(crate) async fn bootstrap_group(
    raft: RaftNode,
    config: RaftConfig,
    lost_data: Arc<LostDataGuard>,
    leader_commit: watch::Receiver<Option<LeaderCommitIndex>>,
) {
    let node = config.node;
    let peers = &config.peers;
    let nodes: BTreeSet<NodeId> = peers.keys().copied().collect();
    match raft.is_initialized().await {
        Ok(true) if config.expands_to_voters() => return,
        Ok(true) => return compare(&raft, &nodes),
        Ok(false) => {}
        // The core has stopped, which the watchdog handles.
        Err(_) => return,
    }
    let ready_to_bootstrap = async {
        if nodes.len() > 1 {
            lost_data.wait_until_resynced().await;
            lost_data.wait_all_resynced().await;
        }
    };
    tokio::select! {
        biased;
        () = wait_for_leader(leader_commit) => {
            tracing::info!(
                node = %NodeName(node),
                "this node is empty and is resyncing from the leader"
            );
            return;
        }
        () = ready_to_bootstrap => {}
    }
    // Omit the addresses: nodes may spell them differently, and all must write the same bytes.
    let count = nodes.len();
    let members: BTreeMap<NodeId, Peer> = nodes
        .into_iter()
        .map(|node| (node, Peer::default()))
        .collect();
    match raft.initialize(members).await {
        Ok(()) => {
            tracing::info!(node = %NodeName(node), members = count, "bootstrapping the group")
        }
        // A leader has replicated an entry first.
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => tracing::warn!(node = %NodeName(node), %error, "cannot bootstrap the group"),
    }
}

/// Waits for the first request from a leader. Never resolves if the node stops first.
async fn wait_for_leader(mut leader_commit: watch::Receiver<Option<LeaderCommitIndex>>) {
    if leader_commit.wait_for(Option::is_some).await.is_err() {
        std::future::pending().await
    }
}

/// Compares this node's configuration with that of each other voter once, when the voter first
/// responds, and warns about mismatches.
pub(crate) async fn compare_config(links: Links, config: RaftConfig) {
    let ours = ConfigChecksum::of(&config.peers, &config.must_match);
    let others: Vec<&str> = config.must_match.iter().map(|(key, _)| *key).collect();
    let others = others.join(", ");
    let links = links.all();
    let voters = links
        .iter()
        .filter(|(node, _)| config.peers.contains_key(node));
    let compared = voters.map(|(node, link)| async {
        let theirs = loop {
            match link.recent_status(Duration::MAX) {
                Some(reported) => break reported.config,
                None => sleep(STATUS_INTERVAL).await,
            }
        };
        if let Some(difference) = ours.difference(theirs) {
            tracing::warn!(
                "dLegerPeers of node {} lists {difference} than this node's: it must be the same \
                 on all nodes, and the group cannot be bootstrapped while the node ids differ",
                NodeName(*node)
            );
        }
        if !ours.same_others(theirs) {
            tracing::warn!(
                "configuration mismatch with node {}: {others} must be equal on all nodes",
                NodeName(*node)
            );
        }
    });
    join_all(compared).await;
}

/// Rejects a data directory whose only voter is this node if the configuration lists several nodes.
/// Such a node would keep electing itself and overwrite the logs of the others.
pub(crate) async fn check_members(raft: &RaftNode, config: &RaftConfig) -> Result<(), StartError> {
    let members = raft.with_raft_state(|state| {
        let stored = state.membership_state.effective();
        stored.voter_ids().collect::<BTreeSet<NodeId>>()
    });
    let members = members
        .await
        .map_err(|error| StartError::Core(error.to_string()))?;
    if members != BTreeSet::from([config.node]) || config.peers.len() == 1 {
        return Ok(());
    }
    Err(StartError::State(format!(
        "{} belongs to a single-node group and cannot join other nodes: it was bootstrapped while \
         dLegerPeers listed only {}, or without the dLeger keys. To join the others without its \
         messages, move the directory away and start while they are all up. To continue alone, \
         list only this node in dLegerPeers. To take its messages into a group, see \
         docs/guides/runbooks.md#grow-a-pair-into-a-group",
        config.dir.display(),
        NodeName(config.node)
    )))
}

/// Creates links to the members in the stored membership, which may contact this node before it
/// becomes leader.
pub(crate) async fn connect_members(raft: &RaftNode, links: &Links) {
    let members = raft.with_raft_state(|state| {
        let stored = state.membership_state.effective();
        let nodes = stored.nodes();
        nodes
            .map(|(node, peer)| (*node, peer.address.clone()))
            .collect::<Vec<_>>()
    });
    // An error means that the core has stopped, which the watchdog handles.
    for (node, address) in members.await.unwrap_or_default() {
        if links.get(node).is_none() {
            links.set_peer_address(node, &address);
        }
    }
}

/// Creates a link to each learner in the membership of a group with several voters.
///
/// The peer listener accepts connections only from nodes that this node has a link to, and the
/// configuration lists only the voters. Without these links, this node would reject the learners.
pub(crate) async fn connect_learners(
    raft: RaftNode,
    links: Links,
    mut changes: watch::Receiver<()>,
) {
    let metrics = raft.server_metrics();
    loop {
        let stored = metrics.borrow_watched().membership_config.clone();
        let voters: Vec<NodeId> = stored.membership().voter_ids().collect();
        for (node, peer) in stored.membership().nodes() {
            // Skip memberships from the master/slave period, whose addresses are outdated.
            if voters.len() > 1 && !voters.contains(node) {
                links.set_peer_address(*node, &peer.address);
            }
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Warns if the configured peers differ from the stored voters.
fn compare(raft: &RaftNode, configured: &BTreeSet<NodeId>) {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let stored: BTreeSet<NodeId> = members.voter_ids().collect();
    for difference in differences(configured, &stored) {
        tracing::warn!(node = %NodeName(metrics.id), "{difference}");
    }
}

/// Returns one warning for each node that is in only one of the two sets: the configured peers and
/// the stored voters.
fn differences(configured: &BTreeSet<NodeId>, stored: &BTreeSet<NodeId>) -> Vec<String> {
    // The group has not been bootstrapped yet.
    if stored.is_empty() {
        return Vec::new();
    }
    let strangers = configured.difference(stored).map(|node| {
        format!(
            "dLegerPeers names node {}, which is not a member of the group: it receives no data \
             and cannot vote. Add it with `quorumlog voter add`",
            NodeName(*node)
        )
    });
    let missing = stored.difference(configured).map(|node| {
        format!(
            "node {} is a member of the group but is missing from dLegerPeers: it is unreachable, \
             but still counts towards the majority",
            NodeName(*node)
        )
    });
    strangers.chain(missing).collect()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_mismatch_with_the_stored_membership_is_reported() {
        let stored = BTreeSet::from([1, 2, 3]);
        assert_eq!(differences(&stored, &stored), Vec::<String>::new());
        assert_eq!(differences(&stored, &BTreeSet::new()), Vec::<String>::new());
        let reported = differences(&BTreeSet::from([1, 2, 4]), &stored);
        assert_eq!(reported.len(), 2, "{reported:?}");
        assert!(reported[0].contains("names node n3"), "{reported:?}");
        assert!(reported[1].contains("node n2 is a member"), "{reported:?}");
    }

    #[tokio::test]
    async fn shutdown_is_not_mistaken_for_contact_from_a_leader() {
        let (leader, leader_commit) = watch::channel(None);
        drop(leader);
        assert_eq!(wait_for_leader(leader_commit).now_or_never(), None);
    }
}
