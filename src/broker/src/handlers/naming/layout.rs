//! The layout of a topic for gRPC clients, over all broker groups.
//!
//! A name server knows only remoting addresses. This node therefore asks each other group for its
//! gRPC addresses, and keeps the last answer while that group does not respond. A group without a
//! gRPC port, such as a RocketMQ broker, is omitted.

use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use quorumlog_api::{
    Cause, ClientResponse, Failure, GroupLayout, GrpcAddresses, LayoutRequest, LayoutResponse,
    Outcome, RecallRequest,
};
use quorumlog_client::{ClientError, RawRequest};
use quorumlog_protocol::body::RouteBroker;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::names::QUEUES_MAX;
use quorumlog_protocol::permission::{PERM_READ, PERM_WRITE};
use tokio::time::{Instant, timeout};

use super::endpoints::{ALLOWS_PARTIAL, GRPC_ADDRESSES, GRPC_REACHABLE, final_if};
use super::queues::{ANSWER_WITHIN, connector, other_groups};
use super::server::NameServer;
use super::{Naming, local_group};
use crate::handlers::context::attributes::message_types;
use crate::routing::endpoint::{Endpoint, client};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Naming>] = &[client!(Layout => read async layout, ThisNode)];

/// The time for which the layout and the addresses of other groups are used without a new query.
const CACHE_TIME: Duration = Duration::from_secs(2);

async fn layout(node: &Naming, request: &Request, asked: &LayoutRequest) -> Outcome {
    let mut groups = remote_layouts(node, request, &asked.topic).await?;
    let is_informed = node.is_informed();
    let topic = local_group::topic(node, &asked.topic);
    if let Some(topic) = &topic {
        groups.push(group_layout(
            &node.config.broker_name,
            local_group::grpc_addresses(node),
            topic.perm & node.live().permission,
            [topic.read_queues, topic.write_queues],
        ));
    }
    if groups.is_empty() {
        let remark = format!(
            "topic {} does not exist: create it with `quorumlog topic create`",
            asked.topic
        );
        return Err(Cause::TopicNotFound.refusal(remark).not_here());
    }
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    let group = asked
        .consumer_group
        .as_deref()
        .and_then(|name| node.store.group(name));
    let layout = LayoutResponse {
        groups,
        message_types: message_types(topic.as_ref().map_or("", |topic| &topic.attributes)),
        orderly: group.is_some_and(|group| group.orderly),
    };
    final_if(is_informed, ClientResponse::Layout(layout))
}

fn group_layout(
    name: &str,
    addresses: GrpcAddresses,
    perm: u32,
    [read, write]: [u32; 2],
) -> GroupLayout {
    let permitted = |count: u32, bit| {
        if perm & bit == 0 {
            0
        } else {
            count.min(QUEUES_MAX as u32)
        }
    };
    GroupLayout {
        name: name.to_string(),
        addresses,
        read_queues: permitted(read, PERM_READ),
        write_queues: permitted(write, PERM_WRITE),
    }
}

async fn remote_layouts(
    node: &Naming,
    request: &Request,
    topic: &str,
) -> Result<Vec<GroupLayout>, Failure> {
    if let Some((at, layouts)) = node.remote_layouts.lock().get(topic)
        && at.elapsed() < CACHE_TIME
    {
        return Ok(layouts.clone());
    }
    // A lookup opens a connection to each name server.
    let weight = 1 + 4 * node.config.name_servers.len() as u64;
    let quota = &node.routing.limits.queued_reads;
    let _waits = quota.acquire(request.caller.owner(), weight)?;
    let others = other_groups(node, topic).await.ok_or_else(no_name_server)?;
    let layouts = others.iter().map(async |group| {
        let queues =
            [group.read_queue_nums, group.write_queue_nums].map(|count| count.max(0) as u32);
        let addresses = addresses_of(node, group).await;
        group_layout(&group.name, addresses, group.perm as u32, queues)
    });
    let mut layouts = join_all(layouts).await;
    layouts.retain(|layout| !layout.addresses.all.is_empty());
    // Only topics that exist are cached, which bounds the cache.
    if !node.config.name_servers.is_empty() && (!layouts.is_empty() || node.store.has_topic(topic))
    {
        let mut cache = node.remote_layouts.lock();
        cache.retain(|_, (at, _)| at.elapsed() < CACHE_TIME);
        cache.insert(topic.to_string(), (Instant::now(), layouts.clone()));
    }
    Ok(layouts)
}

