//! Routes and assignments, in a shape that lets clients survive the loss of nodes.
//!
//! A client keeps one connection for each distinct list of addresses, and uses the first address
//! that works. Each broker group therefore has one list with all its nodes. Several lists per group
//! would help a retry to avoid a paused node, but each list has its own telemetry stream, and the
//! Java client deadlocks if transaction checks arrive on as many streams as it has processors.
//! `libraries` lists the clients that need another shape.

use std::net::SocketAddr;

use prost::Message as _;
use quorumlog_api::{
    ClientRequest, ClientResponse, GroupLayout, GrpcAddresses, LayoutRequest, LayoutResponse,
};
use quorumlog_protocol::grpc::{
    Address, AddressScheme, Assignment, Broker, Code, Endpoints, MessageQueue, MessageType,
    Permission, QueryAssignmentRequest, QueryAssignmentResponse, QueryRouteRequest,
    QueryRouteResponse, Resource, Status,
};

use super::call::Call;
use super::libraries::Routes;
use super::message::wire_type;
use super::status::{self, require, unexpected};

/// Returns the shape of the routes for a client.
fn routes_of(call: &Call, access_point: Option<&Endpoints>) -> Routes {
    let (config, library) = (&call.node().config, call.library());
    let list = access_point.filter(|endpoints| endpoints.addresses.len() > 1);
    match list.map(Endpoints::scheme) {
        _ if config.grpc.routes_to_access_point => Routes::AccessPoint,
        _ if !library.sends_list_as_server_name => library.routes,
        // This call proves that the client uses no TLS, or a valid server name.
        Some(AddressScheme::Ipv4 | AddressScheme::Ipv6) => library.routes,
        None if config.group_address.is_none() => Routes::AccessPoint,
        // With a list of names, the client would pick any of them for each call, dead or alive.
        _ => Routes::OneNode,
    }
}

