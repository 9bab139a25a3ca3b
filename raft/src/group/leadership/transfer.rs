//! Leadership transfer (Raft thesis section 3.10), for a shutdown, a full disk or an operator.
//!
//! # Steps
//!
//! 1. The leader asks the voters which voters they can dial, and how much disk space they have.
//! 2. It chooses a successor that reaches a majority with enough space.
//! 3. It closes its gate for the rest of the term, and openraft asks the successor to campaign.
//! 4. If no successor is elected within an election timeout, openraft lets the leader campaign.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};

use super::connectivity::Connectivity;
use crate::group::gate::disk_space::DiskSpace;
use crate::peer::Link;
use crate::types::{NodeId, NodeName, Role, View, WriteKind};

/// Number of leases within which a successor must be elected.
const LEASES_MAX: u32 = 2;
/// Interval at which a leader with a full disk looks for a successor.
const DISK_INTERVAL: Duration = Duration::from_millis(200);
/// Pause after such a transfer has failed.
const DISK_PAUSE: Duration = Duration::from_secs(2);
/// The least time beyond a round trip for a voter's status. A hedged request needs more than a
/// short lease.
const STATUS_WAIT_MIN: Duration = Duration::from_millis(300);

/// The reason for a transfer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reason {
    /// The leader stops or leaves the group.
    Leaving,
    FullDisk,
    /// The leader is a witness.
    Witness,
    /// An operator has named this successor.
    Requested(NodeId),
}

/// Reason why leadership has not moved. Each message states the cause and the remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// This node does not lead.
    #[error("the leader has changed. Try again")]
    NotLeader,
    /// The successor is a learner or a slave.
    #[error("the successor is not a voter. Name a voter")]
    NotVoter,
    /// The successor has no state machine.
    #[error("the successor is a witness, which serves no clients. Name a data node")]
    Witness,
    /// The successor has not reported that it may vote.
    #[error(
        "the successor is not connected, or has not finished its resync. Check `quorumlog status`"
    )]
    Unavailable,
    /// The successor lacks this many bytes of the log.
    #[error("the successor is {0} bytes behind the leader. Try again when it is in sync")]
    Behind(u64),
    /// The successor could not be elected, or could not replicate to this node.
    #[error(
        "the successor cannot connect to the leader or to a majority. Check `quorumlog status`"
    )]
    CutOff,
    /// The successor would refuse writes for lack of disk space.
    #[error("the successor, or the majority that it reaches, has a full disk. Free disk space")]
    DiskFull,
    /// The transfer has begun, and has failed.
    #[error(
        "the successor was not elected in time. Check `quorumlog status` for the current leader"
    )]
    NotElected,
}

/// A voter that has reported its state.
#[derive(Clone, Copy, Debug)]
struct Voter {
    node: NodeId,
    /// The bit of this voter in `reaches`.
    bit: u64,
    reaches: u64,
    accepts: Option<WriteKind>,
    /// Index of the last entry that the voter has acknowledged.
    matched: u64,
    is_avoided: bool,
    /// Whether the voter has recently resigned because of slow links.
    has_given_way: bool,
    /// Whether its majority is too distant for its timers.
    is_distant: bool,
    /// False for a witness, and for a voter that lacks entries of a leading witness. Such a voter
    /// counts only towards the successor's majority.
    can_lead: bool,
}

impl Voter {
    /// Returns the most demanding kind of write that this voter could commit as the leader, on a
    /// `majority` of `voters`.
    fn could_commit(
        &self,
        voters: &[Voter],
        majority: usize,
    ) -> Result<Option<WriteKind>, TransferError> {
        let reached = voters.iter().filter(|voter| self.reaches & voter.bit != 0);
        let mut accepted: Vec<_> = reached.map(|voter| voter.accepts).collect();
        accepted.sort_unstable_by_key(|kind| Reverse(*kind));
        Ok(self
            .accepts
            .min(*accepted.get(majority - 1).ok_or(TransferError::CutOff)?))
    }
}

/// Chooses the successor of `leader` among `others`.
fn choose(
    reason: Reason,
    leader: Voter,
    others: &[Voter],
    majority: usize,
) -> Result<NodeId, TransferError> {
    let all = &[others, &[leader]].concat();
    let rank = |voter: &&Voter| {
        let [without_leader, with_leader] =
            [others, all].map(|voters| voter.could_commit(voters, majority).ok());
        (
            without_leader,
            with_leader,
            !voter.is_avoided,
            !voter.has_given_way,
            voter.matched,
            Reverse(voter.node),
        )
    };
    let mut eligible = others.iter().filter(|voter| voter.can_lead);
    let successor = match reason {
        Reason::Requested(node) => eligible.find(|voter| voter.node == node),
        Reason::Leaving | Reason::FullDisk | Reason::Witness => eligible.max_by_key(rank),
    };
    let successor = successor.ok_or(TransferError::Unavailable)?;
    let commits = successor.could_commit(all, majority)?;
    match reason {
        Reason::FullDisk if commits <= leader.accepts => Err(TransferError::DiskFull),
        Reason::Requested(_) if successor.reaches & leader.bit == 0 => Err(TransferError::CutOff),
        Reason::Requested(_) if commits < leader.could_commit(all, majority)? => {
            Err(TransferError::DiskFull)
        }
        _ => Ok(successor.node),
    }
}

