//! The invariants, checked with the requests of a client that reaches every machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::SocketAddr;

use futures_util::future::try_join_all;
use quorumlog_client::status::NodeReport;
use quorumlog_drills::wire::{FRONT, Frame, Message, Route, WireError};
use quorumlog_protocol::codes::{request, response};

use super::clients::{call, list_members};
use super::plan::{GROUP_ADDRESS, STANDALONE, name_server_address};
use crate::check::verdict::{Verdict, Violation, require};
use crate::clients::{connect, send_request};
use crate::host::tcp::{Interface, Machine};
use crate::member::{NODES, address};

pub(super) const ROUTES: &str = "I-51 all name servers give the same writable routes";
pub(super) const MEMBERS: &str = "I-52 all nodes list the running consumers";

/// Returns a function that converts the failure of a request to `server` into a violation.
fn failed<E: Display>(invariant: &str, server: SocketAddr) -> impl FnOnce(E) -> Violation {
    move |error| Violation {
        invariant: invariant.to_string(),
        evidence: format!("{server}: {error}"),
    }
}

/// The number of write queues of a topic, by broker name.
pub(super) type Queues = BTreeMap<String, i32>;

/// Checks that the standalone name server and `nodes` have one route for each topic, with the
/// expected queues, and that each of its addresses acknowledges a send.
pub(super) async fn check_routes(
    from: Interface,
    nodes: Vec<Machine>,
    topics: Vec<(&'static str, Queues)>,
) -> Verdict {
    let checks = topics
        .iter()
        .map(|(topic, queues)| check_topic(&from, &nodes, topic, queues));
    try_join_all(checks).await?;
    try_join_all(nodes.iter().map(|node| check_no_conflict(&from, *node)))
        .await
        .map(drop)
}

async fn check_topic(
    from: &Interface,
    nodes: &[Machine],
    topic: &str,
    expected: &Queues,
) -> Verdict {
    let route = route_at(from, STANDALONE, topic).await?;
    let queues = route.queue_datas.iter();
    let queues: Queues = queues
        .map(|data| (data.broker_name.clone(), data.write_queue_nums))
        .collect();
    let evidence = format!("{topic} has the queues {expected:?}, but the route {route:?}");
    let has_masters = queues.keys().all(|name| route.has_master(name));
    require(queues == *expected && has_masters, ROUTES, evidence)?;
    let mut readable = route
        .queue_datas
        .iter()
        .filter(|data| data.read_queue_nums > 0);
    let is_read_once = readable.all(|data| !data.broker_name.contains(FRONT));
    let evidence = format!("a write front offers read queues of {topic}: {route:?}");
    require(is_read_once, ROUTES, evidence)?;
    let others = try_join_all(nodes.iter().map(|node| route_at(from, *node, topic))).await?;
    for (node, other) in nodes.iter().zip(others) {
        let evidence = format!("{topic}: n{node} returns {other:?}, and namesrv {route:?}");
        require(other == route, ROUTES, evidence)?;
    }
    let mut targets = BTreeSet::new();
    for listed in route
        .broker_datas
        .iter()
        .flat_map(|broker| broker.broker_addrs.values())
    {
        if listed == GROUP_ADDRESS {
            targets.extend((0..NODES).map(address));
        } else {
            let parsed = listed.parse::<SocketAddr>();
            targets.insert(parsed.map_err(failed(ROUTES, name_server_address(STANDALONE)))?);
        }
    }
    try_join_all(targets.into_iter().map(|to| check_send(from, to, topic)))
        .await
        .map(drop)
}

/// Returns a name server's route, which is empty if the topic does not exist.
async fn route_at(from: &Interface, machine: Machine, topic: &str) -> Result<Route, Violation> {
    let server = name_server_address(machine);
    let connection = connect(from, server)
        .await
        .map_err(failed(ROUTES, server))?;
    match connection.route(topic).await {
        Err(WireError::Code {
            code: response::TOPIC_NOT_EXIST,
            ..
        }) => Ok(Route::default()),
        route => route.map_err(failed(ROUTES, server)),
    }
}

async fn check_send(from: &Interface, to: SocketAddr, topic: &str) -> Verdict {
    let connection = connect(from, to).await.map_err(failed(ROUTES, to))?;
    let request = send_request(&Message::new(topic, 0, "key", "body"));
    connection
        .call(request)
        .await
        .map(drop)
        .map_err(failed(ROUTES, to))
}

/// Checks that no name server mistakes the two groups for groups that share a name.
async fn check_no_conflict(from: &Interface, node: Machine) -> Verdict {
    let request = Frame::request(request::GET_BROKER_RUNTIME_INFO).with("report", "node");
    let response = call(from.clone(), node, request).await;
    let body = response.map_err(failed(ROUTES, address(node)))?.body;
    let report: NodeReport =
        serde_json::from_slice(&body).map_err(failed(ROUTES, address(node)))?;
    require(
        report.conflicts.is_empty(),
        ROUTES,
        report.conflicts.join("; "),
    )
}

/// Checks that the nodes behind the group address list the same members, as one of the `allowed`
/// lists.
pub(super) async fn check_members(
    from: Interface,
    group: String,
    allowed: Vec<&[&str]>,
) -> Verdict {
    let mut lists = Vec::new();
    for node in 0..NODES {
        let response = call(from.clone(), node, list_members(&group)).await;
        let body = response.map_err(failed(MEMBERS, address(node)))?.body;
        let mut body: BTreeMap<String, Vec<String>> =
            serde_json::from_slice(&body).map_err(failed(MEMBERS, address(node)))?;
        lists.push(body.remove("consumerIdList").unwrap_or_default());
    }
    let holds = allowed
        .iter()
        .any(|members| lists.iter().all(|list| list == members));
    require(holds, MEMBERS, format!("the nodes list {lists:?}"))
}
