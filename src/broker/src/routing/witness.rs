//! Calls between a witness and the other nodes. A witness has no router and no replicated state.

use std::sync::Arc;

use bytes::Bytes;
use quorumlog_api::{Caller, ClientRequest, ClientResponse};
use quorumlog_limits::Limits;
use quorumlog_raft::Group;
use tokio::time::Instant;

use super::PEER_QUERY_TIMEOUT;
use super::clock::PeerTime;
use super::forwarding::Forwarding;
use super::forwarding::wire::{PeerAnswer, PeerRequest};
use super::request::Request;

/// Returns the encoded response to a call that the witness does not serve.
pub(crate) fn not_served() -> Bytes {
    PeerAnswer::NotServed.encode()
}

/// Serves a peer's call for the system time or for the `report`, and rejects all other calls.
pub(crate) async fn serve_peer(
    group: &Group,
    call: Bytes,
    report: impl Future<Output = String>,
) -> Bytes {
    let answer = match PeerRequest::decode(call) {
        Ok(PeerRequest::Time) => PeerAnswer::Time(PeerTime {
            log_time: None,
            system_ms: group.env().clock.wall_ms(),
        }),
        Ok(PeerRequest::Forward(ClientRequest::NodeReport(_), _)) => PeerAnswer::Served {
            applied: 0,
            outcome: Ok(ClientResponse::NodeReport(report.await)),
        },
        _ => PeerAnswer::NotServed,
    };
    answer.encode()
}

/// Sends a request to all reachable peers, and returns the responses that arrive within 500 ms.
pub(crate) async fn ask_peers(
    group: &Group,
    limits: &Arc<Limits>,
    body: ClientRequest,
) -> Vec<ClientResponse> {
    let forwarding = Forwarding::new(group.clone(), limits.clone());
    let request = Request::new(body, Caller::NODE, Instant::now());
    let outcomes = forwarding.ask_others(&request, request.arrived + PEER_QUERY_TIMEOUT);
    outcomes
        .await
        .into_iter()
        .flat_map(|(outcome, _)| outcome)
        .collect()
}
