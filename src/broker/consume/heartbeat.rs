//! Heartbeats, leaving, and telling the members of a group that it changed. Who is in one is asked in `consumer_list`.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};

use crate::broker::context::clients::{ClientVersion, ClientsError};
use crate::broker::context::node::Node;
use crate::broker::context::subscription::compile;
use crate::cluster::client::Client;
use crate::cluster::endpoint::{Audience, Endpoint, Placement};
use crate::cluster::refusal::Refusal;
use crate::cluster::request::{REPLY_WITHIN, Request};
use crate::protocol::body::{CheckClientConfig, EXPRESSION_TAG, Heartbeat, MessageModel};
use crate::protocol::codes::{request as code, response};
use crate::protocol::frame::Reply;
use crate::protocol::header::{LANGUAGE_CPP, SentExt};
use crate::protocol::names;
use crate::protocol::request::Unregister;
use crate::store::Command;

pub const ENDPOINTS: &[Endpoint<Node>] = &[
    Endpoint::read(
        code::HEART_BEAT,
        "HEART_BEAT",
        Placement::ThisNode,
        Audience::Client,
        |node, request| Box::pin(heartbeat(node, request)),
    ),
    Endpoint::read(
        code::UNREGISTER_CLIENT,
        "UNREGISTER_CLIENT",
        Placement::ThisNode,
        Audience::Client,
        |node, request| Box::pin(async { unregister(node, request) }),
    ),
    Endpoint::read(
        code::CHECK_CLIENT_CONFIG,
        "CHECK_CLIENT_CONFIG",
        Placement::ThisNode,
        Audience::Client,
        |node, request| Box::pin(async { check_client_config(node, request) }),
    ),
];

/// How often silent clients are looked for (RocketMQ's scan).
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// By then a client has opened its connections.
const NOTIFY_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// Registers the client, tells the groups that changed, and makes the groups that are new.
async fn heartbeat(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let header = &request.frame.header;
    let mut heartbeat = Heartbeat::parse(&request.frame.body)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    heartbeat
        .consumers
        .retain(|data| may_consume(node, &data.group));
    let needs_subscriptions = node.clients.needs_subscriptions(&heartbeat);
    if let Some(client) = &request.client
        && !heartbeat.client_id.is_empty()
    {
        let version = ClientVersion {
            language: header.language,
            version: header.version,
        };
        let registered = node.clients.heartbeat(client, version, &heartbeat);
        let changed = registered.map_err(|error| match error {
            ClientsError::Full => Refusal::Busy(error.to_string()),
            _ => (response::SYSTEM_ERROR, error.to_string()).into(),
        })?;
        // Before the reply, as RocketMQ does.
        notify_members_changed(node, &changed);
        notify_again(node, client, version, changed);
    }
    let groups = heartbeat.consumers.into_iter().map(|data| data.group);
    let missing: Vec<String> = groups.filter(|group| is_incomplete(node, group)).collect();
    if let Err(error) = node.create_groups(&missing, request.deadline).await {
        // The client is registered, and its next heartbeat tries again.
        tracing::debug!(%error, ?missing, "consumer groups not made yet");
    }
    Ok(Reply::new(response::SUCCESS)
        .with("IS_SUPPORT_HEART_BEAT_V2", true)
        .with("IS_SUB_CHANGE", needs_subscriptions))
}

/// A consumer group is known, or will be.
fn may_consume(node: &Node, group: &str) -> bool {
    node.may_create_group(group) || node.store.group(group).is_some()
}

fn is_incomplete(node: &Node, group: &str) -> bool {
    node.store.group(group).is_none() || node.store.topic(&names::retry_topic(group)).is_none()
}

/// Tells each member of each group that it changed; of a large group, several changes together.
fn notify_members_changed(node: &Node, groups: &[String]) {
    for group in groups {
        let due = node.clients.plan_notification(group);
        let Some(due) = due.filter(|_| wants_notifications(node, group)) else {
            continue;
        };
        let (clients, group) = (node.clients.clone(), group.clone());
        let notify_all = move || {
            for client in clients.connections(&group) {
                notify(&client, &group);
            }
        };
        if due <= Instant::now() {
            notify_all();
        } else {
            tokio::spawn(async move {
                sleep_until(due).await;
                notify_all();
            });
        }
    }
}

