//! Requests that the broker relays to a connected client.
//!
//! These are reply messages for a producer (request-reply messaging) and admin requests for a
//! consumer. The router runs each request on a node to which the target client is connected.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use super::query_message::message_at;
use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::node::Node;
use crate::broker::produce::send::with_region;
use crate::broker::produce::send_rules as rules;
use crate::cluster::client::Client;
use crate::cluster::endpoint::{Audience, Endpoint, Placement, Read};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::protocol::body::{json, offsets};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::{Frame, Reply};
use crate::protocol::header::SentExt;
use crate::protocol::message::{Properties, parse_offset_message_id, property, push_property};
use crate::protocol::names::REGION;
use crate::protocol::request::Send;

/// Timeout for a consumer's response to an admin request, as in RocketMQ.
const CONSUMER_TIMEOUT: Duration = Duration::from_secs(10);

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    to_producer(code::SEND_REPLY_MESSAGE, "SEND_REPLY_MESSAGE"),
    to_producer(code::SEND_REPLY_MESSAGE_V2, "SEND_REPLY_MESSAGE_V2"),
    to_consumer(
        code::GET_CONSUMER_RUNNING_INFO,
        "GET_CONSUMER_RUNNING_INFO",
        Audience::Observer,
    ),
    to_consumer(
        code::CONSUME_MESSAGE_DIRECTLY,
        "CONSUME_MESSAGE_DIRECTLY",
        Audience::Admin,
    ),
    Endpoint::read(
        code::INVOKE_BROKER_TO_GET_CONSUMER_STATUS,
        "INVOKE_BROKER_TO_GET_CONSUMER_STATUS",
        Placement::EachNode(merge_status),
        Audience::Observer,
        |node, request| Box::pin(status(node, request)),
    ),
];

const fn to_producer(code: i32, name: &'static str) -> Endpoint<Node> {
    let push: Read<Node> = |node, request| Box::pin(push_reply(node, request));
    Endpoint::read(code, name, Placement::NodeOfClient, Audience::Client, push)
        .refusing(|_, _, refusal| Some(with_region(refusal.of_read())))
}

const fn to_consumer(code: i32, name: &'static str, audience: Audience) -> Endpoint<Node> {
    let ask: Read<Node> = |node, request| Box::pin(ask_consumer(node, request));
    Endpoint {
        time_limit: CONSUMER_TIMEOUT,
        ..Endpoint::read(code, name, Placement::NodeOfClient, audience, ask)
    }
}

/// Sends a request to a client, and returns its response if that arrives before `until`. Waits for
/// the client's send buffer to drain first, so that a slow client's backlog does not grow.
async fn call(
    client: &Client,
    code: i32,
    ext: &SentExt,
    body: &[u8],
    until: Instant,
) -> Option<Frame> {
    timeout_at(until, client.wait_drained()).await.ok()?;
    client
        .call(code, ext, body, until - Instant::now())
        .await
        .ok()
}

fn not_connected(remark: String) -> Refusal {
    Refusal::NotHere(Box::new(
        Reply::new(response::SYSTEM_ERROR).with_remark(remark),
    ))
}

/// Pushes a reply message to the producer that sent the request message. Success means that the
/// producer has received the reply. The reply is not stored, because no other client needs it.
async fn push_reply(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let (send, body) = (Send::read(&request.frame.header)?, &request.frame.body);
    rules::check_topic(send.topic)?;
    rules::check_properties(send.properties.as_bytes())?;
    // The Go client's replies have no body.
    if !body.is_empty() {
        rules::check_body(body, node.config.message_bytes_max)?;
    }
    let Some(id) = Properties(send.properties.as_bytes()).value(property::REPLY_TO_CLIENT) else {
        let remark = "reply message properties[REPLY_TO_CLIENT] is null";
        return Err((response::SYSTEM_ERROR, remark.to_string()).into());
    };
    let requester = node.clients.producer(id).ok_or_else(|| {
        not_connected(format!(
            "push reply message fail, channel of <{id}> not found."
        ))
    })?;
    let (push, ext) = (
        code::PUSH_REPLY_MESSAGE_TO_CLIENT,
        reply_fields(node, request, &send),
    );
    let why = match call(&requester, push, &ext, body, request.deadline).await {
        Some(answer) if answer.header.code == response::SUCCESS => {
            let reply = Reply::new(response::SUCCESS)
                .with("msgId", 0)
                .with("queueId", send.queue_id.max(0));
            return Ok(with_region(reply.with("queueOffset", 0)));
        }
        Some(answer) => format!("the client answered with code {}", answer.header.code),
        None => "the client did not answer".to_string(),
    };
    Err((
        response::SYSTEM_ERROR,
        format!("push reply message to <{id}> fail: {why}"),
    )
        .into())
}

