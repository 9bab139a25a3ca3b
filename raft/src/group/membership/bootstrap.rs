//! The first start of a group, and the check that configuration and stored membership agree.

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

/// How long an empty node waits for a leader to speak before it takes part in founding the group. Longer
/// than the longest pause between two attempts of a leader to reach it (500 ms) and a heartbeat.
const EXISTING_LEADER_WAIT: Duration = Duration::from_millis(700);

/// How long an answer to a question is waited for, and the pause before it is asked again.
const ASK_BOUND: Duration = Duration::from_secs(1);

/// Founds the group, unless this node has a log already or a leader is there. Every node may do this at the
/// same time: all write the same first entry, and an election decides. A node that is filled by a leader
/// must not: it takes the entry that the group was founded with.
///
/// By itself a node does so only when all nodes have found out that none of them has data. With an operator's
/// word for it, it waits for a leader of old a while.
pub(crate) async fn bootstrap_group(
    raft: RaftNode,
    config: RaftConfig,
    lost_data: Arc<LostDataGuard>,
    heard: watch::Receiver<Option<LeaderCommitIndex>>,
) {
    let (node, peers) = (config.node, &config.peers);
    let nodes: BTreeSet<NodeId> = peers.keys().copied().collect();
    match raft.is_initialized().await {
        Ok(true) if config.expands_to_voters() => return,
        Ok(true) => return compare(&raft, &nodes),
        Ok(false) => {}
        // The core is gone, which is noticed elsewhere.
        Err(_) => return,
    }
    let nobody_speaks = async {
        match (config.accept_empty, nodes.len()) {
            (_, 1) => {}
            (true, _) => sleep(EXISTING_LEADER_WAIT).await,
            (false, _) => {
                lost_data.wait_until_resynced().await;
                lost_data.wait_all_resynced().await;
            }
        }
    };
    tokio::select! {
        biased;
        () = wait_for_leader(heard) => {
            tracing::info!(node = %NodeName(node), "empty node, filled by the leader of its group");
            return;
        }
        () = nobody_speaks => {}
    }
    // Without their addresses: each node may know them by other names, and all must write the same bytes.
    let count = nodes.len();
    let members: BTreeMap<NodeId, Peer> = nodes
        .into_iter()
        .map(|node| (node, Peer::default()))
        .collect();
    match raft.initialize(members).await {
        Ok(()) => tracing::info!(node = %NodeName(node), members = count, "founding the group"),
        // A leader was faster.
        Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
        Err(error) => tracing::warn!(node = %NodeName(node), %error, "cannot found the group"),
    }
}

/// Waits until a leader has sent this node something. Never resolves when the node stops before that.
async fn wait_for_leader(mut heard: watch::Receiver<Option<LeaderCommitIndex>>) {
    if heard.wait_for(Option::is_some).await.is_err() {
        std::future::pending().await
    }
}

/// Asks each other node once how it is configured, as soon as it answers, and warns of what must not differ.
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
            match link.peer_status(ASK_BOUND).await {
                Some(said) => break said.config,
                None => sleep(ASK_BOUND).await,
            }
        };
        if let Some(difference) = ours.difference(theirs) {
            tracing::warn!(
                "dLegerPeers of node {} names {difference} than this node's: it must be the same on all \
                 nodes, and no group is founded while it names other nodes",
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

/// Refuses a directory that holds a group of its own: a node that was founded alone, and is now configured as one of
/// several, would elect itself for ever and take the others' writes with it.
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
        "{} holds a group of its own: it was founded while dLegerPeers named only {}, or without the dLeger keys, and \
         cannot join other nodes. To join them, move that directory away and start while they are all up; its messages \
         stay behind. To go on alone, name only this node in dLegerPeers. To take its messages into a group, see \
         docs/modes.md, Growing",
        config.dir.display(),
        NodeName(config.node)
    )))
}

/// Learns where the nodes are that joined before this one stopped: they may ask for something before it leads.
pub(crate) async fn meet_members(raft: &RaftNode, links: &Links) {
    let members = raft.with_raft_state(|state| {
        let stored = state.membership_state.effective();
        let nodes = stored.nodes();
        nodes
            .map(|(node, peer)| (*node, peer.address.clone()))
            .collect::<Vec<_>>()
    });
    // An error means that the core is gone, which is noticed elsewhere.
    for (node, address) in members.await.unwrap_or_default() {
        if links.get(node).is_none() {
            links.set_peer_address(node, &address);
        }
    }
}

/// Keeps a link to each learner of a group of several voters: only nodes that are known are let in.
pub(crate) async fn meet_learners(raft: RaftNode, links: Links) {
    let mut metrics = raft.server_metrics();
    loop {
        let stored = metrics.borrow_and_update().membership_config.clone();
        let voters: Vec<NodeId> = stored.membership().voter_ids().collect();
        for (node, peer) in stored.membership().nodes() {
            // The slaves of the time before the group are elsewhere now.
            if voters.len() > 1 && !voters.contains(node) {
                links.set_peer_address(*node, &peer.address);
            }
        }
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Warns when the configured peers are not the stored members.
fn compare(raft: &RaftNode, configured: &BTreeSet<NodeId>) {
    let metrics = raft.metrics();
    let metrics = metrics.borrow_watched();
    let members = metrics.membership_config.membership();
    let stored: BTreeSet<NodeId> = members.voter_ids().collect();
    for difference in differences(configured, &stored) {
        tracing::warn!(node = %NodeName(metrics.id), "{difference}");
    }
}

/// One sentence for each disagreement.
fn differences(configured: &BTreeSet<NodeId>, stored: &BTreeSet<NodeId>) -> Vec<String> {
    // The group has no members yet.
    if stored.is_empty() {
        return Vec::new();
    }
    let strangers = configured.difference(stored).map(|node| {
        format!(
            "dLegerPeers names node {}, which is not a member of the group: it gets no data and has no vote (quorumlog voter add)",
            NodeName(*node)
        )
    });
    let missing = stored.difference(configured).map(|node| {
        format!(
            "node {} is a member of the group but is missing in dLegerPeers: it cannot be reached, and still counts for \
             the majority",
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
    fn each_disagreement_with_the_stored_membership_is_named() {
        let stored = BTreeSet::from([1, 2, 3]);
        assert_eq!(differences(&stored, &stored), Vec::<String>::new());
        assert_eq!(differences(&stored, &BTreeSet::new()), Vec::<String>::new());
        let said = differences(&BTreeSet::from([1, 2, 4]), &stored);
        assert_eq!(said.len(), 2, "{said:?}");
        assert!(said[0].contains("names node n3"), "{said:?}");
        assert!(said[1].contains("node n2 is a member"), "{said:?}");
    }

    #[tokio::test]
    async fn a_node_that_stops_has_met_no_leader() {
        let (leader, heard) = watch::channel(None);
        drop(leader);
        assert_eq!(wait_for_leader(heard).now_or_never(), None);
    }
}
