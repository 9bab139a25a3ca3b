//! Raising the format level of a group.
//!
//! # Steps
//!
//! 1. A group starts at the first level. Every voter may write entry 0, so that entry must not
//!    depend on the version of the program.
//! 2. On an operator's request, the leader asks every member for the highest level that it reads.
//! 3. If all members read the new level, the leader appends a membership with that level.
//! 4. Each node records the level in `node.id` before it stores that entry, or a later snapshot.
//! 5. The level takes effect on each node when the node applies the entry.
//!
//! # Safety
//!
//! Data of the new level follows the membership entry in the log. A node that cannot read the level
//! stops instead of storing the entry, and does not start with a directory that has the entry. No
//! node therefore acknowledges or applies data that it cannot read. Step 2 protects only
//! availability, because an older program can return right after its node has responded.
//!
//! The handshake does not compare levels. An uncommitted entry can be truncated, and the nodes that
//! stored it must then still work with older programs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::peer::Links;
use crate::storage::RaftNode;
use crate::storage::entry::members;
use crate::types::{BoxError, Level, Levels, Members, NodeId, NodeName, Refusal};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The levels of each member, or `None` for a member that did not respond.
pub type MemberLevels = BTreeMap<NodeId, Option<Levels>>;

/// Reason why the format level was not raised. A retry is always safe.
#[derive(Debug, thiserror::Error)]
pub enum LevelError {
    /// This node cannot write now.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A member did not respond.
    #[error("{} does not respond: start it, or remove it from the group", NodeName(*.0))]
    Unreachable(NodeId),
    /// A member cannot read the level.
    #[error(
        "{} reads only format levels up to {max}, not {wanted}: upgrade it first",
        NodeName(*.node)
    )]
    TooOld {
        /// The member's id.
        node: NodeId,
        /// The highest level that the member reads.
        max: Level,
        /// The requested level.
        wanted: Level,
    },
    /// Another change of the membership has not finished.
    #[error("a membership change is in progress")]
    Changing,
    /// The entry may or may not be committed.
    #[error("the format level may or may not have been raised: {0}")]
    Unknown(BoxError),
}

/// Decides whether a group with these members may change to the level `wanted`.
fn may_raise(members: &MemberLevels, wanted: Level) -> Result<(), LevelError> {
    for (&node, levels) in members {
        if sabotage::on(Sabotage::RaiseWithoutMember) && levels.is_none() {
            continue;
        }
        let max = levels.ok_or(LevelError::Unreachable(node))?.max;
        if max < wanted && !sabotage::on(Sabotage::RaiseDespiteOld) {
            return Err(LevelError::TooOld { node, max, wanted });
        }
    }
    Ok(())
}

/// A node that queries or raises the levels of its group.
pub(crate) struct Upgrade<'a> {
    pub node: NodeId,
    pub own: Levels,
    pub raft: &'a RaftNode,
    pub links: &'a Links,
}

impl Upgrade<'_> {
    /// Requests the current levels of `nodes`.
    pub async fn ask(&self, nodes: Vec<NodeId>) -> MemberLevels {
        let mut asked = Vec::new();
        for node in nodes {
            asked.push(async move { (node, self.levels_of(node).await) });
        }
        join_all(asked).await.into_iter().collect()
    }

    async fn levels_of(&self, node: NodeId) -> Option<Levels> {
        if node == self.node {
            return Some(self.own);
        }
        let link = self.links.get(node)?;
        Some(link.peer_status(RESPONSE_TIMEOUT).await?.levels)
    }

    /// Commits the level `to`. The caller holds the lock for membership changes.
    pub async fn raise(&self, to: Level) -> Result<(), LevelError> {
        let mut now = self.settled_members().await?;
        // The entry of an earlier call can be committed, but not applied yet.
        if now.level() >= to {
            return Err(LevelError::Changing);
        }
        let nodes = now.nodes.keys().copied().collect();
        may_raise(&self.ask(nodes).await, to)?;
        // Another leader may have changed the membership in the meantime.
        if self.settled_members().await? != now {
            return Err(LevelError::Changing);
        }
        now.set_level(to);
        let change = ChangeMembers::SetNodes(now.nodes);
        let changed = self.raft.change_membership(change, true).await;
        changed.map_err(|error| LevelError::Unknown(error.into()))?;
        tracing::info!("raised the format level of the group to {to}");
        Ok(())
    }

    /// Returns the membership. Fails if it is uncommitted or joint.
    async fn settled_members(&self) -> Result<Members, LevelError> {
        let settled = self.raft.with_raft_state(|state| {
            let stored = &state.membership_state;
            let is_committed = stored.effective().log_id() == stored.committed().log_id();
            is_committed.then(|| members(stored.effective().membership()))
        });
        let settled = settled.await.map_err(|_| Refusal::Stopping)?;
        let uniform = settled.filter(|now| now.voters.len() == 1);
        uniform.ok_or(LevelError::Changing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_must_respond_and_read_the_level() {
        let levels = |max| Levels {
            applied: Level::FIRST,
            max: Level(max),
        };
        for (maxima, expected) in [
            ([Some(2), Some(3), Some(2)], "Ok"),
            ([Some(2), None, Some(2)], "Err(Unreachable(2)"),
            ([Some(2), Some(2), Some(1)], "Err(TooOld { node: 3"),
        ] {
            let members = (1..).zip(maxima.map(|max| max.map(levels))).collect();
            let decision = format!("{:?}", may_raise(&members, Level(2)));
            assert!(decision.starts_with(expected), "{decision}");
        }
    }
}
