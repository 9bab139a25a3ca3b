//! Admin requests that list connected clients and the consumer groups of a topic.
//!
//! Each node knows only its own clients, so the replies of all nodes are merged.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use crate::api::{ClientResponse, Refusal, RequestKind};
use crate::broker::clients::registry::Connected;
use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Read, admin_read, needs};
use crate::cluster::request::Request;
use crate::protocol::body::connections::{self, Connection};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::header::language_name;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    route(
        code::GET_CONSUMER_CONNECTION_LIST,
        needs::get_consumers,
        |node, request| admin_read(async { consumers(node, request) }),
    ),
    route(
        code::GET_PRODUCER_CONNECTION_LIST,
        needs::get_cluster,
        |node, request| admin_read(async { producers(node, request) }),
    ),
    route(
        code::GET_ALL_PRODUCER_INFO,
        needs::get_cluster,
        |node, _| admin_read(async { Ok(all_producers(node)) }),
    ),
    route(
        code::QUERY_TOPIC_CONSUME_BY_WHO,
        needs::get_topic,
        |node, request| admin_read(async { groups_of_topic(node, request) }),
    ),
];

const fn route(code: i32, rule: needs::Rule, read: Read<Node>) -> Endpoint<Node> {
    Endpoint::read(
        RequestKind::Admin(code),
        Placement::EachNode(merge),
        Audience::Observer(rule),
        read,
    )
    .expensive()
}

fn reply(body: Value) -> Reply {
    Reply::new(response::SUCCESS).with_body(body.to_string())
}

fn connection(member: &Connected) -> Connection {
    Connection {
        client_addr: member.channel.address().to_string(),
        client_id: member.id.clone(),
        language: language_name(member.caller.sdk.language.0).to_string(),
        version: member.caller.sdk.version,
    }
}

fn consumers(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let group = truncate_for_remark(request.frame().header.ext.required("consumerGroup")?);
    let Some(data) = node.clients.consumer(group) else {
        return Err((
            response::CONSUMER_NOT_ONLINE,
            format!("the consumer group[{group}] not online"),
        )
            .into());
    };
    let members = Vec::from_iter(
        node.clients
            .connected_consumers(group)
            .iter()
            .map(connection),
    );
    Ok(reply(connections::of_consumers(&data, &members)))
}

fn producers(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let group = truncate_for_remark(request.frame().header.ext.required("producerGroup")?);
    let members = Vec::from_iter(
        node.clients
            .connected_producers(group)
            .iter()
            .map(connection),
    );
    if members.is_empty() {
        Err((
            response::SYSTEM_ERROR,
            format!("the producer group[{group}] not exist"),
        )
            .into())
    } else {
        Ok(reply(json!({"connectionSet": members})))
    }
}

fn all_producers(node: &Node) -> Reply {
    let ago = |time: Duration| node.wall_time_ms() - time.as_millis() as i64;
    let producer = |member: &Connected| {
        connections::producer(&connection(member), ago(member.renewed.elapsed()))
    };
    let groups = node.clients.producer_groups().into_iter().map(|group| {
        let members = Vec::from_iter(
            node.clients
                .connected_producers(&group)
                .iter()
                .map(producer),
        );
        (group, members)
    });
    reply(json!({"data": BTreeMap::from_iter(groups)}))
}

fn groups_of_topic(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let topic = request.frame().header.ext.required("topic")?;
    let mut groups = node.store.groups_in(topic);
    groups.extend(node.clients.subscribers(topic));
    Ok(reply(json!({"groupList": groups})))
}

fn merge(responses: Vec<ClientResponse>) -> ClientResponse {
    let mut all = Value::Null;
    for reply in responses.into_iter().filter_map(ClientResponse::into_reply) {
        merge_json(
            &mut all,
            serde_json::from_slice(&reply.body).unwrap_or_default(),
        );
    }
    reply(all).into()
}

/// Merges the JSON value `more` into `all`. A client that is connected to several nodes is listed
/// once.
fn merge_json(all: &mut Value, more: Value) {
    match (all, more) {
        (all @ Value::Null, more) => *all = more,
        (Value::Object(all), Value::Object(more)) => {
            for (name, more) in more {
                merge_json(all.entry(name).or_insert(Value::Null), more);
            }
        }
        (Value::Array(all), Value::Array(more)) => {
            let key = |one: &Value| one.get("clientId").unwrap_or(one).to_string();
            all.extend(more);
            all.sort_by_cached_key(key);
            all.dedup_by_key(|one| key(one));
        }
        _ => {}
    }
}
