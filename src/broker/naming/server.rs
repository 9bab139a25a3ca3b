//! The name server's two hosts, and the lookups that merge the answers of their registrants.
//!
//! Nothing here depends on a transport.

use parking_lot::{Mutex, MutexGuard};

use super::local_group;
use super::registry::Registry;
use crate::broker::context::node::Node;
use crate::protocol::body::{RouteBroker, TopicRoute};

/// A host of the name server: a broker node, or `quorumlog namesrv`.
pub(crate) trait NameServer: Send + Sync + 'static {
    /// Returns the port on which the name server listens.
    fn port(&self) -> u16;

    /// Returns the node whose Raft group is served without a registration, if there is such a node.
    fn local_group(&self) -> Option<&Node> {
        None
    }

    /// Locks the registry of remote brokers. Returns `None` if the host accepts no registrations.
    fn registry(&self) -> Option<MutexGuard<'_, Registry>> {
        None
    }

    /// Runs `work` on the locked registry. Returns the default value if the host has no registry.
    fn with_registry<T: Default>(&self, work: impl FnOnce(&mut Registry) -> T) -> T {
        self.registry()
            .map_or_else(T::default, |mut registry| work(&mut registry))
    }

    /// Returns the route of a topic over all registrants, or `None` if no registrant serves it.
    ///
    /// On a node other than the leader, `None` is not final, because the node may not have applied
    /// the creation of the topic yet.
    fn find_route(&self, topic: &str) -> Option<TopicRoute> {
        let local = self.local_group();
        let local = local.and_then(|node| local_group::route(node, topic));
        let mut route = local.unwrap_or_default();
        self.with_registry(|registry| route.brokers.extend(registry.route(topic)));
        (!route.brokers.is_empty()).then_some(route)
    }

    /// Returns the entries of the cluster table.
    fn brokers(&self) -> Vec<RouteBroker> {
        let mut brokers = Vec::from_iter(self.local_group().map(local_group::broker));
        self.with_registry(|registry| brokers.extend(registry.brokers()));
        brokers
    }

    /// Returns the names of all registrants' topics, sorted and without duplicates.
    fn topics(&self) -> Vec<String> {
        let local = self.local_group().map(local_group::topics);
        let mut topics = local.unwrap_or_default();
        self.with_registry(|registry| topics.extend(registry.topics()));
        topics.sort_unstable();
        topics.dedup();
        topics
    }
}

impl NameServer for Node {
    fn port(&self) -> u16 {
        self.config.namesrv_port
    }

    fn local_group(&self) -> Option<&Node> {
        Some(self)
    }
}

/// The state of `quorumlog namesrv`. It is held in memory only: brokers register again after a
/// restart.
pub(crate) struct Standalone {
    pub port: u16,
    pub registry: Mutex<Registry>,
}

impl NameServer for Standalone {
    fn port(&self) -> u16 {
        self.port
    }

    fn registry(&self) -> Option<MutexGuard<'_, Registry>> {
        Some(self.registry.lock())
    }
}
