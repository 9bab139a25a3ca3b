//! Starts the models of RocketMQ's Java client for one repetition of a drill.
//!
//! The probe tries every node, so it measures the group. These clients know only their route. They
//! fetch it just before the fault, which is the worst case: of many applications, one has always
//! just refreshed its route.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::time::sleep;

use super::created::{Created, Resources};
use super::error::DrillError;
use super::pauses::still_paused;
use super::phase::unique_name;
use crate::retry::retry;
use crate::wire::{Connection, Route, Topic, WireError, first_answer};
use crate::workload::{Application, Node, create_topic};

/// Time allowed for each step of the start.
const STEP_WITHIN: Duration = Duration::from_secs(20);
/// Time for a new route to become complete, because each node registers separately.
const ROUTE_SETTLES: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Starts clients on a new topic, and waits until they send and receive.
pub async fn start(
    nodes: &[Node],
    name_servers: &[SocketAddr],
    created: &Created,
) -> Result<Application, DrillError> {
    let topic = unique_name("clients");
    let resources = Resources {
        groups: vec![topic.clone()],
        ..Resources::topic(nodes, name_servers, &topic)
    };
    created.add(resources).await?;
    let config = Topic::new(&topic, Application::QUEUES);
    if let Err(source) = create_topic(nodes, &config, STEP_WITHIN).await {
        return Err(DrillError::Topic { topic, source });
    }
    let route = retry(STEP_WITHIN, POLL_INTERVAL, async || {
        settled_route(name_servers, &topic).await
    });
    let route = route.await.map_err(DrillError::Route)?;
    let mut application = Application::new(name_servers, &topic, route);
    // A group address may still be moving after the previous fault.
    let reachable = retry(STEP_WITHIN, POLL_INTERVAL, async || {
        application.check_addresses().await
    });
    reachable.await.map_err(DrillError::RouteAddress)?;

    let begun = Instant::now();
    application.start_default_clients(begun + Application::ROUTE_INTERVAL);
    let progress = async || {
        let paused = still_paused(&application.ledger(), None, begun);
        paused.map_or(Ok(()), |client| Err(DrillError::Client(client)))
    };
    retry(STEP_WITHIN, POLL_INTERVAL, progress).await?;
    Ok(application)
}

async fn settled_route(name_servers: &[SocketAddr], topic: &str) -> Result<Route, WireError> {
    let ask = async |server: &Connection| {
        server.route(topic).await?;
        sleep(ROUTE_SETTLES).await;
        server.route(topic).await
    };
    first_answer(name_servers, Application::TIMEOUT, ask).await
}
