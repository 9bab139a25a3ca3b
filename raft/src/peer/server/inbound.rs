//! The interface through which incoming peer requests reach the local node.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};

use crate::log::Wanted;
use crate::peer::wire::codec::SnapshotPart;
use crate::peer::wire::peer_status::{PeerStatus, Report};
use crate::storage::entry::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    TypeConfig, VoteRequest, VoteResponse,
};
use crate::types::{BoxError, NodeId, NodeName};

/// Reason why a peer's request has no result. The peer receives the text.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InboundError {
    #[error(
        "this node is starting: it is repairing its log or checking whether it is still the master"
    )]
    Starting,
    #[error("the node is repairing its log")]
    Repairing,
    #[error("this node withholds its vote: {0}")]
    VoteWithheld(BoxError),
    #[error("node {0} has lost its data and has not resynced yet: {1}")]
    LostData(NodeName, BoxError),
    #[error("the disk of node {0} is full: it rejects entries until space is freed")]
    DiskFull(NodeName),
    #[error("this node is configured as a voter, and has missed a promotion")]
    MissedPromotion,
    #[error("the sender has resigned since it sent this request")]
    LeaderResigned,
    #[error("this slave is comparing its log with the master's")]
    Comparing,
    #[error("this node is not running as a master or a slave")]
    NoReportYet,
    #[error("this node is a voter or a learner")]
    NotMasterSlave,
    #[error("this node does not follow a leader yet")]
    NoLeaderYet,
    #[error("this node does not follow {0}")]
    OtherLeader(NodeName),
    #[error("this node does not need the snapshot")]
    SnapshotNotNeeded,
    #[error("the snapshot would free no disk space")]
    SnapshotFreesNothing,
    #[error("the leader's log does not fit on this node's disk")]
    LogTooLarge,
    #[error("the snapshot is damaged")]
    SnapshotDamaged,
    #[error("it is a witness, which has no snapshot of the state")]
    Witness,
    #[error(transparent)]
    Raft(#[from] openraft::errors::RaftError<TypeConfig>),
    #[error(transparent)]
    Stopped(#[from] openraft::errors::Fatal<TypeConfig>),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Encode(#[from] bincode::Error),
}

pub(crate) type Response<T> = BoxFuture<'static, Result<T, InboundError>>;
pub(crate) type Responses<T> = BoxStream<'static, Result<T, InboundError>>;

impl InboundError {
    /// Returns a response that fails with this error.
    pub fn response<T>(self) -> Response<T> {
        Box::pin(async { Err(self) })
    }
}

/// Handler for requests from peers. The defaults are those of a node whose Raft core does not run
/// yet.
pub(crate) trait Inbound: Send + Sync + 'static {
    fn vote(&self, _: VoteRequest) -> Response<VoteResponse> {
        InboundError::Starting.response()
    }

    fn pre_vote(&self, _: VoteRequest) -> Response<VoteResponse> {
        InboundError::Starting.response()
    }

    /// Handles a single AppendEntries request outside a stream, such as a heartbeat.
    fn append(&self, _: AppendEntriesRequest) -> Response<StreamAppendResult> {
        InboundError::Starting.response()
    }

    /// Handles a replication stream. Yields one response per request, in order, and ends after the
    /// first failure.
    fn stream(&self, _: BoxStream<'static, AppendEntriesRequest>) -> Responses<StreamAppendResult> {
        Box::pin(stream::once(InboundError::Starting.response()))
    }

    fn transfer(&self, _: TransferLeaderRequest) -> Response<TransferLeaderResponse> {
        InboundError::Starting.response()
    }

    /// Returns this node's status, or `None` while its log is being repaired.
    fn peer_status(&self) -> Option<PeerStatus>;

    /// Returns this node's report, if it runs as a master or a slave.
    fn report(&self) -> Response<Report> {
        InboundError::NoReportYet.response()
    }

    /// Returns intact encoded entries or a chunk of the snapshot, for the peer's repair.
    fn copies(&self, wanted: Wanted) -> Response<Vec<u8>>;
    /// Accepts a chunk of the leader's snapshot, and returns the number of bytes received so far.
    fn snapshot(&self, _from: NodeId, _: SnapshotPart, _: Bytes) -> Response<u64> {
        InboundError::NoLeaderYet.response()
    }

    /// Returns the id of the entry at index `after` as `prev_log_id` and, if `wanted`, a batch of
    /// the entries that follow it.
    fn entries(&self, after: Option<u64>, wanted: bool) -> Response<AppendEntriesRequest>;

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Returns the peer addresses in the current membership. A learner has no link to the learners
    /// that joined after it, but must accept them: any of them may be promoted.
    fn member_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Called when the last incoming connection from the node `from` has closed.
    fn lost(&self, from: NodeId);
}
