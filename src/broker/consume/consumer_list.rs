//! Who consumes in a group, as its members ask before they share out the queues: they must all get one answer,
//! whichever node they ask.

use crate::broker::context::errors::truncate_for_remark;
use crate::broker::context::node::Node;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::Request;
use crate::protocol::body::{consumer_ids, read_consumer_ids};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;

pub const ENDPOINTS: &[Endpoint<Node>] = &[Endpoint::read(
    code::GET_CONSUMER_LIST_BY_GROUP,
    "GET_CONSUMER_LIST_BY_GROUP",
    Placement::EachNode(merge),
    Audience::Client,
    |node, request| Box::pin(async { members(node, request) }),
)];

fn members(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let group = request.frame.header.ext.required("consumerGroup");
    let group = group.map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    Ok(reply(group, &node.clients.members(group)))
}

/// Each client sends its heartbeats to the nodes that it knows: together they know all members.
fn merge(request: &Request, mut replies: Vec<Reply>) -> Reply {
    let Some(group) = request.frame.header.ext.text("consumerGroup") else {
        return replies.swap_remove(0);
    };
    reply(group, &united(&replies))
}

fn united(replies: &[Reply]) -> Vec<String> {
    let members = replies.iter().map(|reply| read_consumer_ids(&reply.body));
    let mut members: Vec<String> = members.flatten().flatten().collect();
    members.sort_unstable();
    members.dedup();
    members
}

/// The same list for the handler of another request.
pub async fn all_members(node: &Node, request: &Request, group: &str) -> Vec<String> {
    let fields = [("consumerGroup", truncate_for_remark(group))];
    let mut replies = node
        .ask_others(request, code::GET_CONSUMER_LIST_BY_GROUP, &fields)
        .await;
    replies.push(reply(group, &node.clients.members(group)));
    united(&replies)
}

fn reply(group: &str, members: &[String]) -> Reply {
    if members.is_empty() {
        let remark = format!("no consumer for this group, {}", truncate_for_remark(group));
        return Reply::new(response::SYSTEM_ERROR).with_remark(remark);
    }
    Reply::new(response::SUCCESS).with_body(consumer_ids(members))
}
