//! Adding and removing voters in a running group (Raft thesis chapter 4).
//!
//! Each step is derived from the current membership, so a new leader can continue an interrupted
//! change. Only one voter changes at a time. A majority of all voters in the joint membership then
//! intersects every majority of the old and of the new voters, which the leader lease relies on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use tokio::time::timeout;

use super::membership::roles;
use super::{Group, TRANSFER_LAG_MAX};
use crate::peer::ConfigChecksum;
use crate::storage::entry;
use crate::types::{DATA_VOTERS_MIN, Level, NodeId, NodeName, Peer};

pub(super) const VOTERS_MIN: usize = 3;
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Reason why a voter change has not completed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterError {
    /// The voter change is in progress or is waiting for a node. Repeat the call to continue the
    /// change.
    #[error("{0}")]
    NotYet(String),
    /// The voter change is not allowed, and a retry will not help.
    #[error("{0}")]
    Refused(String),
}

/// The leader's view of the membership, from which the next step is derived.
struct Situation {
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    members: BTreeSet<NodeId>,
    is_joint: bool,
    /// Nodes that respond, are configured with the same node ids as the leader, and have nearly
    /// caught up. In a group with a witness, they have every entry that was committed when the
    /// leader asked them.
    fit: BTreeSet<NodeId>,
    witnesses: BTreeSet<NodeId>,
    level: Level,
}

#[derive(Debug, PartialEq, Eq)]
enum VoterStep {
    Done,
    LeaveJoint,
    AddLearner,
    Promote,
    HandOver,
    RemoveVoter,
    RemoveLearner,
    WaitFor(NodeId),
    TooFew,
    TooFewCopies,
}

/// Returns the next step towards making `node` a voter if `votes` is set, or removing it from the
/// group otherwise.
fn next_step(now: &Situation, node: NodeId, votes: bool) -> VoterStep {
    let is_member = now.members.contains(&node);
    let is_voter = now.voters.contains(&node);
    let after = &now.voters ^ &BTreeSet::from([node]);
    let unfit = Vec::from_iter(&after - &now.fit);
    let data = &after - &now.witnesses;
    let lagging = Vec::from_iter(&data - &now.fit);
    let removes_copy = !votes && !now.witnesses.contains(&node);
    match (votes, is_member, is_voter) {
        _ if now.is_joint => VoterStep::LeaveJoint,
        (true, _, true) | (false, false, _) => VoterStep::Done,
        (false, true, false) => VoterStep::RemoveLearner,
        _ if after.len() < VOTERS_MIN => VoterStep::TooFew,
        _ if removes_copy && data.len() < DATA_VOTERS_MIN => VoterStep::TooFewCopies,
        _ if removes_copy && data.len() - lagging.len() < DATA_VOTERS_MIN => {
            VoterStep::WaitFor(lagging[0])
        }
        (true, false, _) => VoterStep::AddLearner,
        (true, ..) if unfit.contains(&node) => VoterStep::WaitFor(node),
        _ if 2 * unfit.len() >= after.len() => VoterStep::WaitFor(unfit[0]),
        (true, ..) => VoterStep::Promote,
        (false, ..) if node == now.leader => VoterStep::HandOver,
        (false, ..) => VoterStep::RemoveVoter,
    }
}

fn not_yet(why: impl ToString) -> VoterError {
    VoterError::NotYet(why.to_string())
}

impl Group {
    /// Performs the next step towards making `node` a voter if `votes` is set, or removing it from
    /// the group otherwise. Must be called on the leader. Returns the voters once the change is
    /// committed.
    ///
    /// # Errors
    ///
    /// Returns [`VoterError::NotYet`] after each intermediate step, so the caller must repeat the
    /// call. Returns [`VoterError::Refused`] if a new voter is not in `dLegerPeers`, or if the
    /// group would have fewer than three voters or two data voters.
    pub async fn set_voter(&self, node: NodeId, votes: bool) -> Result<Vec<NodeId>, VoterError> {
        let name = NodeName(node);
        if votes && !self.inner.links.configured().contains_key(&node) {
            return Err(VoterError::Refused(format!(
                "{name} is not in the leader's dLegerPeers: add it there on all nodes, and \
                 reload them"
            )));
        }
        let _alone = self.inner.changing_voters.lock().await;
        let now = self.situation().await?;
        let one = BTreeSet::from([node]);
        let peer = Peer {
            is_witness: now.witnesses.contains(&node),
            level: now.level,
            ..Peer::default()
        };
        let change = match next_step(&now, node, votes) {
            VoterStep::Done => return Ok(Vec::from_iter(now.voters)),
            VoterStep::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            VoterStep::AddLearner => ChangeMembers::AddNodes(BTreeMap::from([(node, peer)])),
            VoterStep::Promote => ChangeMembers::AddVoterIds(one),
            VoterStep::RemoveVoter => ChangeMembers::RemoveVoters(one),
            VoterStep::RemoveLearner => ChangeMembers::RemoveNodes(one),
            VoterStep::HandOver => {
                self.transfer().await;
                return Err(not_yet(format!("{name} is transferring leadership")));
            }
            VoterStep::WaitFor(other) => {
                return Err(not_yet(format!(
                    "waiting for {}: it must be running with the leader's dLegerPeers and have \
                     caught up",
                    NodeName(other)
                )));
            }
            VoterStep::TooFewCopies => {
                return Err(VoterError::Refused(format!(
                    "the group would have fewer than {DATA_VOTERS_MIN} data voters, and a witness \
                     keeps no old messages: add a data node before you remove one"
                )));
            }
            VoterStep::TooFew => {
                return Err(VoterError::Refused(format!(
                    "the group would have fewer than {VOTERS_MIN} voters: add one before you \
                     remove one"
                )));
            }
        };
        tracing::info!(node = %name, votes, "changing the group's membership");
        let changed = self.inner.raft.change_membership(change, false).await;
        changed.map_err(not_yet)?;
        Err(not_yet("a membership change is in progress"))
    }

