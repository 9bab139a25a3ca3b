//! Shares the consumers that are connected to only one node, and identifies clients that have
//! reconnected without a heartbeat. `registry::shared` describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_api::{
    Caller, ClientChannel, ClientRequest, ClientResponse, Listener, MemberRecord, MembersRequest,
    Outcome, RequestKind, SendRequest,
};
use quorumlog_protocol::body::Heartbeat;
use quorumlog_protocol::message::{Properties, property};
use quorumlog_protocol::names;
use quorumlog_raft::{NodeId, is_remote};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::detach;
use tokio::time::{Instant, sleep};

use super::Clients;
use super::notifications::notify_members_changed;
use super::registry::shared::SharedMembers;
use crate::routing::endpoint::{Audience, Endpoint, Placement};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Clients>] = &[Endpoint::read(
    RequestKind::Members,
    Placement::ThisNode,
    Audience::Node,
    &|node, request| Box::pin(async { exchange(node, request.payload()) }),
)];

/// The interval between polls of the peers.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns whether a client sends its heartbeats to only one node. The leader would otherwise not
/// know its filter, and let the other members skip its messages.
pub(super) fn is_shared(node: &Clients, caller: &Caller) -> bool {
    node.config.group_address.is_some() || caller.listener == Listener::Grpc
}

/// Changes the shared records, and notifies the groups that this affects.
pub(super) fn update<T>(node: &Clients, change: impl FnOnce(&mut SharedMembers) -> T) -> T {
    let mut shared = node.shared_members.lock();
    let (result, groups) = (change(&mut shared), shared.take_changed());
    drop(shared);
    notify_members_changed(node, &groups);
    result
}

/// Sends changed records to the peers, so that they know them before the client's next request.
#[expect(clippy::disallowed_methods, reason = "ends with one request")]
pub(super) async fn push(node: &Clients, records: Vec<MemberRecord>) {
    if records.is_empty() {
        return;
    }
    let routing = node.routing.clone();
    let request = ClientRequest::Members(MembersRequest::Push(records));
    let pushed = async move { drop(routing.ask_peers(request).await) };
    // Without a group address the client stays at this node, and a slow peer must not delay it.
    match node.config.group_address {
        Some(_) => pushed.await,
        None => drop(detach(pushed)),
    }
}

fn exchange(node: &Clients, request: &MembersRequest) -> Outcome {
    Ok(update(node, |shared| match request {
        _ if sabotage::on(Sabotage::MembersNotShared) => ClientResponse::Done,
        MembersRequest::Push(records) => {
            shared.merge(records.iter().cloned());
            ClientResponse::Done
        }
        MembersRequest::Poll(cursor) => ClientResponse::Members(shared.changes_after(*cursor)),
    }))
}

/// Fetches the changes of the peers, and expires records. Never returns.
pub(crate) async fn run(node: Arc<Clients>) {
    let mut next_expiry = Instant::now();
    loop {
        // Without a group address, the first record arrives with a push.
        let is_needed =
            node.config.group_address.is_some() || !node.shared_members.lock().is_empty();
        let peers = node.routing.group.others().into_iter();
        let peers = peers.filter(|peer| is_needed && !is_remote(*peer));
        join_all(peers.map(|peer| poll(&node, peer))).await;
        if Instant::now() >= next_expiry {
            next_expiry = Instant::now() + EXPIRY_INTERVAL;
            update(&node, SharedMembers::expire);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn poll(node: &Clients, peer: NodeId) {
    let cursor = node.shared_members.lock().cursor(peer);
    let request = ClientRequest::Members(MembersRequest::Poll(cursor));
    let response = match node.routing.ask_peer(peer, request).await {
        Some(ClientResponse::Members(response)) => Some(response),
        _ => None,
    };
    update(node, |shared| shared.polled(peer, response));
}

/// Registers the connection of a request in the group that the request names, if no heartbeat has
/// done so. Does nothing without a group address.
pub(crate) fn identify(node: &Clients, request: &Request) {
    let (Some(_), Some(channel)) = (&node.config.group_address, &request.channel) else {
        return;
    };
    // gRPC requests name their client, so the transport registers it.
    if request.caller.listener == Listener::Grpc {
        return;
    }
    let (group, client_id) = match &request.body {
        ClientRequest::Send(send) => return identify_producer(node, request, channel, send),
        ClientRequest::Pull(pull) => (&pull.group, None),
        ClientRequest::Pop(pop) => (&pop.source.group, None),
        ClientRequest::CommitOffset(commit) => (&commit.group, None),
        ClientRequest::ConsumerList(list) => (&list.group, None),
        ClientRequest::Lock(lock) => (&lock.0.consumer_group, Some(&*lock.0.client_id)),
        ClientRequest::QueryAssignment(query) => (&query.consumer_group, Some(&*query.client_id)),
        _ => return,
    };
    if !node.registry.is_registered(channel.id(), group, true) {
        update(node, |shared| {
            shared.reconnected(channel, &request.caller, group, client_id)
        });
    }
}

/// Registers a producer that expects a reply or a transaction check.
fn identify_producer(
    node: &Clients,
    request: &Request,
    channel: &Arc<dyn ClientChannel>,
    send: &SendRequest,
) {
    // A consumer that sends a message back copies the properties of its producer.
    if names::group_of(&send.topic).is_some() {
        return;
    }
    let properties = Properties(send.properties.as_bytes());
    let (client_id, group) = match (
        properties.value(property::REPLY_TO_CLIENT),
        properties.value(property::PGROUP),
    ) {
        (Some(id), _) => {
            let known = node.registry.producer(id, |_| true);
            if known.is_some_and(|known| known.id() == channel.id()) {
                return;
            }
            (id.to_string(), &*send.producer_group)
        }
        (None, Some(group)) if !node.registry.is_registered(channel.id(), group, false) => {
            (channel.address().to_string(), group)
        }
        _ => return,
    };
    let heartbeat = Heartbeat {
        client_id,
        producer_groups: vec![group.to_string()],
        ..Heartbeat::default()
    };
    if let Err(error) = node
        .registry
        .heartbeat(channel, &request.caller, &heartbeat)
    {
        tracing::debug!(%error, "cannot register a producer before its heartbeat");
    }
}
