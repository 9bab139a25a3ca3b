//! Dispatch of peer requests to the Raft core and the `PeerService` of a running node.
//!
//! Votes and appends pass this node's own checks before openraft sees them: the lease after a
//! restart, the resync rules, the master/slave protocol, and disk space. This module also starts an
//! early election when the connection from the leader closes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream;
use futures_util::stream::BoxStream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendError;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::before_start;
use super::gate::disk_space::DiskSpace;
use super::leadership::connectivity::Connectivity;
use super::leadership::contact::LeaderContact;
use super::maintenance::install::Install;
use super::membership::lost_data::LostDataGuard;
use super::membership::lost_tail::LostTailGuard;
use super::promotion::replica::Replica;
use crate::log::{Log, Wanted};
use crate::peer::{
    ConfigChecksum, Inbound, InboundError, PeerStatus, Report, Response, Responses, SnapshotPart,
};
use crate::sabotage::{self, Sabotage};
use crate::storage::entry::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use crate::storage::forced_vote::{is_forced, vote_despite_lease};
use crate::storage::{AppliedAt, RaftNode};
use crate::types::{EntryId, Levels, NodeId, PeerService, Role, View, epoch_of};

/// Delay between the campaigns of successive followers after the leader disconnects. It lets the
/// first candidate collect durable votes before the next one starts.
const CAMPAIGN_STEP: Duration = Duration::from_millis(60);

/// Handler for the peer requests of a running node.
#[derive(Clone)]
pub(crate) struct RaftInbound {
    pub raft: RaftNode,
    pub service: Arc<dyn PeerService>,
    pub leader_contact: Arc<LeaderContact>,
    pub connectivity: Arc<Connectivity>,
    pub view: watch::Receiver<View>,
    pub applied: watch::Receiver<AppliedAt>,
    pub lost_data: Arc<LostDataGuard>,
    pub lost_tail: Arc<LostTailGuard>,
    pub disk_space: Arc<DiskSpace>,
    pub log: Log,
    pub install: Arc<Install>,
    /// The state of the master/slave protocol, or `None` in other modes.
    pub replica: Option<Arc<Replica>>,
    /// Whether this node was a master or a slave, and is now configured as one of several voters.
    pub is_expanding: bool,
    /// Whether this node may start an election.
    pub campaigns: bool,
    /// Random id of this process.
    pub incarnation: u64,
    /// Checksums of this node's configuration.
    pub config: ConfigChecksum,
    /// Time after a leader's last message during which this node does not campaign.
    pub lease: Duration,
}

/// Returns the delay before this node campaigns after the leader `lost` disconnects, or `None` if
/// it should not campaign.
///
/// Followers wait for the lease to expire and then campaign in order of id. openraft's own timer
/// would take 150 to 300 ms longer.
fn campaign_after(view: &View, lost: NodeId, lease: Duration) -> Option<Duration> {
    if view.role != Role::Follower || view.leader != Some(lost) {
        return None;
    }
    let others = view.voters.iter().filter(|voter| **voter != lost);
    let others = others.filter(|voter| !view.witnesses.contains(voter));
    let place = others.take_while(|voter| **voter != view.node).count();
    let in_voters = view.voters.contains(&view.node);
    in_voters.then(|| lease + CAMPAIGN_STEP * (place as u32 + 1))
}

/// Returns whether the node still follows `lost` and has received nothing from it for a whole
/// lease.
fn still_gone(view: &View, lost: NodeId, silence: Duration, lease: Duration) -> bool {
    view.role == Role::Follower && view.leader == Some(lost) && silence >= lease
}

impl RaftInbound {
    /// Runs this node's checks of an append request, and records the contact with its leader.
    fn admit_append(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        self.check_master(request)?;
        self.lost_data.check_append(request)?;
        self.disk_space.check_append(request)?;
        self.leader_contact.record(request);
        Ok(())
    }

    /// Rejects a master whose log may lack entries that this node has applied.
    ///
    /// A node that is becoming a voter does not compare logs, so it rejects every later epoch.
    fn check_master(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        let (log, epoch) = (&self.log, epoch_of(request.vote.leader_id.term));
        let is_old = |last: EntryId| last.term > 0 && epoch > epoch_of(last.term);
        let has_missed = || !log.needs_resync() && log.appended().is_some_and(is_old);
        match &self.replica {
            Some(replica) => replica.admit(request),
            None if self.is_expanding && has_missed() => Err(InboundError::MissedPromotion),
            None => Ok(()),
        }
    }
}

/// Splits `requests` at the first request that `check` rejects. Returns the requests before it, and
/// a stream with its error, to be chained after their responses.
fn admit<R: Send + 'static, T: Send + 'static>(
    requests: BoxStream<'static, R>,
    check: impl Fn(&R) -> Result<(), InboundError> + Send + 'static,
) -> (BoxStream<'static, R>, Responses<T>) {
    let why = Arc::new(Mutex::new(None));
    let reported = why.clone();
    let admitted = requests.take_while(move |request| {
        let admitted = check(request);
        let continues = admitted.is_ok();
        *reported.lock() = admitted.err();
        std::future::ready(continues)
    });
    let rejection = stream::once(async move { why.lock().take().map(Err) });
    let rejection = rejection.filter_map(std::future::ready);
    (admitted.boxed(), rejection.boxed())
}

