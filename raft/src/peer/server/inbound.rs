//! What a connection from another node asks of this one.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};

use crate::peer::wire::codec::SnapshotPart;
use crate::peer::wire::peer_status::PeerStatus;
use crate::storage::entry::TypeConfig;
use crate::types::{NodeId, Position};

/// The node behind the listener. An `Err` is a text for the other side: there is no result.
pub(crate) trait Inbound: Send + Sync + 'static {
    fn vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>>;

    fn pre_vote(
        &self,
        request: VoteRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<TypeConfig>, String>>;

    /// One request outside of a stream: a heartbeat.
    fn append(
        &self,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<StreamAppendResult<TypeConfig>, String>>;

    /// A stream of requests; one answer to each, in order, until the first that is not a success.
    fn stream(
        &self,
        requests: BoxStream<'static, AppendEntriesRequest<TypeConfig>>,
    ) -> BoxStream<'static, Result<StreamAppendResult<TypeConfig>, String>>;

    fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> BoxFuture<'static, Result<TransferLeaderResponse<TypeConfig>, String>>;

    /// How this node stands now; `None` while it cannot tell.
    fn peer_status(&self) -> Option<PeerStatus>;

    /// Whole entries from a position on, as they stand in this node's files.
    fn copies(&self, from: Position) -> BoxFuture<'static, Result<Vec<u8>, String>>;
    /// Takes a part of its leader's snapshot; how many bytes of it are here.
    fn snapshot(
        &self,
        _from: NodeId,
        _: SnapshotPart,
        _: Bytes,
    ) -> BoxFuture<'static, Result<u64, String>> {
        Box::pin(async { Err("this node follows no leader yet".to_string()) })
    }

    /// The entry at an index as the one before the others, which follow if they are wanted.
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

    /// The last connection from `from` ended.
    fn lost(&self, from: NodeId);
}
