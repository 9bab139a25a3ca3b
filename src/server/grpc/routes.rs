//! Routes and assignments, in a shape that lets clients survive the loss of nodes.
//!
//! A client keeps one connection for each distinct list of addresses, and uses the first address
//! that works. Every list therefore holds all nodes of a group. A route offers each queue under one
//! broker name per node, whose list begins with that node, so that a retry under another name
//! usually avoids a node that is paused. The broker selects the queue of a send, so the repetition
//! does not affect the order of a message group.

use std::net::SocketAddr;

use super::call::{Call, header};
use super::status::{self, require, unexpected};
use crate::api::{ClientRequest, ClientResponse, GroupLayout, LayoutRequest, LayoutResponse};
use crate::protocol::grpc::{
    Address, AddressScheme, Assignment, Broker, Code, Endpoints, MessageQueue, MessageType,
    Permission, QueryAssignmentRequest, QueryAssignmentResponse, QueryRouteRequest,
    QueryRouteResponse, Resource, Status,
};
use crate::protocol::header::language_name;

/// The most queues of one group that a route repeats under several names.
const REPEATED_QUEUES_MAX: u32 = 64;

/// The address lists that a client library can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lists {
    Any,
    /// The Node client joins the addresses with commas, which is a valid target only after `ipv4:`.
    Prefixed,
    /// The client gets its access point for this node's group, and one address for other groups.
    None,
}

fn lists_of(call: &Call) -> Lists {
    let version = header(&call.headers, "x-mq-client-version");
    match language_name(call.caller.sdk.language.0) {
        _ if call.node().config.grpc.routes_to_access_point => Lists::None,
        "NODE_JS" if version == "1.0.8" => Lists::Prefixed,
        // The Rust client spreads its calls over all addresses, dead or alive, and never retries.
        "NODE_JS" | "RUST" => Lists::None,
        _ => Lists::Any,
    }
}

pub(super) async fn query_route(
    call: &Call,
    request: QueryRouteRequest,
) -> Result<QueryRouteResponse, Status> {
    let topic = status::topic(request.topic.as_ref())?;
    let layout = layout(call, &topic, None).await?;
    let mut message_queues = Vec::new();
    for group in &layout.groups {
        // With several groups, a retry under another name must reach another group.
        let repeats = layout.groups.len() == 1
            && group.read_queues.max(group.write_queues) <= REPEATED_QUEUES_MAX;
        let brokers = brokers(call, group, request.endpoints.as_ref(), repeats)?;
        for (id, permission) in (0..).zip(permissions(group)) {
            message_queues.extend(
                brokers
                    .iter()
                    .map(|broker| queue(&topic, id, permission, broker, &layout)),
            );
        }
    }
    Ok(QueryRouteResponse {
        status: Some(Status::ok()),
        message_queues,
    })
}

/// Assigns everything to every consumer: one poll for each group, or for each queue if orderly.
pub(super) async fn query_assignment(
    call: &Call,
    request: QueryAssignmentRequest,
) -> Result<QueryAssignmentResponse, Status> {
    let topic = status::topic(request.topic.as_ref())?;
    let layout = layout(call, &topic, Some(status::group(request.group.as_ref())?)).await?;
    let mut assignments = Vec::new();
    for group in layout.groups.iter().filter(|it| it.read_queues > 0) {
        let broker = brokers(call, group, request.endpoints.as_ref(), false)?.remove(0);
        let ids = if layout.orderly {
            0..group.read_queues as i32
        } else {
            -1..0
        };
        let queues = ids.map(|id| queue(&topic, id, Permission::ReadWrite, &broker, &layout));
        assignments.extend(queues.map(|it| Assignment {
            message_queue: Some(it),
        }));
    }
    require(
        !assignments.is_empty(),
        Code::Forbidden,
        "the topic has no readable queue: check perm and brokerPermission",
    )?;
    Ok(QueryAssignmentResponse {
        status: Some(Status::ok()),
        assignments,
    })
}

async fn layout(
    call: &Call,
    topic: &str,
    consumer_group: Option<String>,
) -> Result<LayoutResponse, Status> {
    let request = LayoutRequest {
        topic: topic.to_string(),
        consumer_group,
    };
    match call.request(ClientRequest::Layout(request)).await? {
        ClientResponse::Layout(layout) => Ok(layout),
        _ => Err(unexpected()),
    }
}

/// Returns the permission of each queue. The Node client uses only queue 0, so the queues with both
/// permissions come first.
fn permissions(group: &GroupLayout) -> impl Iterator<Item = Permission> {
    let (read, write) = (group.read_queues, group.write_queues);
    (0..read.max(write).max(1)).map(move |id| match (id < read, id < write) {
        (true, true) => Permission::ReadWrite,
        (true, false) => Permission::Read,
        (false, true) => Permission::Write,
        (false, false) => Permission::None,
    })
}