/// Tells a C++ consumer that has just joined once more, a little later. It shares out the queues while its
/// heartbeats open connections to all brokers and write fronts; where both want the same one it gives up, and
/// would consume nothing for 10 s.
fn notify_again(
    node: &Node,
    joined: &Arc<Client>,
    version: ClientVersion,
    mut groups: Vec<String>,
) {
    groups.retain(|group| wants_notifications(node, group));
    if version.language != LANGUAGE_CPP || groups.is_empty() {
        return;
    }
    let joined = joined.clone();
    tokio::spawn(async move {
        sleep(NOTIFY_AGAIN_AFTER).await;
        groups.iter().for_each(|group| notify(&joined, group));
    });
}

/// Are the members of this group told of changes?
fn wants_notifications(node: &Node, group: &str) -> bool {
    let consumer = node.clients.consumer(group);
    let shares = consumer.is_some_and(|data| data.message_model != MessageModel::Broadcasting);
    let config = node.store.group(group);
    shares && config.is_none_or(|config| config.notify_changes)
}

fn notify(client: &Client, group: &str) {
    let mut ext = SentExt::new();
    ext.push("consumerGroup", group);
    client.notify(code::NOTIFY_CONSUMER_IDS_CHANGED, &ext, &[]);
}

fn unregister(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let success = Ok(Reply::new(response::SUCCESS));
    let (Some(client), Ok(leaving)) =
        (&request.client, Unregister::read(&request.frame.header.ext))
    else {
        return success;
    };
    let leave = |group: Option<&str>, consumer| {
        group.is_some_and(|group| {
            let clients = &node.clients;
            clients.unregister(client.id, leaving.client_id, group, consumer)
        })
    };
    leave(leaving.producer_group, false);
    if let Some(group) = leaving.consumer_group {
        unlock_all(node, group, leaving.client_id);
    }
    if leave(leaving.consumer_group, true) {
        let group = leaving.consumer_group.unwrap_or_default();
        notify_members_changed(node, &[group.to_string()]);
    }
    success
}

/// The queues that a consumer has locked are free for the others as soon as it has said goodbye.
fn unlock_all(node: &Node, group: &str, client: &str) {
    let queues = node.store.locked_by(group, client);
    if queues.is_empty() {
        return;
    }
    let command = Command::Unlock {
        group: group.to_string(),
        client: client.to_string(),
        queues,
    };
    let cluster = node.cluster.clone();
    tokio::spawn(async move {
        let deadline = Instant::now() + REPLY_WITHIN;
        if let Err(error) = cluster.write(&command, deadline).await {
            tracing::debug!(%error, "the locks of a consumer that has left stay until they expire");
        }
    });
}

/// A client's connection is gone, and with it its groups.
pub fn connection_closed(node: &Node, connection_id: u64) {
    let changed = node.clients.closed(connection_id);
    notify_members_changed(node, &changed);
}

fn check_client_config(node: &Node, request: &Request) -> Result<Reply, Refusal> {
    let asked = CheckClientConfig::parse(&request.frame.body)
        .map_err(|error| (response::SYSTEM_ERROR, error.to_string()))?;
    if let Some(data) = asked.subscription
        && data.expression_type != EXPRESSION_TAG
    {
        let sql = node.live().property_filter;
        compile(&data.expression_type, &data.expression, sql)
            .map_err(|refusal| (refusal.code, refusal.remark))?;
    }
    Ok(Reply::new(response::SUCCESS))
}

/// Drops clients without heartbeats, until the process ends.
pub async fn expire_clients(node: Arc<Node>) {
    let mut scan = interval(SCAN_INTERVAL);
    scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        scan.tick().await;
        let changed = node.clients.expire_clients(Instant::now());
        notify_members_changed(&node, &changed);
    }
}
