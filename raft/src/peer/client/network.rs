//! Implementation of openraft's network traits over this node's peer links.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::base::BoxFuture as RaftFuture;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{AppendError, ConflictHint, SnapshotResponse, StreamAppendError};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use quorumlog_runtime::env::DEAD_AFTER;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::Instant;

use super::append_stream;
use super::catch_up::{CatchUp, until_purged};
use super::conn::{RequestError, unreachable};
use super::lease_grant::LeaseGrant;
use super::link::Link;
use super::links::Links;
use crate::peer::wire::codec::{self, CodecError};
use crate::peer::wire::frame::Kind;
use crate::storage::SnapshotData;
use crate::storage::entry::{
    AppendEntriesRequest, AppendResult, RaftLogId, RaftVote, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, TypeConfig, VoteRequest, VoteResponse,
    raft_log_id,
};
use crate::types::{BoxError, NodeId, NodeName, Peer, UNKNOWN_CANDIDATE};

/// The pause after a failed request grows by this step, up to the maximum.
const BACKOFF_STEP: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Factory for openraft's RPC clients. All clients for one peer share that peer's link.
pub(crate) struct Network {
    pub links: Links,
    pub saved_term: SavedTerm,
    pub may_campaign: MayCampaign,
    pub has_yielded: HasYielded,
    pub catch_up: Arc<CatchUp>,
    /// Whether the node runs as a master or a slave.
    pub is_master_slave: bool,
    /// The timeout of heartbeats, votes and transfers. openraft proposes the interval as the
    /// timeout of a heartbeat, with which a distant voter could never renew the lease.
    pub timeout: Duration,
}

/// Returns the term of this node's last saved vote.
pub(crate) type SavedTerm = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Checks that this node may send a request for a vote or a pre-vote.
pub(crate) type MayCampaign = Arc<dyn Fn(&VoteRequest) -> Result<(), BoxError> + Send + Sync>;

/// Returns whether this node abandons the pre-vote that it began at the given time.
pub(crate) type HasYielded = Arc<dyn Fn(Instant) -> bool + Send + Sync>;

/// The kind of traffic that a client carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Replication,
    /// Single requests, which do not wait behind entries. See [`Link::heartbeat`].
    Heartbeat,
}

/// openraft's RPC client for one peer.
pub(crate) struct Client {
    target: NodeId,
    links: Links,
    purpose: Purpose,
    catch_up: Arc<CatchUp>,
    saved_term: SavedTerm,
    may_campaign: MayCampaign,
    has_yielded: HasYielded,
    is_master_slave: bool,
    timeout: Duration,
}

impl Network {
    /// Creates a client. An address that this node already knows overrides the one in the stored
    /// membership, because a node can move.
    fn client(&self, target: NodeId, node: &Peer, purpose: Purpose) -> Client {
        if self.links.get(target).is_none() {
            self.links.set_peer_address(target, &node.address);
        }
        Client {
            target,
            links: self.links.clone(),
            purpose,
            catch_up: self.catch_up.clone(),
            saved_term: self.saved_term.clone(),
            may_campaign: self.may_campaign.clone(),
            has_yielded: self.has_yielded.clone(),
            is_master_slave: self.is_master_slave,
            timeout: self.timeout,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, node: &Peer) -> Client {
        self.client(target, node, Purpose::Replication)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &Peer) -> Client {
        self.client(target, node, Purpose::Heartbeat)
    }
}

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

impl Client {
    fn link(&self) -> RpcResult<Arc<Link>> {
        let (link, name) = (self.links.get(self.target), NodeName(self.target));
        link.ok_or_else(|| unreachable(format!("node {name} is not in dLegerPeers")))
    }

    fn check_campaign(&self, request: &VoteRequest) -> RpcResult<()> {
        (self.may_campaign)(request).map_err(unreachable)
    }

    /// Waits for the response to `request`, within the timeout `bound`.
    async fn within<T>(
        &self,
        bound: Duration,
        request: impl Future<Output = Result<T, RequestError>>,
    ) -> RpcResult<T> {
        let name = NodeName(self.target);
        tokio::time::timeout(bound, request)
            .await
            .map_err(|_| unreachable(format!("node {name}: no response within {bound:?}")))?
            .map_err(unreachable)
    }

