//! Requests of other nodes, handed to this node's Raft core and service.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream;
use futures_util::stream::BoxStream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::before_start;
use super::gate::disk_space::DiskSpace;
use super::maintenance::install::Install;
use super::membership::lost_data::LostDataGuard;
use super::promotion::handover::Handover;
use super::view::LeaderCommitIndex;
use crate::log::{Log, Vote};
use crate::peer::{ConfigChecksum, Inbound, LaterEpoch, PeerStatus, SnapshotPart};
use crate::sabotage::{self, Sabotage};
use crate::storage::RaftNode;
use crate::storage::entry::TypeConfig;
use crate::types::{EntryId, NodeId, PeerService, Position, Role, View, epoch_of};

/// Pause between the nodes that may campaign when their leader's connection broke, so that the first one has
/// the votes (durably) before the next one asks.
const CAMPAIGN_STEP: Duration = Duration::from_millis(60);

/// This node as other nodes see it.
pub(crate) struct RaftInbound {
    pub raft: RaftNode,
    pub service: Arc<dyn PeerService>,
    pub leader_contact: Arc<LeaderContact>,
    pub view: watch::Receiver<View>,
    pub lost_data: Arc<LostDataGuard>,
    pub disk_space: Arc<DiskSpace>,
    pub log: Log,
    pub install: Arc<Install>,
    /// `None` in a group of several voters.
    pub later_epoch: Option<LaterEpoch>,
    /// Of a node with the only vote.
    pub handover: Option<Arc<Handover>>,
    /// The epoch up to which this log is known to be the beginning of its leader's.
    pub compared: u64,
    /// It may not lead, although its log may still end with a membership in which it had the vote.
    pub is_learner: bool,
    /// Of this process.
    pub incarnation: u64,
    /// As configured here.
    pub config: ConfigChecksum,
    /// How long a leader's silence is respected.
    pub lease: Duration,
}

/// What leaders say, as far as it is remembered.
pub(crate) struct LeaderContact {
    /// What each term's leader said first.
    pub heard: watch::Sender<Option<LeaderCommitIndex>>,
    start: Instant,
    /// Milliseconds after `start` at which a leader last said something.
    last_ms: AtomicU64,
    /// A campaign is waiting for its time.
    campaigning: AtomicBool,
}

impl LeaderContact {
    pub(crate) fn new(heard: watch::Sender<Option<LeaderCommitIndex>>) -> LeaderContact {
        LeaderContact {
            heard,
            start: Instant::now(),
            last_ms: AtomicU64::new(0),
            campaigning: AtomicBool::new(false),
        }
    }

    fn hear(&self, request: &AppendEntriesRequest<TypeConfig>) {
        let now_ms = self.start.elapsed().as_millis() as u64;
        self.last_ms.store(now_ms, Ordering::Relaxed);
        hear(&self.heard, request);
    }

    /// Whether this process is so young that the one before may have answered a leader within its lease. Such
    /// an answer binds the node, restarted or not; openraft forgets it with the process.
    fn previous_lease_may_hold(&self, lease: Duration) -> bool {
        // I-8: that leader may still answer reads of the newest state.
        !sabotage::on(Sabotage::NoRestartLease)
            && previous_lease_may_last(self.start.elapsed(), lease)
    }

