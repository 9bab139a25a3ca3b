//! Request-reply: passes a consumer's reply message to the producer that waits for it.
//!
//! The reply is not stored, because only that producer can use it. Success means that the producer
//! has received the reply.

use quorumlog_api::{
    Caller, Cause, ClientResponse, Outcome, ReplyRequest, SendRequest, ServerCommand,
};
use quorumlog_protocol::message::{Properties, property, push_property};
use quorumlog_protocol::names::{REGION, reply_topic};

use super::{Produce, send_rules as rules};
use crate::handlers::clients::registry::call;
use crate::handlers::context::errors::truncate_for_remark;
use crate::routing::endpoint::{Endpoint, client, needs};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Produce>] =
    &[client!(Reply => read async deliver, NodeOfClient)];

async fn deliver(node: &Produce, request: &Request, ReplyRequest(reply): &ReplyRequest) -> Outcome {
    rules::check_topic(&reply.topic)?;
    rules::check_properties(reply.properties.as_bytes())?;
    // The Go client sends replies without a body.
    if !reply.body.is_empty() {
        rules::check_body(&reply.body, node.config.message_bytes_max)?;
    }
    let Some(id) = Properties(reply.properties.as_bytes()).value(property::REPLY_TO_CLIENT) else {
        let remark = "reply message properties[REPLY_TO_CLIENT] is null";
        return Err(Cause::Malformed.refusal(remark));
    };
    // Any client can claim any client id, so the receiver needs the right to read replies.
    let topic = reply_topic(&node.config.cluster);
    let may_read = |caller: &Caller| node.check_message(caller, &topic, needs::READ).is_ok();
    let Some(producer) = node.clients.registry().producer(id, may_read) else {
        let mut remark = format!("push reply message fail, channel of <{id}> not found.");
        if node.routing.authorizer.config.authorizes {
            remark += &format!(" The requester needs Sub on Topic:{topic}.");
        }
        return Err(Cause::ClientNotFound.refusal(remark).not_here());
    };
    let reason = match call(&*producer, command(node, request, reply), request.deadline).await {
        Some(Ok(_)) => return Ok(ClientResponse::Reply(reply.queue_id.max(0))),
        Some(Err(refusal)) => refusal.to_string(),
        None => "the client did not answer".to_string(),
    };
    Err(Cause::Failed.refusal(format!("push reply message to <{id}> fail: {reason}")))
}

fn command(node: &Produce, request: &Request, reply: &SendRequest) -> ServerCommand {
    let now = node.wall_time_ms();
    let mut properties = reply.properties.as_bytes().to_vec();
    push_property(&mut properties, property::MSG_REGION, REGION);
    push_property(&mut properties, property::TRACE_ON, "true");
    push_property(&mut properties, property::PUSH_REPLY_TIME, &now.to_string());
    ServerCommand::DeliverReply {
        message: Box::new(SendRequest {
            producer_group: truncate_for_remark(&reply.producer_group).into(),
            default_topic: truncate_for_remark(&reply.default_topic).into(),
            properties: String::from_utf8_lossy(&properties).into_owned(),
            ..reply.clone()
        }),
        born_host: request.caller.born_host(),
        store_host: node.address(),
        store_ms: now,
    }
}