    /// Sends one control request and decodes its response.
    async fn ask<T>(
        &self,
        kind: Kind,
        head: Vec<u8>,
        decode: fn(&[u8]) -> Result<T, CodecError>,
    ) -> RpcResult<T> {
        let link = self.link()?;
        let answer = self.within(self.timeout, link.ask(kind, &head)).await?;
        decode(&answer).map_err(unreachable)
    }

    async fn append(
        &self,
        request: &AppendEntriesRequest,
        bound: Duration,
    ) -> RpcResult<AppendResult> {
        let head = codec::encode_single_append(request);
        let (link, term) = (self.link()?, request.vote.leader_id.term);
        let sent = Instant::now();
        let (frame, lease) = self.within(bound, link.heartbeat(term, &head)).await?;
        let answer = codec::decode_append_answer(&frame.payload).map_err(unreachable)?;
        link.answered(LeaseGrant { term, sent, lease }, 0, &answer);
        Ok(end_repeated_term(term, self.checked(answer)).map_err(Into::into))
    }

    /// Checks a response in a replication stream. Aborts the stream of a replica that is delaying a
    /// purge, so that openraft purges the entries it retained.
    async fn streamed(&self, answer: StreamAppendResult) -> RpcResult<AppendResult> {
        match &answer {
            Ok(Some(matched)) if !self.catch_up.serves(self.target, matched.index()) => Err(
                unreachable("the replica is too slow: the entries that it needs are being deleted"),
            ),
            Err(StreamAppendError::Conflict(log_id)) => Ok(Err(AppendError::Conflict {
                log_id: *log_id,
                hint: self.hint(log_id.index()).await,
            })),
            _ => Ok(self.checked(answer).map_err(Into::into)),
        }
    }

    /// Asks a replica that lacks the entry at `conflict` for the end of its log.
    ///
    /// A response of format level 1 has no field for this hint. Without it, openraft bisects the
    /// whole log, and each step takes a round trip and a batch of entries. openraft verifies the
    /// hint with its next request, so a wrong hint costs only time.
    async fn hint(&self, conflict: u64) -> Option<ConflictHint<TypeConfig>> {
        let status = self.link().ok()?.peer_status(self.timeout).await?;
        let is_plausible = status.last.is_none_or(|last| last.index < conflict);
        (is_plausible && !sabotage::on(Sabotage::ConflictBisected))
            .then(|| ConflictHint::new(status.last.into_iter().map(raft_log_id).collect()))
    }

    /// Probes whether the peer has the snapshot's last entry, and sends the snapshot if it does
    /// not. The peer then restarts to install it, and openraft's next probe succeeds.
    async fn offer(
        &self,
        vote: VoteOf<TypeConfig>,
        last: Option<RaftLogId>,
    ) -> RpcResult<VoteOf<TypeConfig>> {
        let leader_commit = self.catch_up.log.committed().map(raft_log_id);
        // Check the term after reading the commit index, which must not come from a later term.
        if vote.leader_id.term < (self.saved_term)() {
            return Err(unreachable("this node is no longer the leader"));
        }
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: last,
            entries: Vec::new(),
            leader_commit,
        };
        match self.append(&request, DEAD_AFTER).await? {
            Ok(_) => Ok(vote),
            Err(AppendError::HigherVote(higher)) => Ok(higher),
            Err(AppendError::Conflict { .. }) => {
                let link = self.link()?;
                self.catch_up
                    .send_snapshot(&link, vote.leader_id.term)
                    .await
                    .map_err(unreachable)?;
                Err(unreachable(
                    "the replica is restarting to install the snapshot",
                ))
            }
        }
    }

    /// Removes the candidate from a slave's later vote. The vote may be for a process on a copy of
    /// this master's directory, and openraft would then lead in that process's term.
    fn checked(&self, answer: StreamAppendResult) -> StreamAppendResult {
        match answer {
            Err(StreamAppendError::HigherVote(vote)) if self.is_master_slave => {
                rejection(vote.leader_id.term)
            }
            answer => answer,
        }
    }
}