    async fn situation(&self) -> Result<Situation, VoterError> {
        let inner = &self.inner;
        let ours = ConfigChecksum::of(&inner.links.configured(), &inner.config.must_match);
        let links = inner.links.all();
        // A witness may have deleted the entries that a slightly lagging data node lacks.
        let view = inner.view.borrow().clone();
        let is_witness = |node: &NodeId| roles::is_witness(*node, &view, &inner.links);
        let has_witness = view.members.iter().any(is_witness);
        let required = inner.log.committed().filter(|_| has_witness);
        let fit = join_all(links.iter().map(|(node, link)| async move {
            let status = link.peer_status(RESPONSE_TIMEOUT).await?;
            if let Some(entry) = required {
                timeout(RESPONSE_TIMEOUT, link.has(entry)).await.ok()?;
            }
            let has_log = !status.needs_resync && self.lag(*node) <= TRANSFER_LAG_MAX;
            let is_readable = status.levels.max >= self.level();
            (has_log && is_readable && status.config.same_nodes(ours)).then_some(*node)
        }))
        .await;
        let settled = inner.raft.with_raft_state(|state| {
            let stored = &state.membership_state;
            let is_committed = stored.effective().log_id() == stored.committed().log_id();
            is_committed.then(|| stored.effective().membership().clone())
        });
        let settled = settled.await.map_err(not_yet)?;
        // The lease is computed from the view's voters, so the view must never be two changes
        // behind.
        let known = inner.view.borrow().voters.clone();
        let members = settled.filter(|members| members.voter_ids().eq(known));
        let members = members
            .ok_or_else(|| not_yet("the previous membership change is not committed yet"))?;
        Ok(Situation {
            leader: self.node(),
            level: entry::members(&members).level(),
            voters: members.voter_ids().collect(),
            members: members.nodes().map(|(node, _)| *node).collect(),
            witnesses: links.keys().copied().filter(is_witness).collect(),
            is_joint: members.get_joint_config().len() > 1,
            fit: fit.into_iter().flatten().chain([self.node()]).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_change_one_at_a_time_and_only_with_a_caught_up_new_majority() {
        let nodes = |digits: &str| {
            digits
                .bytes()
                .map(|digit| u64::from(digit - b'0'))
                .collect()
        };
        // The nodes 8 and 9 are witnesses.
        for (voters, members, fit, node, votes, step) in [
            ("123", "123", "123", 4, true, VoterStep::AddLearner),
            ("123", "1234", "123", 4, true, VoterStep::WaitFor(4)),
            ("123", "1234", "14", 4, true, VoterStep::WaitFor(2)),
            ("123", "1234", "124", 4, true, VoterStep::Promote),
            ("1234", "1234", "1", 4, true, VoterStep::Done),
            ("1", "1", "12", 2, true, VoterStep::TooFew),
            ("1234", "1234", "124", 3, false, VoterStep::RemoveVoter),
            ("1234", "1234", "1234", 1, false, VoterStep::HandOver),
            ("12345", "12345", "123", 3, false, VoterStep::WaitFor(4)),
            ("123", "123", "123", 3, false, VoterStep::TooFew),
            ("123", "1234", "123", 4, false, VoterStep::RemoveLearner),
            ("123", "123", "123", 4, false, VoterStep::Done),
            ("1239", "1239", "129", 3, false, VoterStep::RemoveVoter),
            ("1239", "1239", "139", 3, false, VoterStep::WaitFor(2)),
            ("129", "1289", "128", 8, true, VoterStep::Promote),
            ("1289", "1289", "128", 9, false, VoterStep::RemoveVoter),
            ("1289", "1289", "1289", 2, false, VoterStep::TooFewCopies),
        ] {
            let mut now = Situation {
                leader: 1,
                level: Level::FIRST,
                voters: nodes(voters),
                members: nodes(members),
                is_joint: false,
                fit: nodes(fit),
                witnesses: nodes("89"),
            };
            assert_eq!(next_step(&now, node, votes), step, "{voters} {fit}");
            now.is_joint = true;
            assert_eq!(next_step(&now, node, votes), VoterStep::LeaveJoint);
        }
    }
}
