//! Client heartbeats and unregistration.
//!
//! Membership is local to each node. `consumer_list` merges the members of all nodes. With a group
//! address, and for gRPC clients, `membership` also copies the members to the other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{
    Caller, Cause, ClientResponse, Failure, HeartbeatResponse, Outcome, UnregisterRequest,
};
use quorumlog_limits::Pacer;
use quorumlog_protocol::access::{Actions, Grant};
use quorumlog_protocol::body::{CheckClientConfig, EXPRESSION_TAG, Heartbeat};
use quorumlog_protocol::names;
use quorumlog_store::Command;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::notifications::{notify_again, notify_members_changed};
use super::registry::{ClientsError, Filters, Location, check_name};
use super::subscription::compile;
use super::{Clients, membership};
use crate::routing::endpoint::{Endpoint, client, needs};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Clients>] = &[
    client!(Heartbeat => read async heartbeat, ThisNode),
    client!(Unregister => read async unregister, ThisNode).with_effects(),
    client!(CheckSubscription => read async check_client_config, ThisNode),
];

/// The interval between scans for expired clients. RocketMQ uses the same value.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);

/// Registers the client, notifies the consumer groups that changed, and creates missing groups.
async fn heartbeat(node: &Clients, request: &Request, heartbeat: &Heartbeat) -> Outcome {
    // Behind a group address, the next heartbeat may reach a node that has just started.
    let needs_subscriptions =
        node.config.group_address.is_some() || node.registry.needs_subscriptions(heartbeat);
    let mut heartbeat = heartbeat.clone();
    // An old state cannot show that a group does not exist. The leader checks each of its reads.
    if node.routing.verdict().local_reads.is_ok() {
        heartbeat
            .consumers
            .retain(|data| may_consume(node, &data.group));
    }

    if let Some(client) = &request.channel
        && !heartbeat.client_id.is_empty()
    {
        let version = request.caller.sdk;
        let registered = node.registry.heartbeat(client, &request.caller, &heartbeat);
        let changed = registered.map_err(|error| match error {
            ClientsError::Full(exceeded) => exceeded.into(),
            _ => Cause::Malformed.refusal(error.to_string()),
        })?;
        // RocketMQ also notifies the members before it responds to the heartbeat.
        notify_members_changed(node, &changed);
        notify_again(node, client, version, changed);
        let records = membership::is_shared(node, &request.caller).then(|| {
            membership::update(node, |shared| {
                shared.heartbeat(client.id(), &request.caller, &heartbeat, node.log_time_ms())
            })
        });
        // `remove_revoked_clients` can run between the admission and the registration. The revoked
        // client would then keep its queues until the registration expires.
        let authorizer = &node.routing.authorizer;
        authorizer
            .check(&request.caller, |grant| needs::client(request, grant))
            .inspect_err(|_| unregister_connection(node, client.id()))?;
        membership::push(node, records.unwrap_or_default()).await;
    }
    let groups = heartbeat.consumers.into_iter().map(|data| data.group);
    let missing: Vec<String> = groups
        .filter(|group| may_consume(node, group) && is_incomplete(node, group))
        .collect();
    if let Err(error) = node.create_groups(&missing, request).await {
        // The client is registered anyway. Its next heartbeat retries the creation.
        tracing::debug!(%error, ?missing,
            "cannot create consumer groups; the next heartbeat will retry");
    }
    Ok(ClientResponse::Heartbeat(HeartbeatResponse {
        needs_subscriptions,
    }))
}

/// Removes the registrations of the clients whose user has lost the right to them. Never returns.
pub(crate) async fn remove_revoked_clients(node: Arc<Clients>) {
    let authorizer = &node.routing.authorizer;
    let mut changes = authorizer.changes();
    while changes.changed().await.is_ok() {
        let is_allowed = |caller: &Caller, group: Option<&str>, topics: &Filters| {
            let rule = |grant: &Grant<'_>| {
                group.map_or(Ok(()), |group| grant.group(group, Actions::SUB))?;
                topics
                    .keys()
                    .try_for_each(|topic| grant.topic(topic, Actions::SUB))
            };
            authorizer.check(caller, rule).is_ok()
        };
        for location in Pacer::unblocking(|| node.registry.disallowed(is_allowed)) {
            match location {
                Location::Local(connection) => unregister_connection(&node, connection),
                remote => notify_members_changed(&node, &node.registry.closed(remote)),
            }
        }
    }
}