/// Makes the leader of `term` step down if a replica follows another leader of the same term.
///
/// A term repeats after a majority was rolled back. If the replica has no entry of that term, the
/// logs have no fork. Neither vote is greater, so only a later term lets the replica rejoin.
fn end_repeated_term(term: u64, answer: StreamAppendResult) -> StreamAppendResult {
    match answer {
        Err(StreamAppendError::HigherVote(vote))
            if vote.committed
                && vote.leader_id.term == term
                && !sabotage::on(Sabotage::RepeatedTermKept) =>
        {
            rejection(term.saturating_add(1))
        }
        answer => answer,
    }
}

/// Returns the response of a replica that has voted for an unknown candidate in `term`.
fn rejection(term: u64) -> StreamAppendResult {
    let vote = RaftVote::from_leader_id(RaftLeaderId::new(term, UNKNOWN_CANDIDATE), false);
    Err(StreamAppendError::HigherVote(vote))
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest,
        _option: RPCOption,
    ) -> RpcResult<AppendResult> {
        self.append(&request, self.timeout).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> RaftFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult>>>>
    where
        S: Stream<Item = AppendEntriesRequest> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let link = self.link()?;
            if self.purpose == Purpose::Replication {
                let log = self.catch_up.log.clone();
                let input = until_purged(input, move || log.purged().map(|id| id.index));
                let client: &'s Client = self;
                let input = self
                    .catch_up
                    .clone()
                    .limited(link.clone(), self.links.clone(), input);
                let answers = append_stream::open(link, input);
                let check =
                    move |answer: RpcResult<_>| async move { client.streamed(answer?).await };
                let answers: BoxStream<'s, _> = Box::pin(answers.then(check));
                return Ok(answers);
            }
            let client: &'s Client = self;
            let answers = futures_util::stream::unfold(Some(input), move |input| async move {
                let mut input = input?;
                let request = input.next().await?;
                let answer = client.append(&request, client.timeout).await;
                let more = matches!(answer, Ok(Ok(_)));
                Some((answer, more.then_some(input)))
            });
            let answers: BoxStream<'s, _> = Box::pin(answers);
            Ok(answers)
        })
    }

    /// Grows only while requests fail on one connection. A stream waits for its connection anyway,
    /// and a long pause would delay a follower that has returned.
    fn backoff(&self) -> Option<Backoff> {
        let (links, target) = (self.links.clone(), self.target);
        let (mut known, mut pause) = (None, Duration::ZERO);
        Some(Backoff::new(std::iter::repeat_with(move || {
            let connection = links.get(target).and_then(|link| link.connected_at());
            pause = match connection.is_some() && connection == known {
                true => BACKOFF_MAX.min(pause + BACKOFF_STEP),
                false => BACKOFF_STEP,
            };
            known = connection;
            pause
        })))
    }

    async fn vote(&mut self, request: VoteRequest, _option: RPCOption) -> RpcResult<VoteResponse> {
        self.check_campaign(&request)?;
        let (head, decode) = (codec::encode_vote(&request), codec::decode_vote_answer);
        self.ask(Kind::Vote, head, decode).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        _option: RPCOption,
    ) -> RpcResult<VoteResponse> {
        self.check_campaign(&request)?;
        let (head, decode) = (codec::encode_vote(&request), codec::decode_vote_answer);
        let begun = Instant::now();
        let response = self.ask(Kind::PreVote, head, decode).await?;
        if response.vote_granted && (self.has_yielded)(begun) {
            return Err(unreachable("this node yields to another candidate"));
        }
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<TypeConfig>,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            vote = self.offer(vote, snapshot.meta.last_log_id) => match vote {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(Unreachable::new(&error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse> {
        let (head, decode) = (
            codec::encode_transfer(&request),
            codec::decode_transfer_answer,
        );
        self.ask(Kind::Transfer, head, decode).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_leader_of_the_same_term_ends_the_term() {
        for (term, elected, ends) in [(3, true, true), (3, false, false), (4, true, false)] {
            let vote = RaftVote::from_leader_id(RaftLeaderId::new(term, 2), elected);
            let answer = || Err(StreamAppendError::HigherVote(vote));
            let expected = if ends { rejection(4) } else { answer() };
            assert_eq!(end_repeated_term(3, answer()), expected);
        }
    }
}
