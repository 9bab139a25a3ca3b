//! Registers this node with the name servers in `namesrvAddr`.
//!
//! A node registers its broker name and the name of its write front. Each name uses a separate
//! connection, because RocketMQ's name server unregisters only one broker per closed connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_client::{ClientError, Connection, Connector, RawRequest};
use quorumlog_protocol::codes::request as code;
use quorumlog_raft::Role;
use quorumlog_runtime::tasks::Spawner;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::lookup::version_request;
use crate::handlers::Node;
use crate::handlers::naming::{
    ALL_TOPICS, BrokerName, CLAIM, CLAIM_INTERVAL, CONFLICT, GROUP_ADDRESS, IS_QUORUMLOG, LISTED,
    LOST_MAJORITY, MEMBERSHIP, NameClaim, Registration, ServerKind, TOPICS_BEFORE, TOPICS_FROM,
    registration,
};
use crate::routing::wait_for_change;

/// Interval at which an unchanged registration is sent again, as in RocketMQ.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between checks for changed topics that must be registered with the name server. A
/// change of leader is registered immediately.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Replaces [`POLL_INTERVAL`] where the loss of a peer can remove the group's route.
const PEER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between heartbeats. Clients and `mqadmin` contact every broker in a route, so the name
/// server must quickly drop an unreachable node.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay before a failed registration is retried. It is short, because an empty master trusts the
/// list of a name server that has been up for three seconds.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Keeps the node registered with each name server of its loaded file. Never returns.
pub(super) async fn follow_list(node: Arc<Node>, tasks: Spawner) {
    let mut loaded = node.loaded.subscribe();
    // The registrations with a server end when its sender is dropped.
    let mut running = BTreeMap::<String, watch::Sender<()>>::new();
    loop {
        let servers = loaded.borrow_and_update().name_servers.clone();
        running.retain(|server, _| servers.contains(server));
        for server in servers {
            running
                .entry(server)
                .or_insert_with_key(|server| start(&node, server, &tasks));
        }
        loaded.changed().await.expect("the node owns the sender");
    }
}

fn start(node: &Arc<Node>, server: &str, tasks: &Spawner) -> watch::Sender<()> {
    let listed = watch::Sender::default();
    for name in [BrokerName::Group, BrokerName::Front] {
        let node = node.clone();
        let server = server.to_string();
        let mut unlisted = listed.subscribe();
        tasks.spawn_finite("registration", async move {
            tokio::select! {
                biased;
                _ = unlisted.changed() => node.status.set_name_conflict(&server, None),
                () = run(node.clone(), server.clone(), name) => {}
            }
        });
    }
    listed
}