pub(super) async fn query_route(
    call: &Call,
    request: QueryRouteRequest,
) -> Result<QueryRouteResponse, Status> {
    let topic = status::topic(call.config(), request.topic.as_ref())?;
    let layout = layout(call, &topic, None).await?;
    let types = accepted_types(call, &layout);
    let mut message_queues = Vec::new();
    for group in &layout.groups {
        let broker = broker(call, group, request.endpoints.as_ref())?;
        let queues = (0..).zip(permissions(group));
        message_queues
            .extend(queues.map(|(id, access)| queue(&topic, id, access, &broker, &types)));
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
    let topic = status::topic(call.config(), request.topic.as_ref())?;
    let layout = layout(
        call,
        &topic,
        Some(status::group(call.config(), request.group.as_ref())?),
    )
    .await?;
    let types = accepted_types(call, &layout);
    let mut assignments = Vec::new();
    for group in layout.groups.iter().filter(|group| group.read_queues > 0) {
        let broker = broker(call, group, request.endpoints.as_ref())?;
        let ids = if layout.orderly {
            0..group.read_queues as i32
        } else {
            -1..0
        };
        let queues = ids.map(|id| queue(&topic, id, Permission::ReadWrite, &broker, &types));
        assignments.extend(queues.map(|queue| Assignment {
            message_queue: Some(queue),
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
    match call
        .request(ClientRequest::Layout(request))
        .await
        .map_err(status::of_refusal)?
    {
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

/// Returns the message types that a client may send. It refuses all others itself.
fn accepted_types(call: &Call, layout: &LayoutResponse) -> Vec<i32> {
    let own_name = &call.node().config.broker_name;
    // Only a group that has the topic knows its type. The groups check each send again.
    let is_unknown = layout.groups.iter().all(|group| group.name != *own_name);
    let priority = (layout.message_types.is_empty() || is_unknown).then_some(MessageType::Priority);
    let others = layout.message_types.iter().copied().map(wire_type);
    others.chain(priority).map(i32::from).collect()
}

fn queue(
    topic: &str,
    id: i32,
    permission: Permission,
    broker: &Broker,
    types: &[i32],
) -> MessageQueue {
    MessageQueue {
        topic: Some(Resource::named(topic)),
        id,
        permission: permission.into(),
        broker: Some(broker.clone()),
        accept_message_types: types.to_vec(),
    }
}

fn broker(
    call: &Call,
    group: &GroupLayout,
    access_point: Option<&Endpoints>,
) -> Result<Broker, Status> {
    let routes = routes_of(call, access_point);
    let is_own = group.name == call.node().config.broker_name;
    let GrpcAddresses { all, reachable } = &group.addresses;
    let mut endpoints = if all.is_empty() || (routes == Routes::AccessPoint && is_own) {
        // The route repeats the access point for each queue, so its size is limited.
        let is_small = |list: &&Endpoints| !list.addresses.is_empty() && list.encoded_len() <= 1024;
        let missing = || {
            Code::IllegalAccessPoint
                .because("endpoints must hold the client's access point, in at most 1 KiB")
        };
        access_point.filter(is_small).ok_or_else(missing)?.clone()
    } else if reachable.is_empty() || matches!(routes, Routes::AllNodes | Routes::AllNodesPrefixed)
    {
        endpoints(all, routes)
    } else {
        endpoints(reachable, routes)
    };
    if call.library().adds_brackets {
        for address in &mut endpoints.addresses {
            address.host.retain(|letter| !matches!(letter, '[' | ']'));
        }
    }
    Ok(Broker {
        name: group.name.clone(),
        id: 0,
        endpoints: Some(endpoints),
    })
}

/// Converts a list of `host:port`. It keeps the addresses that can share a list with the first.
fn endpoints(addresses: &[String], routes: Routes) -> Endpoints {
    let scheme_of = |address: &str| match address.parse() {
        Ok(SocketAddr::V4(_)) => AddressScheme::Ipv4,
        Ok(SocketAddr::V6(_)) => AddressScheme::Ipv6,
        Err(_) => AddressScheme::DomainName,
    };
    let scheme = addresses
        .first()
        .map_or(AddressScheme::Ipv4, |first| scheme_of(first));
    let is_single = matches!(routes, Routes::AccessPoint | Routes::OneNode)
        || scheme == AddressScheme::DomainName;
    let usable = addresses.iter().filter(|text| scheme_of(text) == scheme);
    let address = |text: &String| {
        let (host, port) = text.rsplit_once(':')?;
        Some(Address {
            host: host.to_string(),
            port: port.parse().ok()?,
        })
    };
    let count = if is_single { 1 } else { usize::MAX };
    let mut addresses: Vec<_> = usable.filter_map(address).take(count).collect();
    if let (Routes::AllNodesPrefixed, [first, _, ..]) = (routes, &mut addresses[..]) {
        let version = if scheme == AddressScheme::Ipv4 { 4 } else { 6 };
        first.host = format!("ipv{version}:{}", first.host);
    }
    Endpoints {
        scheme: scheme.into(),
        addresses,
    }
}

#[cfg(test)]
mod tests {
    use super::AddressScheme::{DomainName, Ipv4, Ipv6};
    use super::Routes::{AccessPoint, AllNodes, AllNodesPrefixed};
    use super::*;

    #[test]
    fn a_list_has_the_form_that_its_client_can_use() {
        let v4 = ["10.0.0.1:1", "[::1]:2", "10.0.0.3:3"];
        let v6 = ["[::1]:2", "[::2]:2"];
        for (addresses, routes, scheme, hosts) in [
            (&v4[..], AllNodes, Ipv4, "10.0.0.1 10.0.0.3"),
            (&v4, AllNodesPrefixed, Ipv4, "ipv4:10.0.0.1 10.0.0.3"),
            (&v4, AccessPoint, Ipv4, "10.0.0.1"),
            (&v6, AllNodes, Ipv6, "[::1] [::2]"),
            (
                &["mq.example.com:1"],
                AllNodesPrefixed,
                DomainName,
                "mq.example.com",
            ),
        ] {
            let endpoints = endpoints(
                &Vec::from_iter(addresses.iter().map(|text| text.to_string())),
                routes,
            );
            let found = Vec::from_iter(endpoints.addresses.iter().map(|address| &*address.host));
            assert_eq!((endpoints.scheme(), &*found.join(" ")), (scheme, hosts));
        }
    }
}
