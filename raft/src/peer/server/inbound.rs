//! The interface through which incoming peer requests reach the local node.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};

use crate::log::Wanted;
use crate::peer::wire::codec::SnapshotPart;
use crate::peer::wire::peer_status::{PeerStatus, Report};
use crate::storage::entry::TypeConfig;
use crate::types::NodeId;

/// Handler for requests from peers. An `Err` is sent to the peer as the reason why there is no
/// result.
pub(crate) trait Inbound: Send + Sync + 'static {
    fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>>;

    fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>>;

    /// Handles a single AppendEntries request outside a stream, such as a heartbeat.
    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<StreamAppendResult<TypeConfig>, String>>;

    /// Handles a replication stream. Yields one response per request, in order, and ends after the
    /// first failure.
    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, String>>;

    fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse<TypeConfig>, String>>;

    /// Returns this node's status, or `None` while its log is being repaired.
    fn peer_status(&self) -> Option<PeerStatus>;

    /// Returns this node's report, if it runs as a master or a slave.
    fn report(&self) -> BoxFuture<'static, Result<Report, String>> {
        Box::pin(async { Err("this node is not running as a master or a slave".to_string()) })
    }

    /// Returns intact encoded entries or a chunk of the snapshot, for the peer's repair.
    fn copies(&self, wanted: Wanted) -> BoxFuture<'static, Result<Vec<u8>, String>>;
    /// Accepts a chunk of the leader's snapshot, and returns the number of bytes received so far.
    fn snapshot(
        &self,
        _from: NodeId,
        _: SnapshotPart,
        _: Bytes,
    ) -> BoxFuture<'static, Result<u64, String>> {
        Box::pin(async { Err("this node does not follow a leader yet".to_string()) })
    }

    /// Returns the id of the entry at index `after` as `prev_log_id` and, if `wanted`, a batch of
    /// the entries that follow it.
    fn entries(
        &self,
        after: Option<u64>,
        wanted: bool,
    ) -> BoxFuture<'static, Result<AppendEntriesRequest<TypeConfig>, String>>;

    fn call(&self, from: NodeId, request: Bytes) -> BoxFuture<'static, Bytes>;

    /// Returns the peer addresses in the current membership. A learner has no link to the learners
    /// that joined after it, but must accept them: any of them may be promoted.
    fn member_addresses(&self) -> Vec<String> {
        Vec::new()
    }

    /// Called when the last incoming connection from the node `from` has closed.
    fn lost(&self, from: NodeId);
}
