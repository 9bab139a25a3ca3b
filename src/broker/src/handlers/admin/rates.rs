//! `VIEW_BROKER_STATS_DATA`: message rates of topics and consumer groups over the last minute, hour
//! and day, summed over all nodes.

use std::time::Duration;

use quorumlog_api::{
    ClientRequest, ClientResponse, DeliveryRateRequest, Failure, Listener, Outcome, RequestKind,
};
use quorumlog_protocol::body::json;
use quorumlog_protocol::body::stats::{Rate, Rates};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;

use super::Admin;
use crate::handlers::context::Context;
use crate::handlers::context::errors::truncate_for_remark;
use crate::handlers::context::traffic::RateKey;
use crate::routing::endpoint::{Audience, Endpoint, Placement, admin};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    Endpoint::read(
        RequestKind::DeliveryRate,
        Placement::ThisNode,
        Audience::Node,
        &|node, request| Box::pin(delivery_rate(node, request.payload())),
    ),
    admin!(VIEW_BROKER_STATS_DATA => read rates, Observer(get_cluster), EachNode(merge)),
];

pub const MINUTE: Duration = Duration::from_secs(60);

fn rates(node: &Context, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let name = truncate_for_remark(ext.required("statsName")?);
    let key = truncate_for_remark(ext.required("statsKey")?);
    let has = |topic| node.store.topic(topic).is_some();
    let of = match (name, key.split_once('@')) {
        ("TOPIC_PUT_NUMS" | "TOPIC_PUT_SIZE", _) if has(key) => RateKey::Topic(key),
        ("GROUP_GET_NUMS" | "GROUP_GET_SIZE", Some((topic, group))) if has(topic) => {
            RateKey::Group(group, topic)
        }
        ("SNDBCK_PUT_NUMS", Some((topic, group))) if has(topic) => RateKey::SentBack(group, topic),
        ("BROKER_PUT_NUMS", _) => RateKey::Stored,
        ("BROKER_GET_NUMS", _) => RateKey::Served,
        _ => {
            let remark = format!("The stats <{name}> <{key}> not exist");
            return Err((response::SYSTEM_ERROR, remark).into());
        }
    };
    let rate = |window| {
        let (count, time) = node.traffic.during(&node.store, window, of);
        let sum = if name.ends_with("_SIZE") {
            count.bytes
        } else {
            count.messages
        };
        Rate {
            avgpt: sum as f64 / count.times.max(1) as f64,
            sum,
            tps: per_second(sum, time),
        }
    };
    Ok(reply(match request.caller.listener {
        // Tools query every broker name of a route and sum the results.
        Listener::WriteFront => Rates::default(),
        _ => Rates {
            stats_day: rate(24 * 60 * MINUTE),
            stats_hour: rate(60 * MINUTE),
            stats_minute: rate(MINUTE),
        },
    }))
}

/// Returns a rate per second. A period shorter than one second counts as one second.
pub fn per_second(count: u64, time: Duration) -> f64 {
    count as f64 / time.as_secs_f64().max(1.0)
}

/// Returns this node's rate for the counter `of`, in messages per second over the last minute.
pub fn own_rate(node: &Context, of: RateKey<'_>) -> f64 {
    let (count, time) = node.traffic.during(&node.store, MINUTE, of);
    per_second(count.messages, time)
}

/// Returns the messages per second that the other nodes delivered to a group in the last minute.
pub async fn served_by_others(node: &Context, group: &str, topic: &str) -> f64 {
    let (group, topic) = (group.to_string(), topic.to_string());
    let request = ClientRequest::DeliveryRate(DeliveryRateRequest { group, topic });
    let responses = node.routing.ask_peers(request).await.into_iter();
    responses.fold(0.0, |sum, response| match response {
        ClientResponse::DeliveryRate(rate) => sum + rate,
        _ => sum,
    })
}

async fn delivery_rate(
    node: &Context,
    DeliveryRateRequest { group, topic }: &DeliveryRateRequest,
) -> Outcome {
    Ok(ClientResponse::DeliveryRate(own_rate(
        node,
        RateKey::Group(group, topic),
    )))
}

fn reply(rates: Rates) -> Reply {
    Reply::new(response::SUCCESS).with_body(json(&rates))
}

fn merge(responses: Vec<ClientResponse>) -> ClientResponse {
    let replies = Vec::from_iter(responses.into_iter().filter_map(ClientResponse::into_reply));
    reply(total(&replies).unwrap_or_default()).into()
}

fn total(replies: &[Reply]) -> Option<Rates> {
    let times = |rate: Rate| rate.sum as f64 / rate.avgpt.max(1.0);
    let add = |a: Rate, b: Rate| Rate {
        avgpt: (a.sum + b.sum) as f64 / (times(a) + times(b)).max(1.0),
        sum: a.sum + b.sum,
        tps: a.tps + b.tps,
    };
    let each = replies
        .iter()
        .filter_map(|reply| serde_json::from_slice(&reply.body).ok());
    each.reduce(|a: Rates, b| Rates {
        stats_day: add(a.stats_day, b.stats_day),
        stats_hour: add(a.stats_hour, b.stats_hour),
        stats_minute: add(a.stats_minute, b.stats_minute),
    })
}
