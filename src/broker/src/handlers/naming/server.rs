//! The name server's two hosts, and the lookups that merge the answers of their registrants.
//!
//! Nothing here depends on a transport.

use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorumlog_protocol::body::{RouteBroker, TopicRoute};
use tokio::time::{Instant, sleep};

use super::Naming;
use super::local_group;
use super::registry::Registry;
use super::rule;
use crate::handlers::context::Context;

/// Time after a start in which running brokers are still registering. Clients would cache a partial
/// route for 30 s.
const WARM_UP: Duration = Duration::from_secs(2);
/// Interval between checks for brokers that have stopped registering or sending heartbeats.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// A host of the name server: a broker node, or `quorumlog namesrv`.
pub(crate) trait NameServer: Send + Sync + 'static {
    /// Returns the port on which the name server listens.
    fn port(&self) -> u16;

    /// Returns the node whose Raft group is served without a registration, if there is such a node.
    fn local_group(&self) -> Option<&Context> {
        None
    }

    /// Returns the local group's route for a topic.
    fn local_route(&self, _topic: &str) -> Option<TopicRoute> {
        None
    }

    /// Returns whether the host's verdict permits responses from its own state.
    fn is_informed(&self) -> bool {
        self.local_group()
            .is_none_or(|node| node.routing.verdict().routes.is_ok())
    }

    /// Locks the registry of remote brokers.
    fn registry(&self) -> MutexGuard<'_, Registry>;

    /// Returns whether remote brokers have had time to register since the start.
    fn is_warm(&self) -> bool;

    /// Returns the route of a topic over all registrants, or `None` if no registrant serves it.
    ///
    /// On a node other than the leader, `None` is not final, because the node may not have applied
    /// the creation of the topic yet.
    fn find_route(&self, topic: &str) -> Option<TopicRoute> {
        let mut route = self.local_route(topic).unwrap_or_default();
        route.brokers.extend(self.registry().route(topic));
        rule::merge(route.brokers)
    }

    /// Returns the entries of the cluster table.
    fn brokers(&self) -> Vec<RouteBroker> {
        let mut brokers = self
            .local_group()
            .map(local_group::brokers)
            .unwrap_or_default();
        brokers.extend(self.registry().brokers());
        brokers
    }

    /// Returns the names of the topics of one cluster or of all, sorted and without duplicates.
    fn topics(&self, cluster: Option<&str>) -> Vec<String> {
        let is_wanted =
            |node: &&Context| cluster.is_none_or(|wanted| wanted == node.config.cluster);
        let local = self
            .local_group()
            .filter(is_wanted)
            .map(local_group::topics);
        let mut topics = local.unwrap_or_default();
        topics.extend(self.registry().topics(cluster));
        topics.sort_unstable();
        topics.dedup();
        topics
    }
}

impl Naming {
    /// Returns whether the node's name server does not serve routes yet, and no client needs the
    /// node for anything else.
    pub fn delays_readiness(&self) -> bool {
        // Another group may never register. That must not take a group in use from its clients.
        let is_in_use = || {
            let has_messages = |topic: &String| self.store.newest_store_time(topic).is_some();
            self.started.elapsed() >= WARM_UP && self.store.topic_names().iter().any(has_messages)
        };
        self.config.namesrv_port != 0 && !self.is_warm() && !is_in_use()
    }
}

impl NameServer for Naming {
    fn port(&self) -> u16 {
        self.config.namesrv_port
    }

    fn local_group(&self) -> Option<&Context> {
        Some(self)
    }

    fn local_route(&self, topic: &str) -> Option<TopicRoute> {
        local_group::route(self, topic)
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.brokers.lock()
    }

    fn is_warm(&self) -> bool {
        !super::state::is_in_cluster(&self.config)
            || (self.started.elapsed() >= WARM_UP && !self.lacks_groups.load(Ordering::Relaxed))
    }
}

/// The state of `quorumlog namesrv`. It is held in memory only: brokers register again after a
/// restart.
pub(crate) struct Standalone {
    pub port: u16,
    pub registry: Mutex<Registry>,
    pub started: Instant,
}

impl NameServer for Standalone {
    fn port(&self) -> u16 {
        self.port
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }

    fn is_warm(&self) -> bool {
        self.started.elapsed() >= WARM_UP
    }
}

/// Removes the brokers that have stopped registering. Runs until it is cancelled.
pub(crate) async fn expire_brokers(server: &impl NameServer) -> ! {
    loop {
        sleep(EXPIRY_INTERVAL).await;
        server.registry().expire(Instant::now());
    }
}