fn reply_fields(node: &Node, request: &Request, send: &Send<'_>) -> SentExt {
    let now = node.wall_ms();
    let mut properties = send.properties.as_bytes().to_vec();
    push_property(&mut properties, property::MSG_REGION, REGION);
    push_property(&mut properties, property::TRACE_ON, "true");
    push_property(&mut properties, property::PUSH_REPLY_TIME, &now.to_string());
    let mut ext = SentExt::new();
    ext.push("producerGroup", truncate_for_remark(send.producer_group));
    ext.push("topic", send.topic);
    ext.push("defaultTopic", truncate_for_remark(send.default_topic));
    ext.push("defaultTopicQueueNums", send.default_topic_queue_nums);
    ext.push("queueId", send.queue_id);
    ext.push("sysFlag", send.sys_flag);
    ext.push("bornTimestamp", send.born_ms);
    ext.push("flag", send.flag);
    ext.push("properties", String::from_utf8_lossy(&properties));
    ext.push("reconsumeTimes", send.reconsume_times);
    ext.push("unitMode", false);
    ext.push("bornHost", request.client_address);
    ext.push("storeHost", node.address());
    ext.push("storeTimestamp", now);
    ext
}

/// Asks a consumer to report its running info, or to consume one message immediately.
async fn ask_consumer(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = &request.frame.header.ext;
    let (group, id) = (
        asked.required("consumerGroup")?,
        asked.required("clientId")?,
    );
    let Some((consumer, _)) = node.clients.member(group, id) else {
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
    let mut body = bytes::Bytes::new();
    if request.code() == code::CONSUME_MESSAGE_DIRECTLY {
        let Some((_, position)) = parse_offset_message_id(asked.required("msgId")?) else {
            let remark = "msgId must be the id that the broker assigned (offsetMsgId)";
            return Err((response::SYSTEM_ERROR, remark.to_string()).into());
        };
        body = message_at(node, request, position as i64).await?;
        ext.push("brokerName", &node.config.broker_name);
        if let Some(topic) = asked.text("topic").and_then(|name| node.store.topic(name)) {
            ext.push("topicSysFlag", topic.sys_flag);
        }
        ext.push("groupSysFlag", node.group_or_new(group)?.sys_flag);
    }
    let answer = call(&consumer, request.code(), &ext, &body, request.deadline).await;
    answer.map(Reply::from).ok_or_else(|| {
        let remark = format!("consumer <{group}> <{id}> Timeout: the client did not answer");
        (response::CONSUME_MSG_TIMEOUT, remark).into()
    })
}

/// Asks the group's members on this node for their offsets. The reply maps each client id to the
/// text that the client returned, and [`merge_status`] combines the replies of all nodes.
async fn status(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = &request.frame.header.ext;
    let (topic, group) = (
        truncate_for_remark(asked.required("topic")?),
        truncate_for_remark(asked.required("group")?),
    );
    let mut members = node.clients.members(group);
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
        let (member, _) = node.clients.member(group, &id)?;
        let answer = call(&member, code, ext, &[], request.deadline).await?;
        Some((id, offsets::read_table(&answer.body)?))
    });
    let tables = BTreeMap::from_iter(join_all(tables).await.into_iter().flatten());
    Ok(Reply::new(response::SUCCESS).with_body(json(&tables)))
}

fn merge_status(_: &Request, mut replies: Vec<Reply>) -> Reply {
    if replies.iter().all(|reply| reply.code != response::SUCCESS) {
        return replies.swap_remove(0);
    }
    let part = |reply: &Reply| serde_json::from_slice::<BTreeMap<String, String>>(&reply.body);
    let tables = replies.iter().flat_map(part).flatten().collect();
    Reply::new(response::SUCCESS).with_body(offsets::of_consumers(&tables))
}