/// Returns whether a voter that has not given way could commit messages on the `others` alone.
fn can_replace(others: &[Voter], majority: usize) -> bool {
    let is_fresh = |voter: &&Voter| !voter.has_given_way || sabotage::on(Sabotage::GivesWayAgain);
    let mut eligible = others
        .iter()
        .filter(is_fresh)
        .filter(|voter| voter.can_lead && !voter.is_distant);
    eligible.any(|voter| voter.could_commit(others, majority) == Ok(Some(WriteKind::Messages)))
}

/// Returns the bit of `node` in [`Voter::reaches`].
fn bit_of(node: NodeId, view: &View) -> u64 {
    let place = view.voters.iter().position(|voter| *voter == node);
    let bit = place.and_then(|place| 1_u64.checked_shl(place as u32));
    bit.unwrap_or(0)
}

/// Runs the transfers of one node, one at a time.
pub(crate) struct Transfers {
    connectivity: Arc<Connectivity>,
    disk_space: Arc<DiskSpace>,
    running: Mutex<()>,
    /// The latest term in which this node may have started a transfer.
    term: AtomicU64,
    /// The voters that become the successor only if no other voter could commit as much.
    pub avoided: watch::Sender<BTreeSet<NodeId>>,
}

impl Transfers {
    pub fn new(connectivity: Arc<Connectivity>, disk_space: Arc<DiskSpace>) -> Arc<Transfers> {
        Arc::new(Transfers {
            connectivity,
            disk_space,
            running: Mutex::default(),
            term: AtomicU64::new(0),
            avoided: watch::Sender::default(),
        })
    }

    /// Returns whether this node may have started a transfer in `term`. The successor can then
    /// become the leader at any moment, regardless of the lease.
    pub fn has_started(&self, term: u64) -> bool {
        term <= self.term.load(Ordering::Acquire)
    }

    /// Transfers leadership whenever another voter could accept more writes. Never returns.
    pub async fn avoid_full_disk(self: Arc<Self>) {
        loop {
            sleep(DISK_INTERVAL).await;
            if self.disk_space.accepts() < Some(WriteKind::Messages)
                && self.run(Reason::FullDisk).await == Err(TransferError::NotElected)
            {
                sleep(DISK_PAUSE).await;
            }
        }
    }

    /// Transfers leadership. A transfer that has begun runs to its end even if the future is
    /// dropped.
    #[expect(clippy::disallowed_methods, reason = "ends with one transfer")]
    pub async fn run(self: &Arc<Self>, reason: Reason) -> Result<(), TransferError> {
        let transfers = self.clone();
        let view = self.connectivity.view.borrow().clone();
        if view.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        let to = self.successor(reason, &view).await?;
        let task = quorumlog_runtime::tasks::detach(async move {
            let _only = transfers.running.lock().await;
            if !transfers.has_started(view.term) {
                tracing::info!(
                    node = %NodeName(view.node), to = %NodeName(to), ?reason,
                    "transferring leadership"
                );
                transfers.hand_over(to).await;
            }
        });
        let is_elected = task.await.is_ok() && self.connectivity.view.borrow().leader == Some(to);
        is_elected.ok_or(TransferError::NotElected)
    }

    /// Returns whether a voter that has not given way could commit messages without this node.
    pub async fn can_be_replaced(&self, view: &View) -> bool {
        let others = self.others(view, |_| true).await;
        can_replace(&others, crate::majority(view.voters.len()))
    }

    /// Performs step 1 for the voters whose link `is_asked`.
    async fn others(&self, view: &View, is_asked: impl Fn(&Link) -> bool + Copy) -> Vec<Voter> {
        let Connectivity { links, config, .. } = &*self.connectivity;
        let metrics = self.connectivity.raft.metrics();
        let last = metrics.borrow_watched().last_log_index;
        let ask = |node: NodeId| async move {
            let link = links.get(node).filter(|link| is_asked(link))?;
            // The spare connection is tried only after a round trip, which must not use up its time.
            let bound = config.timers.election_max.max(STATUS_WAIT_MIN) + link.round_trip()?;
            let status = link.hedged_status(bound).await?;
            let matched = link.matched(view.term).unwrap_or_default().index;
            (!status.needs_resync).then(|| Voter {
                node,
                bit: bit_of(node, view),
                reaches: status.contacts.reached_voters,
                accepts: status.accepts,
                matched,
                can_lead: !status.is_witness && (!config.is_witness || Some(matched) >= last),
                is_avoided: self.avoided.borrow().contains(&node),
                has_given_way: status.slowness.has_given_way,
                is_distant: status.slowness.is_distant,
            })
        };
        let answers = join_all(view.voters.iter().copied().map(ask)).await;
        answers.into_iter().flatten().collect()
    }

