//! openraft's network over the links of this node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::base::BoxFuture as RaftFuture;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use tokio::sync::watch;
use tokio::time::Instant;

use super::append_stream;
use super::catch_up::CatchUp;
use super::conn::unreachable;
use super::link::Link;
use super::links::Links;
use crate::env::DEAD_AFTER;
use crate::peer::wire::codec::{self, CodecError};
use crate::peer::wire::frame::Kind;
use crate::storage::SnapshotData;
use crate::storage::entry::{RaftLogId, TypeConfig, raft_log_id};
use crate::types::{NodeId, NodeName, Peer, epoch_of};

/// Makes openraft's clients. All clients of a node share its link.
pub(crate) struct Network {
    pub links: Links,
    pub saved_term: SavedTerm,
    pub catch_up: Arc<CatchUp>,
    /// `None` in a group of several voters.
    pub later_epoch: Option<LaterEpoch>,
}

/// True once another node was found to follow somebody who got the only vote after this one.
pub(crate) type LaterEpoch = Arc<watch::Sender<bool>>;

/// The term of the vote that this node saved last.
pub(crate) type SavedTerm = Arc<dyn Fn() -> u64 + Send + Sync>;

/// What a client is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Purpose {
    Replication,
    /// Single small requests on the control lane, never behind entries.
    Heartbeat,
}

/// openraft's client of one other node.
pub(crate) struct Client {
    target: NodeId,
    links: Links,
    purpose: Purpose,
    catch_up: Arc<CatchUp>,
    saved_term: SavedTerm,
    later_epoch: Option<LaterEpoch>,
}

impl Network {
    /// The address that this node knows counts, not the one in the stored membership: a node may move.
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
            later_epoch: self.later_epoch.clone(),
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
        self.links.get(self.target).ok_or_else(|| {
            unreachable(format!(
                "node {} is not in dLegerPeers",
                NodeName(self.target)
            ))
        })
    }

    /// One small request and its answer, within the bound that openraft sets.
    async fn ask<T>(
        &self,
        kind: Kind,
        head: Vec<u8>,
        bound: Duration,
        decode: fn(&[u8]) -> Result<T, CodecError>,
    ) -> RpcResult<T> {
        let link = self.link()?;
        let answer = tokio::time::timeout(bound, link.ask(kind, &head))
            .await
            .map_err(|_| {
                unreachable(format!(
                    "node {}: no answer in {bound:?}",
                    NodeName(self.target)
                ))
            })?
            .map_err(unreachable)?;
        decode(&answer).map_err(unreachable)
    }

    async fn append(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
        bound: Duration,
    ) -> RpcResult<StreamAppendResult<TypeConfig>> {
        let (mut head, body) = codec::encode_append(request, 0);
        body.iter()
            .for_each(|payload| head.extend_from_slice(payload));
        let sent = Instant::now();
        let answer = self
            .ask(Kind::Append, head, bound, codec::decode_append_answer)
            .await?;
        let term = request.vote.leader_id.term;
        self.link()?.answered(term, sent, 0, &answer);
        self.checked(answer)
    }

    /// An answer in a stream of entries; an error ends the stream, and openraft purges what it had kept for it.
    fn streamed(
        &self,
        answer: StreamAppendResult<TypeConfig>,
    ) -> RpcResult<StreamAppendResult<TypeConfig>> {
        match &answer {
            Ok(Some(matched)) if !self.catch_up.serves(matched.index()) => {
                Err(unreachable("too slow for the retention"))
            }
            _ => self.checked(answer),
        }
    }

    /// Asks whether the other node has the snapshot's last entry, and sends the snapshot if not. The node then starts again, and
    /// says yes when openraft next tries.
    async fn offer(
        &self,
        vote: VoteOf<TypeConfig>,
        last: Option<RaftLogId>,
    ) -> RpcResult<VoteOf<TypeConfig>> {
        let leader_commit = self.catch_up.log.committed().map(raft_log_id);
        // After the commit index was read, which must not be of a later term.
        if vote.leader_id.term < (self.saved_term)() {
            return Err(unreachable("this node leads no more"));
        }
        let request = AppendEntriesRequest {
            vote,
            prev_log_id: last,
            entries: Vec::new(),
            leader_commit,
        };
        match self.append(&request, DEAD_AFTER).await? {
            Ok(_) => Ok(vote),
            Err(StreamAppendError::HigherVote(higher)) => Ok(higher),
            Err(StreamAppendError::Conflict(_)) => {
                let link = self.link()?;
                self.catch_up
                    .send_snapshot(&link, vote.leader_id.term)
                    .await
                    .map_err(unreachable)?;
                Err(unreachable("it starts again with the snapshot"))
            }
        }
    }

    /// An answer, unless it names a later epoch: with the only vote this node would elect itself above it.
    fn checked(
        &self,
        answer: StreamAppendResult<TypeConfig>,
    ) -> RpcResult<StreamAppendResult<TypeConfig>> {
        match (&answer, &self.later_epoch) {
            (Err(StreamAppendError::HigherVote(vote)), Some(later_epoch))
                if epoch_of(vote.leader_id.term) > epoch_of((self.saved_term)()) =>
            {
                later_epoch.send_replace(true);
                let name = NodeName(self.target);
                Err(unreachable(format!("node {name} follows another master")))
            }
            _ => Ok(answer),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendEntriesResponse<TypeConfig>> {
        let result = self.append(&request, option.hard_ttl()).await?;
        Ok(result.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> RaftFuture<'s, RpcResult<BoxStream<'s, RpcResult<StreamAppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let link = self.link()?;
            if self.purpose == Purpose::Replication {
                let saved_term = self.saved_term.clone();
                // openraft reads the commit index after it has looked whether this node still leads. A pause between the
                // two can join an old vote to the commit index of a later term, by which the other node would apply
                // entries that are to be replaced.
                let current = self
                    .catch_up
                    .clone()
                    .limited(input)
                    .take_while(move |request| {
                        std::future::ready(request.vote.leader_id.term >= saved_term())
                    });
                let client: &'s Client = self;
                let answers = append_stream::open(link, current);
                let answers: BoxStream<'s, _> =
                    Box::pin(answers.map(|answer| client.streamed(answer?)));
                return Ok(answers);
            }
            let client: &'s Client = self;
            let bound = option.hard_ttl();
            let answers = futures_util::stream::unfold(Some(input), move |input| async move {
                let mut input = input?;
                let request = input.next().await?;
                let answer = client.append(&request, bound).await;
                let more = matches!(answer, Ok(Ok(_)));
                Some((answer, more.then_some(input)))
            });
            let answers: BoxStream<'s, _> = Box::pin(answers);
            Ok(answers)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let head = codec::encode_vote(&request);
        self.ask(
            Kind::Vote,
            head,
            option.hard_ttl(),
            codec::decode_vote_answer,
        )
        .await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let head = codec::encode_vote(&request);
        self.ask(
            Kind::PreVote,
            head,
            option.hard_ttl(),
            codec::decode_vote_answer,
        )
        .await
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
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let head = codec::encode_transfer(&request);
        self.ask(
            Kind::Transfer,
            head,
            option.hard_ttl(),
            codec::decode_transfer_answer,
        )
        .await
    }
}
