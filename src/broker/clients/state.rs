//! The state of the connected clients.

use std::sync::Arc;

use parking_lot::Mutex;

use super::registry::Registry;
use super::registry::shared::SharedMembers;
use crate::api::Process;
use crate::broker::context::{Context, impl_feature};

pub(crate) struct Clients {
    context: Arc<Context>,
    /// The consumers of all nodes. It is used only with a group address.
    pub(super) shared_members: Mutex<SharedMembers>,
    pub(super) registry: Arc<Registry>,
}

impl_feature!(Clients);

impl Clients {
    pub fn new(context: Arc<Context>) -> Self {
        let registry = Arc::new(Registry::new(context.cluster.limits.registrations.clone()));
        let process = Process {
            node: context.cluster.group.node(),
            incarnation: context.cluster.group.incarnation(),
        };
        Clients {
            shared_members: Mutex::new(SharedMembers::new(process, registry.clone())),
            registry,
            context,
        }
    }

    /// Returns the registry for queries. Only this feature can change it.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }
}
