//! Lists the members of a consumer group.
//!
//! Members divide the queues among themselves by this list, so they must all receive the same list,
//! whichever node they ask. Each node knows only the clients that send it heartbeats, so the lists
//! of all nodes are merged.

use tokio::time::Instant;

use super::Clients;
use crate::api::{
    Caller, Cause, ClientRequest, ClientResponse, ConsumerListRequest, Outcome, RequestKind,
};
use crate::broker::context::errors::truncate_for_remark;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, needs};
use crate::cluster::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Clients>] = &[Endpoint::read(
    RequestKind::ConsumerList,
    Placement::EachNode(|responses| ClientResponse::Consumers(union(responses))),
    Audience::Client(needs::client),
    &|node, request| Box::pin(async { local_members(node, request.payload()) }),
)];

fn local_members(node: &Clients, ConsumerListRequest { group }: &ConsumerListRequest) -> Outcome {
    let members = node.registry.members(group);
    if members.is_empty() {
        let remark = format!("no consumer for this group, {}", truncate_for_remark(group));
        return Err(Cause::ClientNotFound.refusal(remark));
    }
    Ok(ClientResponse::Consumers(members))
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
    let mut responses = node.cluster.ask_others(&list).await;
    responses.push(ClientResponse::Consumers(node.registry.members(group)));
    union(responses)
}