    fn silence(&self) -> Duration {
        let last = Duration::from_millis(self.last_ms.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(last)
    }
}

/// See [`LeaderContact::previous_lease_may_hold`]. As openraft counts a lease: its last moment still belongs to it.
fn previous_lease_may_last(age: Duration, lease: Duration) -> bool {
    age <= lease
}

/// What a node that is bound by its former self tells whoever asks for its vote.
const BOUND: &str =
    "just started: a leader that the process before answered may still have its lease";

/// When to campaign after the connection of the leader `lost` ended: after the lease, which the others
/// respect as well, and one after the other. openraft would wait 150 to 300 ms more. `None`: not this node.
fn campaign_after(view: &View, lost: NodeId, lease: Duration) -> Option<Duration> {
    if view.role != Role::Follower || view.leader != Some(lost) {
        return None;
    }
    let others = view.voters.iter().filter(|voter| **voter != lost);
    let place = others.take_while(|voter| **voter != view.node).count();
    let in_voters = view.voters.contains(&view.node);
    in_voters.then(|| lease + CAMPAIGN_STEP * (place as u32 + 1))
}

/// Whether the leader is still gone when that time has come.
fn still_gone(view: &View, lost: NodeId, silence: Duration, lease: Duration) -> bool {
    view.role == Role::Follower && view.leader == Some(lost) && silence >= lease
}

/// Remembers the first thing that the leader of a new term says. A term has one leader, and requests of
/// older terms that are still under way do not count.
fn hear(
    heard: &watch::Sender<Option<LeaderCommitIndex>>,
    request: &AppendEntriesRequest<TypeConfig>,
) {
    let term = request.vote.leader_id.term;
    // A read lock for the common case.
    if heard.borrow().is_some_and(|heard| heard.term >= term) {
        return;
    }
    heard.send_if_modified(|heard| {
        let new = heard.is_none_or(|heard| heard.term < term);
        if new {
            let committed = request.leader_commit.as_ref().map(|id| id.index());
            *heard = Some(LeaderCommitIndex { term, committed });
        }
        new
    });
}

/// Whether a log that ends with `last` is known to be the beginning of that of the leader of `epoch`.
fn may_follow(epoch: u64, last: Option<EntryId>, vote: Option<Vote>, compared: u64) -> bool {
    // Only a leader that was let in commits the vote: one that was merely granted says nothing about the log.
    let followed = vote.is_some_and(|vote| vote.committed && epoch_of(vote.term) == epoch);
    followed || last.is_none_or(|last| epoch <= compared.max(epoch_of(last.term)))
}

/// Turns away the leader of a later epoch than that of this log, which may have entries that the leader lacks: the node starts
/// again, and compares the two.
fn check_epoch(
    later_epoch: Option<&LaterEpoch>,
    compared: u64,
    log: &Log,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), String> {
    let Some(later_epoch) = later_epoch else {
        return Ok(());
    };
    let epoch = epoch_of(request.vote.leader_id.term);
    if may_follow(epoch, log.appended(), log.vote(), compared) {
        return Ok(());
    }
    later_epoch.send_replace(true);
    Err("there is a new master, and this node starts again to follow it".to_string())
}

/// The answer in the form that streams give it.
fn append_result(
    answer: AppendEntriesResponse<TypeConfig>,
    request: &Range,
) -> Result<StreamAppendResult<TypeConfig>, String> {
    match (&answer, request.previous) {
        (AppendEntriesResponse::Conflict, None) => {
            Err("a request that follows nothing cannot conflict".into())
        }
        _ => Ok(answer.into_stream_result(request.previous, request.last)),
    }
}

/// The requests before the first that `check` turns away, and the text for that one, which comes when all
/// requests before it have been answered.
fn admit<R: Send + 'static, T: Send + 'static>(
    requests: BoxStream<'static, R>,
    check: impl Fn(&R) -> Result<(), String> + Send + 'static,
) -> (BoxStream<'static, R>, BoxStream<'static, Result<T, String>>) {
    let why = Arc::new(Mutex::new(None));
    let said = why.clone();
    let admitted = requests.take_while(move |request| {
        let admitted = check(request);
        let goes_on = admitted.is_ok();
        *said.lock() = admitted.err();
        std::future::ready(goes_on)
    });
    let turned_away = stream::once(async move {
        let mut why = why.lock();
        why.take().map(Err)
    });
    let turned_away = turned_away.filter_map(std::future::ready);
    (admitted.boxed(), turned_away.boxed())
}

/// What a request covers.
struct Range {
    previous: Option<crate::storage::entry::RaftLogId>,
    last: Option<crate::storage::entry::RaftLogId>,
}

impl Inbound for RaftInbound {
    fn member_addresses(&self) -> Vec<String> {
        let metrics = self.raft.server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let members = stored.membership().nodes();
        members.map(|(_, peer)| peer.address.clone()).collect()
    }

    fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>> {
        // The leader itself asks for a transfer, and ends its lease with it.
        if !request.leadership_transfer && self.leader_contact.previous_lease_may_hold(self.lease) {
            return Box::pin(async { Err(BOUND.to_string()) });
        }
        if let Err(why) = self.lost_data.check_vote(&request) {
            return Box::pin(async { Err(why) });
        }
        if let Some(handover) = self
            .handover
            .clone()
            .filter(|_| request.leadership_transfer)
        {
            return handover.vote(request);
        }
        let raft = self.raft.clone();
        Box::pin(async move { raft.vote(request).await.map_err(|error| error.to_string()) })
    }

    fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>> {
        if self.leader_contact.previous_lease_may_hold(self.lease) {
            return Box::pin(async { Err(BOUND.to_string()) });
        }
        if let Err(why) = self.lost_data.check_vote(&request) {
            return Box::pin(async { Err(why) });
        }
        let raft = self.raft.clone();
        Box::pin(async move {
            raft.pre_vote(request)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<StreamAppendResult<TypeConfig>, String>> {
        let checked = check_epoch(
            self.later_epoch.as_ref(),
            self.compared,
            &self.log,
            &request,
        )
        .and_then(|()| self.lost_data.check_append(&request));
        if let Err(why) = checked.and_then(|()| self.disk_space.check_append(&request)) {
            return Box::pin(async { Err(why) });
        }
        self.leader_contact.hear(&request);
        let raft = self.raft.clone();
        let range = Range {
            previous: request.prev_log_id,
            last: request
                .entries
                .last()
                .map(|entry| entry.id)
                .or(request.prev_log_id),
        };
        Box::pin(async move {
            let answer = raft
                .append_entries(request)
                .await
                .map_err(|error| error.to_string())?;
            append_result(answer, &range)
        })
    }

    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, String>> {
        let (leader_contact, lost_data) = (self.leader_contact.clone(), self.lost_data.clone());
        let disk_space = self.disk_space.clone();
        let (log, later_epoch) = (self.log.clone(), self.later_epoch.clone());
        let compared = self.compared;
        let (admitted, turned_away) = admit(requests, move |request| {
            check_epoch(later_epoch.as_ref(), compared, &log, request)?;
            lost_data.check_append(request)?;
            disk_space.check_append(request)?;
            leader_contact.hear(request);
            Ok(())
        });
        self.raft
            .stream_append(admitted)
            .map(|answer| match answer {
                // I-17: what conflicts is not there.
                Ok(Err(StreamAppendError::Conflict(at)))
                    if sabotage::on(Sabotage::ConflictMatched) =>
                {
                    Ok(Ok(Some(at)))
                }
                answer => answer.map_err(|error| error.to_string()),
            })
            .chain(turned_away)
            .boxed()
    }

    fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse<TypeConfig>, String>> {
        if !self.lost_data.may_vote() {
            return Box::pin(async {
                Err("emptied and not filled since: cannot lead".to_string())
            });
        }
        let raft = self.raft.clone();
        Box::pin(async move {
            raft.handle_transfer_leader(request)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn copies(&self, from: Position) -> BoxFuture<'static, Result<Vec<u8>, String>> {
        let (log, directory) = (self.log.clone(), self.log.directory());
        Box::pin(async move {
            let copies = log.blocking(move || directory.copies(from)).await;
            copies.map_err(|error| error.to_string())
        })
    }

    fn snapshot(
        &self,
        from: NodeId,
        part: SnapshotPart,
        bytes: Bytes,
    ) -> BoxFuture<'static, Result<u64, String>> {
        let install = self.install.clone();
        Box::pin(async move { install.receive(from, part, bytes).await })
    }

    fn peer_status(&self) -> Option<PeerStatus> {
        let leads = {
            let view = self.view.borrow();
            (view.role == Role::Leader).then_some(view.term)
        };
        Some(PeerStatus {
            leads,
            accepts: self.disk_space.accepts(),
            disk_percent: self.disk_space.percent(),
            ..before_start::status(&self.log, self.incarnation, self.config)
        })
    }

    fn entries(
        &self,
        after: Option<u64>,
        wanted: bool,
    ) -> BoxFuture<'static, Result<AppendEntriesRequest<TypeConfig>, String>> {
        before_start::entries(self.log.clone(), self.view.borrow().node, after, wanted)
    }

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        self.service.call(from, request)
    }

    fn lost(&self, from: NodeId) {
        let after = campaign_after(&self.view.borrow(), from, self.lease);
        let may_lead = self.lost_data.may_vote() && !self.is_learner;
        let Some(after) = after.filter(|_| may_lead) else {
            return;
        };
        if self.leader_contact.campaigning.swap(true, Ordering::AcqRel) {
            return;
        }
        let (raft, leader_contact) = (self.raft.clone(), self.leader_contact.clone());
        let (view, lease) = (self.view.clone(), self.lease);
        tokio::spawn(async move {
            sleep(after).await;
            leader_contact.campaigning.store(false, Ordering::Release);
            let gone = still_gone(&view.borrow(), from, leader_contact.silence(), lease);
            if gone {
                // With a pre-vote: if the others still hear the leader, nothing happens.
                let _ = raft.trigger().elect(true).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::first_term_of;

    #[test]
    fn a_later_epoch_is_followed_only_with_a_log_that_was_empty_or_compared() {
        // Epochs of the last entry, of the vote, and of the comparison; the leader's is 4.
        for (last, (voted, committed), compared, expected) in [
            (None, (0, false), 0, true),
            (Some(4), (4, false), 0, true),
            (Some(0), (0, true), 4, true),
            (Some(0), (4, true), 0, true),
            (Some(0), (4, false), 0, false),
            (Some(0), (2, true), 2, false),
        ] {
            let last = last
                .map(first_term_of)
                .map(|term| EntryId { term, index: 9 });
            let vote = Vote {
                term: first_term_of(voted),
                voted_for: 1,
                committed,
            };
            assert_eq!(
                may_follow(4, last, Some(vote), compared),
                expected,
                "{last:?} {vote:?}"
            );
        }
    }

    #[test]
    fn a_young_process_is_bound_by_what_the_one_before_may_have_answered() {
        let lease = Duration::from_millis(300);
        for (age_ms, bound) in [(0, true), (299, true), (300, true), (301, false)] {
            let age = Duration::from_millis(age_ms);
            assert_eq!(previous_lease_may_last(age, lease), bound, "{age_ms}");
        }
    }

    #[test]
    fn followers_of_a_lost_leader_campaign_one_after_the_other_and_nobody_else_does() {
        let lease = Duration::from_millis(300);
        let view = |node, role, leader| View {
            node,
            role,
            term: 3,
            leader,
            last_leader: leader,
            led_since: tokio::time::Instant::now(),
            leader_changed: false,
            ready: true,
            replayed: true,
            voters: vec![1, 2, 3],
            members: vec![1, 2, 3],
        };
        let ms = |ms| Some(Duration::from_millis(ms));
        let table = [
            (view(1, Role::Follower, Some(2)), 2, ms(360)),
            (view(3, Role::Follower, Some(2)), 2, ms(420)),
            (view(1, Role::Follower, Some(2)), 3, None),
            (view(1, Role::Follower, None), 2, None),
            (view(1, Role::Leader, Some(1)), 2, None),
            (view(1, Role::Candidate, None), 2, None),
            (view(4, Role::Follower, Some(2)), 2, None),
        ];
        for (view, lost, expected) in table {
            assert_eq!(campaign_after(&view, lost, lease), expected, "{view:?}");
        }
        let follower = view(1, Role::Follower, Some(2));
        assert!(still_gone(&follower, 2, lease, lease));
        assert!(!still_gone(&follower, 2, Duration::from_millis(299), lease));
        assert!(!still_gone(&follower, 3, lease, lease));
    }
}