/// Returns whether the consumer group exists or may be created automatically.
fn may_consume(node: &Clients, group: &str) -> bool {
    node.may_create_group(group) || node.store.group(group).is_some()
}

fn is_incomplete(node: &Clients, group: &str) -> bool {
    node.store.group(group).is_none() || node.store.topic(&names::retry_topic(group)).is_none()
}

async fn unregister(node: &Clients, request: &Request, leaving: &UnregisterRequest) -> Outcome {
    let Some(channel) = &request.channel else {
        return Ok(ClientResponse::Done);
    };
    let (location, client) = (Location::Local(channel.id()), &leaving.client_id);
    let leave = |group, is_consumer| {
        node.registry
            .unregister(location, client, group, is_consumer)
    };
    if let Some(group) = &leaving.producer_group {
        leave(group, false);
    }
    if let Some(group) = &leaving.consumer_group {
        let unlocked = unlock_all(node, request, group, &leaving.client_id);
        if leave(group, true) {
            notify_members_changed(node, std::slice::from_ref(group));
        }
        let record = membership::update(node, |shared| shared.leave(group, &leaving.client_id));
        let pushed = membership::push(node, Vec::from_iter(record));
        // After the response, the client may lock again at another node.
        tokio::join!(unlocked, pushed).0?;
    }
    Ok(ClientResponse::Done)
}

/// Releases the queue locks of a consumer that unregistered, so other members need not wait for the
/// locks to expire. The write begins immediately, and the future waits until it has ended.
///
/// This node's state may lack the latest locks, so apply selects them.
fn unlock_all(
    node: &Clients,
    request: &Request,
    group: &str,
    client: &str,
) -> impl Future<Output = Result<(), Failure>> + use<> {
    let (routing, known) = (&node.routing, node.store.locked_by(group, client));
    // Most consumers hold no lock, and must be able to stop while the group accepts no writes.
    let holds_locks = !known.is_empty();
    let may_hold_locks = holds_locks
        || (!routing.leadership().is_lost() && check_name(group).and(check_name(client)).is_ok());
    let mut except: BTreeSet<_> = known.into_iter().map(|queue| queue.topic).collect();
    except.retain(|topic| {
        node.check_message(&request.caller, topic, Actions::SUB)
            .is_err()
    });
    let write = may_hold_locks.then(|| {
        let bytes = request.wire_bytes + except.iter().map(String::len).sum::<usize>();
        let permit = routing
            .limits
            .write_queue
            .acquire(request.caller.owner(), bytes as u64)?;
        routing.charge(request);
        let command = Command::UnlockAll {
            group: group.into(),
            client: client.into(),
            except,
        };
        Ok::<_, Failure>((
            permit,
            routing.write_for(&request.caller, &command, request.deadline),
        ))
    });
    async move {
        if let Some((_permit, written)) = write.transpose()? {
            match written.await {
                Err(Failure::NoQuorum(_) | Failure::Busy(_)) if !holds_locks => {}
                written => drop(written?),
            }
        }
        Ok(())
    }
}

/// Removes the registrations of a closed connection and notifies the affected consumer groups.
pub(crate) fn unregister_connection(node: &Clients, connection_id: u64) {
    let consumers = node.registry.consumers_on(connection_id);
    let changed = node.registry.closed(Location::Local(connection_id));
    notify_members_changed(node, &changed);
    // The clients of a node that stops are about to reconnect to another node.
    if !node.routing.is_stopping() {
        membership::update(node, |shared| shared.closed(connection_id, consumers));
    }
}

async fn check_client_config(node: &Clients, _: &Request, check: &CheckClientConfig) -> Outcome {
    if let Some(data) = &check.subscription
        && data.expression_type != EXPRESSION_TAG
    {
        let sql = node.live().property_filter;
        compile(&data.expression_type, &data.expression, sql)?;
    }
    Ok(ClientResponse::Done)
}

/// Periodically removes the clients whose heartbeats have stopped. Never returns.
pub(crate) async fn expire_clients(node: Arc<Clients>) {
    let mut scan = interval(SCAN_INTERVAL);
    scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        scan.tick().await;
        let changed = node.registry.expire_clients(Instant::now());
        notify_members_changed(&node, &changed);
    }
}
