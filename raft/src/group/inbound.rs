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
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::before_start;
use super::gate::disk_space::DiskSpace;
use super::leadership::connectivity::Connectivity;
use super::leadership::contact::LeaderContact;
use super::maintenance::install::Install;
use super::membership::lost_data::LostDataGuard;
use super::promotion::replica::Replica;
use crate::log::{Log, Wanted};
use crate::peer::{ConfigChecksum, Inbound, PeerStatus, Report, SnapshotPart};
use crate::sabotage::{self, Sabotage};
use crate::storage::RaftNode;
use crate::storage::entry::TypeConfig;
use crate::types::{NodeId, PeerService, Role, View, epoch_of};

/// Delay between the campaigns of successive followers after the leader disconnects. It lets the
/// first candidate collect durable votes before the next one starts.
const CAMPAIGN_STEP: Duration = Duration::from_millis(60);

/// Handler for the peer requests of a running node.
pub(crate) struct RaftInbound {
    pub raft: RaftNode,
    pub service: Arc<dyn PeerService>,
    pub leader_contact: Arc<LeaderContact>,
    pub connectivity: Arc<Connectivity>,
    pub view: watch::Receiver<View>,
    pub lost_data: Arc<LostDataGuard>,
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

/// Reason for rejecting a vote request within one lease of startup.
const LEASE_MAY_HOLD: &str =
    "this node has just started, and a lease that it granted before may still be valid";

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
    let place = others.take_while(|voter| **voter != view.node).count();
    let in_voters = view.voters.contains(&view.node);
    in_voters.then(|| lease + CAMPAIGN_STEP * (place as u32 + 1))
}

/// Returns whether the node still follows `lost` and has received nothing from it for a whole
/// lease.
fn still_gone(view: &View, lost: NodeId, silence: Duration, lease: Duration) -> bool {
    view.role == Role::Follower && view.leader == Some(lost) && silence >= lease
}

/// Rejects a master whose log may lack entries that this node has applied.
///
/// A node that is becoming a voter does not compare logs, so it rejects every later epoch.
fn check_master(
    replica: Option<&Replica>,
    is_expanding: bool,
    log: &Log,
    request: &AppendEntriesRequest<TypeConfig>,
) -> Result<(), String> {
    let epoch = epoch_of(request.vote.leader_id.term);
    let is_later =
        || (log.appended()).is_some_and(|last| last.term > 0 && epoch > epoch_of(last.term));
    match replica {
        Some(replica) => replica.admit(request),
        None if is_expanding && !log.needs_resync() && is_later() => {
            Err("this node is configured as a voter, and has missed a promotion".to_string())
        }
        None => Ok(()),
    }
}

/// Converts an AppendEntries response to the form used in streams.
fn append_result(
    answer: AppendEntriesResponse<TypeConfig>,
    request: &Range,
) -> Result<StreamAppendResult<TypeConfig>, String> {
    match (&answer, request.previous) {
        (AppendEntriesResponse::Conflict, None) => {
            Err("a request without a previous log id cannot conflict".into())
        }
        _ => Ok(answer.into_stream_result(request.previous, request.last)),
    }
}

/// Splits `requests` at the first request that `check` rejects. Returns the requests before it, and
/// a stream with its error, to be chained after their responses.
fn admit<R: Send + 'static, T: Send + 'static>(
    requests: BoxStream<'static, R>,
    check: impl Fn(&R) -> Result<(), String> + Send + 'static,
) -> (BoxStream<'static, R>, BoxStream<'static, Result<T, String>>) {
    let why = Arc::new(Mutex::new(None));
    let reported = why.clone();
    let admitted = requests.take_while(move |request| {
        let admitted = check(request);
        let continues = admitted.is_ok();
        *reported.lock() = admitted.err();
        std::future::ready(continues)
    });
    let rejection = stream::once(async move {
        let mut why = why.lock();
        why.take().map(Err)
    });
    let rejection = rejection.filter_map(std::future::ready);
    (admitted.boxed(), rejection.boxed())
}

/// The log id that precedes the entries of an append request, and the id of its last entry.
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
        // The lease does not apply to a transfer: the leader requested it and has given up its
        // lease.
        if !request.leadership_transfer && self.leader_contact.previous_lease_may_hold(self.lease) {
            return Box::pin(async { Err(LEASE_MAY_HOLD.to_string()) });
        }
        if let Err(why) = self.lost_data.check_vote(&request) {
            return Box::pin(async { Err(why) });
        }
        if let Some(replica) = self.replica.clone() {
            return Box::pin(replica.promise(request));
        }
        let raft = self.raft.clone();
        Box::pin(async move { raft.vote(request).await.map_err(|error| error.to_string()) })
    }

    fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>> {
        if self.leader_contact.previous_lease_may_hold(self.lease) {
            return Box::pin(async { Err(LEASE_MAY_HOLD.to_string()) });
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
        let checked = check_master(
            self.replica.as_deref(),
            self.is_expanding,
            &self.log,
            &request,
        )
        .and_then(|()| self.lost_data.check_append(&request));
        if let Err(why) = checked.and_then(|()| self.disk_space.check_append(&request)) {
            return Box::pin(async { Err(why) });
        }
        self.leader_contact.record(&request);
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
        let (log, replica) = (self.log.clone(), self.replica.clone());
        let is_expanding = self.is_expanding;
        let (admitted, rejection) = admit(requests, move |request| {
            check_master(replica.as_deref(), is_expanding, &log, request)?;
            lost_data.check_append(request)?;
            disk_space.check_append(request)?;
            leader_contact.record(request);
            Ok(())
        });
        self.raft
            .stream_append(admitted)
            .map(|answer| match answer {
                // Fault injection: reports a conflict as a match.
                Ok(Err(StreamAppendError::Conflict(at)))
                    if sabotage::on(Sabotage::ConflictMatched) =>
                {
                    Ok(Ok(Some(at)))
                }
                answer => answer.map_err(|error| error.to_string()),
            })
            .chain(rejection)
            .boxed()
    }

    fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse<TypeConfig>, String>> {
        if !self.lost_data.may_vote() {
            return Box::pin(async {
                Err("this node needs a resync and cannot become leader".to_string())
            });
        }
        let raft = self.raft.clone();
        Box::pin(async move {
            raft.handle_transfer_leader(request)
                .await
                .map_err(|error| error.to_string())
        })
    }

    fn copies(&self, from: Wanted) -> BoxFuture<'static, Result<Vec<u8>, String>> {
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
        let (install, shortage) = (self.install.clone(), self.disk_space.shortage());
        Box::pin(async move { install.receive(from, part, bytes, shortage).await })
    }

    fn peer_status(&self) -> Option<PeerStatus> {
        let leads = {
            let view = self.view.borrow();
            (view.role == Role::Leader).then_some(view.term)
        };
        Some(PeerStatus {
            leads,
            contacts: self.connectivity.contacts(),
            accepts: self.disk_space.accepts(),
            disk_percent: self.disk_space.percent(),
            ..before_start::status(&self.log, self.incarnation, self.config)
        })
    }

    fn report(&self) -> BoxFuture<'static, Result<Report, String>> {
        let replica = self.replica.clone();
        Box::pin(async move {
            replica
                .ok_or("this node is a voter or a learner")?
                .report()
                .await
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
        tokio::spawn(async move {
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