fn queue(
    topic: &str,
    id: i32,
    permission: Permission,
    broker: &Broker,
    layout: &LayoutResponse,
) -> MessageQueue {
    let types = layout.message_types.iter();
    MessageQueue {
        topic: Some(Resource::named(topic)),
        id,
        permission: permission.into(),
        broker: Some(broker.clone()),
        accept_message_types: types.map(|it| MessageType::from(*it).into()).collect(),
    }
}

/// Returns the brokers under which a group appears. There is at least one.
fn brokers(
    call: &Call,
    group: &GroupLayout,
    access_point: Option<&Endpoints>,
    repeats: bool,
) -> Result<Vec<Broker>, Status> {
    let broker = |name, endpoints| Broker {
        name,
        id: 0,
        endpoints: Some(endpoints),
    };
    let (lists, is_own) = (lists_of(call), group.name == call.node().config.broker_name);
    if group.addresses.is_empty() || (lists == Lists::None && is_own) {
        let access_point = access_point.filter(|it| {
            (1..=16).contains(&it.addresses.len())
                && it.addresses.iter().all(|it| it.host.len() <= 255)
        });
        let missing = || {
            Code::IllegalAccessPoint
                .because("endpoints must hold the client's access point, with at most 16 addresses")
        };
        return Ok(vec![broker(
            group.name.clone(),
            access_point.ok_or_else(missing)?.clone(),
        )]);
    }
    let rotations = rotations(&group.addresses, repeats && lists != Lists::None);
    let name = |number| match rotations.len() {
        1 => group.name.clone(),
        _ => format!("{}-{number}", group.name),
    };
    let numbered = rotations.iter().enumerate();
    Ok(numbered
        .map(|(number, addresses)| broker(name(number), endpoints(addresses, lists)))
        .collect())
}

/// Returns the list of all addresses. With `repeats`, returns each rotation of that list.
fn rotations(addresses: &[String], repeats: bool) -> Vec<Vec<&str>> {
    let endless = addresses.iter().map(String::as_str).cycle();
    let rotation = |first| endless.clone().skip(first).take(addresses.len()).collect();
    (0..if repeats { addresses.len() } else { 1 })
        .map(rotation)
        .collect()
}

/// Converts a list of `host:port`. It keeps the addresses that can share a list with the first.
fn endpoints(addresses: &[&str], lists: Lists) -> Endpoints {
    let scheme_of = |address: &str| match address.parse() {
        Ok(SocketAddr::V4(_)) => AddressScheme::Ipv4,
        Ok(SocketAddr::V6(_)) => AddressScheme::Ipv6,
        Err(_) => AddressScheme::DomainName,
    };
    let scheme = addresses
        .first()
        .map_or(AddressScheme::Ipv4, |it| scheme_of(it));
    let is_single = lists == Lists::None || scheme == AddressScheme::DomainName;
    let usable = addresses.iter().filter(|it| scheme_of(it) == scheme);
    let address = |text: &&str| {
        let (host, port) = text.rsplit_once(':')?;
        Some(Address {
            host: host.to_string(),
            port: port.parse().ok()?,
        })
    };
    let mut addresses =
        Vec::from_iter(
            usable
                .filter_map(address)
                .take(if is_single { 1 } else { usize::MAX }),
        );
    if let (Lists::Prefixed, [first, _, ..]) = (lists, &mut addresses[..]) {
        first.host.insert_str(
            0,
            if scheme == AddressScheme::Ipv4 {
                "ipv4:"
            } else {
                "ipv6:"
            },
        );
    }
    Endpoints {
        scheme: scheme.into(),
        addresses,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_has_the_form_that_its_client_can_use() {
        let (v4, v6) = (
            ["10.0.0.1:1", "[::1]:2", "10.0.0.3:3"],
            ["[::1]:2", "[::2]:2"],
        );
        for (addresses, lists, scheme, hosts) in [
            (
                &v4[..],
                Lists::Any,
                AddressScheme::Ipv4,
                "10.0.0.1 10.0.0.3",
            ),
            (
                &v4,
                Lists::Prefixed,
                AddressScheme::Ipv4,
                "ipv4:10.0.0.1 10.0.0.3",
            ),
            (&v4, Lists::None, AddressScheme::Ipv4, "10.0.0.1"),
            (&v6, Lists::Any, AddressScheme::Ipv6, "[::1] [::2]"),
            (
                &["mq.example.com:1"],
                Lists::Prefixed,
                AddressScheme::DomainName,
                "mq.example.com",
            ),
        ] {
            let endpoints = endpoints(addresses, lists);
            let found = Vec::from_iter(endpoints.addresses.iter().map(|it| &*it.host));
            assert_eq!((endpoints.scheme(), &*found.join(" ")), (scheme, hosts));
        }
    }
}