impl Inbound for RaftInbound {
    fn member_addresses(&self) -> Vec<String> {
        let metrics = self.raft.server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let members = stored.membership().nodes();
        members.map(|(_, peer)| peer.address.clone()).collect()
    }

    fn vote(&self, request: VoteRequest) -> Response<VoteResponse> {
        // The lease does not apply to a transfer: the leader requested it and has given up its
        // lease.
        if !is_forced(&request) && self.leader_contact.previous_lease_may_hold(self.lease) {
            return InboundError::LeaseMayHold.response();
        }
        if let Err(why) = self.lost_data.check_vote(&request) {
            return why.response();
        }
        if !self.lost_tail.allows(&request) {
            return InboundError::AwaitsBetterLog.response();
        }
        if let Some(replica) = self.replica.clone() {
            return Box::pin(replica.promise(request));
        }
        let raft = self.raft.clone();
        if is_forced(&request) {
            return Box::pin(async move { Ok(vote_despite_lease(&raft, request).await?) });
        }
        Box::pin(async move { Ok(raft.vote(request).await?) })
    }

    fn pre_vote(&self, request: VoteRequest) -> Response<VoteResponse> {
        if self.leader_contact.previous_lease_may_hold(self.lease) {
            return InboundError::LeaseMayHold.response();
        }
        if let Err(why) = self.lost_data.check_vote(&request) {
            return why.response();
        }
        if !self.lost_tail.allows(&request) {
            return InboundError::AwaitsBetterLog.response();
        }
        let raft = self.raft.clone();
        Box::pin(async move { Ok(raft.pre_vote(request).await?) })
    }

    fn append(&self, request: AppendEntriesRequest) -> Response<StreamAppendResult> {
        if let Err(why) = self.admit_append(&request) {
            return why.response();
        }
        let raft = self.raft.clone();
        Box::pin(async move { Ok(raft.append_entries(request).await?.map_err(Into::into)) })
    }

    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest>,
    ) -> Responses<StreamAppendResult> {
        let inbound = self.clone();
        let (admitted, rejection) = admit(requests, move |request| inbound.admit_append(request));
        self.raft
            .stream_append(admitted)
            .map(|answer| match answer {
                // Fault injection: reports a conflict as a match.
                Ok(Err(AppendError::Conflict { log_id, .. }))
                    if sabotage::on(Sabotage::ConflictMatched) =>
                {
                    Ok(Ok(Some(log_id)))
                }
                answer => Ok(answer?.map_err(Into::into)),
            })
            .chain(rejection)
            .boxed()
    }

    fn transfer(&self, request: TransferLeaderRequest) -> Response<TransferLeaderResponse> {
        if !self.lost_data.may_vote() {
            return InboundError::CannotLead.response();
        }
        let raft = self.raft.clone();
        Box::pin(async move { Ok(raft.handle_transfer_leader(request).await?) })
    }

    fn copies(&self, from: Wanted) -> Response<Vec<u8>> {
        if self.log.is_witness() && matches!(from, Wanted::Snapshot(_)) {
            return InboundError::Witness.response();
        }
        let (log, directory) = (self.log.clone(), self.log.directory());
        Box::pin(async move { Ok(log.blocking(move || directory.copies(from)).await?) })
    }

    fn snapshot(&self, from: NodeId, part: SnapshotPart, bytes: Bytes) -> Response<u64> {
        let (install, shortage) = (self.install.clone(), self.disk_space.shortage());
        Box::pin(async move { install.receive(from, part, bytes, shortage).await })
    }

    fn peer_status(&self) -> Option<PeerStatus> {
        let leads = {
            let view = self.view.borrow();
            (view.role == Role::Leader).then_some(view.term)
        };
        let (applied, max) = (self.applied.borrow().level, self.log.level_max());
        Some(PeerStatus {
            levels: Levels { applied, max },
            leads,
            contacts: self.connectivity.contacts(),
            accepts: self.disk_space.accepts(),
            disk_percent: self.disk_space.percent(),
            ..before_start::status(&self.log, self.incarnation, self.config)
        })
    }

    fn report(&self) -> Response<Report> {
        let replica = self.replica.clone();
        Box::pin(async move { replica.ok_or(InboundError::NotMasterSlave)?.report().await })
    }

    fn entries(&self, after: Option<u64>, wanted: bool) -> Response<AppendEntriesRequest> {
        before_start::entries(self.log.clone(), self.view.borrow().node, after, wanted)
    }

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        self.service.call(from, request)
    }

    fn lost(&self, from: NodeId) {
        if let Some(replica) = &self.replica {
            replica.disconnected(from);
        }
        let after = campaign_after(&self.view.borrow(), from, self.lease);
        let may_lead = self.lost_data.may_vote() && self.campaigns;
        let Some(after) = after.filter(|_| may_lead) else {
            return;
        };
        if self.leader_contact.campaigning.swap(true, Ordering::AcqRel) {
            return;
        }
        let (raft, leader_contact) = (self.raft.clone(), self.leader_contact.clone());
        let (view, lease) = (self.view.clone(), self.lease);
        crate::tasks::detach(async move {
            sleep(after).await;
            leader_contact.campaigning.store(false, Ordering::Release);
            let gone = still_gone(&view.borrow(), from, leader_contact.silence(), lease);
            if gone {
                // Use a pre-vote, which has no effect if the other nodes can still reach the
                // leader.
                let _ = raft.trigger().elect(true).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_followers_of_the_lost_leader_campaign_and_they_take_turns() {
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
            witnesses: Vec::new(),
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