/// Keeps `name` registered with the name server at `server` until the node stops.
async fn run(node: Arc<Node>, server: String, name: BrokerName) {
    let group = &node.routing.group;
    let connector = Connector::new(group.env().net.clone(), REQUEST_TIMEOUT);
    let mut logged = None;
    while group.view().borrow().role != Role::Stopped {
        match stay_registered(&node, &connector, &server, name, &mut logged).await {
            Ok(()) => sleep(REFRESH_INTERVAL).await,
            Err(error) => {
                if name == BrokerName::Group {
                    node.status.set_name_conflict(&server, None);
                }
                warn_once(&server, error, &mut logged);
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn warn_once(server: &str, error: ClientError, logged: &mut Option<ClientError>) {
    if logged.as_ref() != Some(&error) {
        tracing::warn!(
            %server, reason = %error,
            "this broker is not registered with the name server (namesrvAddr); retrying"
        );
        *logged = Some(error);
    }
}

/// Registers over one connection until that connection fails. The first successful registration
/// clears `logged`, so that the next failure is logged again. Returns `Ok` if `name` is not to be
/// registered with this kind of name server.
async fn stay_registered(
    node: &Node,
    connector: &Connector,
    server: &str,
    name: BrokerName,
    logged: &mut Option<ClientError>,
) -> Result<(), ClientError> {
    let mut view = node.routing.group.view();
    // RocketMQ's name server closes idle connections, so connect only with something to register.
    while registration(node, name, ServerKind::Quorumlog, None).is_none() {
        wait_for_change(&mut view, POLL_INTERVAL).await;
    }
    let mut connection = connector.connect(server).await?;
    let mut last: Option<(Registration, Instant)> = None;
    let kind = kind_of(node, &connection).await?;
    if name == BrokerName::Front && registration(node, name, kind, None).is_none() {
        return Ok(());
    }
    let shares_address = kind == ServerKind::RocketMq && node.config.group_address.is_some();
    let poll_interval = if shares_address {
        PEER_POLL_INTERVAL
    } else {
        POLL_INTERVAL
    };
    let mut next_heartbeat = (kind == ServerKind::Quorumlog).then(Instant::now);
    let mut next_claim = next_heartbeat.filter(|_| name == BrokerName::Group);
    loop {
        view.borrow_and_update();
        let is_registered = |current: &Registration| {
            let last = last.as_ref();
            last.is_some_and(|(last, at)| last == current && at.elapsed() < REFRESH_INTERVAL)
        };
        let current = registration(node, name, kind, last.as_ref().map(|(last, _)| last));
        if let Some(current) = current.filter(|current| !is_registered(current)) {
            match register(node, &connection, &current).await {
                Ok(()) => {
                    if logged.take().is_some() || last.is_none() {
                        tracing::info!(broker = %current.broker, "registered with the name server");
                    }
                    last = Some((current, Instant::now()));
                }
                // The name server drops the previous routes and the claim if the connection closes.
                Err(error @ ClientError::Code { .. }) if last.is_some() || next_claim.is_some() => {
                    warn_once(server, error, logged);
                }
                Err(error) => return Err(error),
            }
        }
        if let Some((own, _)) = &last {
            keep_alive(node, &connection, name, own, &mut next_heartbeat).await?;
        }
        claim(node, &connection, server, &mut next_claim).await;
        tokio::select! {
            biased;
            // A restarted name server has lost all registrations.
            error = connection.closed() => return Err(error),
            _ = wait_for_change(&mut view, poll_interval) => {}
        }
    }
}

/// Sends a heartbeat if one is due, and checks that the name server still responds.
async fn keep_alive(
    node: &Node,
    connection: &Connection,
    name: BrokerName,
    own: &Registration,
    next_heartbeat: &mut Option<Instant>,
) -> Result<(), ClientError> {
    if next_heartbeat.is_some_and(|due| due <= Instant::now()) {
        *next_heartbeat = Some(Instant::now() + HEARTBEAT_INTERVAL);
        let heartbeat = broker_request(code::BROKER_HEARTBEAT, node, own);
        connection.send_oneway(&heartbeat).await?;
    }
    // A name server that lost power has lost this registration without closing the connection.
    // A takeover relies on its list, so a master or slave must notice that within a second.
    if name == BrokerName::Group && node.routing.group.standing().is_some() {
        let request = version_request(&node.config, &own.address);
        connection.request(&request).await?;
    }
    Ok(())
}

/// Sends this node's claim if it is due, and records the conflict that the name server reports.
async fn claim(node: &Node, connection: &Connection, server: &str, next: &mut Option<Instant>) {
    if next.is_none_or(|due| due > Instant::now()) {
        return;
    }
    *next = Some(Instant::now() + CLAIM_INTERVAL);
    let request = version_request(&node.config, &node.config.address())
        .with(CLAIM, json!(NameClaim::of(node)).to_string());
    // A slow response is no reason to close the connection, which would remove the routes.
    let response = connection.call(&request).await.ok();
    let conflict = response
        .as_ref()
        .and_then(|response| response.ext.text(CONFLICT));
    node.status.set_name_conflict(server, conflict);
}

async fn kind_of(node: &Node, connection: &Connection) -> Result<ServerKind, ClientError> {
    let request = version_request(&node.config, &node.config.address());
    let response = connection.call(&request).await?;
    Ok(match response.ext.text(IS_QUORUMLOG) {
        Some(_) => ServerKind::Quorumlog,
        None => ServerKind::RocketMq,
    })
}

/// Returns a request with the fields that identify a broker to a name server.
fn broker_request(code: i32, node: &Node, registration: &Registration) -> RawRequest {
    RawRequest::new(code)
        .with("brokerName", &registration.broker)
        .with("brokerAddr", &registration.address)
        .with("clusterName", &node.config.cluster)
}

/// Sends all parts of a registration.
async fn register(
    node: &Node,
    connection: &Connection,
    registration: &Registration,
) -> Result<(), ClientError> {
    let membership = registration.membership.as_ref();
    // RocketMQ's name server skips a part whose data version equals that of the previous part.
    for (time_ms, (range, topics)) in (node.system_time_ms()..).zip(registration.parts()) {
        let mut request = broker_request(code::REGISTER_BROKER, node, registration)
            .with("haServerAddr", &registration.address)
            .with("brokerId", registration.id)
            .with("enableActingMaster", false)
            .with("compressed", false)
            .with(ALL_TOPICS, true)
            .with(LOST_MAJORITY, registration.lost_majority)
            .with(LISTED, registration.is_listed)
            // A body checksum of 0 makes the name server skip its verification.
            .with("bodyCrc32", 0)
            .with_body(registration.body(topics, node.store.applied_index(), time_ms));
        for (field, value) in [
            (
                MEMBERSHIP,
                membership.map(|members| json!(members).to_string()),
            ),
            (TOPICS_FROM, range.from),
            (TOPICS_BEFORE, range.before),
            (GROUP_ADDRESS, node.config.group_address.clone()),
        ] {
            if let Some(value) = value {
                request = request.with(field, value);
            }
        }
        connection.call(&request).await?;
    }
    Ok(())
}