fn no_name_server() -> Failure {
    Failure::Unavailable("no name server in namesrvAddr has responded".to_string())
}

async fn addresses_of(node: &Naming, group: &RouteBroker) -> GrpcAddresses {
    let known = node.grpc_addresses.lock().get(&group.name).cloned();
    if let Some((_, addresses)) = known.as_ref().filter(|(at, _)| at.elapsed() < CACHE_TIME) {
        return addresses.clone();
    }
    let known = known.map(|(_, addresses)| addresses);
    let Some(addresses) = query_addresses(node, group).await.or(known) else {
        return GrpcAddresses::default();
    };
    let entry = (Instant::now(), addresses.clone());
    node.grpc_addresses.lock().insert(group.name.clone(), entry);
    addresses
}

/// Asks all nodes of a group for its gRPC addresses, and returns the first answer.
async fn query_addresses(node: &Naming, group: &RouteBroker) -> Option<GrpcAddresses> {
    let query = RawRequest::new(code::GET_BROKER_CLUSTER_INFO)
        .with(ALLOWS_PARTIAL, true)
        .with(GRPC_ADDRESSES, true);
    let ask = async |address: &String| -> Result<GrpcAddresses, ClientError> {
        let response = connector(node).connect(address).await?.call(&query).await?;
        let list = |field| {
            let text = response.ext.text(field).unwrap_or_default();
            text.split_terminator(',').map(str::to_string).collect()
        };
        Ok(GrpcAddresses {
            all: list(GRPC_ADDRESSES),
            reachable: list(GRPC_REACHABLE),
        })
    };
    let queries = Vec::from_iter(
        group
            .addresses
            .values()
            .map(|address| Box::pin(ask(address))),
    );
    if queries.is_empty() {
        return None;
    }
    let first = timeout(ANSWER_WITHIN, select_ok(queries)).await.ok()?;
    first.ok().map(|(addresses, _)| addresses)
}

/// Sends a recall to the broker group `name`, on behalf of a client that this node has authorized.
///
/// # Errors
///
/// Returns [`Failure::Unknown`] if the group does not respond, or the group's own error.
pub(crate) async fn relay_recall(
    node: &Naming,
    name: &str,
    recall: &RecallRequest,
) -> Result<(), Failure> {
    let others = other_groups(node, &recall.topic)
        .await
        .ok_or_else(no_name_server)?;
    let Some(group) = others.into_iter().find(|group| group.name == name) else {
        let remark =
            format!("recall_handle names the broker {name}, which is not in the topic's route");
        return Err(Cause::IllegalOperation.refusal(remark));
    };
    let request = RawRequest::new(code::RECALL_MESSAGE)
        .with("topic", &recall.topic)
        .with("recallHandle", &recall.handle);
    let mut outcome = Err(Failure::Unavailable(format!(
        "no node of {name} is reachable"
    )));
    for address in group.addresses.values() {
        let Ok(connection) = connector(node).connect(address).await else {
            continue;
        };
        outcome = connection
            .call(&request)
            .await
            .map(drop)
            .map_err(|error| match error.code() {
                // With the last two codes, the recall is stored on too few replicas.
                None
                | Some(
                    response::RPC_TIME_OUT
                    | response::SLAVE_NOT_AVAILABLE
                    | response::FLUSH_SLAVE_TIMEOUT,
                ) => Failure::Unknown(format!("{name}: {error}")),
                Some(response::SYSTEM_BUSY | response::SYSTEM_ERROR) => {
                    Failure::Unavailable(format!("{name}: {error}"))
                }
                Some(_) => Cause::IllegalOperation.refusal(format!("{name}: {error}")),
            });
        break;
    }
    outcome
}
