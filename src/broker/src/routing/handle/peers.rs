//! Queries to the other nodes of the group, and the ids of forwarded reads.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_api::{Caller, ClientRequest, ClientResponse, NodeReportRequest};
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::header::SentExt;
use quorumlog_raft::NodeId;
use quorumlog_store::{Deadline, ForwardedId};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

use crate::routing::Routing;
use crate::routing::request::{RESPONSE_MARGIN, Request};

/// The timeout of a query to all peers.
pub(crate) const PEER_QUERY_TIMEOUT: Duration = Duration::from_millis(500);

impl Routing {
    /// Sends a request to all reachable peers, and returns the responses that arrive within 500 ms.
    /// Refusals are omitted.
    pub(crate) async fn ask_others(&self, request: &Request) -> Vec<ClientResponse> {
        let give_up = Instant::now() + PEER_QUERY_TIMEOUT;
        let outcomes = self.forwarding.ask_others(request, give_up);
        outcomes
            .await
            .into_iter()
            .flat_map(|(outcome, _)| outcome)
            .collect()
    }

    /// Like [`Routing::ask_others`], for a request that this node sends on its own behalf.
    pub(crate) async fn ask_peers(&self, body: ClientRequest) -> Vec<ClientResponse> {
        self.ask_others(&Request::new(body, Caller::NODE, Instant::now()))
            .await
    }

    /// Returns the bodies with which the peers answer `GET_CONSUMER_CONNECTION_LIST`. With a
    /// `topic`, each also says whether its members have different filters for that topic.
    pub(crate) async fn connection_lists(&self, group: &str, topic: Option<&str>) -> Vec<Value> {
        let mut fields = SentExt::new();
        fields.push("consumerGroup", group);
        if let Some(topic) = topic {
            fields.push("topic", topic);
        }
        let frame = Frame::request(code::GET_CONSUMER_CONNECTION_LIST, &fields);
        let responses = self.ask_peers(ClientRequest::Admin(Box::new(frame))).await;
        let replies = responses.into_iter().filter_map(ClientResponse::into_reply);
        let bodies = replies.filter_map(|reply| serde_json::from_slice(&reply.body).ok());
        bodies.collect()
    }

    /// Like [`Routing::ask_peers`], for one peer. Returns `None` if the peer does not respond in
    /// time.
    pub(crate) async fn ask_peer(
        &self,
        peer: NodeId,
        body: ClientRequest,
    ) -> Option<ClientResponse> {
        self.ask_peer_within(peer, body, PEER_QUERY_TIMEOUT).await
    }

    /// Returns the fields `T` of a peer's status report, if the peer responds within `limit`.
    pub(crate) async fn report_of<T: DeserializeOwned>(
        &self,
        peer: NodeId,
        limit: Duration,
    ) -> Option<T> {
        let request = ClientRequest::NodeReport(NodeReportRequest);
        match self.ask_peer_within(peer, request, limit).await? {
            ClientResponse::NodeReport(json) => serde_json::from_str(&json).ok(),
            _ => None,
        }
    }

    async fn ask_peer_within(
        &self,
        peer: NodeId,
        body: ClientRequest,
        limit: Duration,
    ) -> Option<ClientResponse> {
        let request = Request::new(body, Caller::NODE, Instant::now());
        let give_up = request.arrived + limit;
        let call = self.forwarding.ask(peer, &request, give_up);
        call.await.ok()??.0.ok()
    }

    /// Returns the id for the next attempt of a read that this node forwards to the leader, or
    /// `None` if this node does not know log time yet.
    pub(in crate::routing) fn next_forwarded_id(&self, request: &Request) -> Option<ForwardedId> {
        let now = self.clock.is_known().then(|| self.clock.now())?;
        // Apply rejects all attempts of an earlier generation.
        if let Some(id) = request
            .forwarded_id
            .filter(|id| id.deadline.generation == now.generation)
        {
            let repeats = id.repeats + 1;
            return Some(ForwardedId { repeats, ..id });
        }
        let give_up = request.deadline + request.long_poll();
        let left = give_up.duration_since(Instant::now() + RESPONSE_MARGIN);
        Some(ForwardedId {
            request: self.forwarding.next_request.fetch_add(1, Ordering::Relaxed),
            repeats: 0,
            deadline: Deadline {
                ms: now.ms + left.as_millis() as i64,
                ..now
            },
        })
    }
}
