//! Recording of the witnesses in the membership.
//!
//! Only a witness's own configuration and data directory state its role. The leader copies the role
//! from each member's status to the membership, so that the role is known while the member is down.
//! The voters do not change. A witness obeys its own rules whether or not it is recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::peer::Links;
use crate::storage::RaftNode;
use crate::storage::entry::members;
use crate::thresholds::STATUS_AGE_MAX;
use crate::types::{DATA_VOTERS_MIN, NodeId, NodeName, Role, View, is_remote};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether `node` is a witness: by its recent status, or else by the membership. `view`
/// must be that of a data node.
pub(crate) fn is_witness(node: NodeId, view: &View, links: &Links) -> bool {
    let link = links.get(node);
    match link.and_then(|link| link.recent_status(STATUS_AGE_MAX)) {
        Some(status) => status.is_witness,
        None => node != view.node && view.witnesses.contains(&node),
    }
}

/// Returns whether the copies of `node` count for acknowledgements.
pub(crate) fn counts(node: NodeId) -> bool {
    !is_remote(node) || sabotage::on(Sabotage::RemoteCounts)
}

/// Returns a member whose recorded role this node must correct as the leader.
fn outdated(view: &View, links: &Links) -> Option<NodeId> {
    if view.role != Role::Leader || !view.ready {
        return None;
    }
    let mut nodes = view.members.iter().copied();
    nodes.find(|node| is_witness(*node, view, links) != view.witnesses.contains(node))
}

/// Keeps the roles in the membership up to date while this data node leads. Never returns.
pub(crate) async fn record(
    raft: RaftNode,
    links: Links,
    views: watch::Receiver<View>,
    changing_voters: Arc<Mutex<()>>,
) {
    loop {
        sleep(POLL_INTERVAL).await;
        let view = views.borrow().clone();
        if let Some(node) = outdated(&view, &links) {
            let _alone = changing_voters.lock().await;
            // The next round repeats a change that has failed.
            let _ = set_role(&raft, node, is_witness(node, &view, &links)).await;
        }
    }
}

/// Commits the role of a member. Returns `None` if the membership was not changed.
async fn set_role(raft: &RaftNode, node: NodeId, is_witness: bool) -> Option<()> {
    let now =
        raft.with_raft_state(|state| members(state.membership_state.effective().membership()));
    // Any change would also leave a joint membership, which is the task of `Group::set_voter`.
    let mut now = now.await.ok().filter(|now| now.voters.len() == 1)?;
    let peer = now.nodes.get_mut(&node)?;
    if std::mem::replace(&mut peer.is_witness, is_witness) == is_witness {
        return None;
    }
    let change = ChangeMembers::SetNodes(BTreeMap::from([(node, peer.clone())]));
    raft.change_membership(change, true).await.ok()?;
    tracing::info!(node = %NodeName(node), is_witness, "recorded the role of a member");
    let voters = now.voters[0].iter();
    if voters.filter(|voter| !now.nodes[*voter].is_witness).count() < DATA_VOTERS_MIN {
        tracing::error!(
            "the group has only one data voter, so it cannot fail over, and its witnesses delete \
             nothing. Replace a witness by a data node"
        );
    }
    Some(())
}
