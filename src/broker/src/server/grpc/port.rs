//! The gRPC port: its HTTP/2 connections, and the times at which it turns clients away.
//!
//! A client stays with the first address that accepts its connection. A node that is of no use to
//! clients must therefore close their connections and reject new ones, so that they move on.

mod http2;
mod stream;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorumlog_limits::Admission;
use quorumlog_runtime::env::{ClientListener, ClientSocket};
use quorumlog_runtime::tasks::Tasks;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{Connection, Service};
use crate::handlers::Node;
use crate::routing::endpoint::authorizer::Knowledge;
use crate::routing::router::Router;
use crate::routing::wait_for_change;
use crate::server::gateway::Gateway;
use crate::server::handshake::{Protocol, open};
use crate::server::listener::{ACCEPT_PAUSE, accept};

/// The time that calls in progress get before their connection is closed.
const DRAIN_TIME: Duration = Duration::from_secs(1);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The time for which a node rejects connections once in a maintenance. Clients with a list of
/// addresses move on, and clients with one address return afterwards.
const MAINTENANCE_TIME: Duration = Duration::from_secs(3);

/// A port that listens while its node is starting, and closes every connection.
pub(crate) struct Port {
    /// Dropping the sender makes the task return the socket.
    is_starting: oneshot::Sender<()>,
    rejecting: oneshot::Receiver<Box<dyn ClientListener>>,
}

impl Port {
    pub(crate) fn new(socket: Box<dyn ClientListener>, tasks: &Tasks) -> Port {
        let (is_starting, mut started) = oneshot::channel();
        let (hand_over, rejecting) = oneshot::channel();
        tasks.spawn_finite("starting gRPC port", async move {
            loop {
                tokio::select! {
                    _ = &mut started => return drop(hand_over.send(socket)),
                    accepted = socket.accept() => if accepted.is_err() {
                        sleep(ACCEPT_PAUSE).await;
                    },
                }
            }
        });
        Port {
            is_starting,
            rejecting,
        }
    }

    /// Serves clients until the node stops.
    pub(crate) async fn serve(self, router: Arc<Router<Node>>, gateway: Arc<Gateway>) {
        drop(self.is_starting);
        let Ok(socket) = self.rejecting.await else {
            return;
        };
        let (node, service) = (router.node.clone(), Service::new(router));
        let is_open = watch::Sender::new(false);
        let run = |socket, admission| {
            let (service, is_open) = (service.clone(), is_open.subscribe());
            run_connection(socket, admission, service, gateway.clone(), is_open)
        };
        tokio::select! {
            biased;
            never = track_usefulness(&node, &is_open) => match never {},
            () = accept(socket, &gateway, node.routing.stopping().boxed(), run) => {}
        }
    }
}

/// Keeps `is_open` up to date. Never returns.
async fn track_usefulness(node: &Node, is_open: &watch::Sender<bool>) -> ! {
    let (routing, mut view) = (&node.routing, node.routing.group.view());
    let (mut had_leader, mut was_connected) = (Instant::now(), Instant::now());
    let mut drained_since = None;
    loop {
        let leader = routing.leadership().leader();
        let has_leader = leader.is_some();
        if !node.store.nodes_in_maintenance().contains(&node.id()) {
            drained_since = None;
        } else if has_leader && leader != Some(node.id()) && node.config.group_address.is_none() {
            drained_since.get_or_insert_with(Instant::now);
        }
        let is_draining = drained_since.is_some_and(|since| since.elapsed() < MAINTENANCE_TIME);
        if has_leader {
            had_leader = Instant::now();
        }
        let misses_leader =
            routing.leadership().is_lost() || had_leader.elapsed() > 3 * node.config.election_max;
        // No other node can do better if the majority is stopped, and a load balancer has probes.
        if !misses_leader
            || routing.leadership().is_certainly_lost()
            || node.config.group_address.is_some()
        {
            was_connected = Instant::now();
        }
        let is_replaying = routing.verdict().logins == Knowledge::Loading;
        let is_useful =
            !is_replaying && !is_draining && !turns_clients_away(was_connected.elapsed());
        is_open.send_if_modified(|open| std::mem::replace(open, is_useful) != is_useful);
        wait_for_change(&mut view, CHECK_INTERVAL).await;
    }
}

/// Returns whether a node that has been cut off from the leader for this long rejects clients.
///
/// The node cannot know whether any other node is better off. It rejects clients for 3 s out of 15,
/// and returns the reason for its refusals during the rest of the time.
fn turns_clients_away(cut_off_for: Duration) -> bool {
    (1..4).contains(&(cut_off_for.as_secs() % 15))
}

async fn run_connection(
    socket: ClientSocket,
    mut admission: Admission,
    service: Arc<Service>,
    gateway: Arc<Gateway>,
    mut is_open: watch::Receiver<bool>,
) {
    let node = service.router.node.clone();
    let mut must_close = pin!(async {
        tokio::select! {
            _ = is_open.wait_for(|open| !open) => {}
            () = node.routing.stopping() => {}
        }
    });
    let opening = open(socket, Protocol::Grpc, &gateway, &mut admission);
    let opened = tokio::select! {
        biased;
        () = &mut must_close => return,
        opened = opening => opened,
    };
    let Some((identity, read, write)) = opened else {
        return;
    };
    let connection = Connection::of(service, identity, admission);
    let mut serving = Box::pin(http2::serve(read, write, &connection));
    let drains = tokio::select! {
        _ = &mut serving => false,
        () = connection.memory.account.evicted() => false,
        () = connection.admission.evicted() => false,
        () = connection.admission.expired() => true,
        () = connection.draining() => true,
        () = connection.becomes_idle(gateway.idle_max) => true,
        () = must_close => true,
    };
    connection.drain();
    if drains {
        let _ = timeout(DRAIN_TIME, &mut serving).await;
    }
    connection.close();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_isolated_node_turns_clients_away_periodically() {
        for (ms, expected) in [
            (0, false),
            (999, false),
            (1_000, true),
            (3_999, true),
            (4_000, false),
            (15_999, false),
            (16_000, true),
        ] {
            assert_eq!(
                turns_clients_away(Duration::from_millis(ms)),
                expected,
                "{ms}"
            );
        }
    }
}
