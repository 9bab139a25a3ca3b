//! Lists the members of a consumer group.
//!
//! Members divide the queues among themselves by this list, so they must all receive the same list,
//! whichever node they ask. Each node knows only the clients that send it heartbeats, so the lists
//! of all nodes are merged.

use quorumlog_api::{
    Caller, Cause, ClientRequest, ClientResponse, ConsumerListRequest, Outcome, RequestKind,
};
use tokio::time::Instant;

use super::Clients;
use crate::handlers::context::errors::truncate_for_remark;
use crate::routing::endpoint::{Audience, Endpoint, Placement, needs};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Clients>] = &[Endpoint::read(
    RequestKind::ConsumerList,
    Placement::EachNode(merge),
    Audience::Client(needs::client),
    &|node, request| Box::pin(async { local_members(node, request) }),
)];

/// The only entry of a false list. The Java client ignores an empty list.
const PLACEHOLDER: &str = "quorumlog-forced-rebalance";

/// Returns this node's members. The list is empty only if they are [hidden](Clients::hide_members).
fn local_members(node: &Clients, request: &Request) -> Outcome {
    let ConsumerListRequest { group } = request.payload();
    if let Some(channel) = &request.channel
        && node.hidden.lock().contains(&(channel.id(), group.clone()))
    {
        return Ok(ClientResponse::Consumers(Vec::new()));
    }
    let members = own_members(node, group);
    if members.is_empty() {
        let remark = format!("no consumer for this group, {}", truncate_for_remark(group));
        return Err(Cause::ClientNotFound.refusal(remark));
    }
    Ok(ClientResponse::Consumers(members))
}

/// Without a group address, a shared record only protects a filter. The record outlives a client
/// that fails together with its node, and must not keep that client's queues and messages.
fn own_members(node: &Clients, group: &str) -> Vec<String> {
    match node.config.group_address {
        Some(_) => node.registry.members(group),
        None => node.registry.local_members(group),
    }
}

fn merge(responses: Vec<ClientResponse>) -> ClientResponse {
    ClientResponse::Consumers(match &responses[0] {
        ClientResponse::Consumers(own) if own.is_empty() => vec![PLACEHOLDER.to_string()],
        _ => union(responses),
    })
}

fn union(responses: Vec<ClientResponse>) -> Vec<String> {
    let members = responses.into_iter().flat_map(|response| match response {
        ClientResponse::Consumers(members) => members,
        _ => Vec::new(),
    });
    let mut members: Vec<String> = members.collect();
    members.sort_unstable();
    members.dedup();
    members
}

/// Returns the sorted client ids of a group's members on all reachable nodes. The calls to the
/// peers count against the forwarding limit on behalf of `caller`.
pub(crate) async fn all_members(node: &Clients, caller: Caller, group: &str) -> Vec<String> {
    let body = ClientRequest::ConsumerList(ConsumerListRequest {
        group: truncate_for_remark(group).to_string(),
    });
    let list = Request::new(body, caller, Instant::now());
    let mut responses = node.routing.ask_others(&list).await;
    responses.push(ClientResponse::Consumers(own_members(node, group)));
    union(responses)
}
