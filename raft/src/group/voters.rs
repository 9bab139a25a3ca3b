//! Adding a voter to a running group, and removing one. Each step follows from the membership as it is, so whoever leads goes on
//! where another was interrupted.
//!
//! One voter at a time: then a majority of all voters of a joint membership meets every majority of the old and of the new ones,
//! which the lease rests on.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;

use super::{Group, TRANSFER_LAG_MAX};
use crate::peer::ConfigChecksum;
use crate::types::{NodeId, NodeName, Peer};

const VOTERS_MIN: usize = 3;
const ANSWER_BOUND: Duration = Duration::from_millis(300);

/// Why the voters are not as wanted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterError {
    /// Asking again goes on with it.
    #[error("{0}")]
    NotYet(String),
    #[error("{0}")]
    Refused(String),
}

/// The group as its leader sees it.
struct Situation {
    leader: NodeId,
    voters: BTreeSet<NodeId>,
    members: BTreeSet<NodeId>,
    is_joint: bool,
    /// Nodes that answer, name the leader's nodes in their configuration, and have nearly all of the log.
    fit: BTreeSet<NodeId>,
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Done,
    LeaveJoint,
    AddLearner,
    Promote,
    HandOver,
    RemoveVoter,
    RemoveLearner,
    WaitFor(NodeId),
    TooFew,
}

/// What to do next, so that `node` votes, or is no member.
fn next_step(now: &Situation, node: NodeId, votes: bool) -> Step {
    let (is_member, is_voter) = (now.members.contains(&node), now.voters.contains(&node));
    let after = &now.voters ^ &BTreeSet::from([node]);
    let unfit = Vec::from_iter(&after - &now.fit);
    match (votes, is_member, is_voter) {
        _ if now.is_joint => Step::LeaveJoint,
        (true, _, true) | (false, false, _) => Step::Done,
        (false, true, false) => Step::RemoveLearner,
        _ if after.len() < VOTERS_MIN => Step::TooFew,
        (true, false, _) => Step::AddLearner,
        (true, ..) if unfit.contains(&node) => Step::WaitFor(node),
        _ if 2 * unfit.len() >= after.len() => Step::WaitFor(unfit[0]),
        (true, ..) => Step::Promote,
        (false, ..) if node == now.leader => Step::HandOver,
        (false, ..) => Step::RemoveVoter,
    }
}

fn not_yet(why: impl ToString) -> VoterError {
    VoterError::NotYet(why.to_string())
}

impl Group {
    /// Has this node, the leader, do the next step to make `node` a voter, or no member. The voters, once it is so and committed.
    pub async fn set_voter(&self, node: NodeId, votes: bool) -> Result<Vec<NodeId>, VoterError> {
        let name = NodeName(node);
        if votes && !self.inner.config.peers.contains_key(&node) {
            return Err(VoterError::Refused(format!(
                "{name} is not in the leader's dLegerPeers: add it there on all nodes, and restart them one by one"
            )));
        }
        let _alone = self.inner.changing_voters.lock().await;
        let now = self.situation().await?;
        let one = BTreeSet::from([node]);
        let change = match next_step(&now, node, votes) {
            Step::Done => return Ok(Vec::from_iter(now.voters)),
            Step::LeaveJoint => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::AddLearner => ChangeMembers::AddNodes(BTreeMap::from([(node, Peer::default())])),
            Step::Promote => ChangeMembers::AddVoterIds(one),
            Step::RemoveVoter => ChangeMembers::RemoveVoters(one),
            Step::RemoveLearner => ChangeMembers::RemoveNodes(one),
            Step::HandOver => {
                self.transfer().await;
                return Err(not_yet(format!("{name} hands leadership over")));
            }
            Step::WaitFor(other) => {
                return Err(not_yet(format!(
                    "waiting for {}: it must run, with the leader's dLegerPeers, and have the log",
                    NodeName(other)
                )));
            }
            Step::TooFew => {
                return Err(VoterError::Refused(format!(
                    "the group would have fewer than {VOTERS_MIN} voters: add one before you remove one"
                )));
            }
        };
        tracing::info!(node = %name, votes, "changing the members");
        let changed = self.inner.raft.change_membership(change, false).await;
        changed.map_err(not_yet)?;
        Err(not_yet("the members are being changed"))
    }

    async fn situation(&self) -> Result<Situation, VoterError> {
        let inner = &self.inner;
        let ours = ConfigChecksum::of(&inner.config.peers, &inner.config.must_match);
        let links = inner.links.all();
        let fit = join_all(links.iter().map(|(node, link)| async move {
            let said = link.peer_status(ANSWER_BOUND).await?;
            let has_log = !said.needs_resync && self.lag(*node) <= TRANSFER_LAG_MAX;
            (has_log && said.config.same_nodes(ours)).then_some(*node)
        }))
        .await;
        let settled = inner.raft.with_raft_state(|state| {
            let stored = &state.membership_state;
            let is_committed = stored.effective().log_id() == stored.committed().log_id();
            is_committed.then(|| stored.effective().membership().clone())
        });
        let settled = settled.await.map_err(not_yet)?;
        // The lease is reckoned by the view's voters: they must never be two changes behind.
        let known = inner.view.borrow().voters.clone();
        let members = settled.filter(|members| members.voter_ids().eq(known));
        let members = members.ok_or_else(|| not_yet("the last change is not committed yet"))?;
        Ok(Situation {
            leader: self.node(),
            voters: members.voter_ids().collect(),
            members: members.nodes().map(|(node, _)| *node).collect(),
            is_joint: members.get_joint_config().len() > 1,
            fit: fit.into_iter().flatten().chain([self.node()]).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_change_one_at_a_time_and_only_where_a_majority_of_the_new_ones_is_fit() {
        let nodes = |digits: &str| {
            digits
                .bytes()
                .map(|digit| u64::from(digit - b'0'))
                .collect()
        };
        for (voters, members, fit, node, votes, step) in [
            ("123", "123", "123", 4, true, Step::AddLearner),
            ("123", "1234", "123", 4, true, Step::WaitFor(4)),
            ("123", "1234", "14", 4, true, Step::WaitFor(2)),
            ("123", "1234", "124", 4, true, Step::Promote),
            ("1234", "1234", "1", 4, true, Step::Done),
            ("1", "1", "12", 2, true, Step::TooFew),
            ("1234", "1234", "124", 3, false, Step::RemoveVoter),
            ("1234", "1234", "1234", 1, false, Step::HandOver),
            ("12345", "12345", "123", 3, false, Step::WaitFor(4)),
            ("123", "123", "123", 3, false, Step::TooFew),
            ("123", "1234", "123", 4, false, Step::RemoveLearner),
            ("123", "123", "123", 4, false, Step::Done),
        ] {
            let mut now = Situation {
                leader: 1,
                voters: nodes(voters),
                members: nodes(members),
                is_joint: false,
                fit: nodes(fit),
            };
            assert_eq!(next_step(&now, node, votes), step, "{voters} {fit}");
            now.is_joint = true;
            assert_eq!(next_step(&now, node, votes), Step::LeaveJoint);
        }
    }
}
