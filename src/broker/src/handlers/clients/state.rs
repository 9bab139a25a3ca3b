//! The state of the connected clients.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use quorumlog_api::Process;

use super::registry::Registry;
use super::registry::shared::SharedMembers;
use crate::handlers::context::{Context, impl_feature};

pub(crate) struct Clients {
    context: Arc<Context>,
    /// The consumers of all nodes that are connected to only one of them.
    pub(super) shared_members: Mutex<SharedMembers>,
    pub(super) registry: Arc<Registry>,
    /// The connections that must not see the members of a group, each with that group.
    pub(super) hidden: Mutex<BTreeSet<(u64, String)>>,
}

impl_feature!(Clients);

impl Clients {
    pub fn new(context: Arc<Context>) -> Self {
        let registry = Arc::new(Registry::new(context.routing.limits.registrations.clone()));
        let process = Process {
            node: context.routing.group.node(),
            incarnation: context.routing.group.incarnation(),
        };
        Clients {
            shared_members: Mutex::new(SharedMembers::new(process, registry.clone())),
            registry,
            hidden: Mutex::default(),
            context,
        }
    }

    /// Gives one connection a false list of a group's members, until the result is dropped. The
    /// list names none of the members, so the client drops its queues at its next rebalance.
    pub fn hide_members(&self, connection: u64, group: &str) -> impl Drop + use<'_> {
        let key = (connection, group.to_string());
        self.hidden.lock().insert(key.clone());
        std::mem::DropGuard::new(key, |key| _ = self.hidden.lock().remove(&key))
    }

    /// Returns the registry for queries. Only this feature can change it.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}
