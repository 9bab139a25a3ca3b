//! Dispatch of peer requests to the Raft core and the `PeerService` of a running node.
//!
//! Votes and appends pass this node's own checks before openraft sees them: the election rules, the
//! resync rules, the master/slave protocol, and disk space.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendError;
use parking_lot::Mutex;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::sync::watch;

use super::before_start;
use super::election::observer::Observer;
use super::election::rules::Objection;
use super::gate::disk_space::DiskSpace;
use super::health::monitor::Monitor;
use super::leadership::connectivity::Connectivity;
use super::leadership::contact::LeaderContact;
use super::maintenance::install::Install;
use super::membership::lost_data::LostDataGuard;
use super::promotion::replica::Replica;
use crate::log::{Log, Wanted};
use crate::peer::{
    ConfigChecksum, Inbound, InboundError, PeerStatus, Report, Response, Responses, Slowness,
    SnapshotPart,
};
use crate::storage::entry::{
    AppendEntriesRequest, AppendResult, StreamAppendResult, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use crate::storage::forced_vote::{is_forced, vote_despite_lease};
use crate::storage::{AppliedAt, RaftNode};
use crate::types::{EntryId, Levels, NodeId, PeerService, Role, View, epoch_of};

/// Handler for the peer requests of a running node.
#[derive(Clone)]
pub(crate) struct RaftInbound {
    pub raft: RaftNode,
    pub service: Arc<dyn PeerService>,
    pub leader_contact: Arc<LeaderContact>,
    pub connectivity: Arc<Connectivity>,
    pub monitor: Arc<Monitor>,
    pub view: watch::Receiver<View>,
    pub applied: watch::Receiver<AppliedAt>,
    pub lost_data: Arc<LostDataGuard>,
    pub election: Arc<Observer>,
    pub disk_space: Arc<DiskSpace>,
    pub log: Log,
    pub install: Arc<Install>,
    /// The state of the master/slave protocol, or `None` in other modes.
    pub replica: Option<Arc<Replica>>,
    /// Whether this node was a master or a slave, and is now configured as one of several voters.
    pub is_expanding: bool,
    /// Random id of this process.
    pub incarnation: u64,
}

impl From<Objection> for InboundError {
    fn from(objection: Objection) -> InboundError {
        InboundError::VoteWithheld(objection.into())
    }
}

impl RaftInbound {
    /// Returns the checksums of this node's present configuration.
    fn checksum(&self) -> ConfigChecksum {
        let Connectivity { links, config, .. } = &*self.connectivity;
        ConfigChecksum::of(&links.configured(), &config.must_match)
    }

    /// Runs this node's checks of an append request, and records the contact with its leader.
    fn admit_append(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        self.check_master(request)?;
        let leader = &request.vote.leader_id;
        if self
            .connectivity
            .has_resigned(leader.voted_for, leader.term)
        {
            return Err(InboundError::LeaderResigned);
        }
        self.lost_data.check_append(request)?;
        self.disk_space.check_append(request)?;
        self.leader_contact.record(request);
        Ok(())
    }

    /// Rejects a master whose log may lack entries that this node has applied.
    ///
    /// A node that is becoming a voter does not compare logs, so it rejects every later epoch.
    fn check_master(&self, request: &AppendEntriesRequest) -> Result<(), InboundError> {
        let log = &self.log;
        let epoch = epoch_of(request.vote.leader_id.term);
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

/// Returns the peer addresses in the stored membership.
pub(super) fn member_addresses(raft: &RaftNode) -> Vec<String> {
    let metrics = raft.server_metrics();
    let stored = metrics.borrow_watched().membership_config.clone();
    let members = stored.membership().nodes();
    members.map(|(_, peer)| peer.address.clone()).collect()
}

impl Inbound for RaftInbound {
    fn member_addresses(&self) -> Vec<String> {
        member_addresses(&self.raft)
    }

    fn vote(&self, request: VoteRequest) -> Response<VoteResponse> {
        if let Err(why) = self.election.check_vote(&request) {
            return InboundError::from(why).response();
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
        if let Err(why) = self.election.check_pre_vote(&request) {
            return InboundError::from(why).response();
        }
        let (raft, election) = (self.raft.clone(), self.election.clone());
        Box::pin(async move {
            let candidate = request.vote.leader_id.voted_for;
            let response = raft.pre_vote(request).await?;
            if response.vote_granted {
                election.record_support(candidate);
            }
            Ok(response)
        })
    }

    fn append(&self, request: AppendEntriesRequest) -> Response<StreamAppendResult> {
        if let Err(why) = self.admit_append(&request) {
            return why.response();
        }
        let raft = self.raft.clone();
        Box::pin(async move { Ok(append_response(raft.append_entries(request).await?)) })
    }

    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest>,
    ) -> Responses<StreamAppendResult> {
        let inbound = self.clone();
        let (admitted, rejection) = admit(requests, move |request| inbound.admit_append(request));
        self.raft
            .stream_append(admitted)
            .map(|answer| Ok(append_response(answer?)))
            .chain(rejection)
            .boxed()
    }

    fn transfer(&self, request: TransferLeaderRequest) -> Response<TransferLeaderResponse> {
        if let Err(why) = self.election.check_transfer() {
            return InboundError::from(why).response();
        }
        let raft = self.raft.clone();
        Box::pin(async move { Ok(raft.handle_transfer_leader(request).await?) })
    }

    fn copies(&self, from: Wanted) -> Response<Vec<u8>> {
        if self.log.is_witness() && matches!(from, Wanted::Snapshot(_)) {
            return InboundError::Witness.response();
        }
        let log = self.log.clone();
        let directory = self.log.directory();
        Box::pin(async move { Ok(log.blocking(move || directory.copies(from)).await?) })
    }

    fn snapshot(&self, from: NodeId, part: SnapshotPart, bytes: Bytes) -> Response<u64> {
        let install = self.install.clone();
        let shortage = self.disk_space.shortage();
        Box::pin(async move { install.receive(from, part, bytes, shortage).await })
    }

    fn peer_status(&self) -> Option<PeerStatus> {
        let leads = {
            let view = self.view.borrow();
            (view.role == Role::Leader).then_some(view.term)
        };
        let applied = self.applied.borrow().level;
        let max = self.log.level_max();
        Some(PeerStatus {
            levels: Levels { applied, max },
            leads,
            slowness: Slowness {
                has_given_way: self.election.has_given_way(),
                has_slow_disks: self.monitor.speeds.borrow().has_slow_disks(),
                is_distant: self.connectivity.is_distant(),
            },
            contacts: self.connectivity.contacts(),
            accepts: self.disk_space.accepts(),
            disk_percent: self.disk_space.percent(),
            ..before_start::status(&self.log, self.incarnation, self.checksum())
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
        self.election.record_disconnect(from);
    }
}

/// Converts openraft's result of a heartbeat or of a request in a stream.
fn append_response(result: AppendResult) -> StreamAppendResult {
    match result {
        // Fault injection: reports a conflict as a match.
        Err(AppendError::Conflict { log_id, .. }) if sabotage::on(Sabotage::ConflictMatched) => {
            Ok(Some(log_id))
        }
        result => result.map_err(Into::into),
    }
}