    async fn successor(&self, reason: Reason, view: &View) -> Result<NodeId, TransferError> {
        let lease = self.connectivity.config.timers.election_max;
        let follows = |link: &Link| link.has_granted_within(view.term, lease);
        let others = self.others(view, follows).await;
        let leader = Voter {
            node: view.node,
            bit: bit_of(view.node, view),
            reaches: u64::MAX,
            accepts: self.disk_space.accepts(),
            matched: 0,
            is_avoided: false,
            has_given_way: false,
            is_distant: false,
            can_lead: false,
        };
        choose(reason, leader, &others, crate::majority(view.voters.len()))
    }

    /// Performs step 3, and waits for the next leader. An error means that the Raft core has
    /// stopped, which the watchdog handles.
    async fn hand_over(&self, to: NodeId) {
        let Connectivity {
            raft, config, view, ..
        } = &*self.connectivity;
        // The gate is closed in all terms until the core has reported the term of the transfer.
        self.term.store(u64::MAX, Ordering::Release);
        let _ = raft.trigger().transfer_leader(to).await;
        let Ok(term) = raft
            .with_raft_state(|state| state.vote_ref().leader_id.term)
            .await
        else {
            return;
        };
        self.term.store(term, Ordering::Release);
        let mut view = view.clone();
        let elected = view.wait_for(|view| {
            view.leader
                .is_some_and(|leader| leader != view.node || view.term > term)
        });
        let is_late = timeout(LEASES_MAX * config.timers.election_max, elected)
            .await
            .is_err();
        if is_late {
            tracing::warn!(to = %NodeName(to), "the transfer of leadership has not completed");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Reason::*;
    use super::TransferError::*;
    use super::*;

    /// Parses voters such as `012F`: the nodes that it reaches, `F` for a full disk, and `+` for a
    /// longer log. `-` is a voter that has not reported. The first voter is the leader. `A`
    /// marks an avoided voter, `G` a voter that has given way, `D` a distant voter, and `W` a
    /// witness.
    fn voters(text: &str) -> Vec<Voter> {
        let voter = |(node, word): (u64, &str)| Voter {
            node,
            bit: 1 << node,
            reaches: word
                .chars()
                .filter_map(|digit| Some(1 << digit.to_digit(10)?))
                .sum(),
            accepts: (!word.contains('F')).then_some(WriteKind::Messages),
            matched: word.contains('+').into(),
            is_avoided: word.contains('A'),
            has_given_way: word.contains('G'),
            is_distant: word.contains('D'),
            can_lead: !word.contains('W'),
        };
        (0..)
            .zip(text.split(' '))
            .filter(|(_, word)| *word != "-")
            .map(voter)
            .collect()
    }

    #[test]
    fn a_leader_gives_way_only_to_an_unmarked_voter_with_another_majority() {
        for (text, expected) in [
            ("012 012 012", true),
            ("012 012G 012", true),
            ("012 012G 012G", false),
            ("012 012D 012D", false),
            ("012 012 012W", true),
            ("012 012G 012W", false),
            ("012 012 -", false),
            ("012 01 02", false),
            ("012 012 012F", false),
            ("01234 01234 01234 01234 -", true),
            ("01234 01234 01234 - -", false),
        ] {
            let majority = crate::majority(text.split(' ').count());
            assert_eq!(
                can_replace(&voters(text)[1..], majority),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_successor_reaches_a_majority_with_disk_space() {
        for (reason, text, expected) in [
            (Leaving, "012 012 012", Ok(1)),
            (Leaving, "012 012 012+", Ok(2)),
            (Leaving, "012 12 02+", Ok(1)),
            (Leaving, "012 012F+ 012", Ok(2)),
            (Leaving, "012 012A+ 012", Ok(2)),
            (Leaving, "012 012A -", Ok(1)),
            (Leaving, "012 012G+ 012", Ok(2)),
            (Leaving, "012 01 -", Ok(1)),
            (Leaving, "012 012W+ 012", Ok(2)),
            (Leaving, "012 012W -", Err(Unavailable)),
            (FullDisk, "012F 012W+ 012", Ok(2)),
            (Leaving, "012 1 2", Err(CutOff)),
            (Leaving, "012 - -", Err(Unavailable)),
            (FullDisk, "012F 01+ 012", Ok(2)),
            (FullDisk, "012F 01 02", Err(DiskFull)),
            (FullDisk, "012F 012 012F", Err(DiskFull)),
            (FullDisk, "012F 012 -", Err(DiskFull)),
            (FullDisk, "01234F 1234F 123 234 34", Ok(3)),
            (Requested(1), "012 01 012+", Ok(1)),
            (Requested(1), "012 1 -", Err(CutOff)),
            (Requested(1), "012 12 012", Err(CutOff)),
            (Requested(1), "012 012F 012", Err(DiskFull)),
            (Requested(1), "012F 012F 012F", Ok(1)),
            (Requested(2), "012 012 -", Err(Unavailable)),
        ] {
            let all = voters(text);
            let majority = crate::majority(text.split(' ').count());
            assert_eq!(
                choose(reason, all[0], &all[1..], majority),
                expected,
                "{reason:?} {text}"
            );
        }
    }
}
