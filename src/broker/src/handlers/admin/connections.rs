//! Admin requests that list connected clients and the consumer groups of a topic.
//!
//! Each node knows only its own clients, so the replies of all nodes are merged.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_api::{ClientResponse, Failure};
use quorumlog_limits::Pacer;
use quorumlog_protocol::body::connections::{self, Connection};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::header::language_name;
use serde_json::{Value, json};

use super::Admin;
use crate::handlers::clients::registry::Connected;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::retention::beginnings;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(GET_CONSUMER_CONNECTION_LIST => read consumers,
        Observer(get_consumers), EachNode(merge))
    .expensive(),
    admin!(GET_PRODUCER_CONNECTION_LIST => read producers,
        Observer(get_cluster), EachNode(merge))
    .expensive(),
    admin!(GET_ALL_PRODUCER_INFO => read all_producers,
        Observer(get_cluster), EachNode(merge))
    .expensive(),
    admin!(QUERY_TOPIC_CONSUME_BY_WHO => read groups_of_topic,
        Observer(get_topic), EachNode(merge))
    .expensive(),
];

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

fn consumers(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let group = truncate_for_remark(request.frame().header.ext.required("consumerGroup")?);
    let Some(data) = node.clients.registry().consumer(group) else {
        let remark = format!("the consumer group[{group}] not online");
        return Err((response::CONSUMER_NOT_ONLINE, remark).into());
    };
    let members = node.clients.registry().connected_consumers(group);
    let members: Vec<_> = members.iter().map(connection).collect();
    let mut body = connections::of_consumers(&data, &members);
    let conflicts = node.clients.filter_conflicts(Some(group));
    if !conflicts.is_empty() {
        let topics = conflicts.into_iter().map(|(_, topic)| topic);
        body[connections::CONFLICTING_TOPICS] = topics.collect();
    }
    if let Some(topic) = request.frame().header.ext.text("topic") {
        body[connections::IS_DISPUTED] = node.clients.registry().is_disputed(group, topic).into();
    }
    Ok(reply(body))
}

fn producers(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let group = truncate_for_remark(request.frame().header.ext.required("producerGroup")?);
    let members = node.clients.registry().connected_producers(group);
    let members: Vec<_> = members.iter().map(connection).collect();
    if members.is_empty() {
        let remark = format!("the producer group[{group}] not exist");
        Err((response::SYSTEM_ERROR, remark).into())
    } else {
        Ok(reply(json!({"connectionSet": members})))
    }
}

fn all_producers(node: &Admin, _: &Request) -> Result<Reply, Failure> {
    let ago = |time: Duration| node.wall_time_ms() - time.as_millis() as i64;
    let producer = |member: &Connected| {
        connections::producer(&connection(member), ago(member.renewed.elapsed()))
    };
    let groups = node
        .clients
        .registry()
        .producer_groups()
        .into_iter()
        .map(|group| {
            let members = node.clients.registry().connected_producers(&group);
            let members: Vec<_> = members.iter().map(producer).collect();
            (group, members)
        });
    Ok(reply(json!({"data": BTreeMap::from_iter(groups)})))
}

fn groups_of_topic(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let topic = ext.required("topic")?;
    let mut groups = node.store.groups_in(topic);
    groups.extend(node.clients.registry().subscribers(topic));
    let mut body = json!({"groupList": groups});
    if ext.text(connections::READERS).is_some() {
        let disposable = &node.live().retention.disposable_groups;
        let readers = Pacer::unblocking(|| node.store.readers_of(&[topic].into(), disposable));
        let readers = readers.into_iter().map(|(group, _)| group);
        let readers = Vec::from_iter(readers);
        let beginning = |group| Some((group, json!(beginnings::find(node, group, topic)?)));
        let known = readers.iter().map(String::as_str).filter_map(beginning);
        body[connections::BEGINNINGS] = known.collect();
        body[connections::READERS] = readers.into();
    }
    Ok(reply(body))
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
