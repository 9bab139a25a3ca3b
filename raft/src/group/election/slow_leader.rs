//! The resignation of a leader whose links are too slow for every majority.
//!
//! # Steps
//!
//! 1. The leader finds that each majority needs a slow link (`health::slowness`). It cannot
//!    distinguish its own bad cable from bad links everywhere, so it *gives way* once. It
//!    first waits as long as an election can take, so that a brief fault causes no longer outage.
//! 2. It checks that a data voter which has not given way reaches a majority without it. A voter
//!    that was missing in step 1 may have returned meanwhile, and must not have a fast link.
//! 3. It resigns as a witness does, and pauses until another node leads. A transfer would need its
//!    whole log to cross the bad link. A follower that finds the resignation in its status drops the
//!    entries that are still on their way, because they would renew its lease. If no other voter
//!    wins, the node campaigns again.
//! 4. For 30 minutes, its status has a mark. It does not give way again, campaigns later than the
//!    other voters, and is no automatic successor. With equally bad links, n voters therefore change
//!    their leader at most n - 1 times. The mark is not replicated, and ends with the process.
//!
//! # Safety
//!
//! The resignation is a vote for a candidate that does not exist, so it only ends a term. The
//! write streams repeat their open writes at the next leader.

use std::sync::Arc;

use futures_util::future::join_all;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::timeout;

use super::observer::Observer;
use super::rules::GIVING_WAY_LEASES;
use crate::group::health::monitor::Monitor;
use crate::group::health::slowness::{Speed, count_slow_second, needs_slow_link};
use crate::group::leadership::connectivity::Connectivity;
use crate::group::leadership::transfer::{TransferError, Transfers};
use crate::storage::forced_vote::resign;
use crate::thresholds::SUPPORTED_RATE;
use crate::types::{NodeId, View, candidate_of};

/// Ends the terms in which this data voter leads through slow links.
pub(crate) struct SlowLeader {
    pub connectivity: Arc<Connectivity>,
    pub monitor: Arc<Monitor>,
    pub transfers: Arc<Transfers>,
    pub observer: Arc<Observer>,
}

impl SlowLeader {
    /// Performs the steps 1 to 3 whenever they apply. Never returns.
    pub async fn run(self) {
        let mut speeds = self.monitor.speeds.subscribe();
        let mut slow_seconds = 0;
        let election = 2 * self.connectivity.config.timers.election_max;
        while speeds.changed().await.is_ok() {
            let view = self.view();
            let followers: Vec<_> = followers(&view)
                .map(|voter| speeds.borrow().replicas.get(&voter).copied())
                .collect();
            let is_marked = self.observer.has_given_way() && !sabotage::on(Sabotage::GivesWayAgain);
            let is_slow = needs_slow_link(&followers);
            slow_seconds = count_slow_second(slow_seconds, &followers);
            let lasts = slow_seconds > election.as_secs() || sabotage::on(Sabotage::GivesWayEarly);
            if is_slow
                && lasts
                && !is_marked
                && !sabotage::on(Sabotage::SlowLeaderStays)
                && self.transfers.can_be_replaced(&view).await
                && self.is_still_slow(&view, followers).await
            {
                self.give_way().await;
            }
        }
    }

    /// Returns whether each majority needs a slow link, if the missing voters that now respond
    /// promptly count as fast.
    async fn is_still_slow(&self, view: &View, speeds: Vec<Option<Speed>>) -> bool {
        let current = |(voter, speed): (NodeId, Option<Speed>)| async move {
            let has_returned = speed.is_none() && self.connectivity.is_prompt(voter).await;
            speed.or(has_returned.then(Speed::default))
        };
        let speeds = join_all(followers(view).zip(speeds).map(current)).await;
        needs_slow_link(&speeds) || sabotage::on(Sabotage::GivesWayUnchecked)
    }

    /// Resigns after a transfer to `to` has failed with `error`, if slow links can explain that
    /// failure. Returns the next leader, which need not be the requested one.
    pub async fn replace_transfer(
        &self,
        to: NodeId,
        error: TransferError,
    ) -> Result<NodeId, TransferError> {
        use TransferError::{Behind, NotElected, Unavailable};
        let view = self.view();
        let congested = followers(&view).filter(|voter| self.connectivity.is_congested(*voter));
        let congested = congested.count();
        let is_explained = match error {
            // The failed transfer has already interrupted the writes. A bad link to another voter
            // does not explain it.
            NotElected => self.connectivity.is_congested(to),
            Behind(_) | Unavailable => view.voters.len() - congested <= view.voters.len() / 2,
            _ => false,
        };
        let is_flooded = self.monitor.speeds.borrow().output >= SUPPORTED_RATE;
        if !is_explained || is_flooded {
            return Err(error);
        }
        if !self.transfers.can_be_replaced(&view).await || !self.give_way().await {
            // A transfer that has begun can end in the late election of any voter. Otherwise another
            // leader is a success only if it was requested, or if this node has given way meanwhile.
            let has_left = error == NotElected || self.observer.has_given_way();
            let is_intended = |leader: &NodeId| has_left || *leader == to;
            return other_leader(&self.view()).filter(is_intended).ok_or(error);
        }
        let mut views = self.connectivity.view.clone();
        let elected = views.wait_for(|next| other_leader(next).is_some());
        let pause = GIVING_WAY_LEASES * self.connectivity.config.timers.election_max;
        let elected = timeout(pause, elected).await;
        let leader = elected.ok().and_then(|next| next.ok()?.leader);
        leader.ok_or(NotElected)
    }

    fn view(&self) -> View {
        self.connectivity.view.borrow().clone()
    }

    /// Performs step 3, and returns whether this node has given way.
    async fn give_way(&self) -> bool {
        let raft = &self.connectivity.raft;
        let vote = raft
            .with_raft_state(|state| state.vote_ref().leader_id)
            .await;
        // Another node may have won while the statuses were on their way.
        let view = self.view();
        let (Ok(vote), None) = (vote, other_leader(&view)) else {
            return false;
        };
        tracing::warn!(
            "this leader gives way to another voter, because its links are too slow for a \
             majority. Check its network path (docs/guides/failover.md#slow-nodes)"
        );
        self.observer.record_resignation();
        // A successor is known as the leader only from its first append. Its term must not end.
        if candidate_of(vote.voted_for) == view.node {
            resign(raft, vote.term).await;
        }
        true
    }
}

fn other_leader(view: &View) -> Option<NodeId> {
    view.leader.filter(|leader| *leader != view.node)
}

fn followers(view: &View) -> impl Iterator<Item = NodeId> {
    view.voters
        .iter()
        .copied()
        .filter(|voter| *voter != view.node)
}
