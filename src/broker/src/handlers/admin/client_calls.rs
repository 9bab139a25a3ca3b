//! Requests that the broker relays to a connected client.
//!
//! These are reply messages for a producer (request-reply messaging) and admin requests for a
//! consumer. The router runs each request on a node to which the target client is connected.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quorumlog_api::{Cause, ClientChannel, ClientResponse, Failure, ServerCommand};
use quorumlog_protocol::access::Actions;
use quorumlog_protocol::body::{json, offsets};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::message::{Record, parse_offset_message_id};
use tokio::time::Instant;

use super::Admin;
use super::query_message::message_at;
use crate::handlers::clients::registry;
use crate::handlers::context::errors::truncate_for_remark;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

/// Timeout for a consumer's response to an admin request, as in RocketMQ.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(GET_CONSUMER_RUNNING_INFO => read async ask_consumer,
        Observer(get_consumers), NodeOfClient)
    .within(CONSUMER_TIMEOUT),
    admin!(CONSUME_MESSAGE_DIRECTLY => read async ask_consumer,
        Admin(consume_directly), NodeOfClient)
    .within(CONSUMER_TIMEOUT),
    admin!(INVOKE_BROKER_TO_GET_CONSUMER_STATUS => read async status,
        Observer(get_progress), EachNode(merge_status)),
];

/// Sends a remoting request to a client, and returns the reply if it arrives by `deadline`.
async fn call(
    client: &dyn ClientChannel,
    code: i32,
    ext: SentExt,
    body: Bytes,
    deadline: Instant,
) -> Option<Reply> {
    let command = ServerCommand::Admin { code, ext, body };
    registry::call(client, command, deadline)
        .await?
        .ok()?
        .into_reply()
}

fn not_connected(remark: String) -> Failure {
    Cause::ClientNotFound.refusal(remark).not_here()
}

/// Asks a consumer to report its running info, or to consume one message immediately.
async fn ask_consumer(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked = &request.frame().header.ext;
    let group = asked.required("consumerGroup")?;
    let id = asked.required("clientId")?;
    let Some(consumer) = node.clients.registry().member(group, id) else {
        let (group, id) = (truncate_for_remark(group), truncate_for_remark(id));
        return Err(not_connected(format!(
            "The Consumer <{group}> <{id}> not online"
        )));
    };
    let mut ext = SentExt::new();
    for name in [
        "consumerGroup",
        "clientId",
        "jstackEnable",
        "msgId",
        "topic",
    ] {
        if let Some(value) = asked.text(name) {
            ext.push(name, truncate_for_remark(value));
        }
    }
    let mut body = Bytes::new();
    if request.frame().header.code == code::CONSUME_MESSAGE_DIRECTLY {
        let Some((_, position)) = parse_offset_message_id(asked.required("msgId")?) else {
            let remark = "msgId must be the id that the broker assigned (offsetMsgId)";
            return Err((response::SYSTEM_ERROR, remark.to_string()).into());
        };
        body = message_at(node, request, position as i64).await?;
        node.check_record(&request.caller, &Record::stored(&body), Actions::SUB)?;
        ext.push("brokerName", &node.config.broker_name);
        if let Some(topic) = asked.text("topic").and_then(|name| node.store.topic(name)) {
            ext.push("topicSysFlag", topic.sys_flag);
        }
        ext.push("groupSysFlag", node.group_or_new(group)?.sys_flag);
    }
    let code = request.frame().header.code;
    let answer = call(&*consumer.channel, code, ext, body, request.deadline).await;
    answer.ok_or_else(|| {
        let remark = format!("consumer <{group}> <{id}> Timeout: the client did not answer");
        (response::CONSUME_MSG_TIMEOUT, remark).into()
    })
}

/// Asks the group's members on this node for their offsets. The reply maps each client id to the
/// text that the client returned, and [`merge_status`] combines the replies of all nodes.
async fn status(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked = &request.frame().header.ext;
    let topic = truncate_for_remark(asked.required("topic")?);
    let group = truncate_for_remark(asked.required("group")?);
    let mut members = node.clients.registry().members(group);
    if members.is_empty() {
        return Err(not_connected(format!(
            "No Any Consumer online in the consumer group: [{group}]"
        )));
    }
    if let Some(only) = asked.text("clientAddr").filter(|id| !id.trim().is_empty()) {
        members.retain(|id| id == only);
    }
    let mut ext = SentExt::new();
    ext.push("topic", topic);
    ext.push("group", group);
    let (code, ext) = (code::GET_CONSUMER_STATUS_FROM_CLIENT, &ext);
    let tables = members.into_iter().map(|id| async move {
        let member = node.clients.registry().member(group, &id)?.channel;
        let answer = call(&*member, code, ext.clone(), Bytes::new(), request.deadline).await?;
        Some((id, offsets::read_table(&answer.body)?))
    });
    let tables = BTreeMap::from_iter(join_all(tables).await.into_iter().flatten());
    Ok(Reply::new(response::SUCCESS).with_body(json(&tables)))
}

fn merge_status(responses: Vec<ClientResponse>) -> ClientResponse {
    let replies = responses.into_iter().filter_map(ClientResponse::into_reply);
    let part = |reply: Reply| serde_json::from_slice::<BTreeMap<String, String>>(&reply.body);
    let tables = replies.flat_map(part).flatten().collect();
    Reply::new(response::SUCCESS)
        .with_body(offsets::of_consumers(&tables))
        .into()
}
